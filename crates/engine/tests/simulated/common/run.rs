//! Runs a workload on a simulated disk until it finishes or the simulated machine crashes.

use std::fmt::Display;
use std::path::Path;
use std::time::Duration;

use aryavarth::disk::Disk;
use aryavarth::disk::sim::SimDisk;
use aryavarth::{Durability, Expected, Options, Result, SetOptions, WriteBatch};

use super::model::{WorkloadHistory, WorkloadStep};
use super::{IS_COLD, KvStore, STORE, options};

/// How far a workload got before it finished or crashed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct WorkloadProgress {
    /// Number of steps that the store acknowledged.
    pub acknowledged: usize,
    /// Number of steps that must survive a power failure.
    pub durable: usize,
    /// Whether another step had been started but not acknowledged.
    pub in_flight: bool,
    /// The completed backups, each with its directory and the number of steps that it includes.
    pub backups: Vec<(&'static str, usize)>,
}

impl WorkloadProgress {
    /// Returns the minimum and maximum number of workload steps that may survive a power failure.
    pub fn step_range_after_power_loss(&self) -> std::ops::RangeInclusive<usize> {
        self.durable..=self.acknowledged + usize::from(self.in_flight)
    }

    /// Returns the minimum and maximum number of workload steps that may survive if the process is
    /// killed.
    pub fn step_range_after_kill(&self) -> std::ops::RangeInclusive<usize> {
        self.acknowledged..=self.acknowledged + usize::from(self.in_flight)
    }
}

/// Opens the store and executes the workload until it finishes or the simulated machine crashes.
/// Returns the progress, and the store if it is still open.
///
/// # Panics
/// Panics if a step fails without a crash, or if its result differs from the model's.
pub fn run_workload(
    history: &WorkloadHistory,
    disk: &SimDisk,
    durability: Durability,
) -> (WorkloadProgress, Option<KvStore>) {
    let options = options(disk, durability);
    let mut progress = WorkloadProgress::default();
    let Some(mut store) = unless_crashed(disk, "open", KvStore::open_with(STORE, options.clone()))
    else {
        return (progress, None);
    };
    let mut rested = Duration::ZERO;
    for (index, step) in history.steps.iter().enumerate() {
        progress.in_flight = true;
        if IS_COLD.get() {
            disk.evict_pages();
        }
        let contents = &history.after[index];
        let now = disk.wall_clock();
        let writes = step.apply(&mut contents.clone(), now);
        let may_be_unsynced = writes && durability != Durability::Always;
        let segments = may_be_unsynced.then(|| store.stats().segments);
        if let WorkloadStep::Reopen = step {
            let what = format_args!("step {index}, close");
            if unless_crashed(disk, what, store.close()).is_none() {
                return (progress, None);
            }
            progress.durable = index + 1;
            let reopened = KvStore::open_with(STORE, options.clone());
            match unless_crashed(disk, "reopen", reopened) {
                Some(reopened) => store = reopened,
                None => return (progress, None),
            }
        } else {
            let what = format_args!("step {index}, {step:?}");
            match unless_crashed(disk, what, execute_step(&store, disk, step)) {
                Some(wrote) => assert_eq!(wrote, writes, "{what}: decided otherwise"),
                None => return (progress, Some(store)),
            }
        }
        progress.acknowledged = index + 1;
        progress.in_flight = false;
        if durability == Durability::Always {
            progress.durable = index + 1;
        }
        if disk.is_crashed() {
            return (progress, Some(store));
        }
        if let WorkloadStep::Advance(by) = step {
            rested += *by;
        }
        let interval_ended = writes && matches!(durability, Durability::Interval(i) if rested >= i);
        if interval_ended {
            rested = Duration::ZERO;
        }
        // This step filled a segment. Without background threads it was sealed immediately, which
        // made all earlier steps durable.
        if segments.is_some_and(|before| store.stats().segments > before) {
            progress.durable = progress.durable.max(index);
        }
        if step.is_durability_barrier() || interval_ended {
            progress.durable = index + 1;
        }
        if let WorkloadStep::Backup(directory) = step {
            progress.backups.push((directory, index + 1));
        }
    }
    (progress, Some(store))
}

/// Executes one step against the store, and returns whether it wrote anything.
///
/// # Errors
/// Returns any error from the store.
pub fn execute_step(store: &KvStore, disk: &SimDisk, step: &WorkloadStep) -> Result<bool> {
    let with = |key, value, options: SetOptions<'_>| {
        store.set_with(key, value, options).map(|outcome| outcome.is_written())
    };
    match step {
        WorkloadStep::Set(key, value) => store.set(key, value).map(|()| true),
        WorkloadStep::SetExpiring(key, value, after) => {
            with(key, value, SetOptions::new().expire_in(*after))
        }
        WorkloadStep::SetIfAbsent(key, value) => {
            with(key, value, SetOptions::new().only_if_absent())
        }
        WorkloadStep::SetIfPresent(key, value) => {
            with(key, value, SetOptions::new().only_if_present())
        }
        WorkloadStep::Swap(key, expected, new) => store
            .compare_and_swap(key, Expected::Value(expected), new.as_deref())
            .map(|outcome| outcome.is_written()),
        WorkloadStep::Remove(key) => store.remove(key),
        WorkloadStep::Expire(key, Some(after)) => store.expire_in(key, *after),
        WorkloadStep::Expire(key, None) => store.persist(key),
        WorkloadStep::Batch(operations) => {
            let mut batch = WriteBatch::new();
            for (key, value) in operations {
                match value {
                    Some(value) => batch.set(key.clone(), value.clone()),
                    None => batch.remove(key.clone()),
                };
            }
            store.write(&batch).map(|_| true)
        }
        WorkloadStep::Advance(by) => {
            disk.advance_clocks(*by);
            Ok(false)
        }
        WorkloadStep::Sync => store.sync().map(|()| false),
        WorkloadStep::Compact => store.compact().map(|_| false),
        WorkloadStep::Checkpoint => store.checkpoint().map(|()| false),
        WorkloadStep::Backup(directory) => store.backup(Path::new(directory)).map(|_| false),
        WorkloadStep::Reopen => unreachable!("needs the store itself"),
    }
}

fn unless_crashed<T>(disk: &SimDisk, what: impl Display, outcome: Result<T>) -> Option<T> {
    match outcome {
        Ok(value) => Some(value),
        Err(_) if disk.is_crashed() => None,
        Err(error) => panic!("{what}: {error}"),
    }
}

/// Opens the test store on `disk`.
///
/// # Errors
/// Fails if the store cannot be opened.
pub fn reopen(disk: &SimDisk, durability: Durability) -> Result<KvStore> {
    let options: Options = options(disk, durability);
    KvStore::open_with(STORE, options)
}
