//! Paces the writers of an index that is being searched, so that a search finds few pending keys.
//!
//! Stopping writers once a backlog exists is not enough for that, because a pipeline can commit
//! thousands of writes at once. Each write is therefore charged its estimated indexing time when it
//! is admitted, and is delayed while the charges are more than [`BURST`] ahead of the clock. This
//! is the generic cell rate algorithm. For example, at a charge of 0.1 ms, a pipeline proceeds in
//! groups of at most about twenty writes.
//!
//! Admission cannot know how many keys a transaction or script will change. The keys that actually
//! become pending are therefore charged to a second account, and writers wait for both accounts.
//!
//! An index that nobody searches is not paced, so that bulk loads keep their large batches. All
//! timestamps come from the monotonic clock.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64;

/// The amount of indexing work that writers may cause at once.
pub(crate) const BURST: Duration = Duration::from_millis(2);
/// Maximum time by which charges may run ahead of the clock, so that one huge write cannot delay
/// other writers for long.
const MAX_DEBT: Duration = Duration::from_secs(1);
/// How long an index counts as being searched after a search.
const SEARCH_SPAN: Duration = Duration::from_secs(10);
/// How long pacing continues after the index last had a backlog.
pub(crate) const PACING_SPAN: Duration = Duration::from_secs(5);
/// Fewer pending keys than this never cause pacing. Repeated writes to a few keys are indexed
/// together, so slowing them down would not help searches.
const MIN_PACED_BACKLOG: usize = 4;
/// Writers stop waiting for the backlog of an index that has made no progress for this long, for
/// example because a slow search holds its lock.
const STALL_TIME: Duration = Duration::from_millis(200);
/// The charge for a write while a vector graph is lagging, as a multiple of the time to link one
/// vector. It covers linking the new vector, unlinking the old one and freeing its node.
const GRAPH_OPERATIONS_PER_WRITE: u32 = 3;

#[derive(Default)]
struct AtomicDuration(AtomicU64);

impl AtomicDuration {
    fn get(&self) -> Duration {
        Duration::from_nanos(self.0.load(Relaxed))
    }

    fn set(&self, time: Duration) {
        self.0.store(time.as_nanos() as u64, Relaxed);
    }

    /// Updates a moving average. Outliers are capped, because a single stall or huge value says
    /// little about the following samples.
    fn add_sample(&self, time: Duration) {
        let mean = self.get();
        self.set((mean * 15 + time.min(mean * 8 + Duration::from_millis(1))) / 16);
    }
}

/// The backpressure state of one index. Concurrent updates may overwrite each other, which only
/// makes the pace less accurate.
#[derive(Default)]
pub(crate) struct WritePacer {
    /// The time until which a large backlog stops all writers, even if nobody searches.
    throttled_until: AtomicDuration,
    /// A moving average of the time taken to index one key.
    key_time: AtomicDuration,
    searched_until: AtomicDuration,
    paced_until: AtomicDuration,
    last_progress: AtomicDuration,
    /// The time at which the admitted writes are expected to have been indexed.
    charged_until: AtomicDuration,
    /// The time at which the keys that have actually changed are expected to have been indexed.
    changes_charged_until: AtomicDuration,
    /// A moving average of the time taken to link or unlink one vector.
    vector_time: AtomicDuration,
    graph_charge: AtomicDuration,
}

impl WritePacer {
    pub fn throttle_until(&self, until: Duration) {
        self.throttled_until.set(until);
    }

    pub fn record_key_time(&self, time: Duration) {
        self.key_time.add_sample(time);
    }

    pub fn key_time(&self) -> Duration {
        self.key_time.get()
    }

    /// Returns the lag that `keys` pending keys represent for the purpose of pacing.
    pub fn lag(&self, keys: usize) -> Duration {
        if keys < MIN_PACED_BACKLOG { Duration::ZERO } else { self.key_time() * keys as u32 }
    }

    pub fn record_search(&self, now: Duration) {
        self.searched_until.set(now + SEARCH_SPAN);
    }

    pub fn is_searched(&self, now: Duration) -> bool {
        now < self.searched_until.get()
    }

    pub fn is_active(&self, now: Duration) -> bool {
        now < self.paced_until.get()
    }

    /// Records that the index is working. Returns whether this has started or extended pacing.
    pub fn record_progress(&self, has_backlog: bool, now: Duration) -> bool {
        self.last_progress.set(now);
        let is_needed = has_backlog && self.is_searched(now);
        if is_needed {
            self.paced_until.set(now + PACING_SPAN);
        }
        is_needed
    }

