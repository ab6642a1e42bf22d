//! What the node and its server ask of a member.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use aryavarth_replication::{Messages, Timeout};
use aryavarth_topology::{NodeId, ShardId, Topology};
use bytes::Bytes;

use crate::corruption::RepairCounts;
use crate::error::NodeError;
use crate::knowledge::relay;
use crate::member::Member;
use crate::membership::graceful_stop::GracefulStop;
use crate::messages::AdminRequest;
use crate::placement::admin_requests;
use crate::recovery::{self, Recovery};

impl Member {
    /// Why the store takes no more writes, if so.
    #[cfg(feature = "simulated-cluster")]
    pub fn failure(&self) -> Option<aryavarth::Error> {
        self.base.node.failure()
    }

    pub fn topology(&self) -> Option<Arc<Topology>> {
        self.base.knowledge.topology()
    }

    /// The leader of a group, as far as known.
    pub fn leader_of(&self, shard: ShardId) -> Option<NodeId> {
        self.base.knowledge.leader_of(shard)
    }

    /// Sends the known topology to the other nodes, and waits for the reachable ones.
    pub async fn broadcast_topology(&self) {
        self.base.meta.broadcast_topology().await;
    }

    /// Whether the known topology has all changes from before the start of this node.
    pub fn confirm_topology(&self) -> bool {
        self.base.meta.confirm_topology()
    }

    pub fn repair_counts(&self) -> &RepairCounts {
        self.base.corruption.counts()
    }

    /// Milliseconds by which this host's wall clock is ahead of the majority's, if known.
    pub fn clock_error(&self) -> Option<i64> {
        self.base.health.clock_error()
    }

    /// Replicas that have not caught up yet since the start.
    pub fn replicas_behind(&self) -> usize {
        self.base.health.replicas_behind()
    }

    /// Whether replicas here have stopped because the disk is full.
    pub fn is_disk_full(&self) -> bool {
        self.base.health.is_disk_full()
    }

    /// Sets what heartbeats say about the backup of this node.
    pub fn report_backup_problem(&self, problem: Option<String>) {
        self.base.health.report_backup_problem(problem)
    }

    /// What [`Host::measurements`](crate::Host::measurements) returns on another node.
    pub async fn measurements(
        &self,
        node: NodeId,
        since: u64,
        within: Timeout,
    ) -> Result<Option<String>, NodeError> {
        self.base.peers.measurements(node, since, within).await
    }

    /// Sends bytes to a node, and waits for its answer.
    pub async fn pass_on(
        &self,
        node: NodeId,
        body: Bytes,
        within: Timeout,
    ) -> Result<Bytes, NodeError> {
        self.base.peers.pass_on(node, body, within).await
    }

    /// Opens a pipe to the [`Host`](crate::Host) of a node, and returns its messages.
    pub async fn open_pipe(
        &self,
        node: NodeId,
        outgoing: Messages,
        within: Timeout,
    ) -> Result<Messages, NodeError> {
        self.base.peers.open_pipe(node, outgoing, within).await
    }

    /// The topology that the leader of the meta group knows. This node adopts it.
    pub(crate) async fn fetch_topology(&self) -> Result<Arc<Topology>, NodeError> {
        self.base.meta_client.fetch_topology().await
    }

    pub(crate) async fn send_admin_request(&self, request: AdminRequest) -> Result<(), NodeError> {
        admin_requests::send_admin_request(&self.base.meta_client, request).await
    }

    pub(crate) async fn set_address(
        &self,
        node: NodeId,
        peer: SocketAddr,
    ) -> Result<(), NodeError> {
        self.addresses.confirm_everywhere(&self.base.peers, node, peer).await
    }

    pub(crate) async fn recover(&self, code: Option<&str>) -> Result<Recovery, NodeError> {
        recovery::recover(&self.recovery, code).await
    }

    pub(crate) async fn catch_up(&self, shard: ShardId) -> Result<(), NodeError> {
        self.follower_reads.catch_up(shard).await
    }

    pub(crate) fn note_failed_read(&self, error: &aryavarth::Error) {
        self.base.corruption.note_failed_read(error);
    }

    /// Whether a voter of the meta group reports that the heartbeats of this node do not reach it.
    pub(crate) fn is_missed_by(&self, voter: NodeId) -> bool {
        relay::misses(&self.known(), voter, self.id())
    }

    pub(crate) fn uptime(&self) -> Duration {
        self.base.knowledge.since.elapsed()
    }

    /// Returns whether this is the first request.
    pub(crate) fn request_stop(&self) -> bool {
        self.base.lifetime.request_stop()
    }

    /// Waits while the stop of this node would halt the writes of a shard, but at most for some
    /// minutes.
    pub async fn await_other_copies(&self) {
        Arc::new(GracefulStop::new(&self.base, &self.reports)).await_other_copies().await;
    }

    /// Starts a repair, and waits until one has written records again.
    pub(crate) async fn await_repair(&self) {
        self.base.corruption.repairs.await_rewrite().await;
    }
}
