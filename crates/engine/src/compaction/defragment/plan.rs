//! Chooses the segments that are worth defragmenting together.
//!
//! The plan is based on sampled *windows* of consecutive keys. After defragmentation, reading a
//! window costs the size of its records plus one shared disk request. A segment is included only if
//! this reduces the cost of *its own* records by the required factor:
//!
//! ```text
//!  one window   ████████████████   ▪  ▪  ▪  ▪      the long run would not benefit and is skipped;
//!                                                  the four single records are merged
//! ```
//!
//! As a result, a run of adjacent records is merged with other runs of similar length. Reading a
//! record costs at most one disk request and at least the record's own length, so this cost can be
//! halved only a few times. That bounds write amplification.

use super::sample::ScanCostSample;

/// If there are too many candidate segments for a single job, the planner tries this many of them
/// as the starting point for a job.
const SEEDS: usize = 8;

/// The estimated cost of reading one segment's records, before and after defragmentation.
#[derive(Clone, Copy, Default)]
struct Costs {
    now: f64,
    /// The estimated number of disk requests attributable to this segment after defragmentation.
    requests: f64,
    visits: u32,
}

/// Returns the largest subset of `segments` that is worth merging, in the original order. A subset
/// is worth merging if doing so reduces the read cost of each of its segments by a factor of
/// `gain`.
pub(super) fn segments_worth_merging(
    sample: &ScanCostSample,
    mut segments: Vec<usize>,
    gain: f64,
) -> Vec<usize> {
    // Dropping a segment from the candidates can only reduce the benefit of merging the others, so
    // a dropped segment never has to be reconsidered.
    loop {
        let costs = costs(sample, &segments);
        let before = segments.len();
        segments.retain(|number| {
            let Costs { now, requests, visits } = costs[*number];
            visits >= sample.least_visits
                && now >= gain * (requests * sample.request + sample.live[*number])
        });
        if segments.len() == before || segments.is_empty() {
            return segments;
        }
    }
}

/// Selects segments like [`segments_worth_merging`], but limits their number to the `most`
/// argument. Prefers segments that cover the same key range and have the shortest runs of
/// consecutive keys.
pub(super) fn choose_segments(
    sample: &ScanCostSample,
    segments: Vec<usize>,
    gain: f64,
    most: usize,
) -> Vec<usize> {
    let mut segments = segments_worth_merging(sample, segments, gain);
    if segments.len() <= most {
        return segments;
    }
    sort_by_cost(sample, &mut segments, None);
    let around = |seed: &usize| {
        let mut near = segments.clone();
        sort_by_cost(sample, &mut near, Some(*seed));
        near.truncate(most);
        segments_worth_merging(sample, near, gain)
    };
    let seeds = segments.iter().step_by(segments.len().div_ceil(SEEDS));
    seeds.map(around).find(|chosen| !chosen.is_empty()).unwrap_or_default()
}

/// Sorts segments by read cost per byte, highest first. If `seed` is given, the cost is computed
/// only from the sampled key ranges that have records in the `seed` segment.
fn sort_by_cost(sample: &ScanCostSample, segments: &mut [usize], seed: Option<usize>) {
    let mut costs = vec![0.0; sample.live.len()];
    for window in &sample.windows {
        if seed.is_none_or(|seed| window.iter().any(|visit| visit.segment as usize == seed)) {
            window.iter().for_each(|visit| costs[visit.segment as usize] += f64::from(visit.cost));
        }
    }
    let cost = |number: &usize| costs[*number] / sample.live[*number].max(1.0);
    segments.sort_by(|one, other| cost(other).total_cmp(&cost(one)));
}

/// Returns the read costs of all candidates, assuming that `segments` are merged.
fn costs(sample: &ScanCostSample, segments: &[usize]) -> Vec<Costs> {
    let mut is_gathered = vec![false; sample.live.len()];
    segments.iter().for_each(|number| is_gathered[*number] = true);
    let mut costs = vec![Costs::default(); sample.live.len()];
    for window in &sample.windows {
        let visits = || window.iter().filter(|visit| is_gathered[visit.segment as usize]);
        let records: u32 = visits().map(|visit| visit.records).sum();
        for visit in visits() {
            let costs = &mut costs[visit.segment as usize];
            costs.now += f64::from(visit.cost);
            costs.requests += f64::from(visit.records) / f64::from(records);
            costs.visits += 1;
        }
    }
    costs
}

#[cfg(test)]
mod tests {
    use super::super::sample::SegmentReadCost;
    use super::*;

    const REQUEST: u32 = 64 << 10;
    const RECORD: u32 = 150;

    /// Builds a sample from windows, each given as a list of `(segment number, record count)` runs.
    fn sample(windows: &[Vec<(u32, u32)>]) -> ScanCostSample {
        let mut live = Vec::new();
        for (segment, records) in windows.iter().flatten() {
            live.resize(live.len().max(*segment as usize + 1), 0.0);
            live[*segment as usize] += f64::from(records * RECORD);
        }
        let visit = |&(segment, records): &(u32, u32)| SegmentReadCost {
            segment,
            records,
            cost: REQUEST + (records - 1) * RECORD,
        };
        let windows = windows.iter().map(|runs| runs.iter().map(visit).collect()).collect();
        ScanCostSample { windows, live, request: f64::from(REQUEST), least_visits: 1 }
    }

    #[test]
    fn short_runs_are_merged_without_the_long_one() {
        let sample = sample(&[vec![(0, 240), (1, 4), (2, 4), (3, 4), (4, 4)]]);
        assert_eq!(choose_segments(&sample, (0..5).collect(), 2.0, 32), [1, 2, 3, 4]);
        assert!(choose_segments(&sample, vec![0, 1], 2.0, 32).is_empty());
    }

    #[test]
    fn a_size_limited_job_picks_segments_from_the_same_key_range() {
        // Model eight sorted runs, each of which consists of ten segments.
        let window = |part: u32| (0..8_u32).map(|run| (run * 10 + part, 32)).collect();
        let sample = sample(&(0..10).map(window).collect::<Vec<_>>());
        let chosen = choose_segments(&sample, (0..80).collect(), 2.0, 8);
        assert_eq!(chosen.len(), 8);
        assert!(chosen.iter().all(|number| number % 10 == chosen[0] % 10));
    }
}
