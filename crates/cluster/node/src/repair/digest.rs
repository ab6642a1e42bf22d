//! Computes digests for comparing replicas. Records are assigned to buckets by key, and each bucket
//! stores the sum of its records' hashes.
//!
//! A hash covers only what a client can observe: the keyspace, key, type, expiry time and
//! uncompressed value. A digest is therefore unaffected by log order, compaction, compression and
//! record versions.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use aryavarth::{EntryRef, WriteBatch};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

const BUCKETS: u64 = 1024;
/// Approximate memory overhead of one record in a key listing, in bytes, excluding the key itself.
const LISTED_BYTES: u64 = 64;
/// Memory limit in bytes for the keys that are listed in one pass. A pass exceeds the limit only if
/// the keys of a single bucket need more memory than this.
pub(super) const MAX_LISTING: u64 = 8 << 20;

/// A contiguous fraction of a shard's hash slots. A large shard is compared in several such parts,
/// so that no snapshot is held for long.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ShardFraction(pub Range<u64>);

impl ShardFraction {
    /// The number of equal slices into which a shard is split, so that `0..WHOLE` covers all of it.
    pub(super) const WHOLE: u64 = 64;

    pub(super) fn select_sections(&self, sections: &Range<u16>) -> Range<u16> {
        let at = |point: u64| {
            sections.start
                + (sections.len() as u64 * point.min(ShardFraction::WHOLE) / ShardFraction::WHOLE)
                    as u16
        };
        at(self.0.start)..at(self.0.end)
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct RecordHash {
    pub bucket: u16,
    pub hash: u64,
    listed_bytes: u64,
}

impl RecordHash {
    pub(super) fn from_entry(entry: &EntryRef<'_>) -> RecordHash {
        let key = xxh3_64_with_seed(entry.key, entry.keyspace.0.into());
        let header = [u64::from(entry.tag.number()), entry.expires_at.map_or(0, |at| at.0)];
        let header = xxh3_64_with_seed(header.map(u64::to_le_bytes).as_flattened(), key);
        RecordHash {
            bucket: (key % BUCKETS) as u16,
            hash: xxh3_64_with_seed(entry.value, header),
            listed_bytes: entry.key.len() as u64 + LISTED_BYTES,
        }
    }
}

/// A summary of a replica's records, which are grouped into buckets. For each non-empty bucket, it
/// holds the sum of the records' hashes and the number of bytes needed to list their keys.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct ReplicaDigest(BTreeMap<u16, (u64, u64)>);

impl ReplicaDigest {
    pub(super) fn add(&mut self, record: RecordHash) {
        let (sum, bytes) = self.0.entry(record.bucket).or_default();
        *sum = sum.wrapping_add(record.hash);
        *bytes += record.listed_bytes;
    }
}

/// Returns the buckets in which the digests differ. The buckets are grouped into sets, each small
/// enough that one scan can list all of its records.
pub(super) fn differing_buckets(digests: &[&ReplicaDigest]) -> Vec<BTreeSet<u16>> {
    let all: BTreeSet<u16> = digests.iter().flat_map(|digest| digest.0.keys()).copied().collect();
    let mut sets: Vec<(u64, BTreeSet<u16>)> = Vec::new();
    for bucket in all {
        let versions = || digests.iter().map(|digest| digest.0.get(&bucket));
        if versions().min() == versions().max() {
            continue;
        }
        let bytes = versions().flatten().map(|(_, bytes)| *bytes).max().unwrap_or(0);
        match sets.last_mut() {
            Some((total, set)) if *total + bytes <= MAX_LISTING => {
                *total += bytes;
                set.insert(bucket);
            }
            _ => sets.push((bytes, [bucket].into())),
        }
    }
    sets.into_iter().map(|(_, set)| set).collect()
}

/// Compares the key listings of several replicas. Returns the keys that are missing from at least
/// one listing, or whose hashes are not the same in all of them.
pub(super) fn differing_keys(listings: &[WriteBatch]) -> WriteBatch {
    let mut agreeing = BTreeMap::new();
    for record in listings.iter().flat_map(WriteBatch::operations) {
        let (first, count) =
            agreeing.entry((record.keyspace, record.key)).or_insert((record.effect, 0));
        *count += usize::from(*first == record.effect);
    }
    let mut keys = WriteBatch::new();
    for ((keyspace, key), (_, count)) in agreeing {
        if count < listings.len() {
            keys.in_keyspace(keyspace).remove(key);
        }
    }
    keys
}

#[cfg(test)]
mod tests {
    use aryavarth::{KeyspaceNumber, Sequence, UnixMillis, ValueTag};

    use super::*;

    #[test]
    fn a_hash_covers_all_of_a_record_but_its_version() {
        let entry = EntryRef {
            keyspace: KeyspaceNumber(0),
            key: b"ab",
            value: b"c",
            tag: ValueTag::PLAIN,
            version: Sequence(1),
            expires_at: None,
        };
        let is_equal =
            |other| RecordHash::from_entry(&other).hash == RecordHash::from_entry(&entry).hash;
        assert!(is_equal(EntryRef { version: Sequence(2), ..entry }));
        assert!(!is_equal(EntryRef { keyspace: KeyspaceNumber(1), ..entry }));
        assert!(!is_equal(EntryRef { key: b"a", value: b"bc", ..entry }));
        assert!(!is_equal(EntryRef { value: b"d", ..entry }));
        assert!(!is_equal(EntryRef { tag: ValueTag::new(1), ..entry }));
        assert!(!is_equal(EntryRef { expires_at: Some(UnixMillis(9)), ..entry }));
    }

    #[test]
    fn the_parts_cover_each_section_exactly_once() {
        for sections in [0..16384, 7..30, 16385..16386] {
            let parts = (0..ShardFraction::WHOLE)
                .flat_map(|at| ShardFraction(at..at + 1).select_sections(&sections));
            assert!(parts.eq(sections.clone()));
        }
    }

    #[test]
    fn a_pass_lists_a_bounded_number_of_bytes() {
        let full = ReplicaDigest((0..5).map(|bucket| (bucket, (1, MAX_LISTING / 2))).collect());
        let one = ReplicaDigest([(1, (1, MAX_LISTING / 2))].into());
        assert_eq!(differing_buckets(&[&full, &one, &full]), [[0, 2], [3, 4]].map(BTreeSet::from));
    }
}
