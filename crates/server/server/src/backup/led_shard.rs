//! Reads a shard's keys and changes for backup during a single term of its leadership.

use std::fmt::Display;
use std::io;
use std::time::Duration;

use aryavarth::Term;
use aryavarth_backup::{
    BackupEntry, BackupSlotRange, BackupSource, Error, FullBackupWriter, Result, ShardSnapshotInfo,
    StreamReadOutcome, Watermark,
};
use aryavarth_base::heap::BulkJob;
use aryavarth_keyspace::changes::{
    ChangePage, ChangeQuery, ChangeQueryStart, ChangeStreamPosition, ReadError, RecordedChange,
};
use aryavarth_resp::Command;
use aryavarth_topology::{Database, ShardId, group_name, log_group};
use aryavarth_types::catalog;
use aryavarth_write_path::{QueueId, QueueIds};

use super::{format_restore_settings, history};
use crate::consumers;
use crate::rdb_files::{Dump, DumpSource, ShutdownBehavior, is_snapshot_limit_error};
use crate::server::Server;

/// Maximum number of changes per read of the change stream.
const PAGE: usize = 10_000;
/// Delay before retrying while another writer holds the shard's queue.
const RETRY_DELAY: Duration = Duration::from_millis(10);

pub(super) struct ShardBackupSource<'s> {
    pub server: &'s Server,
    pub id: ShardId,
    /// The term in which this node leads the shard, or `None` on a standalone server.
    pub term: Option<Term>,
    /// The ID of the backup history, or `None` if there is none yet or it could not be read.
    pub history: Option<String>,
    /// Whether a shutdown interrupts a full backup of the shard.
    pub at_shutdown: ShutdownBehavior,
}

impl<'s> ShardBackupSource<'s> {
    /// Returns the shards that this server currently leads, or an empty list while its data is
    /// being replaced.
    pub fn for_leader_shards(server: &'s Server) -> Vec<ShardBackupSource<'s>> {
        if server.loading.is_active() {
            return Vec::new();
        }
        let history = history::current_history_id(server).ok().flatten();
        let at_shutdown = ShutdownBehavior::Abort;
        let Some(cluster) = &server.cluster else {
            return vec![ShardBackupSource {
                server,
                id: ShardId(1),
                term: None,
                history,
                at_shutdown,
            }];
        };
        let led = |id| {
            let term = Some(cluster.shards.get(id).lease()?.term);
            Some(ShardBackupSource { server, id, term, history: history.clone(), at_shutdown })
        };
        cluster
            .shards
            .slots()
            .shard_map()
            .into_iter()
            .flat_map(|map| map.shards())
            .filter_map(led)
            .collect()
    }

    /// Fails if a new backup history has begun or this node is no longer the shard's leader. A
    /// follower cannot continue the backup, because it may be missing changes.
    pub fn check_still_leader(&self) -> Result<()> {
        if history::current_history_id(self.server)? != self.history {
            return Err(self.failed("a new history has begun"));
        }
        let lease =
            self.server.cluster.as_deref().and_then(|cluster| cluster.shards.get(self.id).lease());
        match lease.map(|lease| lease.term) == self.term {
            true => Ok(()),
            false => Err(self.failed("leadership changed")),
        }
    }

    fn slots(&self) -> Result<BackupSlotRange> {
        let Some(cluster) = &self.server.cluster else { return Ok(BackupSlotRange::ALL) };
        let slots = cluster.shards.slots().shard_map().and_then(|map| map.shard_slots(self.id));
        let slots = slots.ok_or_else(|| self.failed("slots unknown"))?;
        Ok(BackupSlotRange { first: *slots.start(), last: *slots.end() })
    }

    fn page(&self, start: ChangeQueryStart) -> std::result::Result<Option<ChangePage>, ReadError> {
        let query = ChangeQuery { shard: self.id, start, prefix: Vec::new(), count: PAGE };
        self.server.data.change_stream().map_or(Ok(None), |stream| stream.read(&query))
    }

    /// Ensures that the data read so far is durable, so that the backup never contains changes that
    /// a power failure could remove from the store.
    fn make_durable(&self) -> Result<()> {
        if self.server.cluster.is_none() {
            self.server.data.sync().map_err(|error| self.failed(error))?;
        }
        self.check_still_leader()
    }

    /// Copies the shard's keys into `pieces` for a full backup. Returns `None` if the snapshot was
    /// aborted for exceeding a limit.
    fn copy_on(
        &self,
        basis: DumpSource,
        pieces: &mut FullBackupWriter<'_>,
    ) -> Result<Option<ShardSnapshotInfo>> {
        let slots = self.mark()?.slots;
        let observe = || (self.page(ChangeQueryStart::Newest), self.server.data.unix_millis().0);
        let queue = QueueIds::single(QueueId::from_shard(self.id));
        let taken = Dump::begin_with_source(self.server, BulkJob::Backup, queue, basis, observe);
        let (dump, (page, time)) = taken.map_err(|error| self.failed(error))?;
        let page = page.map_err(|error| self.failed(error))?;
        let position = page.ok_or_else(|| self.failed("change stream interrupted"))?.position;
        if self.mark()?.slots != slots {
            return Err(self.failed("it was split"));
        }
        self.make_durable()?;
        pieces.add(0, catalog::replace_catalog_command(&dump.catalog).to_resp_bytes())?;
        let is_aborted = || {
            self.at_shutdown == ShutdownBehavior::Abort
                && self.server.data.shutdown_signal().is_closing()
        };
        let mut add = |database: Database, command: Command| match is_aborted() {
            true => Err(io::Error::other("the server stops")),
            false => pieces.add(database.0, command.to_resp_bytes()).map_err(io::Error::other),
        };
        let keys = match dump.for_each_command(slots.first..=slots.last, &mut add) {
            Err(error) if is_snapshot_limit_error(&error) => return Ok(None),
            keys => keys.map_err(|error| error.downcast().unwrap_or_else(|it| self.failed(it)))?,
        };
        // Check the leadership again, because the replica may have been removed during the copy.
        self.check_still_leader()?;
        log_group!(INFO, self.id, keys, %position, "keys copied for a full backup");
        Ok(Some(ShardSnapshotInfo {
            position,
            time,
            slots,
            settings: format_restore_settings(&self.server.config),
        }))
    }

    fn failed(&self, error: impl Display) -> Error {
        Error::Server(format!("cannot read {}: {error}", group_name(self.id)))
    }
}

impl BackupSource for ShardBackupSource<'_> {
    fn number(&self) -> u16 {
        self.id.0
    }

