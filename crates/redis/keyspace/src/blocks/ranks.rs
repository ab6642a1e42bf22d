//! Counts the elements of a range, and selects elements by rank or at random.
//!
//! A record can hold several elements, and the store's index maintains sums of these per-record
//! counts. A command adjusts the sums to account for records with uncommitted changes:
//!
//! ```text
//!  store       9   7   8       6      element count of each stored record
//!  changed         8       3   0      counts after uncommitted writes
//!  a command   9   8   8   3          counts that the command sees
//! ```

use std::ops::Range;

use aryavarth_types::elements::{part_prefix, suffix};
use aryavarth_write_path::ChangedRecord;

use super::{BlockReadError, ElementBlockReader, ElementKeyRange, Record, Result, parse};

/// A range of indexes for picking a random element by rejection sampling.
///
/// Each element in the key range corresponds to exactly one index. Some indexes refer to outdated
/// records or to elements outside the key range, and drawing one of them requires another try.
pub struct SampleSpace<'k> {
    keys: ElementKeyRange<'k>,
    /// The ranks of the committed elements in the store. The lowest sample indexes map to these
    /// elements.
    stored: Range<u64>,
    pub count: u64,
}

impl<'b> ElementBlockReader<'b> {
    /// Returns the number of elements in a key range.
    pub fn count(&self, (from, to): ElementKeyRange<'_>) -> Result<u64> {
        if from >= to {
            return Ok(0);
        }
        let stored =
            self.view.count_elements_before(to)? - self.view.count_elements_before(from)?;
        let growth = self.changes((from, to)).map(|it| self.growth(&it)).sum::<Result<i64>>()?;
        let behind = |key| self.cut(key).map(|cut| cut.map_or(0, |(_, rest)| rest.len() as u64));
        Ok((stored.saturating_add_signed(growth) + behind(from)?).saturating_sub(behind(to)?))
    }

    /// Returns the block that spans `key`, and the indexes of its elements at or after `key`.
    fn cut(&self, key: &[u8]) -> Result<Option<(Record<'b>, Range<usize>)>> {
        let Some(record) = self.block_spanning(key)? else { return Ok(None) };
        let rest = self.content(&record, |_, bytes| {
            parse(bytes).map(|it| it.rank(suffix(key))..it.element_count())
        })?;
        Ok(Some((record, rest)))
    }

    /// Iterates over the uncommitted writes and removals of records in a key range.
    pub(super) fn changes(
        &self,
        keys: ElementKeyRange<'_>,
    ) -> impl Iterator<Item = ChangedRecord<'b>> {
        self.changed
            .into_iter()
            .flat_map(move |it| it.writes_in_range(keys).chain(it.removals_in_range(keys)))
    }

    /// Returns the element count of an uncommitted record minus that of its stored version.
    fn growth(&self, record: &ChangedRecord<'_>) -> Result<i64> {
        let stored = record.stored_element_count(self.view.version(), || {
            let found = self.view.floor_record(record.key)?.filter(|(_, is_equal)| *is_equal);
            Ok::<_, BlockReadError>(found.map_or(0, |(stored, _)| stored.element_count()))
        })?;
        Ok(record.elements as i64 - stored as i64)
    }

    /// Returns the keys of the elements at the given ranks within a non-empty range. Ranks past the
    /// end are skipped.
    pub fn keys_at_ranks(&self, keys: ElementKeyRange<'_>, ranks: &[u64]) -> Result<Vec<Vec<u8>>> {
        let mut changes: Vec<_> = self.changes(keys).collect();
        changes.sort_by_key(|record| record.key);
        // `growth[i]` is the net number of elements added by the first `i` changed records.
        let mut growth = vec![0];
        for record in &changes {
            growth.push(growth[growth.len() - 1] + self.growth(record)?);
        }
        let cut = self.cut(keys.0)?;
        let first = self.view.count_elements_before(keys.0)?;
        let across = cut.as_ref().map_or(0, |(_, rest)| rest.len() as u64);
        let mut found = Vec::with_capacity(ranks.len());
        for rank in ranks {
            let place = match rank.checked_sub(across) {
                None => cut.as_ref().map(|(record, rest)| (*record, rest.start + *rank as usize)),
                Some(rank) => self.find_rank(first.saturating_add(rank), &changes, &growth)?,
            };
            found
                .extend(place.map(|it| self.key_of(it)).transpose()?.filter(|key| **key < *keys.1));
        }
        Ok(found)
    }

    /// Returns the record that contains the element at `rank`, and the element's index within that
    /// record. `rank` is not relative to the key range being read: it also counts all stored
    /// elements before that range.
    fn find_rank(
        &self,
        rank: u64,
        changes: &[ChangedRecord<'b>],
        growth: &[i64],
    ) -> Result<Option<(Record<'b>, usize)>> {
        let mut low = 0_usize;
        let mut high = changes.len();
        while low < high {
            let middle = low.midpoint(high);
            let record = changes[middle];
            let start =
                self.view.count_elements_before(record.key)?.saturating_add_signed(growth[middle]);
            match rank.checked_sub(start) {
                None => high = middle,
                Some(number) if number >= record.elements => low = middle + 1,
                Some(number) => return Ok(Some((Record::Changed(record), number as usize))),
            }
        }
        let stored = self.view.nth_element(rank.saturating_add_signed(-growth[low]));
        Ok(stored.map(|(record, number)| (Record::Stored(record), number)))
    }

    /// Returns the key of the element at index `number` in a record.
    fn key_of(&self, (record, number): (Record<'_>, usize)) -> Result<Vec<u8>> {
        match record {
            Record::Stored(single) if !single.is_block() => {
                Ok(self.view.with_key(&single, <[u8]>::to_vec)?)
            }
            Record::Changed(single) if !single.is_block => Ok(single.key.to_vec()),
            _ => self.content(&record, |own, bytes| {
                let block = parse(bytes)?;
                let mut key = part_prefix(own).to_vec();
                let element = block.all_elements().nth(number).ok_or(BlockReadError::Malformed)?;
                block.write_suffix(&element, &mut key);
                Ok(key)
            }),
        }
    }

    pub fn sample_space<'k>(&self, keys: ElementKeyRange<'k>) -> Result<SampleSpace<'k>> {
        let across = self.block_spanning(keys.0)?.filter(|it| matches!(it, Record::Stored(_)));
        let first = self.view.count_elements_before(keys.0)? - across.map_or(0, |it| it.elements());
        let stored = first..self.view.count_elements_before(keys.1)?;
        let changed =
            self.changed.map_or(0, aryavarth_write_path::ChangedRecords::sample_space_size);
        Ok(SampleSpace { keys, count: stored.end - first + changed, stored })
    }

    /// Returns the key of the element at the sample index `lot`, or `None` if there is no element
    /// at that index.
    pub fn key_at_sample_index(
        &self,
        SampleSpace { keys, stored, .. }: &SampleSpace<'_>,
        lot: u64,
    ) -> Result<Option<Vec<u8>>> {
        let place = match (stored.start + lot).checked_sub(stored.end) {
            Some(lot) => self
                .changed
                .and_then(|it| it.record_at_sample_index(lot))
                .map(|(it, number)| (Record::Changed(it), number)),
            None => match self.view.nth_element(stored.start + lot) {
                Some((it, number)) if !self.is_outdated(&it)? => Some((Record::Stored(it), number)),
                _ => None,
            },
        };
        Ok(place
            .map(|it| self.key_of(it))
            .transpose()?
            .filter(|key| (keys.0..keys.1).contains(&&key[..])))
    }
}
