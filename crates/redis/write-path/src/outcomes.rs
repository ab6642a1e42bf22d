//! The results of a queue's batches. Workers check them before they send replies.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::RwLock;
use tokio::sync::Notify;

/// Number of later batches after which a failure is forgotten. A worker checks each batch within
/// its next round, which never takes that long.
const REMEMBERED: u64 = 1 << 24;

/// The number of a batch, from 1, in the order of its queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BatchNumber(pub u64);

impl BatchNumber {
    pub const FIRST: BatchNumber = BatchNumber(1);

    pub fn next(self) -> BatchNumber {
        BatchNumber(self.0 + 1)
    }
}

/// Why a write was not acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    /// There is no space. Nothing was written; retry when there is some.
    #[error(
        "MISCONF The disk is full: nothing was written. Delete keys, or free space on the disk; reads \
         and deletes go on, and writes resume by themselves. If this was a very large delete, split it \
         into smaller ones"
    )]
    DiskFull,
    /// The request is invalid. Nothing was written; change the request.
    #[error("ERR {0}")]
    Refused(String),
    /// The operating system refused an operation on a file. Nothing was written; repair what the
    /// text names.
    #[error("IOERR {0}")]
    Io(String),
    /// A sync failed. The write may or may not be there after a restart.
    #[error("UNKNOWN Outcome unknown: {0}; the write may or may not be found after a restart")]
    Unknown(String),
    /// An earlier failure has fenced the log. Nothing was written; repair the disk and restart the
    /// server.
    #[error(
        "READONLY The store takes no writes since an earlier failure ({0}); repair the disk and \
         restart the server"
    )]
    Fenced(String),
    /// This node lost the leadership of the shard before the write was logged. Nothing was written;
    /// ask the new leader.
    #[error("TRYAGAIN Leadership changed; nothing was written")]
    NotLed,
    /// For example, the leadership changed before a majority had the write. Read before writing
    /// again.
    #[error("UNKNOWN Outcome unknown: {0}; read before doing it again")]
    Undecided(String),
}

impl BatchError {
    /// The error for all later writes, which this failure prevents.
    pub fn as_earlier(self) -> BatchError {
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

/// Which batches have completed, and which of them have failed.
#[derive(Debug, Default)]
pub struct Outcomes {
    completed: AtomicU64,
    any_failed: AtomicBool,
    failures: RwLock<BTreeMap<BatchNumber, BatchError>>,
    progress: Notify,
}

impl Outcomes {
    /// The last completed batch. All earlier ones have completed, too.
    #[inline]
    pub fn completed(&self) -> BatchNumber {
        BatchNumber(self.completed.load(Ordering::Acquire))
    }

    /// Completes all batches up to `number`.
    pub fn complete(&self, number: BatchNumber) {
        self.completed.fetch_max(number.0, Ordering::AcqRel);
        self.progress.notify_waiters();
    }

    /// Waits until a batch has completed.
    pub async fn wait_for(&self, number: BatchNumber) {
        loop {
            // Created before the check, so that no completion is missed.
            let progress = self.progress.notified();
            if self.completed() >= number {
                return;
            }
            progress.await;
        }
    }

    /// Records a failure, except for batches that have one already. The batches complete
    /// afterwards.
    pub fn fail(&self, numbers: RangeInclusive<BatchNumber>, error: &BatchError) {
        let mut failures = self.failures.write();
        let (first, last) = numbers.into_inner();
        let forgotten = BatchNumber(last.0.saturating_sub(REMEMBERED));
        *failures = failures.split_off(&forgotten);
        for number in first.0..=last.0 {
            failures.entry(BatchNumber(number)).or_insert_with(|| error.clone());
        }
        self.any_failed.store(true, Ordering::Release);
    }

    /// Why `number`, a completed batch, has failed; `None` if it is committed.
    #[inline]
    pub fn failure(&self, number: BatchNumber) -> Option<BatchError> {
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
        let outcomes = Outcomes::default();
        let mut context = Context::from_waker(Waker::noop());
        let mut wait = pin!(outcomes.wait_for(BatchNumber(2)));
        assert!(wait.as_mut().poll(&mut context).is_pending());
        outcomes.complete(BatchNumber(1));
        assert!(wait.as_mut().poll(&mut context).is_pending());
        outcomes.complete(BatchNumber(3));
        assert!(wait.as_mut().poll(&mut context).is_ready());
    }

    #[test]
    fn a_failure_is_that_of_its_batches_alone() {
        let outcomes = Outcomes::default();
        outcomes.complete(BatchNumber(4));
        assert_eq!(outcomes.failure(BatchNumber(4)), None);
        // One was refused before the others failed together.
        outcomes.fail(BatchNumber(6)..=BatchNumber(6), &BatchError::DiskFull);
        let lost = BatchError::Unknown("the sync failed".to_owned());
        outcomes.fail(BatchNumber(5)..=BatchNumber(7), &lost);
        outcomes.complete(BatchNumber(9));
        let failed: Vec<u64> =
            (1..10).filter(|n| outcomes.failure(BatchNumber(*n)).is_some()).collect();
        assert_eq!(failed, [5, 6, 7]);
        assert_eq!(outcomes.failure(BatchNumber(6)), Some(BatchError::DiskFull));
        assert_eq!(outcomes.failure(BatchNumber(5)), Some(lost));
        assert_eq!(outcomes.completed(), BatchNumber(9));
        outcomes.complete(BatchNumber(3));
        assert_eq!(outcomes.completed(), BatchNumber(9));
    }
}
