//! Caches fingerprints of the parts of large records whose checksums have been verified.
//!
//! A single checksum covers both the key and the value. Without this cache, every key comparison or
//! metadata lookup would have to read the entire value.

use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// The associativity of the cache, chosen so that each set fills one cache line.
const WAYS: usize = 8;
const SETS: usize = 2048;

/// A set-associative cache of 128 KiB, which is allocated when it is first needed.
#[derive(Debug, Default)]
pub struct FingerprintCache(OnceLock<Box<[[AtomicU64; WAYS]]>>);

impl FingerprintCache {
    pub fn contains(&self, fingerprint: u64) -> bool {
        let set = self.0.get().map(|sets| &sets[fingerprint as usize % SETS]);
        set.is_some_and(|set| set.iter().any(|known| known.load(Relaxed) == fingerprint))
    }

    /// Adds a fingerprint to this set-associative cache, evicting the oldest fingerprint from the
    /// set that it maps to.
    pub fn add(&self, fingerprint: u64) {
        if self.contains(fingerprint) {
            return;
        }
        let sets = self.0.get_or_init(|| (0..SETS).map(|_| Default::default()).collect());
        let set = &sets[fingerprint as usize % SETS];
        set.iter().fold(fingerprint, |newer, place| place.swap(newer, Relaxed));
    }
}
