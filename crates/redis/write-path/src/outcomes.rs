//! Tracks the results of a queue's batches, which workers check before sending replies.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::RwLock;
use tokio::sync::Notify;

/// Number of subsequent batches after which a failure is forgotten. Workers check each batch in
/// their next event loop iteration, long before that.
const FAILURE_RETENTION_BATCHES: u64 = 1 << 24;

/// The sequence number of a batch within its queue, starting at 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BatchNumber(pub u64);

impl BatchNumber {
    pub const FIRST: BatchNumber = BatchNumber(1);

    pub fn next(self) -> BatchNumber {
        BatchNumber(self.0 + 1)
    }
}

/// The reason why a write was not acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    /// The disk is full. Nothing was written, and the write can be retried once there is space.
    #[error(
        "MISCONF The disk is full: nothing was written. Delete keys, or free space on the disk; reads \
         and deletes go on, and writes resume by themselves. If this was a very large delete, split it \
         into smaller ones"
    )]
    DiskFull,
    /// The request is invalid and must be changed before it is retried. Nothing was written.
    #[error("ERR {0}")]
    Refused(String),
    /// A file operation failed. Nothing was written, and the message says what needs to be
    /// repaired.
    #[error("IOERR {0}")]
    Io(String),
    /// A sync failed, so the write may or may not survive a restart.
    #[error("UNKNOWN Outcome unknown: {0}; the write may or may not be found after a restart")]
    Unknown(String),
    /// An earlier failure has fenced the log, so nothing was written. Repair the disk and restart
    /// the server.
    #[error(
        "READONLY The store takes no writes since an earlier failure ({0}); repair the disk and \
         restart the server"
    )]
    Fenced(String),
    /// This node lost leadership of the shard before the write was logged. Nothing was written, so
    /// retry on the new leader.
    #[error("TRYAGAIN Leadership changed; nothing was written")]
    NotLed,
    /// The write may or may not commit, for example because leadership changed before it reached a
    /// quorum. Read the data before retrying.
    #[error("UNKNOWN Outcome unknown: {0}; read before doing it again")]
    Undecided(String),
}

impl BatchError {
    /// Converts this error into the one that later writes report when they fail as a consequence of
    /// it.
    pub fn into_subsequent_write_error(self) -> BatchError {
        match self {
            BatchError::Unknown(cause) => BatchError::Fenced(cause),
            other => other,
        }
    }
}

impl From<aryavarth::Error> for BatchError {
    fn from(error: aryavarth::Error) -> BatchError {
        use aryavarth::Error;
        match error {
            Error::DiskFull { .. } => BatchError::DiskFull,
            Error::OutcomeUnknown { cause } => BatchError::Unknown(cause),
            Error::Fenced { cause } => BatchError::Fenced(cause),
            Error::Closed => BatchError::Fenced("the server is shutting down".to_owned()),
            error @ (Error::Io { .. } | Error::Corrupt { .. }) => BatchError::Io(error.to_string()),
            other => BatchError::Refused(other.to_string()),
        }
    }
}

/// Records which of a queue's batches have completed, and which of those failed.
#[derive(Debug, Default)]
pub struct BatchOutcomes {
    completed: AtomicU64,
    any_failed: AtomicBool,
    failures: RwLock<BTreeMap<BatchNumber, BatchError>>,
    progress: Notify,
}

impl BatchOutcomes {
    /// Returns the number of the last completed batch. All earlier batches have completed too.
    #[inline]
    pub fn last_completed_batch(&self) -> BatchNumber {
        BatchNumber(self.completed.load(Ordering::Acquire))
    }

    /// Marks all batches up to `number` as completed and wakes their waiters.
    pub fn complete_up_to(&self, number: BatchNumber) {
        self.completed.fetch_max(number.0, Ordering::AcqRel);
        self.progress.notify_waiters();
    }

    /// Waits until a batch has completed.
    pub async fn wait_for(&self, number: BatchNumber) {
        loop {
            // Register for notification before checking, so that no completion is missed.
            let progress = self.progress.notified();
            if self.last_completed_batch() >= number {
                return;
            }
            progress.await;
        }
    }

    /// Records `error` for each batch in `numbers` that has not already failed. Call this before
    /// completing the batches.
    pub fn fail(&self, numbers: RangeInclusive<BatchNumber>, error: &BatchError) {
        let mut failures = self.failures.write();
        let (first, last) = numbers.into_inner();
        let forgotten = BatchNumber(last.0.saturating_sub(FAILURE_RETENTION_BATCHES));
        *failures = failures.split_off(&forgotten);
        for number in first.0..=last.0 {
            failures.entry(BatchNumber(number)).or_insert_with(|| error.clone());
        }
        self.any_failed.store(true, Ordering::Release);
    }

    /// Returns the error of the completed batch `number`, or `None` if it committed.
    #[inline]
    pub fn batch_error(&self, number: BatchNumber) -> Option<BatchError> {
        if !self.any_failed.load(Ordering::Acquire) {
            return None;
        }
        let failures = self.failures.read();
        failures.get(&number).cloned()
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    #[test]
    fn a_task_waits_until_its_batch_has_completed() {
        let outcomes = BatchOutcomes::default();
        let mut context = Context::from_waker(Waker::noop());
        let mut wait = pin!(outcomes.wait_for(BatchNumber(2)));
        assert!(wait.as_mut().poll(&mut context).is_pending());
        outcomes.complete_up_to(BatchNumber(1));
        assert!(wait.as_mut().poll(&mut context).is_pending());
        outcomes.complete_up_to(BatchNumber(3));
        assert!(wait.as_mut().poll(&mut context).is_ready());
    }

    #[test]
    fn a_failure_affects_only_its_own_batches() {
        let outcomes = BatchOutcomes::default();
        outcomes.complete_up_to(BatchNumber(4));
        assert_eq!(outcomes.batch_error(BatchNumber(4)), None);
        // Batch 6 is rejected first. When batches 5 to 7 later fail together, batch 6 must keep its
        // original error.
        outcomes.fail(BatchNumber(6)..=BatchNumber(6), &BatchError::DiskFull);
        let lost = BatchError::Unknown("the sync failed".to_owned());
        outcomes.fail(BatchNumber(5)..=BatchNumber(7), &lost);
        outcomes.complete_up_to(BatchNumber(9));
        let failed: Vec<u64> =
            (1..10).filter(|n| outcomes.batch_error(BatchNumber(*n)).is_some()).collect();
        assert_eq!(failed, [5, 6, 7]);
        assert_eq!(outcomes.batch_error(BatchNumber(6)), Some(BatchError::DiskFull));
        assert_eq!(outcomes.batch_error(BatchNumber(5)), Some(lost));
        assert_eq!(outcomes.last_completed_batch(), BatchNumber(9));
        outcomes.complete_up_to(BatchNumber(3));
        assert_eq!(outcomes.last_completed_batch(), BatchNumber(9));
    }
}
