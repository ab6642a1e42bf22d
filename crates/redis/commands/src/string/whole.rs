//! Commands that read or write entire strings: `GET`, `SET`, `SETNX`, `SETEX`, `PSETEX`, `GETSET`,
//! `GETDEL`, `GETEX`, `MGET`, `MSET`, `MSETNX` and `MSETEX`.

use aryavarth_acl::spec::flags::KeyFlags;
use aryavarth_acl::spec::{SpecialCommand, arg, keys};
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_keyspace::handles::distinct_keys::DistinctKeys;
use aryavarth_keyspace::handles::string::StringReplyOutcome;
use aryavarth_resp::{Args, Arguments, Reply};
use aryavarth_types::integer;
use aryavarth_types::time_to_live::{ExpiryBase, ExpiryUnit};

use super::options::{
    self, ExpiryOption, SetReplyMode, StringCommand, StringOptions, WriteCondition,
};
use crate::definition::Command;

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("get", get)
        .arity(2)
        .flags("readonly fast")
        .key(1, "RO access")
        .docs("Reads a string; null for a missing key", "1.0.0", "O(N) for a string of N bytes")
        .arguments(&[arg::KEY]),
    Command::new("set", set)
        .arity(-3)
        .flags("write denyoom")
        .overwrites()
        .key(1, "RW access update variable_flags")
        .dynamic_key_flags(set_flags)
        .docs(
            "Writes a string, optionally with a condition and a deadline",
            "1.0.0",
            "O(N) for a string of N bytes",
        )
        .arguments(&[
            arg::KEY,
            arg::string("value"),
            arg::one_of(
                "condition",
                &[
                    arg::token("nx", "NX"),
                    arg::token("xx", "XX"),
                    arg::string("ifeq-value").token("IFEQ").since("8.4.0"),
                    arg::string("ifne-value").token("IFNE").since("8.4.0"),
                    arg::string("ifdeq-digest").token("IFDEQ").since("8.4.0"),
                    arg::string("ifdne-digest").token("IFDNE").since("8.4.0"),
                ],
            )
            .optional()
            .since("2.6.12"),
            arg::token("get", "GET").optional().since("6.2.0"),
            arg::one_of(
                "expiration",
                &[
                    arg::EX.since("2.6.12"),
                    arg::PX.since("2.6.12"),
                    arg::EXAT.since("6.2.0"),
                    arg::PXAT.since("6.2.0"),
                    arg::token("keepttl", "KEEPTTL").since("6.0.0"),
                ],
            )
            .optional(),
        ]),
    Command::new("setnx", setnx)
        .arity(3)
        .flags("write denyoom fast")
        .key(1, "OW insert")
        .docs("Writes a string, unless the key exists", "1.0.0", "O(N) for a string of N bytes")
        .arguments(&[arg::KEY, arg::string("value")]),
    Command::new("setex", setex)
        .arity(4)
        .flags("write denyoom")
        .overwrites()
        .key(1, "OW update")
        .docs(
            "Writes a string that expires after some seconds",
            "2.0.0",
            "O(N) for a string of N bytes",
        )
        .arguments(&[arg::KEY, arg::integer("seconds"), arg::string("value")]),
    Command::new("psetex", psetex)
        .arity(4)
        .flags("write denyoom")
        .overwrites()
        .key(1, "OW update")
        .docs(
            "Writes a string that expires after some milliseconds",
            "2.6.0",
            "O(N) for a string of N bytes",
        )
        .arguments(&[arg::KEY, arg::integer("milliseconds"), arg::string("value")]),
    Command::new("getset", getset)
        .arity(3)
        .flags("write denyoom fast")
        .key(1, "RW access update")
        .counts_hits()
        .docs(
            "Writes a string, and returns the one that it replaces",
            "1.0.0",
            "O(N) for N bytes of both strings",
        )
        .deprecated("6.2.0", "`SET ... GET`")
        .arguments(&[arg::KEY, arg::string("value")]),
    Command::new("getdel", getdel)
        .only_removes()
        .arity(2)
        .flags("write fast")
        .key(1, "RW access delete")
        .counts_hits()
        .docs("Reads a string and deletes it in one step", "6.2.0", "O(N) for a string of N bytes")
        .arguments(&[arg::KEY]),
    Command::new("getex", getex)
        .arity(-2)
        .flags("write fast")
        .key(1, "RW access update")
        .counts_hits()
        .docs(
            "Reads a string, and can set or clear its deadline",
            "6.2.0",
            "O(N) for a string of N bytes",
        )
        .arguments(&[arg::KEY, arg::EXPIRY_OR_PERSIST]),
    Command::new("mget", mget)
        .arity(-2)
        .flags("readonly fast")
        .keys_in_range(1, -1, 1, "RO access")
        .tips(&["request_policy:multi_shard"])
        .docs("Reads several strings at one moment", "1.0.0", "O(N) for N bytes of all strings")
        .arguments(&[arg::KEYS]),
    Command::new("mset", mset)
        .special_case(SpecialCommand::SetMany)
        .arity(-3)
        .flags("write denyoom")
        .overwrites()
        .keys_in_range(1, -1, 2, "OW update")
        .tips(&["request_policy:multi_shard", "response_policy:all_succeeded"])
        .docs("Writes several strings in one step", "1.0.1", "O(N) for N bytes of all strings")
        .arguments(&[arg::block("key_value", &[arg::KEY, arg::string("value")]).multiple()]),
    Command::new("msetnx", msetnx)
        .special_case(SpecialCommand::SetMany)
        .arity(-3)
        .flags("write denyoom")
        .keys_in_range(1, -1, 2, "OW insert")
        .docs(
            "Writes several strings in one step, unless one of the keys exists",
            "1.0.1",
            "O(N) for N bytes of all strings",
        )
        .arguments(&[arg::block("key_value", &[arg::KEY, arg::string("value")]).multiple()]),
    Command::new("msetex", msetex)
        .arity(-4)
        .flags("write denyoom")
        .counted_keys(1, 2, "OW update")
        .docs(
            "Writes several strings in one step, with a common condition and deadline",
            "8.4.0",
            "O(N) for N bytes of all strings",
        )
        .arguments(&[
            arg::NUMKEYS,
            arg::block("data", &[arg::KEY, arg::string("value")]).multiple(),
            arg::NX_OR_XX,
            arg::EXPIRY_OR_KEEPTTL,
        ]),
];

