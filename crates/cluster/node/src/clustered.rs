//! The interface through which the server accesses its cluster node.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use aryavarth::KvStore;
use aryavarth_replication::{Group, Role, Timing};
use aryavarth_topology::{META_GROUP, Mode, NodeId, Reachability, ShardId};

use crate::host::BoxedFuture;
use crate::local_shards::LocalShards;
use crate::member::Member;
use crate::node::ClusterNode;
use crate::timeouts::FAILURE_TIMEOUT;
use crate::view::ViewPublisher;

/// The server's handle to its cluster node.
#[derive(Debug)]
pub struct ClusterHandle {
    /// Set once the node has started.
    pub node: OnceLock<Arc<ClusterNode>>,
    /// The store of this node, which backups check for completeness.
    pub store: KvStore,
    pub shards: Arc<LocalShards>,
    pub views: Arc<ViewPublisher>,
    pub timing: Timing,
    /// The runtime for tasks that communicate with other nodes.
    pub runtime: tokio::runtime::Handle,
}

/// Counts of the Raft groups on this node that it leads, that it follows, and that have no leader.
#[derive(Clone, Copy, Debug, Default)]
pub struct LeadershipCounts {
    pub led: u64,
    pub followed: u64,
    pub leaderless: u64,
}

impl ClusterHandle {
    /// Returns the mode of the cluster, or the default mode if this node has not joined one yet.
    pub fn mode(&self) -> Mode {
        self.views.latest_view().topology.as_ref().map(|it| it.mode()).unwrap_or_default()
    }

    /// Returns whether the node is still starting, in which case it is not yet known whether it
    /// belongs to a cluster.
    pub fn is_starting(&self) -> bool {
        self.node.get().is_none()
    }

    /// Returns whether the node has no cluster and can bootstrap one with `CLUSTER INIT`.
    pub fn is_awaiting_init(&self) -> bool {
        self.node.get().is_some_and(|node| node.is_awaiting_init())
    }

    /// Returns the running cluster member, or `None` if the node has not joined a cluster yet.
    pub fn member(&self) -> Option<&Arc<Member>> {
        self.node.get()?.member()
    }

    /// Returns whether `group` has a live leader, as far as this node knows.
    pub fn has_live_leader(&self, group: &Group) -> bool {
        let (leader, role) = {
            let leadership = group.watch_leadership();
            let leadership = leadership.borrow();
            (leadership.leader.is_some(), leadership.role)
        };
        match role {
            Role::Stopped => false,
            Role::Leader => group.lease().is_some(),
            _ => leader && self.views.latest_view().has_reachable_quorum(group.shard()),
        }
    }

    /// Returns whether this node is a voter of a shard but cannot reach the shard's leader. Other
    /// nodes may still be able to reach that leader.
    pub fn is_partitioned_from_leader(&self, group: &Group) -> bool {
        let view = self.views.latest_view();
        let replicas = view.topology.as_ref().and_then(|it| it.replicas(group.shard()));
        // A replica that is being removed stops receiving heartbeats even without a partition, so
        // it never counts as partitioned.
        let stays = replicas.is_some_and(|it| {
            it.voters.contains(&group.node()) && it.target_voters().contains(&group.node())
        });
        // Also check whether the leader has stopped hearing from this node, because a firewall may
        // block only this node's outgoing connections.
        let is_missed = |member: &Arc<Member>| {
            let leader = member.leader_of(group.shard());
            leader.is_some_and(|leader| member.is_reported_missing_by(leader))
        };
        stays && (group.is_leader_silent() || self.member().is_some_and(is_missed))
    }

    /// Returns whether this node's `CLUSTER SLOTS` reply still lists it as the leader of a shard
    /// that it has handed over.
    pub fn advertises_stale_leadership(&self) -> bool {
        let view = self.views.latest_view();
        let is_named =
            |shard: &ShardId| view.myself.is_some_and(|it| view.leaders.get(shard) == Some(&it));
        let mut shards = self.shards.slots().shard_map().into_iter().flat_map(|map| map.shards());
        shards.any(|shard| is_named(&shard) && self.shards.get(shard).lease().is_none())
    }

