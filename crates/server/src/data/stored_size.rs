//! The size of a value in the log.

use aryavarth::ValueTag;
use aryavarth_topology::{ELEMENTS, is_root};

use super::context::{Context, Value};
use super::elements::Elements;
use crate::error::CommandError;
use crate::value::elements::CollectionId;
use crate::value::types::{self, ValueType};

/// Maximum memory of the index that is attributed to one record, in bytes.
const MAX_SHARE: f64 = 16.0;

/// The size of all records of `key` in bytes, each with its share of the index. `None` if the key
/// does not exist. Of a large collection, measures the first `samples` elements; all if that is 0.
pub(crate) fn stored_size(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    samples: u64,
) -> Result<Option<u64>, CommandError> {
    // A nearly empty index has free slots that belong to no key.
    let share = cx.server().store.stats().index_bytes_per_key().unwrap_or(0.0);
    let share = share.ceil().min(MAX_SHARE) as u64;
    let found = cx.read(key, |entry| (entry.stored_bytes(), is_root(entry.tag)))?;
    let Some((bytes, is_large)) = found else { return Ok(None) };
    let elements = if is_large { elements_size(cx, key, samples, share)? } else { 0 };
    Ok(Some(bytes + share + elements))
}

/// Estimates the size of the elements of a large collection from the first `samples` of them. If
/// `samples` is 0, adds up all elements. `share` is the memory of the index for each record.
fn elements_size(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    samples: u64,
    share: u64,
) -> Result<u64, CommandError> {
    // The key may have changed before its queue was locked.
    cx.lock_collection(key)?;
    let root = cx.look_up(key, Value::of)?.filter(|value| is_root(value.tag));
    let Some((value_type, id)) =
        root.and_then(|root| Some((ValueType::of(root.tag)?, CollectionId::of_root(&root.bytes)?)))
    else {
        return Ok(0);
    };
    let Some(parts) = types::main_parts(value_type) else { return Ok(0) };
    let mut elements = Elements::in_parts(cx, id, parts);
    let length = elements.stored_len()?;
    let samples = if samples == 0 { length } else { samples.min(length) };
    let (mut walk, mut bytes) = (elements.walk_all(), 0);
    for _ in 0..samples {
        let Some(element) = walk.next(&mut elements)? else { break };
        let value = Value { bytes: element.value.to_vec(), tag: ValueTag::PLAIN, expires_at: None };
        bytes += value.entry(ELEMENTS.number, element.key).stored_bytes() + share;
    }
    // A sorted set has each member twice: by name, and by score.
    let records = if value_type == ValueType::SortedSet { 2 } else { 1 };
    let all = u128::from(bytes) * u128::from(records * length) / u128::from(samples.max(1));
    Ok(all as u64)
}