/// `GET key`
fn get(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    answer_value(cx, &args[1], reply).map(|_| ())
}

/// Replies with the string stored at `key`, or null if the key does not exist.
#[inline]
fn answer_value(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    reply: &mut Reply<'_>,
) -> Result<StringReplyOutcome, CommandError> {
    let shown = cx.string(key).reply_with_value(reply)?;
    match shown {
        StringReplyOutcome::String { .. } => {}
        StringReplyOutcome::OtherType => return Err(CommandError::WrongType),
        StringReplyOutcome::Missing => reply.null(),
    }
    Ok(shown)
}

/// `SET key value [NX | XX | IFEQ … | IFNE … | IFDEQ … | IFDNE …] [GET] [EX … | PX … | EXAT … |
/// PXAT … | KEEPTTL]`
fn set(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if args.len() > 3 {
        return set_with_options(cx, args, reply);
    }
    cx.string(&args[1]).set(&args[2], None, "set")?;
    reply.ok();
    Ok(())
}

/// Returns the key flags for `SET`. The `GET` option and the value comparisons require read
/// permission because they reveal something about the old value.
fn set_flags(args: &dyn Arguments) -> KeyFlags {
    const READS: [&[u8]; 5] = [b"get", b"ifeq", b"ifne", b"ifdeq", b"ifdne"];
    match READS.iter().any(|word| keys::contains_keyword(args, 3, word)) {
        true => const { KeyFlags::parse("RW access update") },
        false => const { KeyFlags::parse("OW update") },
    }
}

fn set_with_options(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let options = StringOptions::parse(args, 3, StringCommand::Set)?;
    let deadline = options.lifetime.deadline(cx.ttl_base_time(), "set")?;
    let key = &args[1];
    let mut found = None;
    if options.needs_key_lookup() {
        let needs_string = options.answer == SetReplyMode::OldValue
            || matches!(options.condition, WriteCondition::Compared(_));
        let start = reply.buffer().len();
        let look = |value: &[u8], expires_at| {
            reply.buffer().truncate(start);
            if options.answer == SetReplyMode::OldValue {
                reply.bulk(value);
            }
            (options.condition.is_satisfied_by(Some(value)), expires_at)
        };
        found = match needs_string {
            true => cx.string(key).read(look)?,
            false => cx.expiry(key)?.map(|at| (options.condition.is_satisfied_by(Some(b"")), at)),
        };
    }
    if found.is_none() && options.answer == SetReplyMode::OldValue {
        reply.null();
    }
    let (holds, expires_at) =
        found.unwrap_or_else(|| (options.condition.is_satisfied_by(None), None));
    if holds? {
        let kept = expires_at.filter(|_| options.lifetime == ExpiryOption::Kept);
        match deadline {
            Some(deadline) => cx.string(key).set_expiring(&args[2], deadline)?,
            None => cx.string(key).set(&args[2], kept, "set")?,
        }
        if options.answer == SetReplyMode::Outcome {
            reply.ok();
        }
    } else if options.answer == SetReplyMode::Outcome {
        reply.null();
    }
    Ok(())
}

/// `SETNX key value`
fn setnx(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if cx.exists(&args[1])? {
        reply.integer(0);
    } else {
        cx.string(&args[1]).set(&args[2], None, "set")?;
        reply.integer(1);
    }
    Ok(())
}

