//! `XREADGROUP`, which delivers stream entries to one consumer of a group.

use std::time::Duration;

use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult, truncate_for_error};
use aryavarth_keyspace::handles::stream::{DeliveredEntry, GroupReader, RequestedEntries};
use aryavarth_keyspace::handles::waiting::AwaitedData;
use aryavarth_keyspace::handles::waiting::NullReplyKind;
use aryavarth_resp::{Args, Reply, ReplyItemBuffer};
use aryavarth_types::stream::StreamId;

use super::read_request::{
    ReadCommand, StreamReadRequest, begin_stream_reply, write_stream_replies,
};
use super::{write_content, write_entry, write_id};

const NO_GROUP_OPTION: CommandError = CommandError::text("ERR Missing GROUP option for XREADGROUP");

/// Minimum delay, in milliseconds, before a blocked `XREADGROUP` checks for idle entries again.
const SHORTEST_PAUSE: i64 = 10;

/// `XREADGROUP GROUP group consumer [COUNT count] [BLOCK milliseconds] [CLAIM min-idle-time]
/// [NOACK] STREAMS key … id …`
pub(super) fn xreadgroup(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let request = StreamReadRequest::parse(args, ReadCommand::Group)?;
    let StreamReadRequest { delivery, count, min_idle, .. } = request;
    let (group, consumer) = request.group.ok_or(NO_GROUP_OPTION)?;
    let reader = GroupReader { group, consumer, delivery, count, min_idle };
    let wanted = request.ids.iter().map(|id| parse_wanted(id));
    let mut parts = ReplyItemBuffer::new(reply);
    let pause =
        reader.read(cx, request.keys.iter().copied(), wanted, |key, wanted, delivered| {
            if wanted == RequestedEntries::New && delivered.is_empty() {
                return;
            }
            let reply = &mut begin_stream_reply(&mut parts, key);
            reply.array_header(delivered.len());
            for DeliveredEntry { id, entry, claimed } in delivered {
                match entry {
                    Some(entry) if wanted == RequestedEntries::New && min_idle.is_some() => {
                        let (idle, deliveries) = claimed.unwrap_or_default();
                        reply.array_header(4);
                        write_content(reply, entry);
                        reply.integer(idle);
                        reply.integer(deliveries);
                    }
                    Some(entry) => write_entry(reply, entry),
                    None => {
                        reply.array_header(2);
                        write_id(reply, *id);
                        reply.null_array();
                    }
                }
            }
        })?;
    match request.timeout {
        _ if parts.count() > 0 => write_stream_replies(&parts, reply),
        None => reply.null_array(),
        Some(timeout) => {
            cx.wait_for_keys(&request.keys, timeout, NullReplyKind::Array, reply)?;
            cx.set_group_wait_condition(match min_idle {
                Some(0) => AwaitedData::Pending(group.into()),
                _ => AwaitedData::Group(group.into()),
            });
            // A retry timer is needed only if the minimum idle time is greater than zero.
            // Otherwise, an entry can be claimed as soon as it becomes pending, and the write that
            // makes it pending wakes the client.
            if let Some(pause) = pause.filter(|_| min_idle > Some(0)) {
                let pause = Duration::from_millis(pause.max(SHORTEST_PAUSE) as u64);
                cx.schedule_retry(pause, |timeout| request.with_timeout(args, timeout));
            }
        }
    }
    Ok(())
}

fn parse_wanted(id: &[u8]) -> Result<RequestedEntries, CommandError> {
    match id {
        b">" => Ok(RequestedEntries::New),
        b"$" | b"+" => {
            let id = truncate_for_error(id);
            Err(CommandError::new(format!(
                "ERR The {id} ID is meaningless in the context of XREADGROUP: you want to read the \
                 history of this consumer by specifying a proper ID, or use the > ID to get new \
                 messages. The {id} ID would just return an empty result set."
            )))
        }
        id => {
            StreamId::parse(id, 0).map(RequestedEntries::Pending).map_err(CommandError::from_reason)
        }
    }
}
