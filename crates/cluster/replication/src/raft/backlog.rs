//! Estimates how long a replica needs to apply the entries that it has stored. If it became the
//! leader, it could not accept writes for that long.
//!
//! The estimate is the number of pending *effects* (individual write operations) multiplied by the
//! time that recent effects took. The age of the oldest entry would be a poor measure, because a
//! disk can take a minute to apply one second's worth of writes.

use std::collections::VecDeque;
use std::time::Duration;

use aryavarth_raft::Payload;

use crate::entry_log::EntryIndex;
use crate::raft::entry::Entry;
use crate::runtime::BootInstant;

/// A speed sample is complete after this many write operations or after `SAMPLE_TIME`, whichever
/// comes first.
const SAMPLE_EFFECTS: u64 = 128;
const SAMPLE_TIME: Duration = Duration::from_millis(100);
/// If applying one batch of entries takes longer than this, the backlog estimate assumes the same
/// low speed for the remaining entries until the next speed sample is complete.
const LONG_STEP: Duration = Duration::from_secs(1);
/// Number of pending entries that are tracked individually. Beyond this, small entries are merged,
/// because a follower that is catching up may store millions of them.
const SINGLE_ENTRIES: usize = 4096;
/// Maximum number of write operations per apply step. With longer steps, it would take too long to
/// notice that the disk has become the bottleneck.
const MAX_STEP: u64 = 1024;
/// A replica reports no backlog if it can apply all pending entries in less than this time, and
/// each operation takes less than `NOTABLE_EFFECT_TIME`.
const NOTABLE_TIME: Duration = Duration::from_millis(100);
const NOTABLE_EFFECT_TIME: Duration = Duration::from_micros(100);

/// The apply backlog that a follower reports in its responses. Backlogs are ordered by their
/// estimated time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Backlog {
    /// The estimated time needed to apply all stored entries.
    pub time: Duration,
    pub effect_time: Duration,
    /// How long the oldest unapplied entry has been waiting.
    pub age: Duration,
}

#[derive(Clone, Copy)]
struct Stored {
    index: EntryIndex,
    effects: u64,
    at: BootInstant,
}

#[derive(Clone, Copy, Default)]
struct Sample {
    effects: u64,
    time: Duration,
}

impl Sample {
    /// Returns a lower bound on the time per operation. A small sample is treated as if it had
    /// `SAMPLE_EFFECTS` operations, so that a few slow operations do not inflate the estimate.
    fn least_effect_time(self) -> Duration {
        self.time.div_f64(self.effects.max(SAMPLE_EFFECTS) as f64)
    }
}

/// Tracks a replica's unapplied entries and the speed at which it applies them.
#[derive(Default)]
pub(crate) struct BacklogMeter {
    entries: VecDeque<Stored>,
    /// The total number of write operations in `entries`.
    effects: u64,
    /// The current sample of how fast operations are applied. Operations in progress are already
    /// included in its count, but the time spent on them has not been added yet.
    sample: Sample,
    applying_since: Option<BootInstant>,
    /// The time per write operation in each of the last two samples, newest first.
    effect_times: [Duration; 2],
}

impl BacklogMeter {
    pub fn push(&mut self, entries: &[Entry], at: BootInstant) {
        for entry in entries {
            if let Payload::Data(batch) = &entry.payload {
                self.push_entry(entry.id.index, batch.len() as u64, at);
            }
        }
    }

    pub fn push_entry(&mut self, index: EntryIndex, operation_count: u64, at: BootInstant) {
        let is_long = self.entries.len() >= SINGLE_ENTRIES;
        match self.entries.back_mut().filter(|it| is_long && it.effects < SAMPLE_EFFECTS) {
            Some(last) => (last.index, last.effects) = (index, last.effects + operation_count),
            None => self.entries.push_back(Stored { index, effects: operation_count, at }),
        }
        self.effects += operation_count;
    }

    pub fn truncate_after(&mut self, last: Option<EntryIndex>) {
        let kept = self.entries.partition_point(|entry| Some(entry.index) <= last);
        self.effects -= self.entries.drain(kept..).map(|entry| entry.effects).sum::<u64>();
    }

    /// Selects the next batch of entries to apply, and returns its last index and its number of
    /// write operations. `last` is the highest index that may be included. The batch size is
    /// limited so that the speed estimate is updated often.
    pub fn begin_apply_step(
        &mut self,
        mut last: EntryIndex,
        now: BootInstant,
    ) -> (EntryIndex, u64) {
        let most = self.effects_in_sample_time().clamp(SAMPLE_EFFECTS, MAX_STEP);
        let mut effects = 0;
        for entry in self.entries.iter().take_while(move |entry| entry.index <= last) {
            effects += entry.effects;
            if effects >= most {
                last = entry.index;
                break;
            }
        }
        self.sample.effects += effects;
        self.applying_since = Some(now);
        (last, effects)
    }

