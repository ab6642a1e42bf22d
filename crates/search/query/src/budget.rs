//! The interfaces through which a search reads keys, and through which its caller limits its memory
//! and running time.

use std::cmp::Ordering;

use crate::document::KeyContent;
use crate::error::Result;
use crate::selection::FieldSelection;

/// Number of work units between timeout checks. One unit represents up to a microsecond of work.
pub const CHECK_INTERVAL: usize = 1000;
/// Copying or comparing this many bytes counts as one unit of work.
pub const BYTES_PER_WORK_UNIT: usize = 256;
/// Maximum cost, in work units, of a slice that is sorted in one call. Larger slices are split so
/// that the budget can be checked in between.
const MAX_UNSPLIT_SORT_UNITS: usize = 4096;

/// Limits the memory used by a search or by indexing one key. The implementor is responsible for
/// measuring that memory.
pub trait SearchBudget {
    /// Checks that the memory allocated so far, plus `bytes` that are about to be allocated, fits
    /// within the limit. Once a call has failed, all later calls fail too.
    fn reserve(&self, bytes: usize) -> Result<()>;

    /// Charges `units` of work to the budget. Call this wherever the amount of work depends on
    /// client input.
    ///
    /// The memory limit and any search timeout are checked every [`CHECK_INTERVAL`] units. Once a
    /// call has failed, all later calls fail too.
    fn spend(&self, _units: usize) -> Result<()> {
        self.reserve(0)
    }
}

pub trait SearchHost: SearchBudget {
    /// Reads the content of a key as of the snapshot that the index reflects.
    fn read(&self, key: &[u8], wanted: FieldSelection<'_>) -> Result<Option<KeyContent>>;

    /// Prefetches keys that are about to be read, so that their disk reads can run concurrently.
    fn fetch(&self, _keys: &[&[u8]], _wanted: FieldSelection<'_>) {}

    /// Fails if the search must be aborted, for example because it has timed out or run out of
    /// memory.
    fn check(&self) -> Result<()>;
}

/// Performs a stable sort, and charges the work to the search budget, `memory`. Fails if that
/// budget runs out. `weight` is the average number of work units per comparison.
pub fn sort_within_budget<T>(
    items: &mut [T],
    weight: usize,
    memory: &dyn SearchBudget,
    compare: &impl Fn(&T, &T) -> Ordering,
) -> Result<()> {
    let units = items.len() * weight;
    if items.len() > 2 && units > MAX_UNSPLIT_SORT_UNITS {
        // Sort the halves separately. The standard library's sort then merges them in a single
        // pass.
        let (first, second) = items.split_at_mut(items.len() / 2);
        sort_within_budget(first, weight, memory, compare)?;
        sort_within_budget(second, weight, memory, compare)?;
    }
    memory.spend(units)?;
    items.sort_by(compare);
    Ok(())
}

/// Returns the `weight` argument for [`sort_within_budget`], given the number of bytes that a
/// comparison reads from each item.
pub fn comparison_weight(item_sizes: impl ExactSizeIterator<Item = usize>) -> usize {
    let count = item_sizes.len().max(1);
    1 + item_sizes.sum::<usize>() / count / BYTES_PER_WORK_UNIT
}
