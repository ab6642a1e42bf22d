//! The interface through which a cluster node calls into the server that hosts it.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use aryavarth_replication::{MessageStream, Watchdog};
use aryavarth_topology::shared::ConfigProfile;
use aryavarth_topology::{NodeId, ShardId, Topology};
use bytes::Bytes;

use crate::certificates::ExpiringCertificate;
use crate::error::NodeError;
use crate::messages::SearchReadiness;
use crate::options::ClusterPolicy;

/// A boxed future.
pub type BoxedFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// The server that hosts a cluster node. Tests use an implementation without clients.
pub trait Host: Send + Sync + 'static {
    /// Returns whether `shard` has no writes in flight.
    fn is_quiet(&self, shard: ShardId) -> bool;

    /// Invalidates the write path's cached state for a shard, because some of its keys now belong
    /// to another shard. No writes to those keys are in flight.
    fn renew(&self, shard: ShardId);

    /// Executes client requests that another node has forwarded, and returns the replies.
    fn answer(&self, from: NodeId, requests: Bytes) -> BoxedFuture<Bytes>;

    /// Accepts a pipe from another node and returns the stream of messages to send back, or `None`
    /// to reject the pipe.
    fn accept_pipe(&self, incoming: MessageStream) -> Option<MessageStream>;

    /// Returns the state of this node's search indexes. This must not block.
    fn search_state(&self) -> SearchReadiness;

    /// Returns the server's watchdog. The node calls this once, at startup.
    fn watchdog(&self) -> Arc<Watchdog>;

    /// Returns the certificates in use that have expired, or are overdue for renewal.
    fn expiring_certificates(&self) -> Vec<ExpiringCertificate>;

    /// Returns the current values of the settings that can change at runtime.
    fn policy(&self) -> ClusterPolicy;

    /// Returns whether unauthenticated clients have anything less than full access.
    fn restricts_clients(&self) -> bool;

    /// Applies the cluster-wide settings and users from `topology`, which may be older than one
    /// passed previously.
    fn adopt(&self, topology: &Topology);

    /// Returns the settings and users currently in effect.
    fn profile(&self) -> ConfigProfile;

    /// Returns a digest of the settings and users for use in heartbeats, or `None` if the server
    /// has shut down.
    fn profile_digest(&self) -> Option<u64>;

    /// Returns the metrics and events recorded since the Unix time `since`, in seconds, for another
    /// node's console. Returns `None` if the server does not record any.
    fn measurements(&self, since: u64) -> Option<String>;

    /// Shuts down the process because it must not continue to run as this node.
    fn shutdown(&self, why: NodeError);

    /// Records the duration and the outcome of a sync.
    fn note_sync(&self, took: Duration, outcome: &aryavarth::Result<()>);
}
