//! Finds the end of a value of any type, without parsing its content.

use std::io::BufRead;

use super::RdbError;
use super::input::Input;
use crate::rdb::read::kind;

/// A part of a value.
#[derive(Clone, Copy, Debug)]
pub(super) enum Part {
    /// A string, which may be packed elements.
    Text,
    /// A number that is encoded as a length.
    Number,
    /// This number of bytes.
    Bytes(u64),
    /// A score as text, after its length.
    Score,
    /// A count, and these parts as many times.
    Each(&'static [Part]),
}

use Part::{Bytes, Each, Score, Text};
// A short name, for the tables below.
pub(super) const N: Part = Part::Number;

/// The id of an entry of a stream, in 16 bytes or as two numbers.
const RAW_ID: Part = Bytes(16);
const MOMENT: Part = Bytes(8);

const STRING: &[Part] = &[Text];
const STRINGS: &[Part] = &[Each(&[Text])];
const EXPIRING_FIELDS: Part = Each(&[N, Text, Text]);

pub(super) const NODE: &[Part] = &[Text, Text];
const NODES: Part = Each(NODE);
const PENDING: Part = Each(&[RAW_ID, MOMENT, N]);
const CONSUMERS: Part = Each(&[Text, MOMENT, Each(&[RAW_ID])]);
/// With the time at which they were last active.
const ACTIVE_CONSUMERS: Part = Each(&[Text, MOMENT, MOMENT, Each(&[RAW_ID])]);
const GROUPS_1: Part = Each(&[Text, N, N, PENDING, CONSUMERS]);
const GROUPS_2: Part = Each(&[Text, N, N, N, PENDING, CONSUMERS]);
const GROUPS_3: Part = Each(&[Text, N, N, N, PENDING, ACTIVE_CONSUMERS]);
/// With the pending entries that consumers have released.
const GROUPS_4: Part = Each(&[Text, N, N, N, PENDING, ACTIVE_CONSUMERS, Each(&[RAW_ID])]);
const PRODUCERS: Part = Each(&[Text, Each(&[Text, N, N])]);

/// The parts of a value. `None` if the type is unknown.
pub(super) fn parts(number: u8) -> Option<&'static [Part]> {
    Some(match number {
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
        kind::SORTED_SET_OF_TEXT => &[Each(&[Text, Score])],
        kind::SORTED_SET => &[Each(&[Text, Bytes(8)])],
        kind::HASH => &[Each(&[Text, Text])],
        kind::EXPIRING_HASH_OLD => &[EXPIRING_FIELDS],
        kind::EXPIRING_HASH => &[MOMENT, EXPIRING_FIELDS],
        kind::EXPIRING_HASH_LISTPACK => &[MOMENT, Text],
        kind::HASH_OF_VALKEY => &[Each(&[Text, Text, MOMENT])],
        // Number of entries, last id; since Redis 7.0 also first id, highest deleted id, and number
        // of entries added.
        kind::STREAM_1 => &[NODES, N, N, N, GROUPS_1],
        kind::STREAM_2 => &[NODES, N, N, N, N, N, N, N, N, GROUPS_2],
        kind::STREAM_3 => &[NODES, N, N, N, N, N, N, N, N, GROUPS_3],
        // Idempotent producers: two settings, the ids of each producer, and two counters.
        kind::STREAM_4 => &[NODES, N, N, N, N, N, N, N, N, GROUPS_3, N, N, PRODUCERS, N, N],
        kind::STREAM_5 => &[NODES, N, N, N, N, N, N, N, N, GROUPS_4, N, N, PRODUCERS, N, N],
        _ => return None,
    })
}

/// Reads these parts.
pub(super) fn pass<R: BufRead>(parts: &[Part], input: &mut Input<R>) -> Result<(), RdbError> {
    for part in parts {
        match part {
            Part::Text => input.pass_string()?,
            Part::Number => _ = input.length()?,
            Part::Bytes(length) => input.pass(*length)?,
            Part::Score => match input.byte()? {
                // Infinite, or not a number.
                253.. => {}
                length => input.pass(length.into())?,
            },
            Part::Each(parts) => {
                for _ in 0..input.length()? {
                    pass(parts, input)?;
                }
            }
        }
    }
    Ok(())
}

/// Reads an array: the number of elements, the position for inserts if there is one, and each
/// element after its index and its kind.
pub(super) fn pass_array<R: BufRead>(input: &mut Input<R>) -> Result<(), RdbError> {
    let count = input.length()?;
    if input.length()? != 0 {
        input.length()?;
    }
    for _ in 0..count {
        input.length()?;
        let offset = input.offset();
        match input.length()? {
            0 | 3 => input.pass_string()?,
            // An integer, or a floating-point number.
            1 | 2 => input.pass(8)?,
            _ => return Err(RdbError::Corrupt { offset }),
        }
    }
    Ok(())
}
