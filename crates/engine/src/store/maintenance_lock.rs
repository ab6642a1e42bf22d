//! The lock that compaction, checkpoint, backup and export take, so that only one of them runs.

use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, TryLockError};
use std::thread::ThreadId;

use crate::compaction::Survivors;
use crate::error::{Error, Result};
use crate::store::abandoned::AbandonedRecords;
use crate::store::contents::Contents;

/// Only the holder of this lock copies, removes or lists whole segments.
pub struct MaintenanceLock {
    contents: Arc<Contents>,
    survivors: Mutex<Survivors>,
    /// The thread that holds `survivors`. It may call code of the user meanwhile.
    holder: Mutex<Option<ThreadId>>,
    /// Records that cleared keyspaces left behind. The next holder counts them.
    pub abandoned: AbandonedRecords,
}

/// Holds the maintenance lock, and with it the output of compaction.
#[derive(Debug)]
pub struct MaintenanceGuard<'a> {
    holder: &'a Mutex<Option<ThreadId>>,
    survivors: MutexGuard<'a, Survivors>,
}

impl Deref for MaintenanceGuard<'_> {
    type Target = Survivors;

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
    pub fn new(contents: Arc<Contents>) -> MaintenanceLock {
        let abandoned = AbandonedRecords::new(Arc::clone(&contents));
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
        self.abandoned.count();
        MaintenanceGuard { holder: &self.holder, survivors }
    }

    /// As [`lock`](MaintenanceLock::lock), but returns `None` if the lock is held.
    pub fn try_lock(&self) -> Option<MutexGuard<'_, Survivors>> {
        let tried = self.survivors.try_lock();
        let survivors = match tried {
            Ok(survivors) => survivors,
            Err(TryLockError::WouldBlock) => return None,
            Err(TryLockError::Poisoned(poisoned)) => self.clear_poison(poisoned),
        };
        self.abandoned.count();
        Some(survivors)
    }

    /// Waits about ten seconds for the maintenance lock. Not longer, because an export may be
    /// waiting for the writing thread. Does not wait if this thread holds the lock.
    pub fn lock_soon(&self) -> Option<MutexGuard<'_, Survivors>> {
        const LOOKS: u32 = 10_000;
        for _ in 0..LOOKS {
            if let Some(survivors) = self.try_lock() {
                return Some(survivors);
            }
            self.check_may_lock().ok()?;
            std::thread::sleep(std::time::Duration::from_millis(1));
        }
        None
    }

    /// Refuses a call that would deadlock because its own thread holds the maintenance lock.
    ///
    /// # Errors
    /// [`Error::Busy`], [`Error::Closed`].
    pub fn check_may_lock(&self) -> Result<()> {
        self.contents.check_open()?;
        let is_here = *self.holder() == Some(std::thread::current().id());
        if is_here { Err(Error::Busy) } else { Ok(()) }
    }

    fn holder(&self) -> MutexGuard<'_, Option<ThreadId>> {
        self.holder.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn clear_poison<'a>(
        &self,
        poisoned: PoisonError<MutexGuard<'a, Survivors>>,
    ) -> MutexGuard<'a, Survivors> {
        // Code of the user may have panicked, during an export or in a progress callback.
        self.survivors.clear_poison();
        let mut survivors = poisoned.into_inner();
        survivors.discard();
        survivors
    }
}
