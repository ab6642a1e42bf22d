//! Copies elements from either end of a key range, merging stored records with uncommitted ones.
//!
//! ```text
//!  stored      a   c   e   g       read in bulk until enough elements are found
//!  changed         c'    f         c' replaces c, and f is new
//! ```

use aryavarth::{IndexedRecord, RangeEnd};
use aryavarth_types::elements::{part_prefix, suffix};
use aryavarth_write_path::CachedRecord;

use super::{ElementBlockReader, ElementBuffer, ElementKeyRange, Record, Result, parse};

struct Scan<'s> {
    keys: ElementKeyRange<'s>,
    from: RangeEnd,
    wanted: usize,
    buffer: &'s mut ElementBuffer,
}

impl Scan<'_> {
    /// Returns how many more elements the buffer can accept.
    fn room(&self) -> usize {
        if self.buffer.is_full() { 0 } else { self.wanted - self.buffer.len() }
    }

    fn add(&mut self, is_block: bool, key: &[u8], value: &[u8]) -> Result<()> {
        let room = self.room();
        let buffer = &mut *self.buffer;
        if !is_block {
            buffer.push_element(key, value);
            return Ok(());
        }
        let block = parse(value)?;
        let part = part_prefix(key);
        let (from, to) = self.keys;
        let low = if key < from { block.rank(suffix(from)) } else { 0 };
        let high =
            if to.starts_with(part) { block.rank(suffix(to)) } else { block.element_count() };
        let count = high.saturating_sub(low).min(room);
        let before = buffer.mark();
        let numbers =
            if self.from == RangeEnd::Start { low..low + count } else { high - count..high };
        buffer.push_block(part, &block, numbers);
        if self.from == RangeEnd::End {
            buffer.reverse_from(before);
        }
        Ok(())
    }
}

/// Copies elements from the block in which a scan starts. `wanted` is the maximum number to copy.
/// Returns whether the block had enough elements to fill the buffer.
pub(super) fn fill_from_block(
    block: &CachedRecord,
    keys: ElementKeyRange<'_>,
    from: RangeEnd,
    wanted: usize,
    buffer: &mut ElementBuffer,
) -> Result<bool> {
    buffer.reset(wanted);
    let mut scan = Scan { keys, from, wanted, buffer };
    scan.add(true, block.key(), block.value())?;
    Ok(scan.room() == 0)
}

impl<'b> ElementBlockReader<'b> {
    /// Fills the buffer with elements from a key range, and returns whether more may follow.
    /// `wanted` is the maximum number to copy. At least one is copied unless the range is empty.
    pub fn scan(
        &self,
        keys: ElementKeyRange<'_>,
        from: RangeEnd,
        wanted: usize,
        buffer: &mut ElementBuffer,
    ) -> Result<bool> {
        buffer.reset(wanted);
        if keys.0 >= keys.1 {
            return Ok(false);
        }

        let mut scan = Scan { keys, from, wanted, buffer };
        let copy_across = |scan: &mut Scan<'_>| {
            self.block_spanning(keys.0)?.map_or(Ok(()), |it| self.copy(&it, scan))
        };
        if from == RangeEnd::Start {
            copy_across(&mut scan)?;
        }
        if scan.room() > 0 {
            self.copy_records(&mut scan)?;
        }
        if from == RangeEnd::End && scan.room() > 0 {
            copy_across(&mut scan)?;
        }
        Ok(scan.room() == 0)
    }

    fn copy(&self, record: &Record<'_>, scan: &mut Scan<'_>) -> Result<()> {
        let before = scan.buffer.mark();
        let start = if scan.from == RangeEnd::Start { scan.keys.0 } else { scan.keys.1 };
        self.content_for_cache(record, start, |key, value| {
            scan.buffer.truncate_to(before);
            scan.add(record.is_block(), key, value)
        })
    }

    /// Copies elements from the records that start within the scanned range.
    fn copy_records(&self, scan: &mut Scan<'_>) -> Result<()> {
        let mut records =
            self.records_in_range(scan.keys, scan.from)?.filter_map(Result::transpose);
        while scan.room() > 0
            && let Some(first) = records.next().transpose()?
        {
            let mut elements = first.elements() as usize;
            if elements >= scan.room() {
                self.copy(&first, scan)?;
                continue;
            }
            let mut together = Vec::with_capacity(2 + scan.room() / elements.max(1));
            together.push(first);
            while elements < scan.room()
                && let Some(next) = records.next().transpose()?
            {
                elements += next.elements() as usize;
                together.push(next);
            }
            self.copy_together(&together, scan)?;
        }
        Ok(())
    }

    fn copy_together(&self, records: &[Record<'_>], scan: &mut Scan<'_>) -> Result<()> {
        let stored = records.iter().filter_map(|record| match record {
            Record::Stored(record) => Some(record),
            Record::Changed(_) => None,
        });
        let mut reader = self.view.read_batch(self.keyspace, stored)?;
        for record in records {
            let before = scan.buffer.mark();
            match record {
                _ if scan.room() == 0 => break,
                Record::Changed(changed) => {
                    scan.add(record.is_block(), changed.key, changed.value)?
                }
                Record::Stored(_) => reader.read_next(|key, value| {
                    scan.buffer.truncate_to(before);
                    scan.add(record.is_block(), key, value)
                })??,
            }
        }
        Ok(())
    }

    /// Iterates over the records that start within a range. Yields `None` for each stored record
    /// that an uncommitted write has replaced or removed.
    pub(super) fn records_in_range<'r>(
        &'r self,
        keys: ElementKeyRange<'r>,
        from: RangeEnd,
    ) -> Result<impl Iterator<Item = Result<Option<Record<'b>>>> + 'r> {
        let mut stored = self.view.records_in_range(keys, from)?.fuse();
        let mut set = self.changed.map(|it| it.writes_in_range(keys));
        let mut next_stored = None::<IndexedRecord>;
        let mut next_set = None;
        let mut step = move || {
            if next_set.is_none()
                && let Some(set) = &mut set
            {
                next_set = if from == RangeEnd::Start { set.next() } else { set.next_back() };
            }
            if next_stored.is_none() {
                next_stored = stored.next().transpose()?;
            }
            let Some(record) = next_stored else {
                return Ok(next_set.take().map(|it| Some(Record::Changed(it))));
            };
            if let Some(changed) = next_set {
                let order = self.view.compare(&record, changed.key)?;
                if order.is_eq() || order.is_gt() == (from == RangeEnd::Start) {
                    return Ok(Some(next_set.take().map(Record::Changed)));
                }
            }
            next_stored = None;
            Ok(Some((!self.is_outdated(&record)?).then_some(Record::Stored(record))))
        };
        Ok(std::iter::from_fn(move || step().transpose()))
    }
}
