//! Estimates the size of each slot range from a sample of the records.
//!
//! All shards share one index, which stores neither slots nor record lengths. Because the index is
//! ordered by hash, its first keys form a random sample. A small store is read in full.

use std::collections::BTreeMap;

use aryavarth::{EntryRef, Keyspace, KeyspaceKind, KvStore, Result, ScanPosition};
use aryavarth_topology::{CHANGES, Measurement, ShardId, ShardMap, Slot, is_staged};

use super::DEVIATIONS;
use crate::reserved::is_reserved;

/// Number of records to sample per local shard. The total is clamped between `MIN_SAMPLE_RECORDS`
/// and `MAX_SAMPLE_RECORDS`.
const RECORDS_PER_SHARD: u64 = 1 << 10;
const MIN_SAMPLE_RECORDS: u64 = 1 << 14;
const MAX_SAMPLE_RECORDS: u64 = 1 << 17;
/// Maximum number of bytes to sample from one keyspace.
const MAX_SAMPLE_BYTES: u64 = 256 << 20;
/// Number of records that the sampler reads per batch.
const STEP: u64 = 64;
/// The fractional part of the golden ratio. Its multiples modulo 1 spread samples evenly over an
/// ordered keyspace.
const STRIDE: f64 = 0.618_033_988_75;

#[derive(Clone, Copy, Debug, Default)]
struct Estimate {
    bytes: f64,
    variance: f64,
}

/// Estimated sizes of the slot ranges for which this node has a complete replica.
#[derive(Debug, Default)]
pub(super) struct SizeEstimates {
    ranges: BTreeMap<ShardId, Estimate>,
    mean_variance: f64,
}

impl SizeEstimates {
    /// Estimates the size of every slot range in the shards listed in `held`. This reads a sample
    /// of records and blocks the calling thread.
    pub fn sample(
        store: &KvStore,
        map: ShardMap,
        held: &[ShardId],
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<SizeEstimates> {
        let mut estimates = vec![Estimate::default(); usize::from(map.max_shards().get()) + 1];
        let mut keyspaces = store.keyspaces_with_estimated_len();
        keyspaces.retain(|it| it.len > 0 && it.name != CHANGES.name);
        let records: u64 = keyspaces.iter().map(|it| it.len).sum();
        let wanted =
            (RECORDS_PER_SHARD * held.len() as u64).clamp(MIN_SAMPLE_RECORDS, MAX_SAMPLE_RECORDS);
        for info in keyspaces {
            let keyspace = store.keyspace(&info.name, info.kind)?;
            if is_staged(keyspace.number()) {
                continue;
            }
            let wanted = (wanted * info.len / records).max(RECORDS_PER_SHARD);
            let mut sample = Sample { len: info.len, ..Sample::default() };
            while sample.visited < wanted.min(info.len) && sample.bytes < MAX_SAMPLE_BYTES {
                if is_cancelled() {
                    return Ok(SizeEstimates::default());
                }
                match info.kind {
                    KeyspaceKind::Hashed => sample.read_hashed(&keyspace)?,
                    _ => sample.read_ordered(&keyspace),
                }
            }
            let scale = (info.len as f64 / sample.visited as f64).max(1.0);
            for (slot, bytes) in sample.records {
                let estimate = &mut estimates[usize::from(map.max_shards().range_for_slot(slot).0)];
                estimate.bytes += bytes as f64 * scale;
                estimate.variance += (bytes as f64).powi(2) * scale * (scale - 1.0);
            }
        }
        let ranges = held.iter().filter_map(|shard| map.slot_range_ids(*shard)).flatten();
        let ranges: BTreeMap<_, _> = ranges.map(|it| (it, estimates[usize::from(it.0)])).collect();
        let variance: f64 = ranges.values().map(|it| it.variance).sum();
        Ok(SizeEstimates { mean_variance: variance / ranges.len().max(1) as f64, ranges })
    }

    /// Returns the estimated size of `shard`, or `None` if this node did not hold it when the
    /// sample was taken.
    pub fn shard_size(&self, map: ShardMap, shard: ShardId) -> Option<Measurement> {
        let mut total = 0.0;
        let mut peak = 0.0;
        let mut variance = 0.0;
        for range in map.slot_range_ids(shard)? {
            let estimate = self.ranges.get(&range)?;
            total += estimate.bytes;
            peak = estimate.bytes.max(peak);
            variance += estimate.variance;
        }
        // Use the mean variance across shards as a lower bound, because this shard's sample may
        // have missed large records like those found in other shards.
        let variance = (self.mean_variance * f64::from(map.slot_range_count(shard))).max(variance);
        let error = DEVIATIONS * variance.sqrt();
        Some(Measurement { total: total as u64, peak: peak as u64, error: error as u64 })
    }
}

/// A sample of the records in one keyspace. Expired and corrupt records count as zero bytes.
#[derive(Default)]
struct Sample {
    /// The number of records in the keyspace.
    len: u64,
    visited: u64,
    bytes: u64,
    records: Vec<(Slot, u64)>,
    position: ScanPosition,
}

impl Sample {
    fn read_hashed(&mut self, keyspace: &Keyspace) -> Result<()> {
        match keyspace.scan(self.position, STEP as usize, |entry| self.add(weigh(entry)))?.next {
            Some(next) => (self.position, self.visited) = (next, self.visited + STEP),
            None => self.visited = self.len,
        }
        Ok(())
    }

