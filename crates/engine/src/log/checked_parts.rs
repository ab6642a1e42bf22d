//! Fingerprints of parts of long records whose checksums have matched.
//!
//! One checksum covers the key and the value. So without this cache, each comparison with a key and
//! each question about it would read all of its value.

use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// Number of fingerprints that compete for the same places: one cache line.
const WAYS: usize = 8;
const SETS: usize = 2048;

/// A set-associative cache of 128 KiB, which is allocated when it is first needed.
#[derive(Debug, Default)]
pub struct CheckedParts(OnceLock<Box<[[AtomicU64; WAYS]]>>);

impl CheckedParts {
    pub fn contains(&self, fingerprint: u64) -> bool {
        let set = self.0.get().map(|sets| &sets[fingerprint as usize % SETS]);
        set.is_some_and(|set| set.iter().any(|known| known.load(Relaxed) == fingerprint))
    }

    /// The oldest fingerprint of its set makes room.
    pub fn add(&self, fingerprint: u64) {
        if self.contains(fingerprint) {
            return;
        }
        let sets = self.0.get_or_init(|| (0..SETS).map(|_| Default::default()).collect());
        let set = &sets[fingerprint as usize % SETS];
        set.iter().fold(fingerprint, |newer, place| place.swap(newer, Relaxed));
    }
}
