//! The write fence, which rejects all writes after a failure that leaves the state of the disk
//! unknown.
//!
//! The usual cause is a failed sync. The operating system may drop the pages that it could not
//! write and then report the next sync as successful (Rebello et al., *Can Applications Recover
//! from fsync Failures?*, USENIX ATC 2020). A failed sync is therefore never retried. Instead, the
//! store must be reopened, which recovers from what is on disk.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::error::{Error, Result};

/// A one-way switch that, once raised, makes the store reject all writes.
#[derive(Debug, Default)]
pub struct WriteFence {
    /// The error that writes return once the fence is raised.
    refusal: OnceLock<Error>,
    /// Whether the operating system may have discarded pages without writing them. If so, a later
    /// sync could succeed even though those pages are not durable.
    has_lost_pages: AtomicBool,
}

impl WriteFence {
    /// Checks that the store still accepts writes.
    ///
    /// # Errors
    /// Returns [`Error::Fenced`] if the fence is raised, or [`Error::ReadOnly`] for a read-only
    /// store.
    pub fn check(&self) -> Result<()> {
        self.refusal.get().map_or(Ok(()), |refusal| Err(refusal.clone()))
    }

    /// Checks that syncs can still be trusted. After any failure other than a failed sync, it is
    /// still useful to sync earlier writes.
    ///
    /// # Errors
    /// Returns [`Error::Fenced`] if an earlier sync has failed.
    pub fn check_syncs_allowed(&self) -> Result<()> {
        if self.has_lost_pages.load(Ordering::Acquire) { self.check() } else { Ok(()) }
    }

    /// Rejects all further writes and syncs because a sync has failed.
    pub fn reject_writes_and_syncs(&self, cause: &Error) {
        self.raise(cause);
        self.has_lost_pages.store(true, Ordering::Release);
    }

    /// Rejects all further writes because this thread panicked, possibly in the middle of an
    /// update.
    pub fn reject_writes_after_panic(&self) {
        let thread = std::thread::current();
        let name = thread.name().unwrap_or("without a name").to_owned();
        let _ = self.refusal.set(Error::Fenced { cause: format!("thread {name} panicked") });
    }

    /// Rejects all further writes because of `cause`. If the fence is already raised, the first
    /// cause is kept.
    pub fn raise(&self, cause: &Error) {
        let _ = self.refusal.set(match cause {
            // Being opened read-only is not a failure, so report that error unchanged.
            Error::ReadOnly { .. } => cause.clone(),
            cause => Error::Fenced { cause: cause.to_string() },
        });
    }
}