/// `SETEX key seconds value`
fn setex(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    set_for(cx, args, ExpiryUnit::Seconds, "setex", reply)
}

/// `PSETEX key milliseconds value`
fn psetex(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    set_for(cx, args, ExpiryUnit::Milliseconds, "psetex", reply)
}

fn set_for(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    unit: ExpiryUnit,
    command: &'static str,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let deadline = options::parse_expiry_deadline(
        &args[2],
        unit,
        ExpiryBase::Now,
        cx.ttl_base_time(),
        command,
    )?;
    cx.string(&args[1]).set_expiring(&args[3], deadline)?;
    reply.ok();
    Ok(())
}

/// `GETSET key value`
fn getset(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    answer_value(cx, &args[1], reply)?;
    cx.string(&args[1]).set(&args[2], None, "set")
}

/// `GETDEL key`
fn getdel(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if answer_value(cx, &args[1], reply)? != StringReplyOutcome::Missing {
        cx.remove(&args[1]);
    }
    Ok(())
}

/// `GETEX key [EX … | PX … | EXAT … | PXAT … | PERSIST]`
fn getex(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let options = StringOptions::parse(args, 2, StringCommand::GetEx)?;
    let StringReplyOutcome::String { expires_at } = answer_value(cx, &args[1], reply)? else {
        return Ok(());
    };
    if options.lifetime == ExpiryOption::Unsaid {
        return Ok(());
    }
    // Redis validates the expiration time only if the key exists, so parse it after the lookup.
    let deadline = options.lifetime.deadline(cx.ttl_base_time(), "getex")?;
    if deadline != expires_at {
        cx.set_deadline(&args[1], deadline)?;
    }
    Ok(())
}

/// `MGET key [key …]`: replies with null for each key that is missing or does not hold a string.
fn mget(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if args.len() > 2 {
        cx.enable_uncommitted_reads();
    }
    let start = reply.buffer().len();
    reply.array_header(args.len() - 1);
    for key in args.iter().skip(1) {
        if !matches!(cx.string(key).reply_with_value(reply)?, StringReplyOutcome::String { .. }) {
            reply.null();
        }
        if reply.check_overflow() {
            break;
        }
        cx.work_budget().declare_bytes_to_copy(reply.buffer().len() - start)?;
    }
    Ok(())
}

/// Writes all key-value pairs, or none of them if any exceeds a limit.
fn set_all(cx: &mut Context<'_, '_>, args: Args<'_>) -> CommandResult {
    cx.batch_limits().check_writes_fit(args.pairs().map(|(key, value)| (key, value.len())))?;
    args.pairs().try_for_each(|(key, value)| cx.string(key).set(value, None, "set"))
}

/// `MSET key value [key value …]`
fn mset(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if args.len().is_multiple_of(2) {
        return Err(CommandError::WrongArguments("mset"));
    }
    set_all(cx, args.starting_at(1))?;
    reply.ok();
    Ok(())
}

/// `MSETNX key value [key value …]`
fn msetnx(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if args.len().is_multiple_of(2) {
        return Err(CommandError::WrongArguments("msetnx"));
    }
    for key in DistinctKeys::from_keys(args.starting_at(1).pairs().map(|(key, _)| key)).keys {
        if cx.exists(key)? {
            reply.integer(0);
            return Ok(());
        }
    }
    set_all(cx, args.starting_at(1))?;
    reply.integer(1);
    Ok(())
}

/// `MSETEX numkeys key value [key value …] [NX | XX] [EX … | PX … | EXAT … | PXAT … | KEEPTTL]`
fn msetex(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let count = integer::parse_i64(&args[1]).filter(|count| (1..=i32::MAX.into()).contains(count));
    let count = count.ok_or(CommandError::text("ERR invalid numkeys value"))? as usize;
    let behind = 2 + 2 * count;
    if behind > args.len() {
        return Err(CommandError::text("ERR wrong number of key-value pairs"));
    }
    let options = StringOptions::parse(args, behind, StringCommand::MSetEx)?;
    let deadline = options.lifetime.deadline(cx.ttl_base_time(), "msetex")?;
    let each = || args.starting_at(2).pairs().take(count);
    for key in DistinctKeys::from_keys(each().map(|(key, _)| key)).keys {
        if !options.condition.is_satisfied_by(cx.exists(key)?.then_some(b""))? {
            reply.integer(0);
            return Ok(());
        }
    }
    cx.batch_limits().check_writes_fit(each().map(|(key, value)| (key, value.len())))?;
    for (key, value) in each() {
        let kept = if options.lifetime == ExpiryOption::Kept { cx.expiry(key)? } else { None };
        match deadline {
            Some(deadline) => cx.string(key).set_expiring(value, deadline)?,
            None => cx.string(key).set(value, kept.flatten(), "set")?,
        }
    }
    reply.integer(1);
    Ok(())
}
