//! Detects a disk that was rolled back to an older state, for example by restoring a virtual
//! machine snapshot.
//!
//! Such a node has forgotten votes and log entries that it acknowledged, so letting it participate
//! could lose acknowledged writes. Sequence numbers only increase, and synced data survives any
//! crash. A log that ends before a position that the node once reported as synced must therefore
//! have been rolled back.
//!
//! ```text
//!  node 3 reports that its log is synced up to 9000 ─▶ the meta group's voters save this position
//!  node 3 restarts with a log that ends at 7000 ─────▶ the voters report the position 9000
//!      ─▶ node 3 detects the rollback, and is replaced or shuts down
//! ```
//!
//! # Invariants
//! - A node reports only synced positions, so a power failure never looks like a rollback.
//! - The end of the log is read at startup, so new writes cannot mask a rollback.
//! - Detection does not depend on any clock.
//! - Positions from a restarted process are recorded even before the failure detector accepts it,
//!   because it may exit before then. They are never held against the currently accepted process,
//!   because the new one may be running on a copy of the directory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use aryavarth::{KvStore, Sequence, WriteBatch};
use aryavarth_replication::{Node, Timeout};
use aryavarth_topology::{ClusterId, NodeId};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::context::NodeContext;
use crate::data_dir::DataDir;
use crate::error::NodeError;
use crate::files::identity_file::{IdentityFile, MembershipPhase, StoreReplicaStatus};
use crate::files::saved_topology;
use crate::knowledge::ClusterStateCache;
use crate::knowledge::redundancy::find_sole_replica_shard;
use crate::lifetime::ShutdownState;
use crate::membership::joining::{self, rejoin_addresses};
use crate::messages::{NodeLogProgress, PeerRequest, PeerResponse, decode, encode};
use crate::options::ClusterOptions;
use crate::tasks::{run_blocking, spawn};
use crate::timeouts::FAILURE_TIMEOUT;
use crate::{StartupMode, exclusion};

const FILE: &str = "cluster.marks";
/// Interval at which the log positions of other nodes are saved while they keep advancing.
const SAVE_INTERVAL: Duration = Duration::from_secs(30);
/// Interval between checks for unsaved log positions.
const INTERVAL: Duration = Duration::from_secs(1);
/// How long other nodes may take to answer.
const TIMEOUT: Timeout = Timeout::from_secs(3);
/// How long a node's previous process may still appear to be running, because other nodes only
/// detect its exit from missed heartbeats.
const STALE_PROCESS_TIMEOUT: Timeout = Timeout::from_secs(5);

const CONTINUING_AFTER_ROLLBACK: &str =
    "the node continues because it has the only replica of some data: later writes are lost";

/// The highest synced log positions that the other nodes have reported.
#[derive(Debug, Default)]
pub(crate) struct LogPositions {
    cluster: u64,
    nodes: BTreeMap<NodeId, NodePositions>,
    /// The positions that were last written to disk.
    saved: BTreeMap<NodeId, NodePositions>,
    saved_at: Option<Instant>,
    /// Whether this node has already logged that it is continuing despite a disk rollback.
    is_reported: bool,
}

/// The synced log positions reported by the processes of one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct NodePositions {
    /// The synced log position of the node's current and earlier processes. A process becomes
    /// current once the failure detector has accepted it as this node.
    #[serde(flatten)]
    accepted: LogPosition,
    /// The position reported by the node's newer processes, which started after a restart and which
    /// the failure detector has not accepted yet.
    #[serde(default)]
    restarted: LogPosition,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct LogPosition {
    /// The id of the most recent process known to have run as the tracked node. That process may
    /// keep running while the local node restarts.
    run: u64,
    /// The sequence number up to which the node's most recent process has synced its log.
    synced: u64,
    /// The highest sequence number that the node had synced before its most recent process started.
    before: u64,
}

impl LogPosition {
    fn highest(self) -> u64 {
        self.synced.max(self.before)
    }

    fn before(self, run: u64) -> u64 {
        if self.run == run { self.before } else { self.highest() }
    }

    fn record_synced(&mut self, run: u64, synced: u64) {
        if self.run != run {
            *self = LogPosition { run, synced: 0, before: self.highest() };
        }
        self.synced = self.synced.max(synced);
    }
}

impl NodePositions {
    fn before(self, run: u64) -> u64 {
        if self.accepted.run == run {
            self.accepted.before
        } else {
            self.accepted.highest().max(self.restarted.before(run))
        }
    }

