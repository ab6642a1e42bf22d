//! Builds the `CLUSTER STATUS` report of all nodes and shards from the latest heartbeats.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use aryavarth_replication::Timeout;
use aryavarth_topology::shared::ConfigProfileGroup;
use aryavarth_topology::{
    META_GROUP, Node, NodeId, NodeName, Reachability, Replicas, ShardId, Topology, Usage,
};
use tokio::time::timeout;

use crate::error::NodeError;
use crate::health::assessment::HealthObservations;
use crate::health::profiles;
use crate::heartbeat::receiver;
use crate::knowledge::is_meta_voter;
use crate::knowledge::last_seen::leaders;
use crate::member::Member;
use crate::messages::{HeartbeatResponse, PeerRequest, PeerResponse};
use crate::status::{ClusterStatus, MoveStatus, NodeStatus, ShardStatus};
use crate::timeouts::QUICK_REQUEST_TIMEOUT;
use crate::upgrade;

/// How long a status request waits for a response from the leader of the meta group.
const OVERVIEW_TIMEOUT: Timeout = Timeout::from_secs(3);

impl Member {
    pub(crate) async fn status(&self) -> Result<ClusterStatus, NodeError> {
        let topology = self.topology().ok_or(NodeError::NoCluster)?;
        let news = overview(self, &topology).await;
        let lacks_heartbeats = news.is_none() && !is_meta_voter(&self.known(), self.id());
        let news = news.unwrap_or_else(|| receiver::cluster_overview(&self.heartbeat));
        let topology = match news.topology.as_deref().map(Topology::decode) {
            Some(Ok(newer)) => Arc::new(newer),
            _ => topology,
        };
        let mut status = Report::of(&news, &topology, self).status();
        if lacks_heartbeats {
            // A summary computed without any heartbeats would wrongly show no missing replicas. Use
            // this node's own summary instead, which shows whether the node is partitioned.
            status.summary = self.known().summary.clone();
        }
        Ok(status)
    }

    /// Returns the settings and users of the nodes that `status` lists as reachable.
    pub(crate) async fn collect_config_profiles(
        &self,
        status: &ClusterStatus,
    ) -> Vec<ConfigProfileGroup> {
        profiles::collect(&self.base.context.host, &self.base.peers, status).await
    }
}

/// Fetches the cluster overview from the leader of the meta group, or from another voter if the
/// leader does not respond.
async fn overview(member: &Member, topology: &Topology) -> Option<HeartbeatResponse> {
    let asked = timeout(
        member.timing().scale(OVERVIEW_TIMEOUT),
        member.base.meta_client.send_to_leader(PeerRequest::Overview),
    );
    if let Ok(PeerResponse::News(news)) = asked.await {
        return Some(*news);
    }
    let voters = topology.replicas(META_GROUP).filter(|group| !group.voters.contains(&member.id()));
    let other = voters.into_iter().flat_map(|group| &group.voters).find(|voter| {
        member.leader_of(META_GROUP) != Some(**voter) && member.known().is_reachable(**voter)
    });
    if let Some(voter) = other
        && let Ok(PeerResponse::News(news)) = member
            .base
            .peers
            .send_request(*voter, &PeerRequest::Overview, QUICK_REQUEST_TIMEOUT)
            .await
    {
        return Some(*news);
    }
    None
}

struct Report<'n> {
    myself: NodeId,
    evidence: HealthObservations<'n>,
}

