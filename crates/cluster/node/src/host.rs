//! What a node needs of the server around it.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use aryavarth_replication::{Messages, Watchdog};
use aryavarth_topology::shared::Profile;
use aryavarth_topology::{NodeId, ShardId, Topology};
use bytes::Bytes;

use crate::certificates::ExpiringCertificate;
use crate::error::NodeError;
use crate::messages::SearchState;
use crate::options::Policy;

/// A boxed future.
pub type Later<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// The server around a node. Tests have one without clients.
pub trait Host: Send + Sync + 'static {
    /// Whether no write of a shard is in flight.
    fn is_quiet(&self, shard: ShardId) -> bool;

    /// Forgets what the write path has cached of a shard: some of its keys belong to another shard now. None of them is in
    /// flight.
    fn renew(&self, shard: ShardId);

    /// Answers client requests that the node `from` forwards.
    fn answer(&self, from: NodeId, requests: Bytes) -> Later<Bytes>;

    /// Accepts a pipe from another node, and returns the messages for it; `None` refuses it.
    fn accept_pipe(&self, incoming: Messages) -> Option<Messages>;

    /// The state of the search indexes on this node. It must not block.
    fn search_state(&self) -> SearchState;

    /// Returns the watchdog of the server. The node calls this once, at its start.
    fn watchdog(&self) -> Arc<Watchdog>;

    /// Returns the certificates in use that have expired, or are overdue for renewal.
    fn expiring_certificates(&self) -> Vec<ExpiringCertificate>;

    /// The settings that may change while the node runs.
    fn policy(&self) -> Policy;

    /// Whether a client without a login lacks any permission.
    fn restricts_clients(&self) -> bool;

    /// Puts the cluster-wide settings and users in force. The topology may be older than an earlier
    /// one.
    fn adopt(&self, topology: &Topology);

    /// The settings and users that are in force.
    fn profile(&self) -> Profile;

    /// A digest of the profile, for heartbeats; `None` if the server has ended.
    fn profile_digest(&self) -> Option<u64>;

    /// The measurements and events from this second since 1970 on, for the console of another
    /// node. `None` if the server records none.
    fn measurements(&self, since: u64) -> Option<String>;

    /// Shuts down the process, which must not go on as this node.
    fn shutdown(&self, why: NodeError);

    /// Records the duration and the outcome of a sync.
    fn note_sync(&self, took: Duration, outcome: &aryavarth::Result<()>);
}