    /// Records that a step of graph maintenance took `time` to link or unlink `vectors` vectors.
    pub fn record_graph_step(&self, vectors: usize, time: Duration, is_lagging: bool) {
        if let Some(each) = time.checked_div(vectors as u32) {
            self.vector_time.add_sample(each);
        }
        let operations = if is_lagging { GRAPH_OPERATIONS_PER_WRITE } else { 0 };
        self.graph_charge.set(self.vector_time.get() * operations);
    }

    /// Returns the time at which a write should try again, or `None` if it may proceed. `pending`
    /// counts the index's pending keys.
    pub fn retry_time(&self, pending: impl FnOnce() -> usize, now: Duration) -> Option<Duration> {
        let throttled_until = Some(self.throttled_until.get()).filter(|until| now < *until);
        if throttled_until.is_some() || !self.is_active(now) {
            return throttled_until;
        }
        let is_working = now < self.last_progress.get() + STALL_TIME;
        let charged_until = self.charged_until.get().max(self.changes_charged_until.get());
        let must_wait = charged_until > now + BURST || is_working && self.lag(pending()) > BURST;
        must_wait.then(|| {
            // Without jitter, waiting writers would always retry in the same order, and the first
            // could starve the others.
            let jitter = xxh3_64(&now.as_nanos().to_le_bytes()) % BURST.as_nanos() as u64;
            charged_until.max(now + BURST) - Duration::from_nanos(jitter)
        })
    }

    /// Charges one key of a write that is being admitted.
    pub fn charge(&self, now: Duration) {
        self.charge_account(&self.charged_until, now);
    }

    /// Charges one key that has become pending.
    pub fn charge_change(&self, now: Duration) {
        self.charge_account(&self.changes_charged_until, now);
    }

    /// Charges the time for one key. A margin of one half leaves time for searches and flushes.
    fn charge_account(&self, account: &AtomicDuration, now: Duration) {
        if self.is_active(now) {
            let time = (self.key_time() + self.graph_charge.get()) * 3 / 2;
            account.set((account.get().max(now) + time).min(now + MAX_DEBT));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(100);

    fn activate(pacer: &WritePacer, now: Duration) {
        pacer.key_time.set(Duration::from_micros(100));
        pacer.record_search(now);
        pacer.record_progress(true, now);
    }

    /// Returns how many writes of 0.1 ms are admitted at once.
    fn admitted(pacer: &WritePacer, now: Duration) -> usize {
        activate(pacer, now);
        let mut count = 0;
        while pacer.retry_time(|| 0, now).is_none() {
            pacer.charge(now);
            count += 1;
        }
        count
    }

    #[test]
    fn pacing_requires_both_a_search_and_a_backlog() {
        let pacer = WritePacer::default();
        pacer.record_progress(true, NOW);
        pacer.record_search(NOW);
        pacer.record_progress(false, NOW);
        assert!(!pacer.is_active(NOW));
        pacer.record_progress(true, NOW);
        assert!(pacer.is_active(NOW));
        assert!(!pacer.is_active(NOW + PACING_SPAN));
    }

    #[test]
    fn writes_are_admitted_in_bursts_that_shrink_while_a_graph_lags() {
        let pacer = WritePacer::default();
        assert_eq!(admitted(&pacer, NOW), 14);
        assert!(admitted(&pacer, pacer.retry_time(|| 0, NOW).unwrap()) > 0);
        (0..100).for_each(|_| pacer.record_graph_step(2, BURST, true));
        assert_eq!(admitted(&pacer, 2 * NOW), 1);
        pacer.record_graph_step(0, BURST, false);
        assert_eq!(admitted(&pacer, 3 * NOW), 14);
    }

    #[test]
    fn a_change_is_not_charged_twice_and_the_debt_is_bounded() {
        let pacer = WritePacer::default();
        activate(&pacer, NOW);
        (0..10).for_each(|_| pacer.charge_change(NOW));
        assert_eq!(admitted(&pacer, NOW), 14);
        (0..10_000).for_each(|_| pacer.charge_change(NOW));
        assert!(pacer.retry_time(|| 0, NOW + MAX_DEBT / 2).is_some());
        assert_eq!(pacer.retry_time(|| 0, NOW + MAX_DEBT), None);
    }

    #[test]
    fn writers_do_not_wait_for_a_stalled_index() {
        let pacer = WritePacer::default();
        activate(&pacer, NOW);
        assert!(pacer.retry_time(|| 40, NOW) > Some(NOW));
        assert_eq!(pacer.retry_time(|| 40, NOW + STALL_TIME), None);
    }
}
