//! `XGROUP` and `XACK`: groups of consumers, and acknowledged entries.

use super::entries::parse_ids;
use super::{enter, no_such_group};
use crate::command::definition::Command;
use crate::command::help;
use crate::data::context::Context;
use crate::data::random::random;
use crate::data::stream::{Needed, OpenStream};
use crate::error::{CommandError, CommandResult, whole};
use crate::resp::{Args, Reply};
use crate::spec::arg::{self, Argument};
use crate::value::stream::{Group, Groups, StreamId};

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("xack", xack)
        .arity(-4)
        .write()
        .fast()
        .key(1, "RW update")
        .docs(
            "Marks a pending message as correctly processed, effectively removing it from the \
             pending entries list of the consumer group. Return value of the command is the number \
             of messages successfully acknowledged, that is, the IDs we were actually able to \
             resolve in the PEL.",
            "5.0.0",
            "O(1) for each message ID processed.",
        )
        .arguments(&[arg::key("key", 0), arg::string("group"), arg::string("id").multiple()]),
    Command::container("xgroup", SUBCOMMANDS).docs(
        "A container for consumer groups commands",
        "5.0.0",
        "Depends on subcommand.",
    ),
];

const SUBCOMMANDS: &[Command] = &[
    Command::new("xgroup|create", create)
        .arity(-5)
        .write()
        .denyoom()
        .key(2, "RW insert")
        .docs("Create a consumer group.", "5.0.0", "O(1)")
        .arguments(&[
            arg::key("key", 0),
            arg::string("groupname"),
            LAST_ID,
            arg::token("mkstream", "MKSTREAM").optional(),
            ENTRIES_READ,
        ]),
    Command::new("xgroup|createconsumer", create_consumer)
        .arity(5)
        .write()
        .denyoom()
        .key(2, "RW insert")
        .docs("Create a consumer in a consumer group.", "6.2.0", "O(1)")
        .arguments(CONSUMER),
    Command::new("xgroup|delconsumer", delete_consumer)
        .arity(5)
        .write()
        .key(2, "RW delete")
        .docs("Delete a consumer from a consumer group.", "5.0.0", "O(1)")
        .arguments(CONSUMER),
    Command::new("xgroup|destroy", destroy)
        .arity(4)
        .write()
        .key(2, "RW delete")
        .docs(
            "Destroy a consumer group.",
            "5.0.0",
            "O(N) where N is the number of entries in the group's pending entries list (PEL).",
        )
        .arguments(&[arg::key("key", 0), arg::string("groupname")]),
    Command::new("xgroup|help", |cx, _, reply| help::show(cx, HELP, reply))
        .arity(2)
        .flags("loading stale")
        .docs("Show helpful text about the different subcommands", "5.0.0", "O(1)"),
    Command::new("xgroup|setid", set_id)
        .arity(-5)
        .write()
        .key(2, "RW update")
        .docs("Set a consumer group to an arbitrary last delivered ID value.", "5.0.0", "O(1)")
        .arguments(&[arg::key("key", 0), arg::string("groupname"), LAST_ID, ENTRIES_READ]),
];

const LAST_ID: Argument = arg::one_of("id", &[arg::string("id"), arg::token("new_id", "$")]);
const ENTRIES_READ: Argument = arg::integer("entries_read").token("ENTRIESREAD").optional();
const CONSUMER: &[Argument] =
    &[arg::key("key", 0), arg::string("groupname"), arg::string("consumername")];

const NO_STREAM: CommandError = CommandError::text(
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use \
     the MKSTREAM option to create an empty stream automatically.",
);

const NEGATIVE_COUNT: CommandError =
    CommandError::text("ERR value for ENTRIESREAD must be positive or -1");
const EXISTS: CommandError = CommandError::text("BUSYGROUP Consumer Group name already exists");

/// The options of `XGROUP CREATE` and `XGROUP SETID`.
#[derive(Default)]
struct Options {
    /// `MKSTREAM`
    creates_stream: bool,
    entries_read: Option<u64>,
}