    fn accept(&mut self, run: u64, synced: u64) {
        if self.accepted.run != run {
            // A new process of the node is being accepted. Keep the log positions that were
            // reported between the node's restart and now. They are still valid, because they came
            // either from this process or from an earlier process of the same node.
            let restarted = std::mem::take(&mut self.restarted);
            let before = restarted.before.max(self.accepted.highest());
            self.accepted = LogPosition { before, ..restarted };
        }
        self.accepted.record_synced(run, synced);
    }
}

#[derive(Serialize, Deserialize)]
struct PositionsFile {
    cluster: u64,
    nodes: BTreeMap<u64, NodePositions>,
}

impl LogPositions {
    /// Loads the saved log positions, ignoring a file that belongs to another cluster.
    pub fn read(data_dir: &DataDir, cluster: ClusterId) -> LogPositions {
        let bytes = data_dir.read(FILE).ok().flatten();
        let written = bytes.and_then(|bytes| serde_json::from_slice::<PositionsFile>(&bytes).ok());
        let written = written.filter(|written| written.cluster == cluster.0);
        let nodes = written.into_iter().flat_map(|written| written.nodes);
        let nodes: BTreeMap<_, _> =
            nodes.map(|(node, position)| (NodeId(node), position)).collect();
        let saved = nodes.clone();
        LogPositions { cluster: cluster.0, nodes, saved, ..LogPositions::default() }
    }

    /// Records that `node` has synced its log up to the position `synced_position`. `run_id`
    /// identifies the node's process.
    pub fn record_synced(&mut self, node: NodeId, run_id: u64, synced_position: u64) {
        self.nodes.entry(node).or_default().accept(run_id, synced_position);
    }

    /// Records the synced position of a restarted process that has not been accepted as the node
    /// yet.
    pub fn record_restart(&mut self, node: NodeId, run_id: u64, synced_position: u64) {
        let positions = self.nodes.entry(node).or_default();
        // Ignore a delayed heartbeat from the process that has already been accepted.
        if positions.accepted.run != run_id {
            positions.restarted.record_synced(run_id, synced_position);
        }
    }

    /// Discards the positions recorded by `record_restart`. Called when the accepted process turns
    /// out to be still running.
    pub fn forget_restarts(&mut self, node: NodeId) {
        if let Some(positions) = self.nodes.get_mut(&node) {
            positions.restarted = LogPosition::default();
        }
    }

    /// Returns the highest sequence number that `node` had synced before it restarted. `run_id`
    /// identifies the process that started at that restart.
    pub fn last_synced_before_restart(&self, node: NodeId, run_id: u64) -> u64 {
        self.nodes.get(&node).copied().unwrap_or_default().before(run_id)
    }

    /// Returns the nodes' log positions if they are due to be saved. If a node has stopped
    /// responding, its position is saved immediately, because the node may come back with its disk
    /// restored from an older copy.
    fn take_unsaved(
        &mut self,
        now: Instant,
        is_silent: impl Fn(NodeId) -> bool,
    ) -> Option<PositionsFile> {
        let is_due = self.saved_at.is_none_or(|at| now.duration_since(at) >= SAVE_INTERVAL);
        let has_grown = |(node, position): (&NodeId, &NodePositions)| {
            self.saved.get(node) != Some(position) && (is_due || is_silent(*node))
        };
        if !self.nodes.iter().any(has_grown) {
            return None;
        }
        self.saved = self.nodes.clone();
        self.saved_at = Some(now);
        let nodes = self.saved.iter().map(|(node, position)| (node.0, *position)).collect();
        Some(PositionsFile { cluster: self.cluster, nodes })
    }
}

pub(crate) fn log_end_sequence(store: &KvStore) -> aryavarth::Result<Sequence> {
    // Writing an empty batch has no effect, but returns the last sequence number.
    store.write_unsynced(&WriteBatch::new())
}

