//! Closing a store: syncs acknowledged writes first, then does work that shortens the next opening.

use std::sync::TryLockError;

use super::Open;
use super::core::Core;
use crate::error::{Error, Result, unless_full};
use crate::expiry;
use crate::options::{Durability, Maintenance};

impl Open {
    /// As [`KvStore::close`](super::KvStore::close).
    pub(super) fn close(&self) -> Result<()> {
        if let Err(busy @ Error::Busy) = self.core.maintenance.check_may_lock() {
            return Err(busy);
        }
        let mut closed = match self.closed.try_lock() {
            Ok(closed) => closed,
            // The thread that is closing the store waits for this one.
            Err(TryLockError::WouldBlock) if self.threads.are_here() => return Ok(()),
            Err(TryLockError::WouldBlock) => {
                self.closed.lock().expect("no panic while it is closed")
            }
            // The thread that was closing the store panicked, and may be dropping it now.
            Err(TryLockError::Poisoned(_)) => {
                let cause = "closing the store was broken off".to_owned();
                return Err(Error::OutcomeUnknown { cause });
            }
        };
        if let Some(outcome) = &*closed {
            return outcome.clone();
        }
        if self.core.options.maintenance == Maintenance::OnClose {
            // Done before the store is marked as closed, because that stops compaction. Errors that
            // matter occur again below.
            let _ = self.core.compactor.run_on_close();
        }
        self.core.contents.mark_closed(&self.core.log_end.lock());
        self.threads.stop(&self.core);
        // Lets the next opening know what is committed without asking a leader.
        let _ = self.core.save_states();
        let ended = self.core.shutdown();
        // Operations that are still running find their writes synced, and cannot write again.
        self.core.contents.segments.close();
        self.core.contents.segments.snapshots.end_all();
        self.core.contents.segments.delete_unneeded();
        // Releasing the lock allows other processes to use the files.
        *self.lock.lock().expect("no panic while held") = None;
        *closed = Some(ended.clone());
        ended
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        // Callers that need the result call `close`.
        let _ = self.close();
    }
}

impl Core {
    /// Syncs and finishes all work. Nothing else uses the store any more.
    fn shutdown(&self) -> Result<()> {
        if self.contents.segments.fence.check().is_err() {
            // Writers that waited for a sync got the error. With other durability settings, the
            // last writes may still be synced.
            let were_notified = self.options.durability == Durability::Always;
            return if were_notified { Ok(()) } else { self.syncer.sync() };
        }
        // Acknowledged writes come first. The rest only shortens the next opening, so a full disk
        // does not matter.
        self.syncer.sync()?;
        unless_full(self.prepare_next_opening())
    }

    fn prepare_next_opening(&self) -> Result<()> {
        if self.options.maintenance != Maintenance::Manual && self.checkpointer.is_worthwhile() {
            unless_full(self.checkpointer.write())?;
        }
        let clock = &self.contents.segments.clock;
        let has_moved =
            expiry::anything_expires(&self.contents.segments) && clock.has_new_deviation();
        let clock_changed = clock.withdraw_pledge() || clock.is_ahead_of_record() || has_moved;
        self.maintenance.lock().seal(&self.contents.segments)?;
        self.syncer.seal_filled()?;
        let active = self.log_end.lock().active().cloned();
        let mut manifest_is_current = !clock_changed;
        if let Some(active) = active {
            let file = active.file();
            if file.length() != active.end() {
                // Done first, because it may free the space that the next steps need.
                file.truncate(active.end()).map_err(|e| Error::io("truncate", &active.path, e))?;
                file.sync().map_err(|e| Error::io("sync", &active.path, e))?;
                manifest_is_current = false;
            }
            // Otherwise recovery would take corruption in it for a torn tail.
            manifest_is_current &= active.is_recorded();
        }
        let prepared = self.log_end.lock().take_prepared();
        match prepared {
            Some(prepared) => self.contents.segments.retire(&[prepared]),
            None if manifest_is_current => Ok(()),
            None => self.contents.segments.save_manifest(),
        }
    }
}
