//! Restores the value of a key from a payload: of Redis' `DUMP`, or of the command line.

use aryavarth::limits::MAX_VALUE_LENGTH;
use aryavarth::{UnixMillis, ValueTag};
use aryavarth_settings::KeyEvents;
use aryavarth_topology::sealed;
use aryavarth_types::rdb::{self, DumpError};
use aryavarth_types::time_to_live::Now;
use aryavarth_types::{json, types};

use super::context::Value;
use super::document::check_loadable;
use super::key::IfTaken;
use super::write::Event;
use crate::Context;
use crate::error::{CommandError, CommandResult};
use crate::memory::Charge;

/// The length of an element in a payload, about.
const BYTES_OF_ELEMENT: usize = 16;
/// Maximum memory for a value that is unpacked on the worker, in bytes.
const MAX_UNPACKED_ON_WORKER: usize = 1 << 20;

/// The first byte of the payload of a string.
const STRING: u8 = 0;
const RESTORE: Event = (KeyEvents::GENERIC, "restore");

/// See [`KeyAt::restore`](super::key::KeyAt::restore).
pub(super) fn restore(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    payload: &[u8],
    if_taken: IfTaken,
    deadline: impl FnOnce(Now) -> Result<Option<UnixMillis>, CommandError>,
) -> CommandResult {
    // A long payload would delay the other clients of this thread.
    cx.work().expect_elements((payload.len() / BYTES_OF_ELEMENT) as u64)?;
    if if_taken == IfTaken::Keep && cx.exists(key)? {
        return Err(CommandError::text("BUSYKEY Target key name already exists."));
    }
    let expires_at = deadline(cx.beginning())?;
    let mut charge = cx.data().charge(cx.caller.sender);
    let (tag, bytes) = unpack(cx, payload, &mut charge)?;
    if let Some(text) = json::text_of(tag, &bytes) {
        check_loadable(cx, text.len())?;
    }
    // An expired value removes the key, so a missing key needs no write.
    if expires_at.is_some_and(|at| at <= cx.now()) && !cx.exists(key)? {
        return Ok(());
    }
    cx.collections().put_whole(key, &Value { bytes, tag, expires_at }, RESTORE)
}

/// The value of a payload, as it is stored. The command line sends collections as they were stored.
fn unpack(
    cx: &mut Context<'_, '_>,
    payload: &[u8],
    charge: &mut Charge<'_>,
) -> Result<(ValueTag, Vec<u8>), CommandError> {
    let unpacked = match sealed::open_value(payload) {
        None => decode(cx, payload, charge)?,
        Some(Err(_)) => return Err(CommandError::because(DumpError::VersionOrChecksum)),
        // The elements of a large collection are not in the payload.
        Some(Ok((tag, bytes))) => types::admit(tag, bytes).ok().map(|bytes| (tag, bytes)),
    };
    unpacked.ok_or_else(|| CommandError::because(DumpError::Format))
}

/// The value of a payload of Redis. A short payload can have many elements; then the command runs on
/// another thread.
fn decode(
    cx: &mut Context<'_, '_>,
    payload: &[u8],
    charge: &mut Charge<'_>,
) -> Result<Option<(ValueTag, Vec<u8>)>, CommandError> {
    // A collection grows beyond `max-value-length`, because each element is a record.
    let longest = match payload.first() {
        Some(&STRING) => cx.data().config.hot().max_value_length(),
        _ => MAX_VALUE_LENGTH,
    };
    let mut most = MAX_UNPACKED_ON_WORKER;
    let mut needed = 0;
    loop {
        let decoded = rdb::decode_charged(payload, longest, &mut |bytes| {
            needed += bytes;
            needed <= most && charge.take(bytes)
        });
        if decoded == Err(DumpError::Memory) && needed > most && most == MAX_UNPACKED_ON_WORKER {
            cx.work().expect_elements((needed / BYTES_OF_ELEMENT) as u64)?;
            // The commands of a source or a file are not charged.
            (most, needed) = ((cx.data().memory.for_input() as usize).max(most + 1), 0);
            continue;
        }
        // The Redis that wrote the payload would read it.
        if let Err(error @ (DumpError::Memory | DumpError::Unsupported)) = &decoded {
            return Err(CommandError::because(error).into_limit());
        }
        let mut object = decoded.map_err(CommandError::because)?;
        let clock = cx.data().store.clock();
        object.convert_field_deadlines(|at| clock.at_time_of_day(UnixMillis(at)).0);
        return Ok(types::pack(object).ok());
    }
}
