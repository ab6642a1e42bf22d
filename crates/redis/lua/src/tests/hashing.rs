//! Tests that the hash functions of `keyed_hash.h` are in effect.

use super::*;

/// Keys that share a chain are stored in consecutive nodes, so `pairs` reveals collisions without
/// measuring time. Unmodified Lua visits more than 1,000 of these keys right after their neighbour.
#[test]
fn keys_that_collide_in_unmodified_lua_are_spread() {
    for key in ["('x'):rep(250) .. ('%05d'):format(i) .. 'x'", "2^52 + i * (2^32 - 1)"] {
        let body = format!(
            "local t, adjacent, previous = {{}}, 0, 0
            for i = 1, 1024 do t[{key}] = i end
            for _, i in pairs(t) do
              if i == previous + 1 or i == previous - 1 then adjacent = adjacent + 1 end
              previous = i
            end
            return adjacent < 256"
        );
        check(&[(body.as_str(), ":1")]);
    }
}

#[test]
fn small_tables_keep_the_order_of_unmodified_lua() {
    let body = "local t, digest = {}, 0
        for i = 1, 128 do t['k' .. i] = i t[i + 0.5] = -i end
        for _, i in pairs(t) do digest = (digest * 31 + i) % 1000003 end
        return digest";
    check(&[(body, ":685169")]);
}
