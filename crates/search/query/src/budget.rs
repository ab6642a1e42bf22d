//! What a search needs of its caller: the content of keys, memory and time.

use std::cmp::Ordering;

use crate::document::Content;
use crate::error::Result;

/// Units of work between two checks of the time. A unit takes up to a microsecond.
pub const CHECK_INTERVAL: usize = 1000;
/// Number of bytes that one unit of work copies or compares.
pub const BYTES_OF_UNIT: usize = 256;
/// Maximum weight of the items that are sorted between two checks.
const SORTED_AT_ONCE: usize = 4096;

/// The fields of a hash that are needed. A JSON document is always read whole.
#[derive(Clone, Copy, Debug)]
pub enum Wanted<'a> {
    All,
    Fields(&'a [&'a [u8]]),
}

/// Limits the memory of a search, or of the indexing of one key. The caller measures that memory.
pub trait Memory {
    /// Fails unless there is room for all that the work has allocated, and for `bytes` that it allocates
    /// next. After a failure, each later call fails too.
    fn reserve(&self, bytes: usize) -> Result<()>;

    /// Counts units of work, wherever a client chooses their number. Checks the memory, and in a search also the
    /// time, once in [`CHECK_INTERVAL`] units. After a failure, each later call fails too.
    fn spend(&self, _units: usize) -> Result<()> {
        self.reserve(0)
    }
}

pub trait Host: Memory {
    /// The content of a key at the moment that the index shows.
    fn read(&self, key: &[u8], wanted: Wanted<'_>) -> Result<Option<Content>>;

    /// Announces reads, so that the disk can do them at the same time.
    fn fetch(&self, _keys: &[&[u8]], _wanted: Wanted<'_>) {}

    /// Fails if the search must end, as after its timeout, or for lack of memory.
    fn check(&self) -> Result<()>;
}

/// A stable sort that `memory` can end. `weight` is the units of work that one comparison takes, on average.
pub fn sort<T>(
    items: &mut [T],
    weight: usize,
    memory: &dyn Memory,
    compare: &impl Fn(&T, &T) -> Ordering,
) -> Result<()> {
    let units = items.len() * weight;
    if items.len() > 2 && units > SORTED_AT_ONCE {
        // The standard sort merges two sorted halves in one pass.
        let (first, second) = items.split_at_mut(items.len() / 2);
        sort(first, weight, memory, compare)?;
        sort(second, weight, memory, compare)?;
    }
    memory.spend(units)?;
    items.sort_by(compare);
    Ok(())
}

/// The weight for a [`sort`] of items of which a comparison reads these bytes.
pub fn weight(bytes: impl ExactSizeIterator<Item = usize>) -> usize {
    let count = bytes.len().max(1);
    1 + bytes.sum::<usize>() / count / BYTES_OF_UNIT
}
