//! The section of `/status` that describes this node's replicas. For the whole cluster, see
//! `CLUSTER STATUS`.

use std::collections::BTreeMap;

use aryavarth_node::ClusterHandle;
use aryavarth_replication::{GroupStatus, Role};
use serde_json::{Value, json};

use super::metrics::follower_lag;
use crate::replicated_status;

pub(super) fn replica_status_json(cluster: &ClusterHandle, is_sharded: bool) -> Value {
    let view = cluster.views.latest_view();
    let topology = view.topology.as_deref();
    let replicas: Vec<GroupStatus> =
        cluster.shards.groups().map(|(_, group)| group.status()).collect();
    let led = replicas.iter().filter(|of| of.leadership.role == Role::Leader).count();
    let object = json!({
        "cluster": topology.map(|topology| topology.cluster_id().to_string()),
        "epoch": topology.map(|topology| topology.epoch().0),
        "node": view.myself.map(|node| node.0),
        "summary": view.summary,
        "held": replicas.len(),
        "led": led,
        "replicas": replicas.iter().map(replica).collect::<Vec<Value>>(),
    });
    if is_sharded { object } else { replicated_status::node_status(object) }
}

fn replica(status: &GroupStatus) -> Value {
    let leadership = &status.leadership;
    let leader = leadership.leader.as_ref().map(|leader| leader.node);
    let is_leader = leadership.role == Role::Leader;
    let others = || status.members.iter().filter(|member| Some(member.node) != leader);
    let lag: BTreeMap<String, u64> = others()
        .filter(|_| is_leader)
        .map(|member| (member.node.to_string(), follower_lag(status.last, member.matched)))
        .collect();
    let sent = |member: &aryavarth_replication::MemberStatus| {
        Some((member.node.to_string(), member.snapshot?.bytes))
    };
    let snapshots: BTreeMap<String, u64> = others().filter_map(sent).collect();
    json!({
        "shard": status.shard.0,
        "role": role(leadership.role),
        "leader": leader.map(|node| node.0),
        "term": leadership.term.0,
        "last": status.last.map(|last| last.0),
        "committed": status.committed.map(|id| id.index.0),
        "applied": status.applied.map(|id| id.index.0),
        "unapplied": status.apply_lag(),
        "log_entries": status.retained_entries(),
        "follower_lag": lag,
        "snapshot_bytes": snapshots,
    })
}

fn role(role: Role) -> &'static str {
    match role {
        Role::Learner => "learner",
        Role::Follower => "follower",
        Role::Candidate => "candidate",
        Role::Leader => "leader",
        Role::Stopped => "stopped",
    }
}