impl Options {
    fn parse(args: Args<'_>) -> Result<Options, CommandError> {
        let mut options = Options::default();
        let mut at = 5;
        while at < args.len() {
            if args.is(at, "MKSTREAM") && args.is(1, "CREATE") {
                options.creates_stream = true;
            } else if args.is(at, "ENTRIESREAD") && at + 1 < args.len() {
                at += 1;
                options.entries_read = match whole(&args[at])? {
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

/// The stream that a subcommand names, and its groups. Loads only the named group.
fn open(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result<(OpenStream, Groups), CommandError> {
    let mut found = cx.stream(&args[2]).open()?.ok_or(NO_STREAM)?;
    found.load(cx, Needed::Group(&args[3]))?;
    let groups = found.groups()?;
    Ok((found, groups))
}

/// The group that a subcommand names.
fn named<'g>(groups: &'g mut Groups, args: Args<'_>) -> Result<&'g mut Group, CommandError> {
    groups.get_mut(&args[3]).ok_or_else(|| no_such_group(&args[2], &args[3]))
}

fn close(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    mut found: OpenStream,
    groups: &Groups,
    event: &'static str,
) -> CommandResult {
    found.value.set_groups(groups);
    found.save(cx, &args[2], Some(event))
}

/// `XGROUP CREATE key group id|$ [MKSTREAM] [ENTRIESREAD count]`
fn create(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let options = Options::parse(args)?;
    let mut found = match cx.stream(&args[2]).open()? {
        Some(found) => found,
        None if options.creates_stream => OpenStream::default(),
        None => return Err(NO_STREAM),
    };
    found.load(cx, Needed::Group(&args[3]))?;
    let last_id = match &args[4] {
        b"$" => found.value.last_id,
        id => StreamId::parse(id, 0).map_err(CommandError::because)?,
    };
    let mut groups = found.groups()?;
    if groups.contains_key(&args[3]) {
        return Err(EXISTS);
    }
    let entries_read = options.entries_read;
    let group = Group { last_id, entries_read, generation: random(), ..Group::default() };
    groups.insert(args[3].to_vec(), group);
    close(cx, args, found, &groups, "xgroup-create")?;
    reply.ok();
    Ok(())
}

/// `XGROUP SETID key group id|$ [ENTRIESREAD count]`
fn set_id(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let options = Options::parse(args)?;
    let (found, mut groups) = open(cx, args)?;
    let group = named(&mut groups, args)?;
    group.last_id = match &args[4] {
        b"$" => found.value.last_id,
        id => StreamId::parse_bound(id, 0).map_err(CommandError::because)?,
    };
    group.entries_read = options.entries_read;
    close(cx, args, found, &groups, "xgroup-setid")?;
    reply.ok();
    Ok(())
}

/// `XGROUP DESTROY key group`: clients that wait for entries of the group get an error.
fn destroy(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let mut found = cx.stream(&args[2]).open()?.ok_or(NO_STREAM)?;
    let existed = found.remove_group(cx, &args[3])?;
    if existed {
        found.save(cx, &args[2], Some("xgroup-destroy"))?;
    }
    reply.count(usize::from(existed));
    Ok(())
}

/// `XGROUP CREATECONSUMER key group consumer`
fn create_consumer(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let mut found = cx.stream(&args[2]).open()?.ok_or(NO_STREAM)?;
    found.load(cx, Needed::Consumer(&args[3], &args[4]))?;
    let mut groups = found.groups()?;
    let (_, event) = enter(named(&mut groups, args)?, &args[4], cx.beginning().time);
    if let Some(event) = event {
        close(cx, args, found, &groups, event)?;
    }
    reply.count(usize::from(event.is_some()));
    Ok(())
}

/// `XGROUP DELCONSUMER key group consumer`: replies with the number of its pending entries.
fn delete_consumer(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let (mut found, mut groups) = open(cx, args)?;
    named(&mut groups, args)?;
    let pending = found.remove_consumer(cx, &args[3], &args[4])?;
    if pending.is_some() {
        found.save(cx, &args[2], Some("xgroup-delconsumer"))?;
    }
    reply.count(pending.unwrap_or(0));
    Ok(())
}

const HELP: &[&str] = &[
    "CREATE <key> <groupname> <id|$> [option]",
    "    Create a new consumer group. Options are:",
    "    * MKSTREAM",
    "      Create the empty stream if it does not exist.",
    "    * ENTRIESREAD entries_read",
    "      Set the group's entries_read counter (internal use).",
    "CREATECONSUMER <key> <groupname> <consumer>",
    "    Create a new consumer in the specified group.",
    "DELCONSUMER <key> <groupname> <consumer>",
    "    Remove the specified consumer.",
    "DESTROY <key> <groupname>",
    "    Remove the specified group.",
    "SETID <key> <groupname> <id|$> [ENTRIESREAD entries_read]",
    "    Set the current group ID and entries_read counter.",
];

/// `XACK key group id …`
fn xack(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.count(cx.stream(&args[1]).acknowledge(&args[2], || parse_ids(args.from(3)))?);
    Ok(())
}
