//! The sizes from which Redis stores a collection in another encoding, as `CONFIG SET` has changed them.
//!
//! Values are stored in one way here. Only the reply of `OBJECT ENCODING` follows the limits.

use aryavarth_settings::{Config, redis_option};
use aryavarth_values::rdb::Object;

/// Options with the limits: entries, then the length of each.
const HASH: [&str; 2] = ["hash-max-listpack-entries", "hash-max-listpack-value"];
const SET: [&str; 2] = ["set-max-listpack-entries", "set-max-listpack-value"];
const SORTED_SET: [&str; 2] = ["zset-max-listpack-entries", "zset-max-listpack-value"];
const INTEGERS: &str = "set-max-intset-entries";
const LIST: &str = "list-max-listpack-size";

/// Whether the limits are those that a value was stored with.
pub(super) fn are_default(config: &Config) -> bool {
    let mut names = [HASH, SET, SORTED_SET].into_iter().flatten().chain([INTEGERS, LIST]);
    names.all(|name| {
        redis_option(name).is_some_and(|option| config.redis.get(option) == option.default)
    })
}

/// The encoding of a collection that is `stored` by default.
pub(super) fn encoding(config: &Config, stored: &'static str, object: &Object) -> &'static str {
    match object {
        Object::Hash(fields) if stored.starts_with("listpack") => {
            let longest = fields.iter().map(|field| field.name.len().max(field.value.len()));
            if fits(config, HASH, fields.len(), longest.max()) { stored } else { "hashtable" }
        }
        Object::Set(members)
            if stored == "intset" && members.len() as i64 <= limit(config, INTEGERS) =>
        {
            stored
        }
        Object::Set(members) if stored != "hashtable" => {
            let longest = members.iter().map(Vec::len).max();
            if fits(config, SET, members.len(), longest) { "listpack" } else { "hashtable" }
        }
        Object::SortedSet(members) if stored == "listpack" => {
            let longest = members.iter().map(|(member, _)| member.len()).max();
            if fits(config, SORTED_SET, members.len(), longest) { stored } else { "skiplist" }
        }
        Object::List(items) if stored == "listpack" => {
            let size: usize = items.iter().map(|item| item.len() + 2).sum();
            let is_small = match limit(config, LIST) {
                entries @ 0.. => items.len() as i64 <= entries.max(1),
                // -1 is 4 KiB, -5 is 64 KiB.
                class => size <= 2048 << class.unsigned_abs().min(5),
            };
            if is_small { stored } else { "quicklist" }
        }
        _ => stored,
    }
}

fn fits(
    config: &Config,
    [entries, length]: [&str; 2],
    count: usize,
    longest: Option<usize>,
) -> bool {
    count as i64 <= limit(config, entries)
        && longest.unwrap_or_default() as i64 <= limit(config, length)
}

fn limit(config: &Config, name: &str) -> i64 {
    config.redis.named(name).parse().unwrap_or(i64::MAX)
}
