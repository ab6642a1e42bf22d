//! Detects hot keys by sampling commands.
//!
//! Each key hashes to one of a fixed number of counters, and each counter runs a majority vote. An
//! access to the counter's current key increments it, while an access to any other key decrements
//! it. Once the counter is zero, the next key takes it over. A key is therefore guaranteed to hold
//! its counter if it is accessed more often than all other keys that share the counter combined.

use aryavarth_topology::Database;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// One command in this many is sampled.
pub const SAMPLE_INTERVAL: u64 = 64;
const COUNTERS: usize = 1024;
/// Maximum number of bytes of a key's name that are stored.
const MAX_NAME: usize = 256;

/// Returns whether the command with this sequence number is sampled. Golden-ratio hashing spreads
/// the samples evenly even if the workload is periodic.
#[inline]
pub fn is_sampled(sequence_number: u64) -> bool {
    sequence_number.wrapping_mul(0x9e37_79b9_7f4a_7c15) < u64::MAX / SAMPLE_INTERVAL
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HotKey {
    /// A hash of the database number and the full key.
    pub hash: u64,
    pub database: Database,
    /// The key's name, truncated to `MAX_NAME` bytes.
    pub name: Vec<u8>,
    /// The length of the whole key.
    pub length: usize,
    /// A lower bound on the number of sampled accesses to the key.
    pub samples: u64,
}

#[derive(Debug, Default)]
pub struct KeyCounters(Vec<HotKey>);

impl KeyCounters {
    pub fn add(&mut self, database: Database, key: &[u8]) {
        if self.0.is_empty() {
            let unused = HotKey { hash: 0, database, name: Vec::new(), length: 0, samples: 0 };
            self.0.resize(COUNTERS, unused);
        }
        let hash = xxh3_64_with_seed(key, database.0.into());
        let counter = &mut self.0[hash as usize % COUNTERS];
        if counter.samples == 0 {
            (counter.hash, counter.database, counter.length) = (hash, database, key.len());
            counter.name.clear();
            counter.name.extend_from_slice(&key[..key.len().min(MAX_NAME)]);
        }
        counter.samples =
            if counter.hash == hash { counter.samples + 1 } else { counter.samples - 1 };
    }

    pub fn into_keys(self) -> impl Iterator<Item = HotKey> {
        self.0.into_iter().filter(|key| key.samples > 0)
    }
}

/// Merges the samples of identical keys, and returns the `count` most accessed keys in descending
/// order.
pub fn hottest_keys(keys: impl Iterator<Item = HotKey>, count: usize) -> Vec<HotKey> {
    let mut keys: Vec<HotKey> = keys.collect();
    keys.sort_unstable_by_key(|key| key.hash);
    keys.dedup_by(|next, kept| {
        let is_same = next.hash == kept.hash;
        if is_same {
            kept.samples += next.samples;
        }
        is_same
    });
    keys.sort_by_key(|key| std::cmp::Reverse(key.samples));
    keys.truncate(count);
    keys
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_keys_are_found_among_many_others_in_a_workload_that_repeats() {
        let mut workers = [KeyCounters::default(), KeyCounters::default()];
        for number in (0..1_280_000).filter(|number| is_sampled(*number)) {
            let (database, key) = match number % 64 {
                0..4 => (0, "first".to_owned()),
                7 => (1, "first".to_owned()),
                _ => (0, format!("other:{number}")),
            };
            workers[number as usize / 640_000].add(Database(database), key.as_bytes());
        }
        let found = hottest_keys(workers.into_iter().flat_map(KeyCounters::into_keys), 3);
        let uses = |place: usize| found[place].samples * SAMPLE_INTERVAL;
        assert_eq!((found[0].database, &found[0].name[..]), (Database(0), &b"first"[..]));
        assert_eq!((found[1].database, &found[1].name[..]), (Database(1), &b"first"[..]));
        assert!((72_000..88_000).contains(&uses(0)), "{}", uses(0));
        assert!((16_000..22_000).contains(&uses(1)), "{}", uses(1));
        assert!(uses(2) < 500, "{}", uses(2));
    }
}
