//! Chooses segments that are worth gathering together.
//!
//! After gathering, the records of a window cost their bytes and one request, which they share. A
//! segment takes part only if this divides the cost of *its own* records by the required gain:
//!
//! ```text
//!  one window   ████████████████   ▪  ▪  ▪  ▪      the long run would gain nothing, and stays;
//!                                                  the four single records are gathered
//! ```
//!
//! So runs are merged with runs of similar length. The cost of a record is at most one request and
//! at least its length, so it can be halved only a few times. This bounds the number of its copies.

use super::sample::Sample;

/// Number of segments around which a job is tried, if too many are worthwhile for one.
const SEEDS: usize = 8;

/// The costs of the records of one segment.
#[derive(Clone, Copy, Default)]
struct Costs {
    now: f64,
    /// Their share of the requests after gathering.
    requests: f64,
    visits: u32,
}

/// The largest part of `segments` in which each gains enough if all are gathered. Keeps their order.
pub(super) fn worthwhile(sample: &Sample, mut segments: Vec<usize>, gain: f64) -> Vec<usize> {
    // Without one segment, the others gain less. So none that was left out could return.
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

/// As [`worthwhile`], but at most `most` segments. Prefers those with the shortest runs in the same
/// range of keys.
pub(super) fn choose(sample: &Sample, segments: Vec<usize>, gain: f64, most: usize) -> Vec<usize> {
    let mut segments = worthwhile(sample, segments, gain);
    if segments.len() <= most {
        return segments;
    }
    sort_by_cost(sample, &mut segments, None);
    let around = |seed: &usize| {
        let mut near = segments.clone();
        sort_by_cost(sample, &mut near, Some(*seed));
        near.truncate(most);
        worthwhile(sample, near, gain)
    };
    let seeds = segments.iter().step_by(segments.len().div_ceil(SEEDS));
    seeds.map(around).find(|chosen| !chosen.is_empty()).unwrap_or_default()
}

/// Sorts by the cost for each byte, the highest first. Counts only the windows of `seed`, if any.
fn sort_by_cost(sample: &Sample, segments: &mut [usize], seed: Option<usize>) {
    let mut costs = vec![0.0; sample.live.len()];
    for window in &sample.windows {
        if seed.is_none_or(|seed| window.iter().any(|visit| visit.segment as usize == seed)) {
            window.iter().for_each(|visit| costs[visit.segment as usize] += f64::from(visit.cost));
        }
    }
    let cost = |number: &usize| costs[*number] / sample.live[*number].max(1.0);
    segments.sort_by(|one, other| cost(other).total_cmp(&cost(one)));
}

/// The costs of all candidates, if `segments` are gathered.
fn costs(sample: &Sample, segments: &[usize]) -> Vec<Costs> {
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
    use super::super::sample::Visit;
    use super::*;

    const REQUEST: u32 = 64 << 10;
    const RECORD: u32 = 150;

    /// Each window has one run in each of its segments: the number of the segment, and its records.
    fn sample(windows: &[Vec<(u32, u32)>]) -> Sample {
        let mut live = Vec::new();
        for (segment, records) in windows.iter().flatten() {
            live.resize(live.len().max(*segment as usize + 1), 0.0);
            live[*segment as usize] += f64::from(records * RECORD);
        }
        let visit = |&(segment, records): &(u32, u32)| Visit {
            segment,
            records,
            cost: REQUEST + (records - 1) * RECORD,
        };
        let windows = windows.iter().map(|runs| runs.iter().map(visit).collect()).collect();
        Sample { windows, live, request: f64::from(REQUEST), least_visits: 1 }
    }

    #[test]
    fn short_runs_are_merged_without_the_long_one() {
        let sample = sample(&[vec![(0, 240), (1, 4), (2, 4), (3, 4), (4, 4)]]);
        assert_eq!(choose(&sample, (0..5).collect(), 2.0, 32), [1, 2, 3, 4]);
        assert!(choose(&sample, vec![0, 1], 2.0, 32).is_empty());
    }

    #[test]
    fn a_limited_job_has_segments_with_the_same_keys() {
        // Eight runs of ten segments each.
        let window = |part: u32| (0..8_u32).map(|run| (run * 10 + part, 32)).collect();
        let sample = sample(&(0..10).map(window).collect::<Vec<_>>());
        let chosen = choose(&sample, (0..80).collect(), 2.0, 8);
        assert_eq!(chosen.len(), 8);
        assert!(chosen.iter().all(|number| number % 10 == chosen[0] % 10));
    }
}
