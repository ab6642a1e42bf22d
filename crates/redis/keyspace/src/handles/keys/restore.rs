//! Restores a key from a payload produced by Redis's `DUMP` or by the command-line tool.

use aryavarth::limits::MAX_VALUE_LENGTH;
use aryavarth::{UnixMillis, ValueTag};
use aryavarth_settings::KeyEvents;
use aryavarth_topology::sealed;
use aryavarth_types::rdb::{self, DumpError};
use aryavarth_types::time_to_live::CurrentTime;
use aryavarth_types::{json, types};

use super::key::ExistingKeyPolicy;
use crate::Context;
use crate::error::{CommandError, CommandResult};
use crate::handles::context::Value;
use crate::handles::document::check_loadable;
use crate::handles::write::Event;
use crate::memory::MemoryCharge;

/// Approximate size of one element in a `DUMP` payload, in bytes.
const BYTES_OF_ELEMENT: usize = 16;
/// Maximum memory for a value that is unpacked on the worker, in bytes.
const MAX_UNPACKED_ON_WORKER: usize = 1 << 20;

/// The type byte with which the `DUMP` payload of a string begins.
const STRING: u8 = 0;
const RESTORE: Event = (KeyEvents::GENERIC, "restore");

/// Restores `key` from a serialized payload. See
/// [`KeyHandle::restore`](super::key::KeyHandle::restore).
pub(in crate::handles) fn restore(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    payload: &[u8],
    if_taken: ExistingKeyPolicy,
    deadline: impl FnOnce(CurrentTime) -> Result<Option<UnixMillis>, CommandError>,
) -> CommandResult {
    // Move long payloads to another thread, so that they do not delay this worker's other clients.
    cx.work_budget().declare_element_reads((payload.len() / BYTES_OF_ELEMENT) as u64)?;
    if if_taken == ExistingKeyPolicy::Keep && cx.exists(key)? {
        return Err(CommandError::text("BUSYKEY Target key name already exists."));
    }
    let expires_at = deadline(cx.ttl_base_time())?;
    let mut charge = cx.data().new_memory_charge(cx.caller.sender);
    let (tag, bytes) = unpack(cx, payload, &mut charge)?;
    if let Some(text) = json::document_text(tag, &bytes) {
        check_loadable(cx, text.len())?;
    }
    // Restoring an already expired value only removes the key, so there is nothing to do if it does
    // not exist.
    if expires_at.is_some_and(|at| at <= cx.now()) && !cx.exists(key)? {
        return Ok(());
    }
    cx.collections().put_whole_value(key, &Value { bytes, tag, expires_at }, RESTORE)
}

/// Adds the consumer groups and producers in a `DUMP` payload to the stream at `key`.
pub(in crate::handles) fn merge_groups(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    payload: &[u8],
) -> CommandResult {
    cx.work_budget().declare_element_reads((payload.len() / BYTES_OF_ELEMENT) as u64)?;
    let mut charge = cx.data().new_memory_charge(cx.caller.sender);
    let rdb::Object::Stream(fragment) = decode(cx, payload, &mut charge)? else {
        return Err(CommandError::from_reason(DumpError::Format));
    };
    cx.stream(key).merge_groups(fragment)
}

/// Converts a payload into the stored form of its value. Payloads from the command-line tool
/// already use that form.
fn unpack(
    cx: &mut Context<'_, '_>,
    payload: &[u8],
    charge: &mut MemoryCharge<'_>,
) -> Result<(ValueTag, Vec<u8>), CommandError> {
    let unpacked = match sealed::decode_restore_payload(payload) {
        None => types::pack(decode(cx, payload, charge)?).ok(),
        Some(Err(_)) => return Err(CommandError::from_reason(DumpError::VersionOrChecksum)),
        // Reject a payload that holds only a large collection's metadata, because the elements it
        // points to are not included.
        Some(Ok((tag, bytes))) => {
            types::validate_stored_value(tag, bytes).ok().map(|bytes| (tag, bytes))
        }
    };
    unpacked.ok_or_else(|| CommandError::from_reason(DumpError::Format))
}

/// Decodes a Redis `DUMP` payload. Even a short payload can expand to many elements, in which case
/// the command moves to another thread.
fn decode(
    cx: &mut Context<'_, '_>,
    payload: &[u8],
    charge: &mut MemoryCharge<'_>,
) -> Result<rdb::Object, CommandError> {
    // `max-value-length` applies only to strings, because a collection can be split into many
    // records.
    let longest = match payload.first() {
        Some(&STRING) => cx.data().config.hot_settings().max_value_length(),
        _ => MAX_VALUE_LENGTH,
    };
    let mut most = MAX_UNPACKED_ON_WORKER;
    let mut needed = 0;
    loop {
        let decoded = rdb::decode_with_memory_accounting(payload, longest, &mut |bytes| {
            needed += bytes;
            needed <= most && charge.try_charge(bytes)
        });
        if decoded == Err(DumpError::Memory) && needed > most && most == MAX_UNPACKED_ON_WORKER {
            cx.work_budget().declare_element_reads((needed / BYTES_OF_ELEMENT) as u64)?;
            // Retry with a higher memory limit. A limit is still needed, because commands from a
            // replication source or a file are exempt from the client memory budget.
            (most, needed) = ((cx.data().memory.input_limit() as usize).max(most + 1), 0);
            continue;
        }
        // These errors do not mean that the payload is invalid, since the Redis that wrote it could
        // read it. Report them as limitations of this server.
        if let Err(error @ (DumpError::Memory | DumpError::Unsupported)) = &decoded {
            return Err(CommandError::from_reason(error).into_limit_error());
        }
        let mut object = decoded.map_err(CommandError::from_reason)?;
        let clock = cx.data().store.clock();
        object.convert_field_deadlines(|at| clock.to_expiry_time(UnixMillis(at)).0);
        return Ok(object);
    }
}
