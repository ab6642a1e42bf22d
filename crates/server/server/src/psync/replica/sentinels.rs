//! Limits what Redis Sentinels may do with this server.
//!
//! Sentinels can fail over between standalone servers just as they do between Redis servers. During
//! a migration, however, the Sentinels of the old Redis also discover this server. They must not
//! promote it during the migration, nor make it a replica of the old server afterwards, which would
//! discard all newer writes.

use std::sync::atomic::Ordering;

use aryavarth_node::ClusterHandle;
use aryavarth_settings::LiveConfig;

use super::{ReplicaOfAddress, SourceState, discovery};
use crate::psync::primary::feed::ReplicationFeed;
use crate::psync::replica::state::Replica;

/// The channel to which each Sentinel subscribes on each server.
pub(crate) const HELLO_CHANNEL: &[u8] = b"__sentinel__:hello";

/// Returns whether Sentinels may choose this replica's master. This is false in a cluster, which
/// elects its own leaders. It is also false if the configured source is a Sentinel or a Redis
/// Cluster, because the replica then discovers its masters itself.
fn is_controlled(cluster: Option<&ClusterHandle>, following: &SourceState) -> bool {
    cluster.is_none() && following.master_address() == following.source
}

/// Returns the replica priority that `INFO` reports. Sentinels never promote a replica with
/// priority 0.
pub(crate) fn replica_priority(
    cluster: Option<&ClusterHandle>,
    config: &LiveConfig,
    following: &SourceState,
) -> u32 {
    match is_controlled(cluster, following) {
        true => config.snapshot().replica_priority,
        false => 0,
    }
}

/// Checks that a transaction may make this server a replica of `source`. This may query the source.
///
/// # Errors
/// Returns the reason if the change is not allowed.
pub(crate) fn check_master_change(
    cluster: Option<&ClusterHandle>,
    (replica, feed): (&Replica, &ReplicationFeed),
    config: &LiveConfig,
    source: &ReplicaOfAddress,
) -> Result<(), &'static str> {
    let why = match replica.source_state() {
        _ if cluster.is_some() => "a node of a cluster takes no role from a Sentinel",
        Some(following) if is_controlled(cluster, &following) => return Ok(()),
        Some(_) => "this replica finds its master itself",
        None if discovery::is_valid_failover_target(
            source,
            &config.snapshot(),
            feed.position(),
        ) =>
        {
            return Ok(());
        }
        None => {
            "the new master is unreachable or a Redis, whose data may be older; to replace the data \
             here, send REPLICAOF outside of a transaction"
        }
    };
    tracing::warn!(%source, "REPLICAOF in a transaction refused: {why}");
    Err(why)
}

/// Logs a one-time warning that recommends the built-in failover when a Sentinel connects.
pub(crate) fn warn_on_first_sentinel(cluster: Option<&ClusterHandle>, replica: &Replica) {
    if replica.has_seen_sentinel.swap(true, Ordering::Relaxed) {
        return;
    }
    match cluster {
        None => tracing::warn!(
            "a Redis Sentinel watches this server: its failovers can lose acknowledged writes. A \
             replicated server (`replicated`, with `sentinel-port`) loses none; see docs/replicated.md"
        ),
        Some(_) => tracing::warn!(
            "a Redis Sentinel watches this node, but cannot fail it over: the nodes elect their \
             leaders. Send clients of Sentinel to `sentinel-port`; see docs/sentinel.md"
        ),
    }
}
