//! The lock that makes compaction, checkpoints, backups and exports mutually exclusive.

use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, TryLockError};
use std::thread::ThreadId;

use crate::compaction::CompactionWriter;
use crate::error::{Error, Result};
use crate::store::contents::StoreContents;
use crate::store::maintenance::abandoned::PendingStaleRecords;

/// The lock that a thread must hold to copy, remove or list whole segments.
pub struct MaintenanceLock {
    contents: Arc<StoreContents>,
    survivors: Mutex<CompactionWriter>,
    /// The thread that holds the lock. It is tracked to detect reentrant calls from user code that
    /// runs while the lock is held.
    holder: Mutex<Option<ThreadId>>,
    /// Records left behind by cleared keyspaces. The next thread to acquire the lock marks them as
    /// stale.
    pub abandoned: PendingStaleRecords,
}

/// A guard for the maintenance lock, which also gives access to compaction's output segments.
#[derive(Debug)]
pub struct MaintenanceGuard<'a> {
    holder: &'a Mutex<Option<ThreadId>>,
    survivors: MutexGuard<'a, CompactionWriter>,
}

impl Deref for MaintenanceGuard<'_> {
    type Target = CompactionWriter;

    fn deref(&self) -> &Self::Target {
        &self.survivors
    }
}

impl DerefMut for MaintenanceGuard<'_> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.survivors
    }
}

impl Drop for MaintenanceGuard<'_> {
    fn drop(&mut self) {
        *self.holder.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }
}

impl MaintenanceLock {
    pub fn new(contents: Arc<StoreContents>) -> MaintenanceLock {
        let abandoned = PendingStaleRecords::new(Arc::clone(&contents));
        MaintenanceLock {
            contents,
            survivors: Mutex::default(),
            holder: Mutex::default(),
            abandoned,
        }
    }

    /// Takes the maintenance lock. Compaction, checkpoint, backup and export wait while it is held.
    pub fn lock(&self) -> MaintenanceGuard<'_> {
        let survivors = self.survivors.lock();
        let survivors = survivors.unwrap_or_else(|poisoned| self.clear_poison(poisoned));
        *self.holder() = Some(std::thread::current().id());
        self.abandoned.add_to_stale_byte_counts();
        MaintenanceGuard { holder: &self.holder, survivors }
    }

    /// Takes the maintenance lock like [`lock`](MaintenanceLock::lock), but returns `None` instead
    /// of waiting if it is already held.
    pub fn try_lock(&self) -> Option<MutexGuard<'_, CompactionWriter>> {
        let tried = self.survivors.try_lock();
        let survivors = match tried {
            Ok(survivors) => survivors,
            Err(TryLockError::WouldBlock) => return None,
            Err(TryLockError::Poisoned(poisoned)) => self.clear_poison(poisoned),
        };
        self.abandoned.add_to_stale_byte_counts();
        Some(survivors)
    }

    /// Waits up to about ten seconds for the maintenance lock. The timeout avoids a deadlock with
    /// an export that is itself waiting for this writer. Returns `None` immediately if this thread
    /// already holds the lock.
    pub fn lock_with_timeout(&self) -> Option<MutexGuard<'_, CompactionWriter>> {
        const ATTEMPTS: u32 = 10_000;
        for _ in 0..ATTEMPTS {
            if let Some(survivors) = self.try_lock() {
                return Some(survivors);
            }
            self.check_not_reentrant().ok()?;
            std::thread::sleep(std::time::Duration::from_millis(1));
        }
        None
    }

    /// Checks that the current thread can take the maintenance lock without deadlocking.
    ///
    /// # Errors
    /// Returns [`Error::Busy`] if this thread already holds the lock, or [`Error::Closed`] if the
    /// store is closed.
    pub fn check_not_reentrant(&self) -> Result<()> {
        self.contents.check_open()?;
        let is_here = *self.holder() == Some(std::thread::current().id());
        if is_here { Err(Error::Busy) } else { Ok(()) }
    }

    fn holder(&self) -> MutexGuard<'_, Option<ThreadId>> {
        self.holder.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn clear_poison<'a>(
        &self,
        poisoned: PoisonError<MutexGuard<'a, CompactionWriter>>,
    ) -> MutexGuard<'a, CompactionWriter> {
        // Recover from poisoning, because user code may have panicked during an export or in a
        // progress callback.
        self.survivors.clear_poison();
        let mut survivors = poisoned.into_inner();
        survivors.discard_buffer();
        survivors
    }
}
