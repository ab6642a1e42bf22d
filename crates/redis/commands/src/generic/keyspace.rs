//! `DEL`, `UNLINK`, `EXISTS` and `TYPE`, which remove keys or report their existence and type.

use aryavarth_acl::spec::{SpecialCommand, arg};
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::CommandResult;
use aryavarth_keyspace::handles::distinct_keys::DistinctKeys;
use aryavarth_resp::{Args, Reply};
use aryavarth_types::types::ValueType;

use crate::definition::Command;

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("del", del)
        .special_case(SpecialCommand::Delete)
        .only_removes()
        .arity(-2)
        .flags("write")
        .keys_in_range(1, -1, 1, "RM delete")
        .tips(&["request_policy:multi_shard", "response_policy:agg_sum"])
        .docs(
            "Removes keys of any type, and counts those that existed",
            "1.0.0",
            "O(1) per key of any size; its space is freed in the background",
        )
        .arguments(&[arg::KEYS]),
    Command::new("unlink", del)
        .special_case(SpecialCommand::Delete)
        .only_removes()
        .arity(-2)
        .flags("write fast")
        .keys_in_range(1, -1, 1, "RM delete")
        .tips(&["request_policy:multi_shard", "response_policy:agg_sum"])
        .docs(
            "Works as DEL, which also frees space in the background",
            "4.0.0",
            "O(1) per key of any size; its space is freed in the background",
        )
        .arguments(&[arg::KEYS]),
    Command::new("exists", exists)
        .no_touch()
        .arity(-2)
        .flags("readonly fast")
        .keys_in_range(1, -1, 1, "RO")
        .tips(&["request_policy:multi_shard", "response_policy:agg_sum"])
        .docs("Counts how many of the named keys exist", "1.0.0", "O(N) for N keys")
        .arguments(&[arg::KEYS]),
    Command::new("type", kind)
        .no_touch()
        .arity(2)
        .flags("readonly fast")
        .key(1, "RO")
        .docs("Names the data type of a key", "1.0.0", "O(1)")
        .arguments(&[arg::KEY]),
];

/// `DEL key [key …]` and `UNLINK key [key …]`, which are identical because removing a key is always
/// fast.
fn del(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let mut keys = vec![&args[1]];
    if args.len() > 2 {
        // Looking up every key first also verifies that all are readable before any is removed.
        keys = DistinctKeys::from_keys(args.iter().skip(1)).keys;
        let mut existing = Vec::with_capacity(keys.len());
        for key in keys {
            if cx.exists(key)? {
                existing.push(key);
            }
        }
        cx.batch_limits().check_removals_fit(existing.iter().copied())?;
        keys = existing;
    }
    let mut removed = 0;
    for key in keys {
        if cx.exists(key)? {
            cx.remove(key);
            removed += 1;
        }
    }
    reply.integer(removed);
    Ok(())
}

/// `EXISTS key [key …]` and `TOUCH key [key …]`. A key that is given twice is counted twice.
pub(crate) fn exists(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    if args.len() == 2 {
        reply.integer(i64::from(cx.exists(&args[1])?));
        return Ok(());
    }
    // Read a consistent view, so that a concurrently renamed key is found under exactly one name.
    cx.enable_uncommitted_reads();
    let DistinctKeys { keys, places } = DistinctKeys::from_keys(args.iter().skip(1));
    let mut exist = Vec::with_capacity(keys.len());
    for key in keys {
        exist.push(cx.exists(key)?);
    }
    reply.unsigned_integer(places.into_iter().filter(|place| exist[*place]).count());
    Ok(())
}

/// `TYPE key`
fn kind(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.simple_string(cx.key(&args[1]).value_type()?.map_or("none", ValueType::name));
    Ok(())
}
