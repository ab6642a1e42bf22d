//! Runs a request optimistically on a thread that must not block on the disk.
//!
//! During such an attempt, reading a record that is not in memory fails and is recorded as a miss.
//! The request is then rolled back, and runs again once another thread has fetched the record.
//!
//! ```text
//!  begin ─▶ reads fail for records that are not in memory ─▶ end ─ no miss ─▶ send the reply
//!    ▲                                                        └ miss: roll back the writes
//!    └──────────────── another thread loads the missing data ◀─┘
//! ```
//!
//! Misses are checked when the attempt ends, regardless of how the command handled the failed read.
//! Commands therefore need no code for this, and cannot hide a miss by ignoring an error.

use aryavarth::{CacheMisses, DiskWaitPolicy};

use crate::error::{CommandResult, RestartReason};

/// Tracks whether the current request is a non-blocking attempt, whose reads fail instead of
/// waiting for the disk.
#[derive(Debug)]
pub struct NonBlockingAttempt {
    waiting: DiskWaitPolicy,
}

impl NonBlockingAttempt {
    /// The state outside of an attempt, in which reads may block on the disk.
    pub(in crate::handles) const NONE: NonBlockingAttempt =
        NonBlockingAttempt { waiting: DiskWaitPolicy::Allowed };

    pub fn begin(&mut self) {
        self.waiting = DiskWaitPolicy::Refused;
    }

    #[inline]
    pub(in crate::handles) fn disk_wait_policy(&self) -> DiskWaitPolicy {
        self.waiting
    }

    #[inline]
    pub fn is_running(&self) -> bool {
        self.waiting == DiskWaitPolicy::Refused
    }

    /// Returns whether the attempt has had a cache miss, so that any further work on it is wasted.
    #[inline]
    pub fn had_cache_miss(&self) -> bool {
        self.is_running() && CacheMisses::has_recorded_misses()
    }

    /// Checks that the request is allowed to wait for the disk. Call this before reading so many
    /// records that retrying the request after each cache miss would be too expensive.
    ///
    /// # Errors
    /// Fails during an attempt. The request is then restarted with blocking reads, on another
    /// thread if possible.
    pub(in crate::handles) fn require_blocking_reads(&self) -> CommandResult {
        if self.is_running() { Err(RestartReason::BlockingReads.into()) } else { Ok(()) }
    }
}
