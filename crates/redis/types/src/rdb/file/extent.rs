//! Finds the end of a value of any type, without parsing its content.

use std::io::BufRead;

use super::RdbError;
use super::input::RdbInput;
use crate::rdb::read::kind;

/// One component of an RDB value's layout, described just enough to skip it.
#[derive(Clone, Copy, Debug)]
pub(super) enum LayoutPart {
    /// An RDB string, which may contain packed elements.
    Text,
    /// An integer in the RDB length encoding.
    Number,
    /// A fixed number of raw bytes.
    Bytes(u64),
    /// A score stored as length-prefixed text.
    Score,
    /// A count, followed by that many repetitions of the given layout.
    Each(&'static [LayoutPart]),
}

use LayoutPart::{Bytes, Each, Score, Text};
// Shorthand that keeps the layout tables readable.
pub(super) const N: LayoutPart = LayoutPart::Number;

/// A stream entry ID in its raw 16-byte form, as opposed to two length-encoded numbers.
const RAW_ID: LayoutPart = Bytes(16);
const TIMESTAMP: LayoutPart = Bytes(8);

const STRING: &[LayoutPart] = &[Text];
const STRINGS: &[LayoutPart] = &[Each(&[Text])];
const EXPIRING_FIELDS: LayoutPart = Each(&[N, Text, Text]);

pub(super) const NODE: &[LayoutPart] = &[Text, Text];
const NODES: LayoutPart = Each(NODE);
const PENDING: LayoutPart = Each(&[RAW_ID, TIMESTAMP, N]);
const CONSUMERS: LayoutPart = Each(&[Text, TIMESTAMP, Each(&[RAW_ID])]);
/// The layout of stream consumers that include their last active time.
const ACTIVE_CONSUMERS: LayoutPart = Each(&[Text, TIMESTAMP, TIMESTAMP, Each(&[RAW_ID])]);
const GROUPS_1: LayoutPart = Each(&[Text, N, N, PENDING, CONSUMERS]);
const GROUPS_2: LayoutPart = Each(&[Text, N, N, N, PENDING, CONSUMERS]);
const GROUPS_3: LayoutPart = Each(&[Text, N, N, N, PENDING, ACTIVE_CONSUMERS]);
/// The layout of a stream's consumer groups in the RDB versions that also store the entries
/// released by `XNACK`.
const GROUPS_4: LayoutPart = Each(&[Text, N, N, N, PENDING, ACTIVE_CONSUMERS, Each(&[RAW_ID])]);
const PRODUCERS: LayoutPart = Each(&[Text, Each(&[Text, N, N])]);

/// Returns the layout of the RDB type `rdb_type`, or `None` if the type is unknown.
pub(super) fn layout_for_type(rdb_type: u8) -> Option<&'static [LayoutPart]> {
    Some(match rdb_type {
        kind::STRING
        | kind::HASH_ZIPMAP
        | kind::LIST_ZIPLIST
        | kind::SET_INTSET
        | kind::SORTED_SET_ZIPLIST
        | kind::HASH_ZIPLIST
        | kind::HASH_LISTPACK
        | kind::SORTED_SET_LISTPACK
        | kind::SET_LISTPACK
        | kind::EXPIRING_HASH_LISTPACK_OLD => STRING,
        kind::LIST | kind::SET | kind::LIST_OF_ZIPLISTS => STRINGS,
        kind::LIST_OF_LISTPACKS => &[Each(&[N, Text])],
        kind::SORTED_SET_TEXT_SCORES => &[Each(&[Text, Score])],
        kind::SORTED_SET => &[Each(&[Text, Bytes(8)])],
        kind::HASH => &[Each(&[Text, Text])],
        kind::EXPIRING_HASH_OLD => &[EXPIRING_FIELDS],
        kind::EXPIRING_HASH => &[TIMESTAMP, EXPIRING_FIELDS],
        kind::EXPIRING_HASH_LISTPACK => &[TIMESTAMP, Text],
        kind::VALKEY_EXPIRING_HASH => &[Each(&[Text, Text, TIMESTAMP])],
        // The numbers after the nodes are the entry count and the last ID. Redis 7.0 added the
        // first ID, the highest deleted ID and the total number of entries added.
        kind::STREAM_1 => &[NODES, N, N, N, GROUPS_1],
        kind::STREAM_2 => &[NODES, N, N, N, N, N, N, N, N, GROUPS_2],
        kind::STREAM_3 => &[NODES, N, N, N, N, N, N, N, N, GROUPS_3],
        // These versions append the idempotent producer state: two settings, each producer's IDs,
        // and two counters.
        kind::STREAM_4 => &[NODES, N, N, N, N, N, N, N, N, GROUPS_3, N, N, PRODUCERS, N, N],
        kind::STREAM_5 => &[NODES, N, N, N, N, N, N, N, N, GROUPS_4, N, N, PRODUCERS, N, N],
        _ => return None,
    })
}

/// Advances the input past data with the given layout.
pub(super) fn skip_parts<R: BufRead>(
    parts: &[LayoutPart],
    input: &mut RdbInput<R>,
) -> Result<(), RdbError> {
    for part in parts {
        match part {
            LayoutPart::Text => input.skip_string()?,
            LayoutPart::Number => _ = input.read_length()?,
            LayoutPart::Bytes(length) => input.skip_bytes(*length)?,
            LayoutPart::Score => match input.read_byte()? {
                // These length bytes stand for NaN and the infinities, and no text follows.
                253.. => {}
                length => input.skip_bytes(length.into())?,
            },
            LayoutPart::Each(parts) => {
                for _ in 0..input.read_length()? {
                    skip_parts(parts, input)?;
                }
            }
        }
    }
    Ok(())
}

/// Like [`skip_parts`], but calls `visit` after each field with its length in the file.
pub(super) fn visit_fields<R: BufRead>(
    parts: &[LayoutPart],
    input: &mut RdbInput<R>,
    visit: &mut impl FnMut(&mut RdbInput<R>, u64) -> Result<(), RdbError>,
) -> Result<(), RdbError> {
    for part in parts {
        if let LayoutPart::Each(parts) = part {
            for _ in 0..input.read_length()? {
                visit_fields(parts, input, visit)?;
            }
        } else {
            let start = input.offset();
            skip_parts(&[*part], input)?;
            let length = input.offset() - start;
            visit(input, length)?;
        }
    }
    Ok(())
}

/// Skips an array, which consists of an element count, an optional insert position, and each
/// element's index, kind and value.
pub(super) fn skip_array<R: BufRead>(input: &mut RdbInput<R>) -> Result<(), RdbError> {
    let count = input.read_length()?;
    if input.read_length()? != 0 {
        input.read_length()?;
    }
    for _ in 0..count {
        input.read_length()?;
        let offset = input.offset();
        match input.read_length()? {
            0 | 3 => input.skip_string()?,
            // Integers and floating-point numbers both take 8 bytes.
            1 | 2 => input.skip_bytes(8)?,
            _ => return Err(RdbError::Corrupt { offset }),
        }
    }
    Ok(())
}
