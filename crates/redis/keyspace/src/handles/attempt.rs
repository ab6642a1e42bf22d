//! An attempt at a request on a thread that must not wait for the disk.
//!
//! ```text
//!  begin ─▶ reads fail for records that are not in memory ─▶ end ─ no miss ─▶ the reply counts
//!    ▲                                                        └ a miss: the writes are taken back
//!    └──────────────── another thread has fetched the misses ◀─┘
//! ```
//!
//! A miss decides at the end, whatever the command has made of the failed read. So no command needs
//! code for this, and none can hide a miss by ignoring an error.

use aryavarth::{Misses, Waiting};

use crate::error::{CommandResult, Needs};

/// Whether the reads of the current request may wait.
#[derive(Debug)]
pub struct Attempt {
    waiting: Waiting,
}

impl Attempt {
    /// Outside of an attempt, reads wait.
    pub(super) const NONE: Attempt = Attempt { waiting: Waiting::Allowed };

    pub fn begin(&mut self) {
        self.waiting = Waiting::Refused;
    }

    #[inline]
    pub(super) fn waiting(&self) -> Waiting {
        self.waiting
    }

    #[inline]
    pub fn is_running(&self) -> bool {
        self.waiting == Waiting::Refused
    }

    /// Whether the attempt has failed, so that further work on it is wasted.
    #[inline]
    pub fn has_missed(&self) -> bool {
        self.is_running() && Misses::exist()
    }

    /// Called before reads that must wait, and are too many to repeat after a later miss.
    ///
    /// # Errors
    /// During an attempt. The request then runs again without one, on another thread if it can.
    pub(super) fn abandon(&self) -> CommandResult {
        if self.is_running() { Err(Needs::BlockingReads.into()) } else { Ok(()) }
    }
}
