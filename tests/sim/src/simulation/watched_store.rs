//! A wrapper around a node's store that reports every change its Raft groups make to their logs.
//!
//! All calls are passed to the engine unchanged, and each successful one is reported to the
//! [`RaftChecker`].

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use aryavarth::disk::sim::SimDisk;
use aryavarth::{AvailableSpace, DiskFullness, Error, Result, SpaceClaim, WriteBatch};
use aryavarth_replication::entry_log::{
    EntryIndex, EntryLog, LoggedEntry, NewEntry, ReplicatedState, Term,
};
use aryavarth_replication::store::{NodeStore, ShardData, SnapshotChunks, SnapshotInstaller};
use aryavarth_replication::{EngineStore, EntryId, NodeId, ShardId};
use aryavarth_server::simulation;

use super::copy_checker::ReplicaCountChecker;
use super::machine::{MachineId, NodeLocations};
use super::raft_checker::{Durability, EntrySummary, RaftChecker, RecoveredLog};

/// Reports the log events of one node process to the checkers.
#[derive(Clone)]
pub struct LogReporter {
    /// The node whose events are reported.
    pub node: NodeId,
    /// The Raft safety checker that receives the reports.
    pub raft_checker: RaftChecker,
    pub copy_checker: ReplicaCountChecker,
    /// Cleared when the node is killed, after which nothing more is reported.
    pub alive: Arc<AtomicBool>,
}

impl LogReporter {
    fn report(&self, report: impl FnOnce(&RaftChecker, NodeId)) {
        if self.alive.load(Ordering::SeqCst) {
            report(&self.raft_checker, self.node);
        }
    }
}

/// Maximum number of bytes to read from a log in one call.
const READ_BATCH_BYTES: u64 = 1 << 20;

/// Creates a [`LogReporter`] once a machine's process has been assigned its node ID.
pub struct LogReporterFactory {
    /// The simulated disk that the process runs on.
    pub disk: SimDisk,
    /// The Raft safety checker that receives the reports.
    pub raft_checker: RaftChecker,
    pub copy_checker: ReplicaCountChecker,
    /// Cleared when the process is killed.
    pub alive: Arc<AtomicBool>,
    /// The machine that the process runs on.
    pub machine: MachineId,
    /// The shared map in which the machine's node ID is recorded.
    pub node_locations: NodeLocations,
}

impl fmt::Debug for LogReporterFactory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watcher").field("machine", &self.machine).finish_non_exhaustive()
    }
}

impl simulation::StoreObserver for LogReporterFactory {
    fn watch(
        &self,
        node: NodeId,
        store: &EngineStore,
    ) -> std::result::Result<Arc<dyn NodeStore>, String> {
        self.node_locations.record_location(self.machine, node)?;
        self.report(node, store)?;
        let raft_checker = self.raft_checker.clone();
        let alive = Arc::clone(&self.alive);
        self.copy_checker.on_node_started(node);
        let watch =
            LogReporter { node, raft_checker, copy_checker: self.copy_checker.clone(), alive };
        Ok(Arc::new(InstrumentedStore { store: store.clone(), watch }))
    }
}

impl LogReporterFactory {
    /// Reports the logs recovered from `store` to the Raft checker.
    fn report(&self, node: NodeId, store: &EngineStore) -> std::result::Result<(), String> {
        let is_synced = self.disk.unsynced_write_count() == 0;
        let durability = if is_synced { Durability::OnDisk } else { Durability::InMemory };
        for shard in store.shards() {
            let log = store.log(shard).map_err(|error| error.to_string())?;
            let state = log.state();
            if let Some(config) = initial_split_config(&state) {
                self.raft_checker.on_replica_created_by_split(node, shard, config);
            }
            let mut entries = Vec::new();
            let mut next = state.purged.map_or(0, |purged| purged.index.0 + 1);
            while let Some(last) = state.last
                && next <= last.index.0
            {
                let range = next..last.index.0 + 1;
                let more = log.read(range, READ_BATCH_BYTES).map_err(|error| error.to_string())?;
                let Some(newest) = more.last().map(|entry| entry.id.index) else { break };
                let EntryIndex(newest) = newest;
                next = newest + 1;
                entries.extend(more);
            }
            let found = RecoveredLog {
                base: state.purged,
                entries,
                vote: state.vote,
                committed: state.committed,
                applied: state.applied,
                durability,
            };
            self.raft_checker.on_recovered(node, shard, &found);
        }
        Ok(())
    }
}

/// Returns the initial configuration of a replica created by a split, if its log still starts from
/// that state.
fn initial_split_config(state: &ReplicatedState) -> Option<&[u8]> {
    let first = EntryId { term: Term(0), index: EntryIndex(0) };
    let (_, config) = state.config.as_ref().filter(|(id, _)| *id == first)?;
    (state.purged == Some(first)).then_some(config)
}

#[derive(Clone)]
pub struct InstrumentedStore {
    /// The underlying engine store, to which all calls are forwarded.
    pub store: EngineStore,
    /// Reports the store's events to the checkers.
    pub watch: LogReporter,
}

impl NodeStore for InstrumentedStore {
    fn log(&self, shard: ShardId) -> Result<Arc<dyn EntryLog>> {
        let log = self.store.log(shard)?;
        if let Some(config) = initial_split_config(&log.state()) {
            self.watch.report(|raft_checker, node| {
                raft_checker.on_replica_created_by_split(node, shard, config)
            });
        }
        Ok(Arc::new(WatchedLog { log, shard, watch: self.watch.clone() }))
    }

    fn shards(&self) -> Vec<ShardId> {
        self.store.shards()
    }

    fn can_install_snapshot(&self, shard: ShardId, split_off: &BTreeSet<ShardId>) -> bool {
        self.store.can_install_snapshot(shard, split_off)
    }

