//! The corrupt records of a segment that reads have met, and the keys that they turned out to have.
//!
//! An index stores no keys, so it can neither replace a record whose key is unreadable, nor sort
//! another key beside it. With the key from here it can do both. The value stays unreadable.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::error::{Error, Result};

/// Maximum number of offsets that wait to be taken. Later reads find the others again.
const MAX_NOTED: usize = 4096;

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

    /// Notes the record at `offset`, if `error` says that it is corrupt.
    #[cold]
    pub fn note(&self, offset: u64, error: &Error) {
        let noted = &mut self.lock().noted;
        if error.is_corruption() && noted.len() < MAX_NOTED {
            noted.insert(offset);
        }
    }

    pub fn take_noted(&self) -> Option<u64> {
        self.lock().noted.pop_first()
    }

    pub fn set_key(&self, offset: u64, key: &[u8]) {
        self.lock().keys.insert(offset, key.to_vec());
    }

    pub fn key(&self, offset: u64) -> Option<Vec<u8>> {
        self.lock().keys.get(&offset).cloned()
    }

    /// The key of a record whose read has failed with `error`.
    #[cold]
    pub fn key_despite(&self, offset: u64, error: Error) -> Result<Vec<u8>> {
        if error.is_corruption() { self.key(offset).ok_or(error) } else { Err(error) }
    }
}
