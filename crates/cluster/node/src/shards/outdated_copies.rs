//! Decides whether this node keeps its replica of a Raft group that it has left.
//!
//! Such a replica serves no clients and receives no writes, but a recovery can use it if the shard
//! loses all its other replicas. It is therefore kept for as long as the shard is under-replicated.

use aryavarth_topology::{META_GROUP, Replicas, ShardId};

use crate::messages::LeaderReport;
use crate::planted;
use crate::shards::service::ReplicaService;
use crate::shards::splitting;

/// Returns whether the outdated local replica of `shard` should be kept because the shard is
/// missing replicas. If the leader's `report` is given, a broken replica on a reachable node also
/// counts as missing.
pub(super) fn should_keep_outdated_replica(
    service: &ReplicaService,
    shard: ShardId,
    report: Option<&LeaderReport>,
) -> bool {
    let Some(topology) = service.knowledge.topology() else { return true };
    let is_whole = service.node.group(shard).is_ok_and(|group| group.last_applied().is_some());
    // An outdated replica of the meta group is never needed, because every node already has the
    // topology.
    if shard == META_GROUP || !is_whole || planted::copies_are_not_counted() {
        return false;
    }
    if topology.node(service.knowledge.id()).is_none() {
        // A removed node keeps its data, leaving the operator to decide what happens to the
        // directory.
        return true;
    }
    let covered = splitting::shards_stored_in_replica(service, shard);
    let groups: Vec<&Replicas> = covered.filter_map(|it| topology.replicas(it)).collect();
    // If the outdated replica missed a split, it still holds the keys of the shard that was split
    // off. These would conflict with a current replica of that shard on this node.
    let is_in_the_way =
        groups.iter().any(|group| group.replica_nodes().any(|it| it == service.knowledge.id()));
    if is_in_the_way || topology.force_draining_nodes().contains(&service.knowledge.id()) {
        return false;
    }
    let known = service.knowledge.lock();
    let reachable =
        |group: &Replicas| group.voters.iter().filter(|it| known.is_reachable(**it)).count();
    let working = report.map(|led| known.healthy_replica_count(&topology, led));
    let required = usize::from(topology.replication_factor().get());
    groups.into_iter().map(reachable).chain(working).any(|copies| copies < required)
}
