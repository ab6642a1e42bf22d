//! What it costs to read ranges of keys, estimated from the locations in the trees. Reads no record.
//!
//! ```text
//!  keys in order   ████········████········████········     windows, evenly spaced
//!  one window      segment 7: ▪▪▪▪▪      ▪▪      segment 9: ▪▪▪      three requests
//! ```
//!
//! Costs are in bytes. The first record in a segment costs one request. Each further one costs its
//! distance from the previous one, but at most one request.

use std::collections::HashMap;
use std::sync::Arc;

use super::request_cost;
use crate::compaction::Compactor;
use crate::ids::Location;
use crate::keyspaces::key_index::KeyIndex;
use crate::log::Segment;
use crate::reclaim::pin;

/// Number of keys in a window: the length of the ranges that should need one request.
const WINDOW: u64 = 256;
/// Small segments have shorter windows: one key for this many bytes of a segment.
const SEGMENT_BYTES_A_KEY: u64 = 256;
/// Approximate maximum of the number of windows, however large the trees are.
const WINDOWS: u64 = 1024;
/// If there are gaps between the windows, an estimate for a segment needs so many with its records.
const LEAST_VISITS: u32 = 8;

/// The records of one window in one segment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Visit {
    /// The position of the segment among the candidates.
    pub(super) segment: u32,
    pub(super) records: u32,
    pub(super) cost: u32,
}

pub(super) struct Sample {
    pub(super) windows: Vec<Vec<Visit>>,
    /// For each segment, the bytes of its current records, scaled down to the size of the sample.
    /// Includes those of hashed keyspaces, as they are copied too when the segment is removed.
    pub(super) live: Vec<f64>,
    pub(super) request: f64,
    /// Number of windows that must have records in a segment.
    pub(super) least_visits: u32,
}

impl Sample {
    /// The caller holds the maintenance lock, so the slots of the segments stay theirs.
    pub(super) fn of(compactor: &Compactor, segments: &[Arc<Segment>]) -> Sample {
        let request = request_cost(&compactor.options);
        let length = (compactor.options.segment_size / SEGMENT_BYTES_A_KEY).min(WINDOW);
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
                locations.extend(tree.view(&pin()).cursor(rank).take(length as usize));
                sampled += locations.len();
                windows.push(visits(&mut locations, &numbers, request));
                rank += stride;
            }
            rank = if stride == length { 0 } else { rank - keys };
        }
        let share = sampled as f64 / keys.max(1) as f64;
        let live = |it: &Arc<Segment>| it.records_length().saturating_sub(it.outdated()) as f64;
        Sample {
            windows,
            live: segments.iter().map(|segment| live(segment) * share).collect(),
            request: request as f64,
            least_visits: if stride == length { 1 } else { LEAST_VISITS },
        }
    }
}

/// `numbers` has the positions of the candidates, by their slots.
fn visits(locations: &mut [Location], numbers: &HashMap<u16, u32>, request: u64) -> Vec<Visit> {
    locations.sort_unstable();
    let visit = |records: &[Location]| {
        let distance = |pair: &[Location]| (pair[1].offset() - pair[0].offset()).min(request);
        let cost = request + records.windows(2).map(distance).sum::<u64>();
        let segment = *numbers.get(&records[0].slot().0)?;
        Some(Visit { segment, records: records.len() as u32, cost: cost as u32 })
    };
    locations.chunk_by(|one, next| one.slot() == next.slot()).filter_map(visit).collect()
}
