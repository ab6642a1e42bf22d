//! Public methods for maintaining, verifying and backing up a store, and for following its changes.

pub mod abandoned;
pub mod background;
pub mod backup;
pub mod maintenance_lock;
pub mod signals;

use std::path::Path;

use crate::compaction::{Compacted, Progress};
use crate::error::{Error, Result};
use crate::ids::Sequence;
use crate::store::KvStore;
use crate::store::changes::Changes;
use crate::store::integrity::verify::{VerifyReport, verify_open_store};
use crate::store::maintenance::backup::BackupReport;
use crate::store::stats::Stats;

/// Maintenance operations on the whole store.
impl KvStore {
    /// Removes all expired keys, so that [`len`](crate::Keyspace::len) no longer counts them, and
    /// returns how many were removed. Without this call, the store removes most keys in the
    /// background about 100 ms after they expire.
    ///
    /// # Errors
    /// Returns [`Error::Closed`] if the store is closed.
    pub fn sweep_expired(&self) -> Result<u64> {
        self.contents().check_open()?;
        Ok(self.core().expirer.sweep_all())
    }

    /// Makes all acknowledged writes durable.
    ///
    /// # Errors
    /// Returns [`Error::OutcomeUnknown`] if the sync fails, [`Error::Fenced`] after an earlier
    /// failure, or [`Error::Closed`] if the store is closed.
    pub fn sync(&self) -> Result<()> {
        self.contents().check_open()?;
        self.core().syncer.sync()
    }

    /// Returns whether writes are being throttled because they have outpaced background compaction.
    /// While they are, each blocking call that stores data waits for up to about a second. Removals
    /// and [`submit`](crate::Keyspace::submit) are never throttled.
    #[inline]
    pub fn is_throttling_writes(&self) -> bool {
        self.contents().segments.credit.is_exhausted()
    }

    /// Returns the error that caused the store to stop accepting writes, if any. Reopening the
    /// store enables writes again. For a read-only store, this returns [`Error::ReadOnly`].
    pub fn failure(&self) -> Option<Error> {
        self.contents().segments.fence.check().err()
    }

    /// Rewrites all segments that contain stale data, within the compaction budget set in the
    /// options. Also rewrites the records of ordered keyspaces in key order, so that range scans
    /// read adjacent data.
    ///
    /// Writes can continue, but may be [throttled](KvStore::is_throttling_writes). The call finishes even
    /// under continuous writes, and may leave behind the stale data that they produce; see
    /// [`Stats::compaction_debt`].
    ///
    /// # Errors
    /// Returns [`Error::DiskFull`], [`Error::Io`], [`Error::Fenced`] or [`Error::Closed`] if the
    /// store cannot be written to, or [`Error::Busy`] if this thread is already in a maintenance
    /// operation.
    pub fn compact(&self) -> Result<Compacted> {
        self.core().compact(&mut |_| {})
    }

    /// Writes a checkpoint of the index, so that little of the log has to be replayed when the
    /// store is next opened.
    ///
    /// # Errors
    /// Returns [`Error::DiskFull`], [`Error::Io`], [`Error::Fenced`] or [`Error::Closed`] if the
    /// store cannot be written to, or [`Error::Busy`] if this thread is already in a maintenance
    /// operation.
    pub fn checkpoint(&self) -> Result<()> {
        self.core().maintenance.check_not_reentrant()?;
        #[cfg(feature = "simulation")]
        assert!(
            !crate::planted::is_planted(crate::planted::PlantedBug::CheckpointPanics),
            "a panic was planted"
        );
        self.core().checkpointer.write()
    }

    /// Returns the store's current statistics. This is cheap enough to call every second.
    pub fn stats(&self) -> Stats {
        Stats::collect(self.core())
    }

    /// Verifies the checksums of the manifest, the checkpoint and every record in the log. Writes
    /// can continue, but records written during the call are not verified.
    ///
    /// # Errors
    /// Returns [`Error::Closed`] if the store is closed, or [`Error::Busy`] if this thread is
    /// already in a maintenance operation. Corruption is listed in the report instead of being
    /// returned as an error.
    pub fn verify(&self, progress: impl FnMut(Progress)) -> Result<VerifyReport> {
        verify_open_store(self.core(), progress)
    }

    /// Backs up the store to `directory`, which must be empty or not exist. Writes can continue
    /// during the backup. The result is itself a store, which can be opened, verified or restored.
    ///
    /// # Errors
    /// - [`Error::NotEmpty`] if `directory` is not empty.
    /// - [`Error::CopyTooLarge`] if its disk has too little space.
    /// - [`Error::Locked`] if another copy is being written there.
    /// - [`Error::Io`] if disk access fails, or any error from [`sync`](KvStore::sync).
    pub fn backup(&self, directory: impl AsRef<Path>) -> Result<BackupReport> {
        self.core().backup(directory.as_ref())
    }

    /// Iterates in order over the writes to all keyspaces that follow the sequence number `after`.
    ///
    /// To resume after a restart, a consumer should save the sequence number of the last change
    /// that it processed. [`Options::keep_changes`](crate::Options::keep_changes) determines how
    /// long changes remain available.
    ///
    /// Only durable writes are returned, so under a weaker [`Durability`](crate::Durability)
    /// setting the iterator syncs the log itself.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use aryavarth::{ChangeKind, KvStore, Options};
    /// # let directory = tempfile::tempdir().unwrap();
    /// let options = Options::default().keep_changes(Duration::from_secs(3600));
    /// let store = KvStore::open_with(directory.path(), options)?;
    /// store.set("a", "1")?;
    /// let mut changes = store.changes(store.last_change());
    /// store.remove("a")?;
    /// assert_eq!(changes.next().unwrap()?.kind, ChangeKind::Remove);
    /// assert!(changes.next().is_none());
    /// # Ok::<(), aryavarth::Error>(())
    /// ```
    #[cfg_attr(feature = "server", doc = "\n# Panics\nIf the store has replicated logs.")]
    /// # Errors
    /// The iterator yields [`Error::ChangesLost`] for changes that are no longer retained, and then
    /// skips past them. After any other error, it retries the same change.
    pub fn changes(&self, after: Sequence) -> Changes {
        Changes::new(self, after)
    }

    /// Returns the sequence number of the newest write that is visible to readers.
    pub fn last_change(&self) -> Sequence {
        Sequence(self.contents().segments.applied_sequence().0 - 1)
    }
}
