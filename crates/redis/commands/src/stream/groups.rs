//! `XGROUP`, which manages consumer groups, and `XACK`, which acknowledges delivered entries.

use aryavarth_acl::spec::arg::{self, Argument};
use aryavarth_acl::spec::{CommandProperties, SpecialCommand};
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult, parse_integer};
use aryavarth_keyspace::handles::stream::MissingStreamPolicy;
use aryavarth_resp::{Args, Reply};
use aryavarth_types::stream::StreamId;

use super::entries::parse_ids;
use crate::definition::Command;
use crate::help;

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("xack", xack)
        .property(CommandProperties::ADDS_NO_STREAM_ENTRIES)
        .only_removes()
        .arity(-4)
        .flags("write fast")
        .key(1, "RW update")
        .docs(
            "Ends the pending state of entries in a consumer group",
            "5.0.0",
            "O(log N) per id, with N stored elements",
        )
        .arguments(&[arg::KEY, arg::string("group"), arg::string("id").multiple()]),
    Command::container("xgroup", SUBCOMMANDS).docs(
        "Manages a stream's consumer groups",
        "5.0.0",
        "See each subcommand",
    ),
];

const SUBCOMMANDS: &[Command] = &[
    Command::new("xgroup|create", create)
        .property(CommandProperties::ADDS_NO_STREAM_ENTRIES)
        .arity(-5)
        .flags("write denyoom")
        .key(2, "RW insert")
        .docs(
            "Adds a group that reads after an id; MKSTREAM creates a missing stream",
            "5.0.0",
            "O(log N) with N stored elements",
        )
        .arguments(&[
            arg::KEY,
            arg::string("groupname"),
            LAST_ID,
            arg::token("mkstream", "MKSTREAM").optional(),
            ENTRIES_READ,
        ]),
    Command::new("xgroup|createconsumer", create_consumer)
        .property(CommandProperties::ADDS_NO_STREAM_ENTRIES)
        .arity(5)
        .flags("write denyoom")
        .key(2, "RW insert")
        .docs(
            "Adds a consumer to a group before its first read",
            "6.2.0",
            "O(log N) with N stored elements",
        )
        .arguments(CONSUMER),
    Command::new("xgroup|delconsumer", delete_consumer)
        .property(CommandProperties::ADDS_NO_STREAM_ENTRIES)
        .only_removes()
        .arity(5)
        .flags("write")
        .key(2, "RW delete")
        .docs(
            "Drops a consumer, and forgets its pending entries",
            "5.0.0",
            "O(N) for N pending entries of the group, at most",
        )
        .arguments(CONSUMER),
    Command::new("xgroup|destroy", destroy)
        .only_removes()
        .arity(4)
        .flags("write")
        .key(2, "RW delete")
        .docs(
            "Drops a group with its consumers and pending entries",
            "5.0.0",
            "O(log N) with N stored elements; pending entries are freed in the background",
        )
        .arguments(&[arg::KEY, arg::string("groupname")]),
    Command::new("xgroup|help", |cx, _, reply| help::reply_with_help(cx.spec, SUBCOMMANDS, reply))
        .special_case(SpecialCommand::Help)
        .arity(2)
        .flags("loading stale")
        .docs("Lists the subcommands of XGROUP", "5.0.0", "O(1)"),
    Command::new("xgroup|setid", set_id)
        .arity(-5)
        .flags("write")
        .key(2, "RW update")
        .docs(
            "Chooses the id after which a group continues to read",
            "5.0.0",
            "O(log N) with N stored elements",
        )
        .arguments(&[arg::KEY, arg::string("groupname"), LAST_ID, ENTRIES_READ]),
];

const LAST_ID: Argument = arg::one_of("id", &[arg::string("id"), arg::token("new_id", "$")]);
const ENTRIES_READ: Argument = arg::integer("entries_read").token("ENTRIESREAD").optional();
const CONSUMER: &[Argument] = &[arg::KEY, arg::string("groupname"), arg::string("consumername")];

const NEGATIVE_COUNT: CommandError =
    CommandError::text("ERR value for ENTRIESREAD must be positive or -1");

/// The options of `XGROUP CREATE` and `XGROUP SETID`.
struct Options {
    missing: MissingStreamPolicy,
    entries_read: Option<u64>,
}

impl Options {
    fn parse(args: Args<'_>) -> Result<Options, CommandError> {
        let mut options = Options { missing: MissingStreamPolicy::Leave, entries_read: None };
        let mut at = 5;
        while at < args.len() {
            if args.matches_keyword(at, "MKSTREAM") && args.matches_keyword(1, "CREATE") {
                options.missing = MissingStreamPolicy::Create;
            } else if args.matches_keyword(at, "ENTRIESREAD") && at + 1 < args.len() {
                at += 1;
                options.entries_read = match parse_integer(&args[at])? {
                    -1 => None,
                    count => Some(u64::try_from(count).map_err(|_| NEGATIVE_COUNT)?),
                };
            } else {
                return Err(CommandError::wrong_subcommand("XGROUP", &args[1]));
            }
            at += 1;
        }
        Ok(options)
    }
}

/// `XGROUP CREATE key group id|$ [MKSTREAM] [ENTRIESREAD count]`
fn create(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let Options { missing, entries_read } = Options::parse(args)?;
    let last_id = |of_stream| match &args[4] {
        b"$" => Ok(of_stream),
        id => StreamId::parse(id, 0).map_err(CommandError::from_reason),
    };
    cx.stream(&args[2]).group(&args[3]).create(last_id, entries_read, missing)?;
    reply.ok();
    Ok(())
}

/// `XGROUP SETID key group id|$ [ENTRIESREAD count]`
fn set_id(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let options = Options::parse(args)?;
    let last_id = |of_stream| match &args[4] {
        b"$" => Ok(of_stream),
        id => StreamId::parse_bound(id, 0).map_err(CommandError::from_reason),
    };
    cx.stream(&args[2]).group(&args[3]).set_last_id(last_id, options.entries_read)?;
    reply.ok();
    Ok(())
}

/// `XGROUP DESTROY key group`: clients that are blocked reading from the group receive an error.
fn destroy(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.unsigned_integer(usize::from(cx.stream(&args[2]).group(&args[3]).destroy()?));
    Ok(())
}

/// `XGROUP CREATECONSUMER key group consumer`
fn create_consumer(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    reply
        .unsigned_integer(usize::from(cx.stream(&args[2]).group(&args[3]).add_consumer(&args[4])?));
    Ok(())
}

/// `XGROUP DELCONSUMER key group consumer`: replies with the number of pending entries that the
/// consumer owned.
fn delete_consumer(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    reply.unsigned_integer(cx.stream(&args[2]).group(&args[3]).remove_consumer(&args[4])?);
    Ok(())
}

/// `XACK key group id …`
fn xack(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.unsigned_integer(
        cx.stream(&args[1]).group(&args[2]).acknowledge(|| parse_ids(args.starting_at(3)))?,
    );
    Ok(())
}
