//! `TOUCH` and `OBJECT`. The last use and the frequency of uses are known while keys are evicted by them.

use aryavarth_acl::spec::arg;
use aryavarth_data::Context;
use aryavarth_data::error::{CommandError, CommandResult};
use aryavarth_data::eviction::Kept;
use aryavarth_resp::{Args, Reply};

use super::keyspace::exists;
use crate::definition::Command;
use crate::help;

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("touch", exists)
        .arity(-2)
        .readonly()
        .fast()
        .keys_in(1, -1, 1, "RO")
        .tips(&["request_policy:multi_shard", "response_policy:agg_sum"])
        .docs(
            "Alters the last access time of a key(s). Returns the number of existing keys \
             specified.",
            "3.2.1",
            "O(N) where N is the number of keys that will be touched.",
        )
        .arguments(&[arg::key("key", 0).multiple()]),
    Command::container("object", SUBCOMMANDS).docs(
        "A container for object introspection commands",
        "2.2.3",
        "Depends on subcommand.",
    ),
];

const SUBCOMMANDS: &[Command] = &[
    Command::new("object|encoding", encoding)
        .unused()
        .arity(3)
        .readonly()
        .key(2, "RO")
        .tips(&["nondeterministic_output"])
        .docs("Inspect the internal encoding of a Redis object", "2.2.3", "O(1)")
        .arguments(&[arg::key("key", 0)]),
    Command::new("object|freq", freq)
        .unused()
        .arity(3)
        .readonly()
        .key(2, "RO")
        .tips(&["nondeterministic_output"])
        .docs("Get the logarithmic access frequency counter of a Redis object", "4.0.0", "O(1)")
        .arguments(&[arg::key("key", 0)]),
    Command::new("object|help", |cx, _, reply| help::show(cx.spec, HELP, reply))
        .arity(2)
        .flags("loading stale")
        .docs("Show helpful text about the different subcommands", "6.2.0", "O(1)"),
    Command::new("object|idletime", idle_time)
        .unused()
        .arity(3)
        .readonly()
        .key(2, "RO")
        .tips(&["nondeterministic_output"])
        .docs("Get the time since a Redis object was last accessed", "2.2.3", "O(1)")
        .arguments(&[arg::key("key", 0)]),
    Command::new("object|refcount", ref_count)
        .unused()
        .arity(3)
        .readonly()
        .key(2, "RO")
        .tips(&["nondeterministic_output"])
        .docs("Get the number of references to the value of the key", "2.2.3", "O(1)")
        .arguments(&[arg::key("key", 0)]),
];

/// `OBJECT ENCODING key`: the encoding that Redis would choose for a new value, for clients and
/// tools that ask. All values are stored alike here.
fn encoding(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.bulk_or_null(cx.key(&args[2]).encoding()?.map(str::as_bytes));
    Ok(())
}

/// `OBJECT FREQ key`: the logarithmic counter of uses, with an LFU policy.
fn freq(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if !cx.exists(&args[2])? {
        reply.null();
        return Ok(());
    }
    if cx.kept_uses() != Kept::Counts {
        return Err(CommandError::text(
            "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please \
             note that when switching between policies at runtime LRU and LFU data will take some \
             time to adjust.",
        ));
    }
    reply.integer(i64::from(cx.key(&args[2]).frequency()));
    Ok(())
}

/// `OBJECT IDLETIME key`: the seconds since the last use. Without eviction always 0, as no times are
/// recorded. A tool that deletes idle keys therefore deletes none.
fn idle_time(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let Some(idle) = cx.key(&args[2]).idle_time()? else {
        reply.null();
        return Ok(());
    };
    if cx.kept_uses() == Kept::Counts {
        return Err(CommandError::text(
            "ERR An LFU maxmemory policy is selected, idle time not tracked. Please note that \
             when switching between policies at runtime LRU and LFU data will take some time to \
             adjust.",
        ));
    }
    reply.integer(i64::try_from(idle.as_secs()).unwrap_or(i64::MAX));
    Ok(())
}

/// `OBJECT REFCOUNT key`: always 1, no value is shared.
fn ref_count(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if cx.exists(&args[2])? {
        reply.integer(1)
    } else {
        reply.null()
    }
    Ok(())
}

const HELP: &[&str] = &[
    "ENCODING <key>",
    "    Return the kind of internal representation used in order to store the value",
    "    associated with a <key>.",
    "FREQ <key>",
    "    Return the access frequency index of the <key>. The returned integer is",
    "    proportional to the logarithm of the recent access frequency of the key.",
    "IDLETIME <key>",
    "    Return the idle time of the <key>, that is the approximated number of",
    "    seconds elapsed since the last access to the key.",
    "REFCOUNT <key>",
    "    Return the number of references of the value associated with the specified",
    "    <key>.",
];
