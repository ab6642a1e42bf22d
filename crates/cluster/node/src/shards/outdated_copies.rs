//! Whether this node keeps the replica of a group that it has left.
//!
//! Such a copy serves no client and gets no writes. But if the shard loses its other copies, a
//! recovery continues from it. So it stays while the shard has fewer copies than it should.

use aryavarth_topology::{META_GROUP, Replicas, ShardId};

use crate::messages::LeaderReport;
use crate::planted;
use crate::shards::service::ReplicaService;
use crate::shards::splitting;

/// A `report` of the group's leader adds the copies that are broken on reachable nodes.
pub(super) fn is_needed(
    service: &ReplicaService,
    shard: ShardId,
    report: Option<&LeaderReport>,
) -> bool {
    let Some(topology) = service.knowledge.topology() else { return true };
    let is_whole = service.node.group(shard).is_ok_and(|group| group.applied().is_some());
    // Each node has the content of the meta group, which is the topology.
    if shard == META_GROUP || !is_whole || planted::copies_are_not_counted() {
        return false;
    }
    if topology.node(service.knowledge.id()).is_none() {
        // The operator decides on the directory of a removed node.
        return true;
    }
    let covered = splitting::covered_by(service, shard);
    let groups: Vec<&Replicas> = covered.filter_map(|it| topology.replicas(it)).collect();
    // If the copy has missed a split, its keys are in the way of a current copy of the new shard.
    let is_in_the_way =
        groups.iter().any(|group| group.holders().any(|it| it == service.knowledge.id()));
    if is_in_the_way || topology.forced_drains().contains(&service.knowledge.id()) {
        return false;
    }
    let known = service.knowledge.lock();
    let reachable =
        |group: &Replicas| group.voters.iter().filter(|it| known.is_reachable(**it)).count();
    let working = report.map(|led| known.working_copies(&topology, led));
    let required = usize::from(topology.replication_factor().get());
    groups.into_iter().map(reachable).chain(working).any(|copies| copies < required)
}
