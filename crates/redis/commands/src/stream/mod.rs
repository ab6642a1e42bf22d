//! The stream commands, grouped by module:
//!
//! ```text
//!  entries   XADD XDEL XLEN XRANGE XREVRANGE XSETID XTRIM
//!  deletion  XDELEX XACKDEL
//!  read      XREAD XREADGROUP
//!  groups    XGROUP XACK
//!  pending   XPENDING
//!  claims    XCLAIM XAUTOCLAIM
//!  release   XNACK
//!  producers XCFGSET XIDMPRECORD
//!  info      XINFO
//! ```
//!
//! All of them access a stream through its [handle](aryavarth_keyspace::handles::stream).

pub(crate) mod claims;
pub(crate) mod deletion;
pub(crate) mod entries;
pub(crate) mod groups;
pub(crate) mod info;
pub(crate) mod pending;
pub(crate) mod producers;
pub(crate) mod read;
mod read_group;
mod read_request;
pub(crate) mod release;
mod trim_options;

use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_keyspace::handles::stream::{StreamLoadScope, decode_groups};
use aryavarth_resp::Reply;
use aryavarth_types::integer;
use aryavarth_types::listpack::ListpackItem;
use aryavarth_types::stream::{Groups, Stream, StreamBlockEntry, StreamId};

/// Returns the command's start time in milliseconds since the Unix epoch, for generating entry IDs.
fn unix_millis(cx: &Context<'_, '_>) -> u64 {
    let now = cx.ttl_base_time();
    u64::try_from(now.time.saturating_sub(now.deviation)).unwrap_or(0)
}

fn write_id(reply: &mut Reply<'_>, id: StreamId) {
    let [millis, sequence] = [id.millis, id.sequence].map(integer::IntegerText::from_u64);
    let millis = millis.as_bytes();
    let sequence = sequence.as_bytes();
    // The buffer fits two numbers of up to 20 digits each, separated by a hyphen.
    let mut text = [b'-'; 41];
    let end = millis.len() + 1 + sequence.len();
    text[..millis.len()].copy_from_slice(millis);
    text[millis.len() + 1..end].copy_from_slice(sequence);
    reply.bulk(&text[..end]);
}

fn write_entry(reply: &mut Reply<'_>, entry: &StreamBlockEntry<'_>) {
    reply.array_header(2);
    write_content(reply, entry);
}

/// Writes the id and the fields of an entry.
fn write_content(reply: &mut Reply<'_>, entry: &StreamBlockEntry<'_>) {
    write_id(reply, entry.id);
    reply.array_header(2 * entry.count);
    for item in entry.fields() {
        match item {
            ListpackItem::Integer(number) => {
                reply.bulk(integer::IntegerText::from_i64(number).as_bytes())
            }
            ListpackItem::Text(text) => reply.bulk(text),
        }
    }
}

fn write_entries(reply: &mut Reply<'_>, entries: &[StreamBlockEntry<'_>]) {
    reply.array_header(entries.len());
    entries.iter().for_each(|entry| write_entry(reply, entry));
}

/// Loads the `needed` parts of a stream, and lets `write` build the reply from its consumer groups
/// without copying them. Returns `None` if the stream does not exist.
fn reply_from_groups(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    needed: &[StreamLoadScope<'_>],
    reply: &mut Reply<'_>,
    write: impl Fn(&Stream<'_>, &Groups, &mut Reply<'_>) -> CommandResult,
) -> Result<Option<()>, CommandError> {
    let start = reply.buffer().len();
    let written = cx.stream(key).with_loaded_parts(needed, |stream| -> CommandResult {
        // The callback may run twice, in which case only its second reply is kept.
        reply.buffer().truncate(start);
        let groups = decode_groups(stream)?;
        write(stream, &groups, reply)
    })?;
    written.transpose()
}
