//! Implements the [map operations](crate::map) for packed sorted sets.

use std::ops::Range;

use aryavarth::UnixMillis;

use super::packed::{LISTPACK, SKIPLIST, write_entry, write_header};
use super::{Entries, SortedSet, needs_skiplist, without_sign_of_zero};
use crate::elements::{pack_score, unpack_score};
use crate::map::{NamedCollection, PackedCollection};
use crate::packing::{Varint, is_same_name, replace_count, splice};
use crate::picks::select_at_positions;
use crate::table::{InsertionOrderedMap, TextSpan};
use crate::types::{Collection, ValueType};

/// The members of a sorted set, indexed by name. They are sorted only when they are encoded.
#[derive(Debug, Default)]
pub struct ScoreTable {
    scores: InsertionOrderedMap<f64>,
    is_skiplist: bool,
}

impl Collection for ScoreTable {
    const TYPE: ValueType = ValueType::SortedSet;

    fn decode(bytes: &[u8]) -> Option<ScoreTable> {
        let mut entries = Entries::try_from_packed(bytes)?;
        let count = entries.len();
        let mut scores = InsertionOrderedMap::with_buffer(bytes, count);
        for _ in 0..count {
            let (member, score) = entries.next()?;
            scores.push(TextSpan::ending_at(bytes.len() - entries.rest.len(), member.len()), score);
        }
        entries.rest.is_empty().then_some(ScoreTable { scores, is_skiplist: !entries.is_compact() })
    }

    fn encode(&self, into: &mut Vec<u8>) {
        let mut entries = Vec::with_capacity(self.scores.len());
        entries.extend(self.scores.iter());
        entries.sort_by(|one, other| one.1.total_cmp(&other.1).then_with(|| one.0.cmp(other.0)));
        write_header(into, !self.is_skiplist, entries.len());
        entries.into_iter().for_each(|(member, score)| write_entry(into, member, score));
    }

    fn is_empty(&self) -> bool {
        self.scores.is_empty()
    }
}

impl PackedCollection for SortedSet {
    type Table = ScoreTable;

    const EMPTY: &'static [u8] = &[LISTPACK, 0];

    #[inline]
    fn packed_len(packed: &[u8], _: UnixMillis) -> Option<usize> {
        Entries::try_from_packed(packed).map(|entries| entries.len())
    }
}

impl NamedCollection for SortedSet {
    type Value<'v> = f64;

    #[inline]
    fn decode_value(bytes: &[u8], _: Option<UnixMillis>) -> Option<f64> {
        bytes.try_into().ok().map(unpack_score)
    }

    #[inline]
    fn encode_value(score: Self::Value<'_>) -> (impl AsRef<[u8]>, Option<UnixMillis>) {
        (pack_score(score), None)
    }

    #[inline]
    fn packed_get(packed: &[u8], name: &[u8], _: UnixMillis) -> Option<f64> {
        Entries::from_packed(packed).score(name)
    }

    fn packed_update(packed: &mut Vec<u8>, name: &[u8], score: Option<f64>) -> Option<bool> {
        let mut entries = Entries::try_from_packed(packed)?;
        let mut count = entries.len();
        let mut old = 0..0;
        // The offset at which the new entry belongs once the old one has been removed.
        let mut offset = packed.len() - entries.rest.len();
        while !entries.rest.is_empty() {
            let start = packed.len() - entries.rest.len();
            let (other, other_score) = entries.next()?;
            let end = packed.len() - entries.rest.len();
            if is_same_name(other, name) {
                old = start..end;
            } else if score.is_some_and(|score| (other_score, other) < (score, name)) {
                offset += end - start;
            } else if !old.is_empty() {
                break;
            }
        }
        let existed = !old.is_empty();
        count -= usize::from(existed);
        packed.drain(old);
        if let Some(score) = score.map(without_sign_of_zero) {
            let length = Varint::new(name.len() as u64);
            splice(packed, offset..offset, [&score.to_le_bytes(), length.as_bytes(), name]);
            count += 1;
            if needs_skiplist(count, name) {
                packed[0] = SKIPLIST;
            }
        }
        replace_count(packed, count);
        Some(existed)
    }

    fn packed_for_each(
        packed: &[u8],
        _: UnixMillis,
        ranks: impl Iterator<Item = usize>,
        mut visit: impl FnMut(&[u8], &[u8]),
    ) {
        select_at_positions(ranks, Entries::from_packed(packed))
            .for_each(|(name, score)| visit(name, &pack_score(score)));
    }

    fn is_packed_compact(packed: &[u8]) -> bool {
        Entries::from_packed(packed).is_compact()
    }

    fn table_get(table: &mut ScoreTable, name: &[u8]) -> Option<f64> {
        table.scores.find(name).map(|row| table.scores.value_at(row))
    }

    fn table_update(table: &mut ScoreTable, name: &[u8], score: Option<f64>) -> bool {
        let row = table.scores.find(name);
        match (row, score.map(without_sign_of_zero)) {
            (Some(row), Some(score)) => table.scores.replace(row, score),
            (Some(row), None) => table.scores.remove(row),
            (None, Some(score)) => {
                let text = table.scores.add_text(name);
                table.scores.push(text, score);
                table.is_skiplist |= needs_skiplist(table.scores.len(), name);
            }
            (None, None) => {}
        }
        row.is_some()
    }
}

/// Removes the members at `ranks` from a packed sorted set. Returns `None` if it has too few.
pub fn remove_packed_range(packed: &mut Vec<u8>, ranks: Range<usize>) -> Option<()> {
    let mut entries = Entries::try_from_packed(packed)?;
    let count = entries.len().checked_sub(ranks.len())?;
    let mut skip = |members: usize| {
        (0..members).try_for_each(|_| entries.next().map(drop))?;
        Some(packed.len() - entries.rest.len())
    };
    let removed = skip(ranks.start)?..skip(ranks.len())?;
    packed.drain(removed);
    replace_count(packed, count);
    Some(())
}
