//! A compact in-memory list of the locations of replicated log entries.
//!
//! A log may retain millions of entries for an unreachable follower, so each location is stored in
//! only 12 bytes. Entries are grouped into runs, and only the first entry of a run is described in
//! full.
//!
//! ```text
//!  run: location of the first entry │ offset, length, sequence │ offset, length, sequence │ …
//! ```
//!
//! The entries in a run have consecutive indexes, and otherwise differ only in their offset, length
//! and sequence number.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use super::codec::PayloadKind;
use crate::ids::{EntryId, EntryIndex, Sequence};
use crate::log::Segment;
use crate::store::write::deadline::ReusedValues;

/// Maximum number of entries in a run.
const RUN_LENGTH: usize = 1024;
/// Approximate memory in bytes needed to track one existing value that a log entry refers to,
/// including the overhead of the list that holds such references.
const VALUE_MEMORY: usize = 256;

/// The location of a replicated log entry in the physical log.
#[derive(Clone, Debug)]
pub struct EntryLocation {
    pub id: EntryId,
    /// The sequence number of the entry's header record.
    pub first: Sequence,
    pub segment: Arc<Segment>,
    /// The byte offset of the entry's header record within the segment.
    pub offset: u64,
    /// Total length of the entry's records in bytes.
    pub length: u64,
    /// Length of the entry's header record in bytes.
    pub header: u64,
    pub carries: PayloadKind,
    /// The existing values that the entry refers to in records that only change a deadline.
    /// Compaction does not move these values while the entry is retained.
    pub values: Option<Arc<ReusedValues>>,
}

impl EntryLocation {
    /// Returns the total length in bytes of the entry's records and the values that they point to.
    pub fn total_read_bytes(&self) -> u64 {
        let values = self.values.iter().flat_map(|values| values.iter());
        self.length + values.map(|value| value.place.length).sum::<u64>()
    }
}

/// A compact list of entry locations in log order. Position 0 is the oldest retained entry.
#[derive(Debug, Default)]
pub struct EntryLocations {
    /// The runs of entries, oldest first. Every run contains at least one entry.
    runs: VecDeque<Run>,
    /// The sum of [`Run::memory`] over all runs, in bytes.
    memory: usize,
}

#[derive(Debug)]
struct Run {
    /// The first entry of the run. It serves as the template for the other entries, so it is kept
    /// here even after it has been removed from the run.
    head: EntryLocation,
    /// Number of entries that have been removed from the front of the run.
    removed: usize,
    items: Vec<Item>,
    /// Number of entries that were added before `head`, counted from when the list was last empty.
    /// `bytes_before` is the total size of those entries.
    entries_before: usize,
    bytes_before: u64,
}

#[derive(Clone, Copy, Debug)]
struct Item {
    offset: u32,
    length: u32,
    /// The entry's sequence number, relative to that of the run's first entry.
    sequence: u32,
}

impl Item {
    fn of(place: &EntryLocation, head: &EntryLocation) -> Option<Item> {
        Some(Item {
            offset: place.offset.try_into().ok()?,
            length: place.length.try_into().ok()?,
            sequence: place.first.0.checked_sub(head.first.0)?.try_into().ok()?,
        })
    }
}

impl Run {
    fn id(&self, number: usize) -> EntryId {
        EntryId { index: EntryIndex(self.head.id.index.0 + number as u64), ..self.head.id }
    }

    fn place(&self, number: usize) -> EntryLocation {
        let Item { offset, length, sequence } = self.items[number];
        let id = self.id(number);
        let first = Sequence(self.head.first.0 + u64::from(sequence));
        EntryLocation {
            id,
            first,
            offset: offset.into(),
            length: length.into(),
            ..self.head.clone()
        }
    }

    /// Encodes `place` as the next item of this run, or returns `None` if it must start a new run.
    fn next_item(&self, place: &EntryLocation) -> Option<Item> {
        let kind = |it: &EntryLocation| (it.segment.id, it.header, it.carries);
        let continues = self.items.len() < RUN_LENGTH
            && place.id == self.id(self.items.len())
            && kind(place) == kind(&self.head)
            && place.values.is_none()
            && self.head.values.is_none();
        Item::of(place, &self.head).filter(|_| continues)
    }

    fn start(&self) -> usize {
        self.entries_before + self.removed
    }

    fn end(&self) -> usize {
        self.entries_before + self.items.len()
    }