/// Checks for a disk rollback before this node participates in the cluster, by asking the other
/// nodes how far its log had been synced. If none responds in time, the check happens on the first
/// heartbeat response instead.
///
/// # Errors
/// Returns [`NodeError::RolledBack`] if the log is shorter than reported, and
/// [`NodeError::Refused`] if the cluster was recovered without this node.
pub(crate) async fn check_rollback_at_startup(
    options: &ClusterOptions,
    store: &KvStore,
    start: &StartupMode,
) -> Result<(), NodeError> {
    let Some(identity_file) = IdentityFile::read(&options.data_dir)? else { return Ok(()) };
    let MembershipPhase::Member { cluster, node, replicas, .. } = identity_file.phase else {
        return Ok(());
    };
    let Some(known) = saved_topology::read(&options.data_dir) else { return Ok(()) };
    // Skip the rollback check if the store has no replicas. The loss of the whole store is detected
    // elsewhere.
    if replicas == StoreReplicaStatus::Nothing || !store.is_replicated() {
        return Ok(());
    }
    let end = log_end_sequence(store)?.0;
    let others = rejoin_addresses(&known, node, start);
    let begun = Instant::now();
    loop {
        let reported = ask_all(options, &identity_file, node, &others).await;
        let mut recoveries = reported.iter().filter_map(|reported| reported.excluded_from.as_ref());
        if recoveries
            .any(|(of, lost)| *of == cluster.0 && exclusion::must_shut_down(node, &known, lost))
        {
            return Err(exclusion::record_own_exclusion(&options.data_dir, cluster, node));
        }
        let Some(furthest) = reported.into_iter().max_by_key(|reported| reported.synced) else {
            return Ok(());
        };
        if furthest.synced <= end {
            return Ok(());
        }
        if furthest.is_running {
            if begun.elapsed() >= options.timing.scale(STALE_PROCESS_TIMEOUT) {
                // The original node is still running, so this directory is a copy. The other nodes
                // will reject this process.
                return Ok(());
            }
            tokio::time::sleep(INTERVAL / 2).await;
            continue;
        }
        let rolled_back = NodeError::RolledBack { node, end, synced: furthest.synced };
        if furthest.is_alone {
            tracing::error!(%rolled_back, "{CONTINUING_AFTER_ROLLBACK}");
            return Ok(());
        }
        return Err(rolled_back);
    }
}

async fn ask_all(
    options: &ClusterOptions,
    identity_file: &IdentityFile,
    node: NodeId,
    others: &[String],
) -> Vec<NodeLogProgress> {
    let question = encode(&PeerRequest::Progress(node.0));
    let asking = others.iter().map(|other| {
        let options = options.clone();
        let incarnation = identity_file.incarnation;
        let other = other.clone();
        let question = question.clone();
        spawn(async move {
            let asked = joining::send_as_nonmember(&options, incarnation, &other, question);
            match decode(
                &tokio::time::timeout(options.timing.scale(TIMEOUT), asked).await.ok()?.ok()?,
            ) {
                Some(PeerResponse::Progress(progress)) => Some(progress),
                _ => None,
            }
        })
    });
    let asking: Vec<_> = asking.collect();
    let mut reported = Vec::new();
    for answer in asking {
        reported.extend(answer.await.ok().flatten());
    }
    reported
}

/// Detects disk rollbacks while the node is running, by comparing logs with their previously
/// reported positions.
pub(crate) struct RollbackDetector {
    context: NodeContext,
    node: Arc<Node>,
    knowledge: Arc<ClusterStateCache>,
    cluster: ClusterId,
    positions: Mutex<LogPositions>,
    /// The last sequence number in the log when the store was opened.
    log_at_start: u64,
}

impl RollbackDetector {
    pub(crate) fn new(
        context: &NodeContext,
        node: &Arc<Node>,
        knowledge: &Arc<ClusterStateCache>,
        positions: LogPositions,
        log_at_start: u64,
    ) -> RollbackDetector {
        RollbackDetector {
            context: context.clone(),
            node: Arc::clone(node),
            knowledge: Arc::clone(knowledge),
            cluster: ClusterId(positions.cluster),
            positions: Mutex::new(positions),
            log_at_start,
        }
    }