    fn fullness(&self) -> DiskFullness {
        self.store.fullness()
    }

    fn room(&self) -> AvailableSpace {
        self.store.room()
    }

    fn request_room(&self, claim: SpaceClaim, bytes: u64) -> bool {
        self.store.request_room(claim, bytes)
    }

    fn failure(&self) -> Option<Error> {
        self.store.failure()
    }

    fn sync(&self) -> Result<()> {
        self.store.sync()?;
        self.watch.report(RaftChecker::on_synced);
        Ok(())
    }
}

impl ShardData for InstrumentedStore {
    fn split_off(&self, shard: ShardId) -> Result<BTreeSet<ShardId>> {
        self.store.split_off(shard)
    }

    fn export(&self, shard: ShardId) -> Result<SnapshotChunks> {
        self.store.export(shard)
    }

    fn begin_install(&self, shard: ShardId) -> Result<Box<dyn SnapshotInstaller>> {
        let install = self.store.begin_install(shard)?;
        Ok(Box::new(WatchedInstall { install, shard, watch: self.watch.clone() }))
    }
}

struct WatchedInstall {
    install: Box<dyn SnapshotInstaller>,
    shard: ShardId,
    watch: LogReporter,
}

impl SnapshotInstaller for WatchedInstall {
    fn resume(&mut self, snapshot: u64) -> Result<u64> {
        self.install.resume(snapshot)
    }

    fn chunk(&mut self, records: &WriteBatch) -> Result<()> {
        self.install.chunk(records)
    }

    fn finish(self: Box<Self>, base: EntryId, config: &[u8]) -> Result<()> {
        self.install.finish(base, config)?;
        self.watch.report(|raft_checker, node| {
            raft_checker.on_log_reset(node, self.shard, base, config);
            raft_checker.on_synced(node);
        });
        Ok(())
    }
}

struct WatchedLog {
    log: Arc<dyn EntryLog>,
    shard: ShardId,
    watch: LogReporter,
}

impl fmt::Debug for WatchedLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WatchedLog").field("shard", &self.shard).finish_non_exhaustive()
    }
}

impl EntryLog for WatchedLog {
    fn state(&self) -> ReplicatedState {
        self.log.state()
    }

    fn append(&self, entries: &[NewEntry<'_>]) -> Result<()> {
        self.watch
            .report(|raft_checker, node| raft_checker.before_append(node, self.shard, entries));
        let outcome = self.log.append(entries);
        // If an append fails partway, for example on a full disk, the earlier entries are still in
        // the log and must be reported.
        let last = self.log.state().last.map(|id| id.index);
        self.watch.report(|raft_checker, node| {
            for entry in entries.iter().filter(|entry| Some(entry.id.index) <= last) {
                raft_checker.on_appended(node, self.shard, &EntrySummary::new(entry));
                self.watch.copy_checker.on_entry_appended(node, self.shard, entry);
            }
        });
        outcome
    }

    fn save_vote(&self, vote: &[u8]) -> Result<()> {
        self.log.save_vote(vote)?;
        self.watch.report(|raft_checker, node| raft_checker.on_voted(node, self.shard, vote));
        Ok(())
    }

    fn save_committed(&self, id: EntryId) -> Result<()> {
        self.log.save_committed(id)?;
        self.watch
            .report(|raft_checker, node| raft_checker.on_committed(node, self.shard, id.index));
        Ok(())
    }

    fn truncate_after(&self, last: Option<EntryId>) -> Result<()> {
        self.log.truncate_after(last)?;
        self.watch.report(|raft_checker, node| raft_checker.on_truncated(node, self.shard, last));
        Ok(())
    }

    fn purge(&self, up_to: EntryId) -> Result<()> {
        self.log.purge(up_to)?;
        let purged = self.log.state().purged;
        self.watch.report(|raft_checker, node| {
            if let Some(purged) = purged {
                raft_checker.on_purged(node, self.shard, purged);
            }
        });
        Ok(())
    }

    fn id_at(&self, index: EntryIndex) -> Option<EntryId> {
        self.log.id_at(index)
    }

    fn read(&self, indexes: Range<u64>, max_bytes: u64) -> Result<Vec<LoggedEntry>> {
        self.log.read(indexes, max_bytes)
    }

    fn apply(&self, up_to: EntryIndex) -> Result<()> {
        self.watch.report(|raft_checker, node| raft_checker.on_committed(node, self.shard, up_to));
        self.log.apply(up_to)
    }

    fn check(&self, effects: &WriteBatch) -> Result<()> {
        self.log.check(effects)
    }

    fn check_room(&self, effects: &WriteBatch) -> Result<()> {
        self.log.check_room(effects)
    }

    fn hides_keys(&self) -> bool {
        self.log.hides_keys()
    }

    fn exceeds_memory(&self) -> bool {
        self.log.exceeds_memory()
    }

    fn reset(&self, base: EntryId, config: &[u8]) -> Result<()> {
        self.log.reset(base, config)?;
        self.watch
            .report(|raft_checker, node| raft_checker.on_log_reset(node, self.shard, base, config));
        Ok(())
    }

    fn forget(&self) -> Result<()> {
        let was_complete = self.log.state().applied.is_some();
        self.log.forget()?;
        if was_complete {
            self.watch
                .report(|_, node| self.watch.copy_checker.on_replica_deleted(node, self.shard));
        }
        self.watch.report(|raft_checker, node| raft_checker.on_replica_removed(node, self.shard));
        Ok(())
    }

    fn sync(&self) -> Result<()> {
        self.log.sync()?;
        self.watch.report(RaftChecker::on_synced);
        Ok(())
    }
}