    /// Returns whether this node is lagging while some other node is fit to serve clients.
    pub fn is_lagging_behind_peers(&self) -> bool {
        let Some(member) = self.member() else { return false };
        let view = self.views.latest_view();
        let is_behind = |node: NodeId| view.summary.behind.contains(&node.0);
        // Check the Raft groups before the cluster status. On a congested link, Raft heartbeats may
        // still arrive while updates of the cluster status do not.
        let has_fit_leader = |group: &Group| {
            let leadership = group.watch_leadership();
            let leadership = leadership.borrow();
            leadership.leader.as_ref().is_some_and(|leader| !is_behind(leader.node))
        };
        let mut groups = self.shards.groups().filter(|(shard, _)| *shard != META_GROUP);
        if groups.any(|(_, group)| group.is_behind() && has_fit_leader(&group)) {
            return true;
        }
        let mut reachable = view.nodes.iter().filter(|(_, it)| **it == Reachability::Reachable);
        // Ignore the cluster status right after startup, because it may be stale. During that time,
        // the node relies on checking its own replicas directly.
        member.uptime() > self.timing.scale(FAILURE_TIMEOUT)
            && is_behind(member.id())
            && reachable.any(|(node, _)| !is_behind(*node))
    }

    /// Calls `stop` once it is [safe to stop](Member::wait_until_safe_to_stop) this node. Only the
    /// first call to this method has an effect.
    pub fn stop_when_safe(&self, stop: impl FnOnce() + Send + 'static) {
        let Some(member) = self.member().cloned() else { return stop() };
        if member.request_stop() {
            crate::tasks::spawn_on(&self.runtime, async move {
                member.wait_until_safe_to_stop().await;
                stop();
            });
        }
    }

    /// Counts this node's replicas by leadership state. A replicated server counts only its data
    /// shard.
    pub fn leadership_counts(&self) -> LeadershipCounts {
        let mut standings = LeadershipCounts::default();
        let mode = self.mode();
        for (_, group) in self.shards.groups().filter(|(shard, _)| mode.is_group_visible(*shard)) {
            let count = match (group.lease(), self.has_live_leader(&group)) {
                (Some(_), _) => &mut standings.led,
                (None, true) => &mut standings.followed,
                (None, false) => &mut standings.leaderless,
            };
            *count += 1;
        }
        standings
    }

    /// Waits until the local replica of `shard` has applied every write that its leader has
    /// acknowledged so far. Returns whether this succeeded.
    pub fn catch_up(&self, shard: ShardId) -> BoxedFuture<bool> {
        let member = self.member().cloned();
        Box::pin(async move {
            match member {
                Some(member) => member.catch_up(shard).await.is_ok(),
                None => false,
            }
        })
    }

    /// Returns a future that completes when corrupt records have been repaired or `timeout` has
    /// passed. Returns `None` if there are no other nodes to repair from.
    pub fn wait_for_next_repair(&self, timeout: Duration) -> Option<BoxedFuture<()>> {
        self.views.latest_view().topology.as_ref().filter(|it| it.nodes().len() > 1)?;
        let member = Arc::clone(self.member()?);
        // Spawn a task so that the result can be awaited from any thread.
        let task = crate::tasks::spawn_on(&self.runtime, async move {
            let _ = tokio::time::timeout(timeout, member.await_repair()).await;
        });
        Some(Box::pin(async move { drop(task.await) }))
    }

    /// Reports a read error, so that the repair of a corrupt record starts immediately.
    pub fn report_failed_read(&self, error: &aryavarth::Error) {
        if let Some(member) = self.member() {
            member.report_failed_read(error);
        }
    }
}