    pub(crate) fn positions(&self) -> MutexGuard<'_, LogPositions> {
        self.positions.lock()
    }

    /// Periodically saves the reported log positions, so that they survive a simultaneous restart
    /// of all nodes.
    pub(crate) async fn save_positions(self: Arc<Self>, lifetime: Arc<ShutdownState>) {
        while !lifetime.is_stopping() {
            let now = Instant::now();
            let silent = self.knowledge.lock().silent_nodes.clone();
            let written = self.positions().take_unsaved(now, |node| silent.contains(&node));
            if let Some(written) = written {
                let data_dir = self.context.options.data_dir.clone();
                let save = move || {
                    data_dir.replace(FILE, &serde_json::to_vec(&written).unwrap_or_default())
                };
                match run_blocking("write a file", save).await {
                    Ok(Ok(())) => {}
                    Ok(Err(error)) | Err(error) => {
                        tracing::warn!(%error, "failed to write {FILE}");
                    }
                }
            }
            lifetime.sleep_unless_stopping(INTERVAL).await;
        }
    }

    /// Returns the last known state of another node and its log, for that node's rollback check.
    pub(crate) fn node_log_progress(&self, node: NodeId) -> NodeLogProgress {
        let synced = self.positions().last_synced_before_restart(node, 0);
        let known = self.knowledge.lock();
        let is_running =
            known.last_seen.is_running(node, Instant::now(), known.timing.scale(FAILURE_TIMEOUT));
        let is_alone =
            known.topology.as_ref().is_some_and(|it| find_sole_replica_shard(it, node).is_some());
        let excluded = exclusion::raw_node_ids(&self.node.peer_registry().excluded_nodes());
        let excluded_from = excluded.contains(&node.0).then_some((self.cluster.0, excluded));
        NodeLogProgress { synced, is_running, is_alone, excluded_from }
    }

    /// Shuts this node down if its log at startup did not reach the sequence number `synced`, which
    /// indicates that its disk was rolled back. A node that holds the only replica of a shard logs
    /// an error instead.
    pub(crate) fn check_for_rollback(&self, synced: u64) {
        if synced <= self.log_at_start {
            return;
        }
        let rolled_back =
            NodeError::RolledBack { node: self.knowledge.id(), end: self.log_at_start, synced };
        let is_alone = self
            .knowledge
            .topology()
            .is_some_and(|it| find_sole_replica_shard(&it, self.knowledge.id()).is_some());
        if !is_alone {
            self.context.host.shutdown(rolled_back);
        } else if !std::mem::replace(&mut self.positions().is_reported, true) {
            tracing::error!(%rolled_back, "{CONTINUING_AFTER_ROLLBACK}");
        }
    }
}

#[cfg(test)]
mod tests {
    use aryavarth::disk::sim::SimDisk;

    use super::*;

    const NODE: NodeId = NodeId(3);

    #[test]
    fn a_position_reported_by_the_same_process_is_no_rollback() {
        let mut log_positions = LogPositions::default();
        log_positions.record_synced(NODE, 7, 0);
        assert_eq!(log_positions.last_synced_before_restart(NODE, 7), 0);
        log_positions.record_synced(NODE, 7, 100);
        assert_eq!(
            (
                log_positions.last_synced_before_restart(NODE, 7),
                log_positions.last_synced_before_restart(NODE, 8)
            ),
            (0, 100)
        );
        log_positions.record_synced(NODE, 8, 120);
        assert_eq!(
            (
                log_positions.last_synced_before_restart(NODE, 8),
                log_positions.last_synced_before_restart(NODE, 9)
            ),
            (100, 120)
        );
        // The highest position is retained, so the rollback is detected again at every startup.
        log_positions.record_synced(NODE, 9, 50);
        log_positions.record_synced(NODE, 10, 50);
        assert_eq!(log_positions.last_synced_before_restart(NODE, 10), 120);
    }

    #[test]
    fn a_process_that_ended_before_it_was_accepted_counts() {
        let mut log_positions = LogPositions::default();
        log_positions.record_synced(NODE, 7, 100);
        log_positions.record_restart(NODE, 8, 200);
        assert_eq!(
            log_positions.last_synced_before_restart(NODE, 7),
            0,
            "process 8 may run on a copy"
        );
        assert_eq!(
            (
                log_positions.last_synced_before_restart(NODE, 8),
                log_positions.last_synced_before_restart(NODE, 9)
            ),
            (100, 200)
        );
        // The disk is rolled back, and process 9 also exits before it is accepted.
        log_positions.record_restart(NODE, 9, 150);
        assert_eq!(
            (
                log_positions.last_synced_before_restart(NODE, 9),
                log_positions.last_synced_before_restart(NODE, 10)
            ),
            (200, 200)
        );
        log_positions.record_synced(NODE, 10, 160);
        assert_eq!(
            (
                log_positions.last_synced_before_restart(NODE, 10),
                log_positions.last_synced_before_restart(NODE, 11)
            ),
            (200, 200)
        );
    }

