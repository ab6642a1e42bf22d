//! Closes a store: first syncs all acknowledged writes, and then does optional work that speeds up
//! the next startup.

use std::sync::TryLockError;

use super::Open;
use super::core::StoreCore;
use crate::error::{Error, Result, ignore_disk_full};
use crate::expiry;
use crate::options::{Durability, Maintenance};

impl Open {
    /// Closes the store. This is the implementation of [`KvStore::close`](super::KvStore::close).
    pub(super) fn close(&self) -> Result<()> {
        if let Err(busy @ Error::Busy) = self.core.maintenance.check_not_reentrant() {
            return Err(busy);
        }
        let mut closed = match self.closed.try_lock() {
            Ok(closed) => closed,
            // Another thread is closing the store and waiting for this background thread, so
            // blocking here would deadlock.
            Err(TryLockError::WouldBlock) if self.threads.includes_current_thread() => {
                return Ok(());
            }
            Err(TryLockError::WouldBlock) => {
                self.closed.lock().expect("no panic while it is closed")
            }
            // The thread that was closing the store panicked, and may now be dropping the store as
            // it unwinds.
            Err(TryLockError::Poisoned(_)) => {
                let cause = "closing the store was broken off".to_owned();
                return Err(Error::OutcomeUnknown { cause });
            }
        };
        if let Some(outcome) = &*closed {
            return outcome.clone();
        }
        if self.core.options.maintenance == Maintenance::OnClose {
            // Compact before marking the store as closed, which would stop compaction. Any error
            // that matters will recur in the steps below.
            let _ = self.core.compactor.run_on_close();
        }
        self.core.contents.mark_closed(&self.core.log_end.lock());
        self.threads.stop(&self.core);
        // Persist the commit indexes, so that recovery knows what is committed without asking a
        // leader.
        let _ = self.core.save_replica_states();
        let ended = self.core.shutdown();
        // Operations still in progress will find that their writes have been synced, but cannot
        // write anything more.
        self.core.contents.segments.close();
        self.core.contents.segments.snapshots.invalidate_all();
        self.core.contents.segments.delete_retired_segment_files();
        // Releasing the lock allows other processes to use the files.
        *self.lock.lock().expect("no panic while held") = None;
        *closed = Some(ended.clone());
        ended
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        // `drop` cannot report errors, so callers that need the result must call `close`
        // explicitly.
        let _ = self.close();
    }
}

impl StoreCore {
    /// Syncs the log and finishes outstanding work. Nothing else may be using the store.
    fn shutdown(&self) -> Result<()> {
        if self.contents.segments.fence.check().is_err() {
            // The store is fenced. With `Durability::Always`, waiting writers have already received
            // the error. With other settings, still try to sync the last writes.
            let were_notified = self.options.durability == Durability::Always;
            return if were_notified { Ok(()) } else { self.syncer.sync() };
        }
        // Sync acknowledged writes first. The remaining work only speeds up the next startup, so it
        // may fail on a full disk.
        self.syncer.sync()?;
        ignore_disk_full(self.prepare_next_opening())
    }

    fn prepare_next_opening(&self) -> Result<()> {
        if self.options.maintenance != Maintenance::Manual && self.checkpointer.is_due_on_close() {
            ignore_disk_full(self.checkpointer.write())?;
        }
        let clock = &self.contents.segments.clock;
        let has_moved = expiry::has_expiring_records(&self.contents.segments)
            && clock.has_unsaved_wall_clock_change();
        let clock_changed =
            clock.reset_manifest_time() || clock.is_ahead_of_manifest() || has_moved;
        self.maintenance.lock().seal(&self.contents.segments)?;
        self.syncer.seal_full_segments()?;
        let active = self.log_end.lock().active_segment().cloned();
        let mut manifest_is_current = !clock_changed;
        if let Some(active) = active {
            let file = active.file();
            if file.length() != active.end_offset() {
                // Truncate the preallocated space first, because the following steps may need it.
                file.truncate(active.end_offset())
                    .map_err(|e| Error::io("truncate", &active.path, e))?;
                file.sync().map_err(|e| Error::io("sync", &active.path, e))?;
                manifest_is_current = false;
            }
            // The manifest must record the segment's synced length, or recovery could mistake
            // corruption in it for a torn tail.
            manifest_is_current &= active.is_synced_in_manifest();
        }
        let prepared = self.log_end.lock().take_prepared_segment();
        match prepared {
            Some(prepared) => self.contents.segments.retire(&[prepared]),
            None if manifest_is_current => Ok(()),
            None => self.contents.segments.save_manifest(),
        }
    }
}