    /// Commits an empty batch as a barrier, which guarantees that all earlier batches and shard
    /// splits have been applied.
    fn mark(&self) -> Result<Watermark> {
        let time = self.server.data.unix_millis().0.saturating_sub(1);
        while !consumers::initialize_change_stream(&self.server.data, self.id)
            .map_err(|error| self.failed(error))?
        {
            if self.server.data.shutdown_signal().wait_timeout(RETRY_DELAY) {
                return Err(self.failed("the server stops"));
            }
        }
        let slots = self.slots()?;
        self.check_still_leader().map(|()| Watermark { time, slots })
    }

    fn read(&self, after: ChangeStreamPosition) -> Result<StreamReadOutcome> {
        let page = self.page(ChangeQueryStart::After(after));
        self.make_durable()?;
        let changes = match page {
            Ok(page) => page.ok_or_else(|| self.failed("change stream interrupted"))?.changes,
            Err(ReadError::Lost { resumes_after, .. }) => {
                return Ok(StreamReadOutcome::Lost { resumes_after });
            }
            Err(error) => return Err(self.failed(error)),
        };
        // `CHANGED` is a placeholder for a write too large to record, so it is a gap in the log. A
        // bulk load is also treated as a gap, so that a partially loaded state cannot be restored.
        let is_gap = |change: &&RecordedChange| {
            change.is_of_load || change.command.args().matches_keyword(0, "CHANGED")
        };
        let recorded = changes.iter().take_while(|change| !is_gap(change));
        let entries: Vec<BackupEntry> = recorded
            .map(|change| BackupEntry {
                position: change.position,
                batch_end: change.batch.number,
                database: change.database.0,
                command: change
                    .command
                    .args()
                    .iter()
                    .fold(Command::default(), Command::arg)
                    .to_resp_bytes(),
            })
            .collect();
        Ok(match changes.iter().take_while(is_gap).last() {
            Some(unrecorded) => StreamReadOutcome::Lost { resumes_after: unrecorded.position },
            None => StreamReadOutcome::Changes(entries),
        })
    }

    fn functions(&self) -> Result<Vec<u8>> {
        let current = self.server.catalog.current_catalog(&self.server.data);
        let entries = current.map_err(|error| self.failed(error))?.entries();
        Ok(catalog::replace_catalog_command(&entries).to_resp_bytes())
    }

    fn copy(&self, pieces: &mut FullBackupWriter<'_>) -> Result<ShardSnapshotInfo> {
        if let Some(copied) = self.copy_on(DumpSource::Snapshot, pieces)? {
            return Ok(copied);
        }
        log_group!(WARN, self.id, "snapshot ended; the full backup reads a copy of the store");
        pieces.restart();
        self.copy_on(DumpSource::Copy, pieces)?.ok_or_else(|| self.failed("its snapshot ended"))
    }
}