    #[test]
    fn a_restarted_process_that_is_accepted_is_not_compared_with_itself() {
        let mut log_positions = LogPositions::default();
        log_positions.record_synced(NODE, 7, 100);
        log_positions.record_restart(NODE, 8, 200);
        log_positions.record_synced(NODE, 8, 210);
        // A delayed heartbeat from the accepted process must be ignored.
        log_positions.record_restart(NODE, 8, 205);
        assert_eq!(
            (
                log_positions.last_synced_before_restart(NODE, 8),
                log_positions.last_synced_before_restart(NODE, 9)
            ),
            (100, 210)
        );
    }

    #[test]
    fn a_copy_of_the_directory_does_not_count() {
        let mut log_positions = LogPositions::default();
        log_positions.record_synced(NODE, 7, 100);
        log_positions.record_restart(NODE, 8, 200);
        log_positions.forget_restarts(NODE);
        log_positions.record_synced(NODE, 7, 110);
        assert_eq!(log_positions.last_synced_before_restart(NODE, 9), 110);
    }

    #[test]
    fn positions_of_restarted_processes_are_saved_and_older_files_are_read() {
        let data_dir = DataDir::with_disk(Arc::new(SimDisk::new()), "/node");
        data_dir.disk().create_directory(data_dir.directory()).unwrap();
        let old = br#"{"cluster":5,"nodes":{"3":{"run":7,"synced":100,"before":40}}}"#;
        data_dir.replace(FILE, old).unwrap();
        let mut log_positions = LogPositions::read(&data_dir, ClusterId(5));
        assert_eq!(
            (
                log_positions.last_synced_before_restart(NODE, 7),
                log_positions.last_synced_before_restart(NODE, 8)
            ),
            (40, 100)
        );
        log_positions.record_restart(NODE, 8, 200);
        let written = log_positions.take_unsaved(Instant::now(), |_| false).unwrap();
        data_dir.replace(FILE, &serde_json::to_vec(&written).unwrap()).unwrap();
        let log_positions = LogPositions::read(&data_dir, ClusterId(5));
        assert_eq!(
            (
                log_positions.last_synced_before_restart(NODE, 8),
                log_positions.last_synced_before_restart(NODE, 9)
            ),
            (100, 200)
        );
    }

    #[test]
    fn positions_of_running_processes_survive_a_restart_of_this_node() {
        let data_dir = DataDir::with_disk(Arc::new(SimDisk::new()), "/node");
        data_dir.disk().create_directory(data_dir.directory()).unwrap();
        let mut log_positions = LogPositions::read(&data_dir, ClusterId(5));
        log_positions.record_synced(NODE, 6, 40);
        log_positions.record_synced(NODE, 7, 100);
        let written = log_positions.take_unsaved(Instant::now(), |_| false).unwrap();
        data_dir.replace(FILE, &serde_json::to_vec(&written).unwrap()).unwrap();
        let mut log_positions = LogPositions::read(&data_dir, ClusterId(5));
        log_positions.record_synced(NODE, 7, 110);
        assert_eq!(
            (
                log_positions.last_synced_before_restart(NODE, 7),
                log_positions.last_synced_before_restart(NODE, 8)
            ),
            (40, 110)
        );
        assert_eq!(
            LogPositions::read(&data_dir, ClusterId(6)).last_synced_before_restart(NODE, 8),
            0
        );
    }

    #[test]
    fn positions_are_saved_periodically_and_when_a_node_becomes_silent() {
        let mut log_positions = LogPositions::default();
        let now = Instant::now();
        log_positions.record_synced(NODE, 7, 100);
        let written = log_positions.take_unsaved(now, |_| false).unwrap();
        assert_eq!(written.nodes[&3].accepted.synced, 100);
        log_positions.record_synced(NODE, 7, 110);
        assert!(log_positions.take_unsaved(now, |_| false).is_none());
        assert!(log_positions.take_unsaved(now, |node| node != NODE).is_none());
        let written = log_positions.take_unsaved(now, |node| node == NODE).unwrap();
        assert_eq!(written.nodes[&3].accepted.synced, 110);
        assert!(log_positions.take_unsaved(now + SAVE_INTERVAL, |_| true).is_none());
        log_positions.record_synced(NODE, 7, 120);
        assert!(log_positions.take_unsaved(now + SAVE_INTERVAL, |_| false).is_some());
    }
}
