//! Estimates the cost of range scans from the record locations in the ordered indexes, without
//! reading any records.
//!
//! ```text
//!  keys in order   ████········████········████········     windows, evenly spaced
//!  one window      segment 7: ▪▪▪▪▪      ▪▪      segment 9: ▪▪▪      three requests
//! ```
//!
//! Costs are expressed in bytes. Within a window of consecutive keys, the first record in each
//! segment costs one disk request. Each further record costs its distance from the previous one,
//! capped at the cost of a request.

use std::collections::HashMap;
use std::sync::Arc;

use super::request_cost;
use crate::compaction::Compactor;
use crate::ids::Location;
use crate::keyspaces::key_index::KeyIndex;
use crate::log::Segment;
use crate::reclaim::pin;

/// Number of consecutive keys in a sample window. Ideally, this many consecutive keys can be read
/// with a single disk request.
const WINDOW: u64 = 256;
/// A sample window contains at most `segment size / SEGMENT_BYTES_PER_KEY` keys, so windows are
/// shorter if segments are small.
const SEGMENT_BYTES_PER_KEY: u64 = 256;
/// Approximate maximum number of sample windows, regardless of the size of the indexes.
const WINDOWS: u64 = 1024;
/// Minimum number of sample windows that must include records of a segment before the estimate for
/// that segment is trusted. It does not apply if the sample covers all keys.
const MIN_VISITS: u32 = 8;

/// Describes the records that one segment holds for one sampled key range: how many there are, and
/// what it costs to read them.
#[derive(Clone, Copy, Debug)]
pub(super) struct SegmentReadCost {
    /// The index of the segment in the candidate list.
    pub(super) segment: u32,
    pub(super) records: u32,
    pub(super) cost: u32,
}

pub(super) struct ScanCostSample {
    pub(super) windows: Vec<Vec<SegmentReadCost>>,
    /// The live bytes of each segment, scaled down in proportion to the size of the sample. Records
    /// of hashed keyspaces are included, because they must also be copied when the segment is
    /// removed.
    pub(super) live: Vec<f64>,
    pub(super) request: f64,
    /// Minimum number of sampled key ranges that must have records in a segment before the estimate
    /// for that segment is used.
    pub(super) least_visits: u32,
}

impl ScanCostSample {
    /// Samples the ordered indexes. The caller must hold the maintenance lock, so that segment
    /// slots are not reassigned.
    pub(super) fn collect(compactor: &Compactor, segments: &[Arc<Segment>]) -> ScanCostSample {
        let request = request_cost(&compactor.options);
        let length = (compactor.options.segment_size / SEGMENT_BYTES_PER_KEY).min(WINDOW);
        let keyspaces = compactor.contents.keyspaces.all();
        let trees = keyspaces.iter().filter_map(|keyspace| match &keyspace.index {
            KeyIndex::Ordered(tree) => Some((tree, keyspace.index.len())),
            KeyIndex::Hashed(_) => None,
        });
        let trees: Vec<_> = trees.collect();
        let keys: u64 = trees.iter().map(|(_, keys)| keys).sum();
        let stride = (keys / WINDOWS).max(length);
        let numbers: HashMap<_, _> = segments.iter().map(|it| it.slot.0).zip(0..).collect();
        let mut windows = Vec::new();
        let mut locations = Vec::new();
        let mut rank = 0;
        let mut sampled = 0;
        for (tree, keys) in trees {
            while rank < keys {
                locations.clear();
                locations.extend(tree.view(&pin()).cursor_at_rank(rank).take(length as usize));
                sampled += locations.len();
                windows.push(visits(&mut locations, &numbers, request));
                rank += stride;
            }
            rank = if stride == length { 0 } else { rank - keys };
        }
        let share = sampled as f64 / keys.max(1) as f64;
        let live =
            |it: &Arc<Segment>| it.total_record_bytes().saturating_sub(it.outdated_bytes()) as f64;
        ScanCostSample {
            windows,
            live: segments.iter().map(|segment| live(segment) * share).collect(),
            request: request as f64,
            least_visits: if stride == length { 1 } else { MIN_VISITS },
        }
    }
}

/// Groups the locations of one window by segment and computes the read cost of each group.
/// `numbers` maps segment slots to candidate indexes.
fn visits(
    locations: &mut [Location],
    numbers: &HashMap<u16, u32>,
    request: u64,
) -> Vec<SegmentReadCost> {
    locations.sort_unstable();
    let visit = |records: &[Location]| {
        let distance = |pair: &[Location]| (pair[1].offset() - pair[0].offset()).min(request);
        let cost = request + records.windows(2).map(distance).sum::<u64>();
        let segment = *numbers.get(&records[0].slot().0)?;
        Some(SegmentReadCost { segment, records: records.len() as u32, cost: cost as u32 })
    };
    locations.chunk_by(|one, next| one.slot() == next.slot()).filter_map(visit).collect()
}