    pub fn end_apply_step(&mut self, last: EntryIndex, now: BootInstant) {
        let applied = self.entries.partition_point(|entry| entry.index <= last);
        let step = Sample {
            effects: self.entries.drain(..applied).map(|entry| entry.effects).sum(),
            time: now - self.applying_since.take().unwrap_or(now),
        };
        self.effects -= step.effects;
        self.sample.time += step.time;
        if step.time >= SAMPLE_TIME {
            // This step was slow. Discard the earlier, faster steps from the sample, because they
            // would hide the fact that the disk has become slow.
            self.sample = step;
        }
        let Sample { effects, time } = self.sample;
        // Require fewer operations per sample when entries are being applied slowly. Writes are
        // throttled in that case, so a recovery in speed must be detectable from just a few
        // operations.
        let enough = self.effects_in_sample_time().clamp(1, SAMPLE_EFFECTS);
        if effects >= enough || time >= SAMPLE_TIME {
            self.effect_times = [time.div_f64(effects.max(1) as f64), self.effect_times[0]];
            self.sample = Sample::default();
        }
        if step.time > LONG_STEP && self.effects > 0 {
            self.effect_times[1] = self.effect_times[1].max(step.least_effect_time());
        }
    }

    /// Returns how many write operations fit into `SAMPLE_TIME` at the last measured speed.
    fn effects_in_sample_time(&self) -> u64 {
        (SAMPLE_TIME.as_nanos() / self.effect_times[0].as_nanos().max(1)) as u64
    }

    /// Returns the estimated backlog, or `None` if the replica is keeping up easily.
    pub fn estimate(&self, now: BootInstant) -> Option<Backlog> {
        let running = self.sample.time + (now - self.applying_since.unwrap_or(now));
        let at_least = Sample { time: running, ..self.sample }.least_effect_time();
        // Use the faster of the last two samples, because a single slow one may be due to a process
        // pause.
        let effect_time = self.effect_times[0].min(self.effect_times[1]).max(at_least);
        // A stalled step also counts as backlog, no matter how few operations it contains.
        let stalled = now - self.applying_since.unwrap_or(now);
        let time = effect_time.mul_f64(self.effects as f64).max(stalled);
        let age = now - self.entries.front().map_or(now, |oldest| oldest.at);
        (time >= NOTABLE_TIME || effect_time >= NOTABLE_EFFECT_TIME).then_some(Backlog {
            time,
            effect_time,
            age,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use aryavarth::{EntryId, WriteBatch};

    use super::*;

    #[test]
    fn two_slow_steps_make_a_backlog_and_one_does_not() {
        let mut meter = BacklogMeter::default();
        let mut now = BootInstant::now();
        let mut batch = WriteBatch::new();
        (0..200_u8).for_each(|key| _ = batch.set([key], ""));
        let payload = Payload::Data(Arc::new(batch));
        let entry = |index| Entry { id: EntryId::new(1, index), payload: payload.clone() };
        meter.push(&(0..12).map(entry).collect::<Vec<_>>(), now);
        for (committed, last, seconds) in [(0, 0, None), (11, 1, Some(10))] {
            assert_eq!(meter.begin_apply_step(EntryIndex(committed), now), (EntryIndex(last), 200));
            now = now + Duration::from_secs(1);
            meter.end_apply_step(EntryIndex(last), now);
            assert_eq!(meter.estimate(now).map(|it| it.time.as_secs()), seconds);
        }
        meter.truncate_after(Some(EntryIndex(1)));
        assert_eq!(meter.estimate(now).unwrap().time, Duration::ZERO);
    }

    #[test]
    fn earlier_fast_steps_do_not_hide_a_disk_that_has_become_slow() {
        // Each step is given as its number of operations and its duration in milliseconds.
        for steps in [[(100, 0), (8, 250), (16, 500)], [(128, 0), (128, 0), (128, 4000)]] {
            let mut meter = BacklogMeter::default();
            let mut now = BootInstant::now();
            for (index, (effects, _)) in (0..).zip(steps) {
                meter.push_entry(EntryIndex(index), effects, now);
            }
            meter.push_entry(EntryIndex(3), 300, now);
            for (index, (_, millis)) in (0..).zip(steps) {
                meter.begin_apply_step(EntryIndex(index), now);
                now = now + Duration::from_millis(millis);
                meter.end_apply_step(EntryIndex(index), now);
            }
            assert_eq!(meter.estimate(now).map(|it| it.time.as_secs()), Some(9));
        }
    }

    #[test]
    fn one_fast_effect_corrects_the_speed_of_two_huge_values() {
        let mut meter = BacklogMeter::default();
        let mut now = BootInstant::now();
        for (index, micros, is_slow) in [(0, 200_000, false), (1, 200_000, true), (2, 5, false)] {
            meter.push_entry(EntryIndex(index), 1, now);
            meter.begin_apply_step(EntryIndex(index), now);
            now = now + Duration::from_micros(micros);
            meter.end_apply_step(EntryIndex(index), now);
            assert_eq!(meter.estimate(now).is_some(), is_slow);
        }
    }
}