    /// Returns the total size in bytes of all entries before item `number`, including the values
    /// that they point to.
    fn bytes_until(&self, number: usize) -> u64 {
        let values = self.head.total_read_bytes() - self.head.length;
        let lengths = self.items[..number].iter().map(|item| u64::from(item.length) + values);
        self.bytes_before + lengths.sum::<u64>()
    }

    /// Returns the approximate memory usage of this run of entries in bytes, not counting the
    /// contents of `items`.
    fn memory(&self) -> usize {
        let values = self.head.values.as_ref().map_or(0, |values| values.iter().count());
        size_of::<Run>() + values * VALUE_MEMORY
    }
}

impl EntryLocations {
    fn start(&self) -> usize {
        self.runs.front().map_or(0, Run::start)
    }

    fn end(&self) -> usize {
        self.runs.back().map_or(0, Run::end)
    }

    pub fn count(&self) -> usize {
        self.end() - self.start()
    }

    /// Returns the approximate memory usage in bytes.
    pub fn memory_usage(&self) -> usize {
        self.memory + self.count() * size_of::<Item>()
    }

    pub fn first_id(&self) -> Option<EntryId> {
        self.runs.front().map(|run| run.id(run.removed))
    }

    pub fn last_id(&self) -> Option<EntryId> {
        self.runs.back().map(|run| run.id(run.items.len() - 1))
    }

    /// Returns the run that contains `position`, and the item's index within that run.
    fn find(&self, position: usize) -> Option<(&Run, usize)> {
        let wanted = self.start().checked_add(position)?;
        let run = self.runs.get(self.runs.partition_point(|run| run.end() <= wanted))?;
        Some((run, wanted - run.entries_before))
    }

    pub fn get(&self, position: usize) -> Option<EntryLocation> {
        self.find(position).map(|(run, number)| run.place(number))
    }

    pub fn last(&self) -> Option<EntryLocation> {
        self.runs.back().map(|run| run.place(run.items.len() - 1))
    }

    pub fn range(&self, positions: Range<usize>) -> impl DoubleEndedIterator<Item = EntryLocation> {
        positions.filter_map(|position| self.get(position))
    }

    /// Returns the position of the first entry whose segment does not satisfy `predicate`. The
    /// predicate must be true only for a prefix of the segments.
    pub fn partition_point_by_segment(&self, predicate: impl Fn(&Segment) -> bool) -> usize {
        let later = self.runs.get(self.runs.partition_point(|run| predicate(&run.head.segment)));
        later.map_or(self.end(), Run::start) - self.start()
    }

    fn all_bytes(&self) -> u64 {
        self.runs.back().map_or(0, |run| run.bytes_until(run.items.len()))
    }

    /// Returns the sum of [`EntryLocation::total_read_bytes`] over the entries at `position` and
    /// later.
    pub fn total_bytes_from(&self, position: usize) -> u64 {
        self.find(position).map_or(0, |(run, number)| self.all_bytes() - run.bytes_until(number))
    }

    pub fn push(&mut self, location: EntryLocation) {
        if let Some(run) = self.runs.back_mut() {
            match run.next_item(&location) {
                Some(item) => return run.items.push(item),
                None => run.items.shrink_to_fit(),
            }
        }
        let item = Item::of(&location, &location).expect("a segment is shorter than 4 GiB");
        let entries_before = self.end();
        let bytes_before = self.all_bytes();
        let run =
            Run { head: location, removed: 0, items: vec![item], entries_before, bytes_before };
        self.memory += run.memory();
        self.runs.push_back(run);
    }

    /// Removes the first `count` entries.
    ///
    /// Entries are stored in runs that share a segment and header length. `on_removed` is called
    /// once for each affected run, with one entry that represents the run and the number of entries
    /// removed from it.
    pub fn remove_first(
        &mut self,
        mut count: usize,
        mut on_removed: impl FnMut(&EntryLocation, u64),
    ) {
        while let Some(run) = self.runs.front_mut().filter(|_| count > 0) {
            let here = count.min(run.items.len() - run.removed);
            on_removed(&run.head, here as u64);
            (run.removed, count) = (run.removed + here, count - here);
            if run.removed == run.items.len() {
                self.memory -= run.memory();
                self.runs.pop_front();
            }
        }
        if self.runs.capacity() > 4 * self.runs.len().max(4) {
            self.runs.shrink_to_fit();
        }
    }

    pub fn pop(&mut self) -> Option<EntryLocation> {
        let last = self.last()?;
        let run = self.runs.back_mut()?;
        run.items.pop();
        if run.removed == run.items.len() {
            self.memory -= run.memory();
            self.runs.pop_back();
        }
        Some(last)
    }
}
