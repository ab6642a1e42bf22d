//! Reads collection elements from a store, unpacking blocks as needed.

use std::ops::Range;

use aryavarth::{Entry, Keyspace, Result, Snapshot, ValueTag};

use super::{Block, InsertionOrder};
use crate::elements::{Element, ElementRef, part_prefix, suffix};

/// Calls `show` for each element in a record. Returns `None` if the record is a malformed block.
pub fn for_each_element(
    record: ElementRef<'_>,
    tag: ValueTag,
    mut show: impl FnMut(ElementRef<'_>, InsertionOrder),
) -> Option<()> {
    if tag != ValueTag::BLOCK {
        show(record, InsertionOrder::NONE);
        return Some(());
    }
    let block = Block::parse(record.value)?;
    let part = part_prefix(record.key);
    let mut key = part.to_vec();
    for element in block.all_elements() {
        key.truncate(part.len());
        block.write_suffix(&element, &mut key);
        show(ElementRef { key: &key, value: element.value }, element.arrival);
    }
    Some(())
}

/// Returns the key of the record that would hold the element `key`: either the enclosing block's
/// key or `key` itself.
pub fn containing_record_key(
    snapshot: &Snapshot,
    elements: &Keyspace,
    key: &[u8],
) -> Result<Vec<u8>> {
    if suffix(key).is_empty() {
        return Ok(key.to_vec());
    }
    snapshot.with_ordered_view(elements, |view| match view.floor_record(key)? {
        Some((record, _)) if record.is_block_with_prefix(part_prefix(key)) => {
            view.with_key(&record, <[u8]>::to_vec)
        }
        _ => Ok(key.to_vec()),
    })
}

/// Iterates over the elements in a key range, yielding `Ok(None)` for a malformed block. Iteration
/// continues after an error.
pub fn elements_in_range(
    snapshot: &Snapshot,
    elements: &Keyspace,
    range: Range<Vec<u8>>,
) -> impl Iterator<Item = Result<Option<(Element, InsertionOrder)>>> + use<> {
    let start = containing_record_key(snapshot, elements, &range.start);
    let first = start.as_ref().unwrap_or(&range.start).clone();
    let records =
        start.err().map(Err).into_iter().chain(snapshot.range(elements, first..range.end.clone()));
    let mut records = records.peekable();
    // Ignore a block's elements at or after the next record's key. A salvaged store may contain an
    // outdated block that overlaps the one after it.
    let bounded = std::iter::from_fn(move || {
        let record = records.next()?;
        let is_block = record.as_ref().is_ok_and(|it| it.tag == ValueTag::BLOCK);
        Some((record, is_block.then(|| Some(records.peek()?.as_ref().ok()?.key.clone())).flatten()))
    });
    bounded.flat_map(move |(record, next)| match record {
        Ok(Entry { key, value, tag: tag @ ValueTag::BLOCK, .. }) => {
            let mut found = Vec::new();
            let shown = for_each_element(
                ElementRef { key: &key, value: &value },
                tag,
                |element, arrival| {
                    if (&range.start[..]..next.as_deref().unwrap_or(&range.end))
                        .contains(&element.key)
                    {
                        found.push(Ok(Some((element.to_element(), arrival))));
                    }
                },
            );
            shown.map_or_else(|| vec![Ok(None)], |()| found)
        }
        other => {
            vec![other.map(|Entry { key, value, .. }| {
                Some((Element { key, value }, InsertionOrder::NONE))
            })]
        }
    })
}
