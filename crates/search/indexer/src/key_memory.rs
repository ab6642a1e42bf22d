//! Limits the memory with which one key is indexed: its copy, its parsed form, and what it adds to the index.
//!
//! Several threads can each change an index. Only one of them works on a large key at a time, so all
//! together exceed `search-max-memory` by little more than the limit of one key.

use std::cell::{Cell, OnceCell};

use aryavarth_base::heap::HeapMeter;
use aryavarth_query::{Memory, SearchError};
use parking_lot::{Mutex, MutexGuard};

/// A key may use 1/n of the limit of all indexes.
const SHARE: usize = 4;
/// Each key may use so many bytes. Under a very low limit, the index fails instead of its keys.
const LEAST: usize = 4 << 20;
/// Bytes above which a key waits for other large keys.
const LARGE: usize = 2 << 20;
/// Maximum size of a JSON document, or of the needed fields of a hash, in bytes.
const LARGEST_DOCUMENT: usize = 64 << 20;

pub(crate) struct KeyMemory<'l> {
    meter: HeapMeter,
    /// In bytes.
    limit: usize,
    large_keys: &'l Mutex<()>,
    turn: OnceCell<MutexGuard<'l, ()>>,
    is_refused: Cell<bool>,
}

impl<'l> KeyMemory<'l> {
    /// Begins to measure. `limit` is that of all indexes, which share the lock `large_keys`.
    pub fn begin(limit: usize, large_keys: &'l Mutex<()>) -> KeyMemory<'l> {
        KeyMemory {
            meter: HeapMeter::start(),
            limit: KeyMemory::limit_under(limit),
            large_keys,
            turn: OnceCell::new(),
            is_refused: Cell::new(false),
        }
    }

    /// The bytes that one key may use under this limit of all indexes.
    pub fn limit_under(limit: usize) -> usize {
        LEAST.max(limit / SHARE)
    }

    /// Decides for each part of one document whether it may be copied.
    pub fn admit_copies(&self) -> impl FnMut(usize) -> bool {
        let mut copied = 0;
        move |bytes| {
            copied += bytes;
            copied <= LARGEST_DOCUMENT && self.reserve(bytes).is_ok()
        }
    }

    pub fn is_refused(&self) -> bool {
        self.is_refused.get()
    }
}

impl Memory for KeyMemory<'_> {
    fn reserve(&self, bytes: usize) -> aryavarth_query::Result<()> {
        let needed = (self.meter.growth().max(0) as usize).saturating_add(bytes);
        if needed > self.limit || self.is_refused() {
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
