//! Limits the memory used to index one key, including its copy, its parsed form and its additions
//! to the index.
//!
//! Several threads can update different indexes concurrently, but only one at a time may process a
//! large key. As a result, total memory usage can exceed `search-max-memory` by little more than
//! the limit for one key.

use std::cell::{Cell, OnceCell};

use aryavarth_base::heap::HeapMeter;
use aryavarth_query::{SearchBudget, SearchError};
use parking_lot::{Mutex, MutexGuard};

/// Indexing one key may use up to `1 / KEY_MEMORY_DIVISOR` of `search-max-memory`.
const KEY_MEMORY_DIVISOR: usize = 4;
/// Lower bound on the memory that indexing one key may use, in bytes. Because of this bound, a very
/// low `search-max-memory` makes the whole index fail, rather than individual keys.
const MIN_KEY_LIMIT: usize = 4 << 20;
/// Keys that need more than this many bytes of memory are indexed one at a time.
const LARGE: usize = 2 << 20;
/// Maximum size of the copies made to read the needed parts of a JSON document or a hash, in
/// bytes.
const LARGEST_DOCUMENT: usize = 64 << 20;

pub(crate) struct KeyMemoryMeter<'l> {
    meter: HeapMeter,
    /// The memory limit for this key, in bytes.
    limit: usize,
    large_keys: &'l Mutex<()>,
    turn: OnceCell<MutexGuard<'l, ()>>,
    is_refused: Cell<bool>,
}

impl<'l> KeyMemoryMeter<'l> {
    /// Starts measuring the memory used to index one key. `limit` is the memory limit for all
    /// indexes combined. `large_key_lock` is shared by all indexes.
    pub fn begin(limit: usize, large_key_lock: &'l Mutex<()>) -> KeyMemoryMeter<'l> {
        KeyMemoryMeter {
            meter: HeapMeter::start(),
            limit: KeyMemoryMeter::per_key_limit(limit),
            large_keys: large_key_lock,
            turn: OnceCell::new(),
            is_refused: Cell::new(false),
        }
    }

    /// Returns the per-key memory limit in bytes, given the limit for all indexes.
    pub fn per_key_limit(total_limit: usize) -> usize {
        MIN_KEY_LIMIT.max(total_limit / KEY_MEMORY_DIVISOR)
    }

    /// Returns a callback that takes the size of the next part of a document and returns whether
    /// that part may be copied.
    pub fn copy_budget_checker(&self) -> impl FnMut(usize) -> bool {
        let mut copied = 0;
        move |bytes| {
            copied += bytes;
            copied <= LARGEST_DOCUMENT && self.reserve(bytes).is_ok()
        }
    }

    pub fn is_limit_exceeded(&self) -> bool {
        self.is_refused.get()
    }
}

impl SearchBudget for KeyMemoryMeter<'_> {
    fn reserve(&self, bytes: usize) -> aryavarth_query::Result<()> {
        let needed = (self.meter.net_allocated_bytes().max(0) as usize).saturating_add(bytes);
        if needed > self.limit || self.is_limit_exceeded() {
            self.is_refused.set(true);
            return Err(SearchError::Host(format!(
                "the key needs more than {} bytes of memory: index fewer or shorter values, or raise \
                 search-max-memory",
                self.limit
            )));
        }
        if needed > LARGE {
            self.turn.get_or_init(|| self.large_keys.lock());
        }
        Ok(())
    }
}
