//! `XREAD` and `XREADGROUP`, which read the entries after a given ID from one or more streams. The
//! ID argument selects what is returned:
//!
//! ```text
//!  XREAD       $  ─▶ entries added after the command was first called, even if it blocks
//!  XREADGROUP  >  ─▶ entries not yet delivered to the group, which then become pending. With
//!                    `CLAIM`, pending entries that have been idle long enough are returned first.
//!              id ─▶ the consumer's own pending entries after that ID
//! ```

use aryavarth_acl::spec::CommandProperties;
use aryavarth_acl::spec::arg::{self, Argument};
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_keyspace::handles::stream::EntryRange;
use aryavarth_keyspace::handles::waiting::NullReplyKind;
use aryavarth_resp::{Args, OwnedRequest, Reply, ReplyItemBuffer};
use aryavarth_types::stream::StreamId;

use super::read_group::xreadgroup;
use super::read_request::{
    ReadCommand, StreamReadRequest, begin_stream_reply, first_key_index, write_stream_replies,
};
use super::write_entries;
use crate::definition::Command;

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("xread", xread)
        .property(CommandProperties::BLOCKS_ONLY_ON_REQUEST)
        .arity(-4)
        .flags("readonly blocking")
        .keys_after(("STREAMS", 1), first_key_index, 2, "RO access")
        .docs(
            "Reads the entries after an id in each stream, and can wait for new ones",
            "5.0.0",
            "O(log N + M) for M entries of a stream, with N stored elements",
        )
        .arguments(&[arg::COUNT, BLOCK, STREAMS]),
    Command::new("xreadgroup", xreadgroup)
        .property(CommandProperties::ADDS_NO_STREAM_ENTRIES)
        .property(CommandProperties::ADDS_RECORDS)
        .property(CommandProperties::BLOCKS_ONLY_ON_REQUEST)
        .arity(-7)
        .flags("write blocking")
        .keys_after(("STREAMS", 4), first_key_index, 2, "RO access")
        .docs(
            "Delivers entries to a consumer of a group, and can wait for new ones",
            "5.0.0",
            "O(log N) per examined entry, with N stored elements",
        )
        .arguments(&[
            arg::block("group_consumer", &[arg::string("group"), arg::string("consumer")])
                .token("GROUP"),
            arg::COUNT,
            BLOCK,
            arg::integer("min-idle-time").token("CLAIM").optional().since("8.4.0"),
            arg::token("noack", "NOACK").optional(),
            STREAMS,
        ]),
];

const BLOCK: Argument = arg::integer("milliseconds").token("BLOCK").optional();
const STREAMS: Argument =
    arg::block("streams", &[arg::KEYS, arg::string("id").multiple()]).token("STREAMS");

const NEW_OUTSIDE_GROUP: CommandError = CommandError::text(
    "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> \
     option.",
);

/// A stream that `XREAD` reads.
struct Read<'a> {
    key: &'a [u8],
    /// The last ID that the client has seen. Only later entries are returned.
    after: StreamId,
}

/// `XREAD [COUNT count] [BLOCK milliseconds] STREAMS key … id …`
fn xread(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let request = StreamReadRequest::parse(args, ReadCommand::Client)?;
    if request.timeout.is_none() {
        cx.work_budget().mark_non_blocking();
    }
    if request.keys.len() > 1 || request.timeout.is_some() {
        // Include uncommitted writes, because the command must not block if an entry has been added
        // but not yet committed.
        cx.enable_uncommitted_reads();
    }
    let mut reads = Vec::with_capacity(request.keys.len());
    for (key, id) in request.keys.iter().copied().zip(&request.ids) {
        let after = match StreamId::parse(id, 0) {
            // A single-key read with an explicit ID does not need to look up the key yet. With
            // several keys the lookup is required, because a `WRONGTYPE` error for one key takes
            // precedence over an invalid ID given for a later key.
            Ok(after) if request.keys.len() == 1 && after != StreamId::MAX => after,
            _ => resolve_last_seen_id(cx, key, id)?,
        };
        reads.push(Read { key, after });
    }
    let mut parts = ReplyItemBuffer::new(reply);
    for read in &reads {
        let Some(from) = read.after.next() else { continue };
        let end = parts.savepoint();
        cx.stream(read.key).range(EntryRange::starting_at(from, request.count), |entries| {
            parts.truncate(end);
            if !entries.is_empty() {
                write_entries(&mut begin_stream_reply(&mut parts, read.key), entries);
            }
        })?;
    }
    match request.timeout {
        _ if parts.count() > 0 => write_stream_replies(&parts, reply),
        None => reply.null_array(),
        Some(timeout) => {
            cx.wait_for_keys(&request.keys, timeout, NullReplyKind::Array, reply)?;
            cx.set_retry_request(with_resolved_ids(args, &reads));
        }
    }
    Ok(())
}

/// Resolves an `XREAD` ID argument, including `$` and `+`, to the ID after which reading starts. If
/// the key has the wrong type and the ID is also invalid, the type error takes precedence.
fn resolve_last_seen_id(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    id: &[u8],
) -> Result<StreamId, CommandError> {
    let last_id = cx.stream(key).last_id()?;
    match id {
        b"$" => Ok(last_id),
        b"+" => {
            Ok(cx.stream(key).last_entry_id()?.and_then(StreamId::previous).unwrap_or_default())
        }
        b">" => Err(NEW_OUTSIDE_GROUP),
        id => StreamId::parse(id, 0).map_err(CommandError::from_reason),
    }
}

/// Returns a copy of the request with each `$` replaced by the stream's current last ID, so that a
/// blocked command resumes from the same position.
fn with_resolved_ids(args: Args<'_>, reads: &[Read<'_>]) -> OwnedRequest {
    let first = args.len() - reads.len();
    let ids: Vec<String> = reads.iter().map(|read| read.after.to_string()).collect();
    OwnedRequest::from_arguments(args.iter().enumerate().map(|(at, word)| match word {
        b"$" if at >= first => ids[at - first].as_bytes(),
        word => word,
    }))
}
