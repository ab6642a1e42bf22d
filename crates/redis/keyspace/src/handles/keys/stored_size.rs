//! Computes the size of a key as it counts towards `maxmemory`.

use aryavarth_types::elements::CollectionId;
use aryavarth_types::footprint::{self, MeasuredValue};
use aryavarth_types::types::{self, ValueType, is_root};

use crate::Context;
use crate::error::CommandError;
use crate::handles::context::Value;
use crate::handles::elements::Elements;

/// Returns the [footprint] of `key` in bytes, or `None` if it does not exist. The size of a large
/// collection is estimated from its first `samples` elements. If `samples` is 0, all elements are
/// measured.
pub fn stored_size(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    samples: u64,
) -> Result<Option<u64>, CommandError> {
    let found = cx.read(key, |entry| {
        let bytes =
            footprint::key_footprint(key, entry.tag, MeasuredValue::from_bytes(entry.value));
        // For a module value, the size computed from the key's own record already includes its
        // chunks.
        (
            bytes + footprint::deadline_footprint(entry.expires_at),
            is_root(entry.tag) && !types::is_module(entry.tag),
        )
    })?;
    let Some((bytes, is_large)) = found else { return Ok(None) };
    let elements = if is_large { elements_size(cx, key, samples)? } else { 0 };
    Ok(Some(bytes + elements))
}

/// Estimates the size of the elements of a large collection from the first `samples` of them. If
/// `samples` is 0, adds up all elements.
fn elements_size(cx: &mut Context<'_, '_>, key: &[u8], samples: u64) -> Result<u64, CommandError> {
    // Read the key again after locking its queue, because it may have changed in between.
    cx.lock_collection(key)?;
    let root = cx.look_up(key, Value::from_entry)?.filter(|value| is_root(value.tag));
    let Some((value_type, id)) = root.and_then(|root| {
        Some((
            ValueType::from_record(root.tag, &root.bytes)?,
            CollectionId::from_root(&root.bytes)?,
        ))
    }) else {
        return Ok(0);
    };
    // When `maxmemory` is set, the size of the committed elements is already tracked.
    let data = cx.data();
    let is_known = samples > 0 && !data.store.is_meter_scan_running();
    if let Some(collection) = data.limit.size.collection_usage(id).filter(|_| is_known) {
        return Ok(collection.bytes);
    }
    let Some(parts) = types::primary_part_range(value_type) else { return Ok(0) };
    let mut elements = Elements::open_parts(cx, id, parts);
    let length = elements.stored_len()?;
    let samples = if samples == 0 { length } else { samples.min(length) };
    let mut walk = elements.full_scan_cursor();
    let mut bytes = 0;
    for _ in 0..samples {
        let Some(element) = walk.next(&mut elements)? else { break };
        bytes +=
            footprint::element_footprint(element.key, MeasuredValue::from_bytes(element.value));
        if value_type == ValueType::SortedSet {
            bytes += footprint::score_index_footprint(element.value);
        }
    }
    Ok((u128::from(bytes) * u128::from(length) / u128::from(samples.max(1))) as u64)
}
