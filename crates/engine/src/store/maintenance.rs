//! The public methods that maintain, check, copy and follow a whole store.

use std::path::Path;

use crate::compaction::{Compacted, Progress};
use crate::error::{Error, Result};
use crate::ids::Sequence;
use crate::store::KvStore;
use crate::store::backup::BackupReport;
use crate::store::changes::Changes;
use crate::store::stats::Stats;
use crate::store::verify::{VerifyReport, verify_open};

/// Maintenance.
impl KvStore {
    /// Removes all expired keys, so that [`len`](crate::Keyspace::len) does not count them. Returns their
    /// number. In the background, the store removes most keys about 100 ms after they expire.
    ///
    /// # Errors
    /// [`Error::Closed`].
    pub fn sweep_expired(&self) -> Result<u64> {
        self.contents().check_open()?;
        Ok(self.core().expirer.sweep_all())
    }

    /// Makes all acknowledged writes durable.
    ///
    /// # Errors
    /// [`Error::OutcomeUnknown`], [`Error::Fenced`], [`Error::Closed`].
    pub fn sync(&self) -> Result<()> {
        self.contents().check_open()?;
        self.core().syncer.sync()
    }

    /// Whether writers have outrun background compaction. Blocking calls that store something then
    /// wait, each for about a second at most. Removals and [`submit`](crate::Keyspace::submit) never do.
    #[inline]
    pub fn slows_writers(&self) -> bool {
        self.contents().segments.credit.is_exhausted()
    }

    /// The failure after which the store accepts no more writes, if there was one. Writes work
    /// again after the store is reopened. [`Error::ReadOnly`] if it was opened read-only.
    pub fn failure(&self) -> Option<Error> {
        self.contents().segments.fence.check().err()
    }

    /// Rewrites all segments with stale data, within the budget of the options. Also brings the
    /// records of ordered keyspaces together in the order of their keys, so that ranges read neighbours.
    ///
    /// Writes continue, but may be [slowed](KvStore::slows_writers). The call ends in any case, and
    /// may leave their stale data: see [`Stats::compaction_debt`].
    ///
    /// # Errors
    /// [`Error::DiskFull`], [`Error::Io`], [`Error::Fenced`], [`Error::Closed`], [`Error::Busy`].
    pub fn compact(&self) -> Result<Compacted> {
        self.core().compact(&mut |_| {})
    }

    /// Writes a checkpoint of the index, so that the next opening has little to replay.
    ///
    /// # Errors
    /// [`Error::DiskFull`], [`Error::Io`], [`Error::Fenced`], [`Error::Closed`], [`Error::Busy`].
    pub fn checkpoint(&self) -> Result<()> {
        self.core().maintenance.check_may_lock()?;
        #[cfg(feature = "simulation")]
        assert!(
            !crate::planted::is_planted(crate::planted::Planted::CheckpointPanics),
            "a panic was planted"
        );
        self.core().checkpointer.write()
    }

    /// The current statistics. Cheap enough to call every second.
    pub fn stats(&self) -> Stats {
        Stats::of(self.core())
    }

    /// Reads the manifest, the checkpoint and all records of the log, and checks their checksums.
    /// Writes continue, and records written meanwhile are not checked.
    ///
    /// # Errors
    /// [`Error::Closed`], [`Error::Busy`]. Corruption is in the report.
    pub fn verify(&self, progress: impl FnMut(Progress)) -> Result<VerifyReport> {
        verify_open(self.core(), progress)
    }

    /// Copies the current content of this store to `directory`, which must be empty or missing.
    /// Writes continue meanwhile. A backup is a store: it can be opened, verified and restored.
    ///
    /// # Errors
    /// [`Error::NotEmpty`]; [`Error::CopyTooLarge`] if the disk of `directory` is too small;
    /// [`Error::Locked`] if another copy is being written there; [`Error::Io`]; the errors of
    /// [`sync`](KvStore::sync).
    pub fn backup(&self, directory: impl AsRef<Path>) -> Result<BackupReport> {
        self.core().backup(directory.as_ref())
    }

    /// Iterates over the writes to all keyspaces that follow the sequence `after`, in order. A consumer
    /// saves the sequence of the last change that it has handled, and continues there after a restart.
    /// [`Options::keep_changes`](crate::Options::keep_changes) says how long it may be away.
    ///
    /// Only durable writes are returned. With a weaker [`Durability`](crate::Durability), the iterator
    /// syncs the log.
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
    ///
    /// # Errors
    /// The iterator returns [`Error::ChangesLost`] for changes that are no longer kept, and continues after
    /// them. After other errors, it tries the same change again.
    pub fn changes(&self, after: Sequence) -> Changes {
        Changes::new(self, after)
    }

    /// The sequence of the newest write that readers see.
    pub fn last_change(&self) -> Sequence {
        Sequence(self.contents().segments.applied().0 - 1)
    }
}
