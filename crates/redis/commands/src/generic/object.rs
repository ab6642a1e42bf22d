//! `TOUCH` and `OBJECT`. A key's idle time and access frequency are available only while the
//! eviction policy tracks them.

use aryavarth_acl::spec::{CommandProperties, SpecialCommand, arg};
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_keyspace::eviction::AccessTrackingMode;
use aryavarth_resp::{Args, Reply};

use super::keyspace::exists;
use crate::definition::{Command, Handler};
use crate::help;

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("touch", exists)
        .property(CommandProperties::ALWAYS_TOUCHES)
        .arity(-2)
        .flags("readonly fast")
        .keys_in_range(1, -1, 1, "RO")
        .tips(&["request_policy:multi_shard", "response_policy:agg_sum"])
        .docs(
            "Marks keys as used for eviction, and counts those that exist",
            "3.2.1",
            "O(N) for N keys",
        )
        .arguments(&[arg::KEYS]),
    Command::container("object", SUBCOMMANDS).docs(
        "Shows the encoding and the use of a key",
        "2.2.3",
        "See each subcommand",
    ),
];

const SUBCOMMANDS: &[Command] = &[
    inspecting("object|encoding", encoding).docs(
        "Names the encoding that Redis would choose for the value",
        "2.2.3",
        "O(1)",
    ),
    inspecting("object|freq", freq).docs(
        "Reads the counter of uses that an LFU policy keeps for a key",
        "4.0.0",
        "O(1)",
    ),
    Command::new("object|help", |cx, _, reply| help::reply_with_help(cx.spec, SUBCOMMANDS, reply))
        .special_case(SpecialCommand::Help)
        .arity(2)
        .flags("loading stale")
        .docs("Lists the subcommands of OBJECT", "6.2.0", "O(1)"),
    inspecting("object|idletime", idle_time).docs(
        "Estimates the seconds since a key was used; 0 without an LRU policy",
        "2.2.3",
        "O(1)",
    ),
    inspecting("object|refcount", ref_count).docs(
        "Replies 1 if the key exists, as keys share no values",
        "2.2.3",
        "O(1)",
    ),
];

const fn inspecting(name: &'static str, run: Handler) -> Command {
    Command::new(name, run)
        .no_touch()
        .arity(3)
        .flags("readonly")
        .key(2, "RO")
        .tips(&["nondeterministic_output"])
        .arguments(&[arg::KEY])
}

/// `OBJECT ENCODING key`
///
/// Reports the encoding that Redis would choose for the value. This exists for compatibility, and
/// does not describe how the value is stored here.
fn encoding(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.bulk_or_null(cx.key(&args[2]).encoding()?.map(str::as_bytes));
    Ok(())
}

/// `OBJECT FREQ key`, which returns the key's logarithmic access counter under an LFU policy.
fn freq(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if !cx.exists(&args[2])? {
        reply.null();
        return Ok(());
    }
    if cx.access_tracking_mode() != AccessTrackingMode::Counts {
        return Err(CommandError::text(
            "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please \
             note that when switching between policies at runtime LRU and LFU data will take some \
             time to adjust.",
        ));
    }
    reply.integer(i64::from(cx.key(&args[2]).lfu_counter()));
    Ok(())
}

/// `OBJECT IDLETIME key`
///
/// Returns the seconds since the key was last accessed. Without eviction, access times are not
/// tracked and the reply is always 0, so a tool that deletes idle keys will delete none.
fn idle_time(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let Some(idle) = cx.key(&args[2]).idle_time()? else {
        reply.null();
        return Ok(());
    };
    if cx.access_tracking_mode() == AccessTrackingMode::Counts {
        return Err(CommandError::text(
            "ERR An LFU maxmemory policy is selected, idle time not tracked. Please note that \
             when switching between policies at runtime LRU and LFU data will take some time to \
             adjust.",
        ));
    }
    reply.integer(i64::try_from(idle.as_secs()).unwrap_or(i64::MAX));
    Ok(())
}

/// `OBJECT REFCOUNT key`, which always returns 1 for an existing key because values are never
/// shared.
fn ref_count(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if cx.exists(&args[2])? {
        reply.integer(1)
    } else {
        reply.null()
    }
    Ok(())
}