    /// Samples one record from an ordered keyspace. Successive calls pick records that are far
    /// apart, because adjacent records tend to be in the same hash slot.
    fn read_ordered(&mut self, keyspace: &Keyspace) {
        let rank = ((self.visited as f64 * STRIDE).fract() * self.len as f64) as u64;
        let record = keyspace.with_ordered_view(|view| view.entry_at(rank, weigh));
        self.add(record.ok().flatten().flatten());
        self.visited += 1;
    }

    fn add(&mut self, record: Option<(Slot, u64)>) {
        self.bytes += record.map_or(0, |(_, bytes)| bytes);
        self.records.extend(record);
    }
}

fn weigh(entry: EntryRef<'_>) -> Option<(Slot, u64)> {
    (!is_reserved(entry.key)).then(|| (Slot::for_key(entry.key), entry.stored_bytes()))
}

#[cfg(test)]
mod tests {
    use aryavarth::WriteBatch;
    use aryavarth_topology::{ELEMENTS, Sharding};

    use super::*;

    #[test]
    fn a_sample_finds_the_bytes_of_keys_and_of_elements() {
        let store = KvStore::in_memory().unwrap();
        let mut map = Sharding::DEFAULT.initial_map();
        [342, 684].into_iter().for_each(|shard| _ = map.add_shard(ShardId(shard)));
        let mut exact = BTreeMap::<ShardId, u64>::new();
        let hashed = Keyspace::hashed();
        let ordered = Keyspace::ordered();
        for (name, kind, tag) in [("db3", hashed, ""), (ELEMENTS.name, ordered, "{b}")] {
            let keyspace = store.keyspace(name, kind).unwrap();
            let mut batch = WriteBatch::new();
            let keys = (0..30_000).map(|number| (format!("{tag}{number}"), number % 200));
            keys.clone().for_each(|(key, length)| _ = batch.set(key, vec![0; length]));
            keyspace.write(&batch).unwrap();
            for (key, _) in keys {
                let read = keyspace.reader().read(key.as_bytes(), weigh).unwrap();
                let (slot, bytes) = read.flatten().unwrap();
                *exact.entry(map.shard_of(slot)).or_default() += bytes;
            }
        }
        let held = [ShardId(1), ShardId(342)];
        let sizes = SizeEstimates::sample(&store, map, &held, &|| false).unwrap();
        for shard in held {
            let Measurement { total, peak, error } = sizes.shard_size(map, shard).unwrap();
            assert!(total.abs_diff(exact[&shard]) < 2 * error, "{total} {error} {exact:?}");
            assert!(error < total / 8, "{total} {error}");
            assert_eq!(peak > total / 2, shard == map.shard_of(Slot::for_key(b"b")));
        }
        assert_eq!(sizes.shard_size(map, ShardId(684)), None);
    }
}
