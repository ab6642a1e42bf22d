//! `DUMP` and `RESTORE`, which exchange values in Redis's serialization format.

use aryavarth::UnixMillis;
use aryavarth_acl::spec::arg;
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult, parse_integer};
use aryavarth_keyspace::handles::key::ExistingKeyPolicy;
use aryavarth_resp::{Args, Reply};
use aryavarth_types::rdb::is_fragment_command;
use aryavarth_types::time_to_live::{self, ExpiryBase};

use crate::definition::Command;

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("dump", dump)
        .arity(2)
        .flags("readonly")
        .key(1, "RO access")
        .tips(&["nondeterministic_output"])
        .docs(
            "Encodes a value as an RDB payload for RESTORE",
            "2.6.0",
            "O(N) for a value of N bytes",
        )
        .arguments(&[arg::KEY]),
    Command::new("restore", restore)
        .arity(-4)
        .flags("write denyoom")
        .categories("keyspace dangerous")
        .key(1, "OW update")
        .docs(
            "Writes the value that a payload of DUMP encodes",
            "2.6.0",
            "O(N*log N) for N elements; O(N) for a string of N bytes",
        )
        .arguments(&[
            arg::KEY,
            arg::integer("ttl"),
            arg::string("serialized-value"),
            arg::token("replace", "REPLACE").optional().since("3.0.0"),
            arg::token("absttl", "ABSTTL").optional().since("5.0.0"),
            arg::integer("seconds").token("IDLETIME").optional().since("5.0.0"),
            arg::integer("frequency").token("FREQ").optional().since("5.0.0"),
        ]),
];

/// `DUMP key`
fn dump(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    cx.key(&args[1]).reply_with_dump(reply)
}

/// The parsed options of `RESTORE`.
struct Options {
    if_taken: ExistingKeyPolicy,
    base: ExpiryBase,
}

/// `RESTORE key ttl payload [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]`
///
/// `IDLETIME` and `FREQ` are validated but otherwise ignored.
///
/// Backups and loads also use the form `RESTORE key 0 payload MERGEGROUPS`, which adds a fragment
/// of consumer groups and producers to an existing stream. Clients cannot use it, because it
/// publishes no event and skips the limits of the stream commands.
fn restore(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if cx.caller.sender.is_trusted() && is_fragment_command(args) {
        cx.key(&args[1]).merge_stream_groups(&args[3])?;
        reply.ok();
        return Ok(());
    }
    let options = parse(args)?;
    cx.key(&args[1]).restore(&args[3], options.if_taken, |now| {
        let deadline =
            time_to_live::deadline_for_restore(parse_integer(&args[2])?, options.base, now);
        Ok(deadline.map_err(CommandError::from_reason)?.map(|at| UnixMillis(at.unsigned_abs())))
    })?;
    reply.ok();
    Ok(())
}

fn parse(args: Args<'_>) -> Result<Options, CommandError> {
    let mut options = Options { if_taken: ExistingKeyPolicy::Keep, base: ExpiryBase::Now };
    let mut idle = None;
    let mut frequency = None;
    let mut number = 4;
    while number < args.len() {
        let has_value = number + 1 < args.len();
        if args.matches_keyword(number, "REPLACE") {
            options.if_taken = ExistingKeyPolicy::Replace;
        } else if args.matches_keyword(number, "ABSTTL") {
            options.base = ExpiryBase::Epoch;
        } else if args.matches_keyword(number, "IDLETIME") && has_value && frequency.is_none() {
            number += 1;
            idle =
                Some(within(&args[number], i64::MAX, "ERR Invalid IDLETIME value, must be >= 0")?);
        } else if args.matches_keyword(number, "FREQ") && has_value && idle.is_none() {
            number += 1;
            let text = "ERR Invalid FREQ value, must be >= 0 and <= 255";
            frequency = Some(within(&args[number], 255, text)?);
        } else {
            return Err(CommandError::Syntax);
        }
        number += 1;
    }
    Ok(options)
}

fn within(word: &[u8], most: i64, refusal: &'static str) -> Result<i64, CommandError> {
    let number = parse_integer(word)?;
    if (0..=most).contains(&number) { Ok(number) } else { Err(CommandError::text(refusal)) }
}
