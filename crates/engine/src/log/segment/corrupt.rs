//! Tracks the corrupt records that reads have found in a segment, and any keys recovered for them.
//!
//! Indexes do not store keys, but read them from the records. If a record's key is unreadable, an
//! index can therefore neither replace that record nor compare other keys with it. Recovering the
//! key makes both possible again, although the value remains unreadable.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::error::{Error, Result};

/// Maximum number of corrupt offsets queued for processing. Any others are rediscovered by later
/// reads.
const MAX_QUEUED_OFFSETS: usize = 4096;

#[derive(Debug, Default)]
pub struct CorruptRecords(Mutex<ByOffset>);

#[derive(Debug, Default)]
struct ByOffset {
    noted: BTreeSet<u64>,
    keys: BTreeMap<u64, Vec<u8>>,
}

impl CorruptRecords {
    fn lock(&self) -> MutexGuard<'_, ByOffset> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues the record at `offset` if `error` indicates corruption.
    #[cold]
    pub fn queue_if_corrupt(&self, offset: u64, error: &Error) {
        let noted = &mut self.lock().noted;
        if error.is_corruption() && noted.len() < MAX_QUEUED_OFFSETS {
            noted.insert(offset);
        }
    }

    pub fn take_next_offset(&self) -> Option<u64> {
        self.lock().noted.pop_first()
    }

    pub fn set_key(&self, offset: u64, key: &[u8]) {
        self.lock().keys.insert(offset, key.to_vec());
    }

    pub fn recovered_key(&self, offset: u64) -> Option<Vec<u8>> {
        self.lock().keys.get(&offset).cloned()
    }

    /// Returns the recovered key of a corrupt record. Returns `error` if the key is unknown or the
    /// error is not caused by corruption.
    #[cold]
    pub fn recovered_key_or_error(&self, offset: u64, error: Error) -> Result<Vec<u8>> {
        if error.is_corruption() { self.recovered_key(offset).ok_or(error) } else { Err(error) }
    }
}
