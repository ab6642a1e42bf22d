//! The operations that a cluster member offers to its node and server.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use aryavarth_replication::{MessageStream, Timeout};
use aryavarth_topology::{NodeId, ShardId, Topology};
use bytes::Bytes;

use crate::corruption::RepairCounts;
use crate::error::NodeError;
use crate::knowledge::relay;
use crate::member::Member;
use crate::membership::graceful_stop::GracefulStop;
use crate::messages::AdminRequest;
use crate::placement::admin_requests;
use crate::recovery::{self, RecoverySummary};

impl Member {
    /// Returns the failure that has stopped the store from accepting writes, if any.
    #[cfg(feature = "simulated-cluster")]
    pub fn storage_failure(&self) -> Option<aryavarth::Error> {
        self.base.node.storage_failure()
    }

    pub fn topology(&self) -> Option<Arc<Topology>> {
        self.base.knowledge.topology()
    }

    /// Returns the last known leader of `shard`.
    pub fn leader_of(&self, shard: ShardId) -> Option<NodeId> {
        self.base.knowledge.leader_of(shard)
    }

    /// Sends the known topology to the other nodes, and waits for the reachable ones.
    pub async fn broadcast_topology(&self) {
        self.base.meta.broadcast_topology().await;
    }

    /// Returns whether the known topology includes all changes made before this node started.
    pub fn check_topology_current(&self) -> bool {
        self.base.meta.check_topology_current()
    }

    pub fn repair_counts(&self) -> &RepairCounts {
        self.base.corruption.repair_counts()
    }

    /// Returns how many milliseconds this host's wall clock is ahead of the majority's, if known.
    pub fn clock_skew_millis(&self) -> Option<i64> {
        self.base.health.clock_skew_millis()
    }

    /// Returns the number of replicas that have not caught up since startup.
    pub fn lagging_replica_count(&self) -> usize {
        self.base.health.lagging_replica_count()
    }

    /// Returns whether local replicas have stopped because the disk is full.
    pub fn is_disk_full(&self) -> bool {
        self.base.health.is_disk_full()
    }

    /// Sets or clears the backup problem that this node reports in its heartbeats.
    pub fn report_backup_problem(&self, problem: Option<String>) {
        self.base.health.report_backup_problem(problem)
    }

    /// Fetches the result of [`Host::measurements`](crate::Host::measurements) from another node.
    pub async fn fetch_measurements(
        &self,
        node: NodeId,
        since: u64,
        within: Timeout,
    ) -> Result<Option<String>, NodeError> {
        self.base.peers.fetch_measurements(node, since, within).await
    }

    /// Forwards `body` to another node and waits for its response.
    pub async fn forward_to(
        &self,
        node: NodeId,
        body: Bytes,
        within: Timeout,
    ) -> Result<Bytes, NodeError> {
        self.base.peers.send_raw(node, body, within).await
    }

    /// Opens a bidirectional message stream to the [`Host`](crate::Host) of `node`, and returns the
    /// incoming side.
    pub async fn open_pipe(
        &self,
        node: NodeId,
        outgoing: MessageStream,
        within: Timeout,
    ) -> Result<MessageStream, NodeError> {
        self.base.peers.open_pipe(node, outgoing, within).await
    }

    /// Fetches the current topology from the leader of the meta group and adopts it.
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
        self.addresses.confirm_on_all_members(&self.base.peers, node, peer).await
    }

    pub(crate) async fn recover(&self, code: Option<&str>) -> Result<RecoverySummary, NodeError> {
        recovery::recover(&self.recovery, code).await
    }

    pub(crate) async fn catch_up(&self, shard: ShardId) -> Result<(), NodeError> {
        self.follower_reads.catch_up(shard).await
    }

    pub(crate) fn report_failed_read(&self, error: &aryavarth::Error) {
        self.base.corruption.report_failed_read(error);
    }

    /// Returns whether `voter` of the meta group reports that it is not receiving this node's
    /// heartbeats.
    pub(crate) fn is_reported_missing_by(&self, voter: NodeId) -> bool {
        relay::is_missing_heartbeats(&self.known(), voter, self.id())
    }

    pub(crate) fn uptime(&self) -> Duration {
        self.base.knowledge.since.elapsed()
    }

    /// Records a shutdown request and returns whether it is the first one.
    pub(crate) fn request_stop(&self) -> bool {
        self.base.lifetime.request_stop()
    }

    /// Waits until this node can shut down without blocking writes to any shard, giving up after a
    /// few minutes.
    pub async fn wait_until_safe_to_stop(&self) {
        Arc::new(GracefulStop::new(&self.base, &self.reports)).await_other_replicas().await;
    }

    /// Starts a repair and waits until some repair has rewritten records.
    pub(crate) async fn await_repair(&self) {
        self.base.corruption.repairs.await_rewrite().await;
    }
}