impl<'n> Report<'n> {
    fn of(news: &'n HeartbeatResponse, topology: &'n Topology, member: &Member) -> Report<'n> {
        let node_reachability = news
            .node_reachability
            .iter()
            .map(|(node, reachability)| (NodeId(*node), (*reachability).into()));
        let node_reachability: BTreeMap<NodeId, Reachability> = node_reachability.collect();
        let heartbeats = news.heartbeats.iter().map(|(node, heartbeat)| (NodeId(*node), heartbeat));
        let answers = |node| {
            node_reachability
                .get(&node)
                .is_none_or(|reachability| *reachability == Reachability::Reachable)
        };
        let led = leaders(heartbeats.clone(), answers);
        let millis = Duration::from_millis;
        let silent_for = news.silent_ms.iter().map(|(node, ms)| (NodeId(*node), millis(*ms)));
        let leaderless = news.leaderless_ms.iter().map(|(it, ms)| (ShardId(*it), millis(*ms)));
        let evidence = HealthObservations {
            topology,
            timing: member.timing(),
            heartbeats: heartbeats.collect(),
            silent_for: silent_for.collect(),
            leaderless: leaderless.collect(),
            led,
            stalled: news
                .stalled
                .iter()
                .map(|(it, shard)| (NodeId(*it), ShardId(*shard)))
                .collect(),
            claimants: news
                .claimants
                .iter()
                .map(|(it, peer)| (NodeId(*it), peer.clone()))
                .collect(),
            node_reachability,
        };
        Report { myself: member.id(), evidence }
    }

    fn status(&self) -> ClusterStatus {
        let HealthObservations { topology, heartbeats, .. } = &self.evidence;
        let recent_heartbeat =
            |node| heartbeats.get(&node).copied().filter(|_| self.evidence.is_reachable(node));
        let shards: Vec<_> = topology.groups().map(|(id, group)| self.shard(id, group)).collect();
        ClusterStatus {
            cluster: topology.cluster_id().to_string(),
            epoch: topology.epoch().0,
            summary: self.evidence.summary(),
            mode: topology.mode(),
            cluster_version: topology.version(),
            upgrade: upgrade::upgrade_status(topology, recent_heartbeat),
            replication_factor: topology.replication_factor().get(),
            meta_leader: self.evidence.led.get(&META_GROUP).map(|(node, _)| node.0),
            leader_zone: topology.leader_zone().map(|zone| zone.to_string()),
            nodes: topology.nodes().map(|node| self.node(node, &shards)).collect(),
            shards,
            configuration: None,
        }
    }

    fn node(&self, node: &Node, shards: &[ShardStatus]) -> NodeStatus {
        let HealthObservations { topology, heartbeats, node_reachability, silent_for, led, .. } =
            &self.evidence;
        let heartbeat = heartbeats.get(&node.id);
        let reachability =
            node_reachability.get(&node.id).copied().unwrap_or(Reachability::Unreachable);
        let silent = silent_for.get(&node.id).filter(|_| reachability != Reachability::Reachable);
        let held = shards.iter().filter(|shard| shard.voters.contains(&node.id.0));
        let leading = shards.iter().filter(|shard| shard.leader == Some(node.id.0));
        NodeStatus {
            id: node.id.0,
            name: NodeName::from_ids(topology.cluster_id(), node.id).to_string(),
            client: node.client.to_string(),
            peer: node.peer.to_string(),
            zone: node.zone.as_ref().map(ToString::to_string),
            state: node.state.to_string(),
            sight: match reachability {
                Reachability::Reachable => "reachable",
                Reachability::Unreachable => "unreachable",
                Reachability::Lost => "lost",
            }
            .to_owned(),
            silent_seconds: silent.map(Duration::as_secs),
            myself: node.id == self.myself,
            shards: topology.groups_on_node(node.id).count(),
            leads: led.values().filter(|(leader, _)| *leader == node.id).count(),
            data_bytes: held.filter_map(|it| it.data_bytes).reduce(u64::saturating_add),
            commands_per_second: leading
                .filter_map(|it| it.commands_per_second)
                .reduce(u64::saturating_add),
            keys: heartbeat.map(|heartbeat| heartbeat.keys),
            disk_bytes: heartbeat.map(|heartbeat| heartbeat.disk_bytes),
            index_bytes: heartbeat.map(|heartbeat| heartbeat.index_bytes),
            version: heartbeat.map(|heartbeat| heartbeat.version.clone()),
            profile_digest: heartbeat
                .filter(|_| reachability == Reachability::Reachable)
                .and_then(|heartbeat| heartbeat.profile),
        }
    }

    fn shard(&self, shard: ShardId, group: &Replicas) -> ShardStatus {
        let led = self.evidence.led.get(&shard);
        let slots = self.evidence.topology.shards().shard_slots(shard);
        let moving = group.running.as_ref().map(|step| MoveStatus {
            add: step.add.iter().map(|node| node.0).collect(),
            remove: step.remove.iter().map(|node| node.0).collect(),
        });
        let is_current =
            |usage: &Usage| usage.width == self.evidence.topology.shards().slot_range_count(shard);
        let usage = led.and_then(|(_, led)| led.usage).filter(is_current).unwrap_or_default();
        ShardStatus {
            shard: shard.0,
            slots: slots.map(|slots| format!("{}-{}", slots.start(), slots.end())),
            data_bytes: usage.bytes.map(|bytes| bytes.total),
            commands_per_second: usage.load.map(|load| load.total),
            leader: led.map(|(node, _)| node.0),
            term: led.map(|(_, led)| led.term),
            copies: self.evidence.replica_summary(shard, group),
            voters: group.voters.iter().map(|node| node.0).collect(),
            learners: group.learners().map(|node| node.0).collect(),
            moving: moving.unwrap_or_default(),
            pinned: group.pinned.map(|node| node.0),
            last: led.and_then(|(_, led)| led.last),
            committed: led.and_then(|(_, led)| led.committed),
            applied: led.and_then(|(_, led)| led.applied),
            lag: led.map(|(_, led)| led.lag.clone()).unwrap_or_default(),
            log_held: led.map(|(_, led)| led.held),
            snapshot_bytes: led.map(|(_, led)| led.snapshots.clone()).unwrap_or_default(),
        }
    }
}
