//! Admits new nodes, including replacements for corrupt nodes. Any member forwards a join request
//! to the leader of the meta group, which decides on it.
//!
//! ```text
//!  new node ─▶ any member ─▶ leader of the meta group:
//!      1. Check that the new node accepts connections.
//!      2. If it replaces a corrupt node, remove that node once no shard depends on it.
//!      3. Commit AddNode, unless this data directory has already been admitted.
//! ```
//!
//! # Invariants
//! - Admission is idempotent: a node that repeats its request is admitted only once.
//! - A process replaces a node only if it is [accepted as that node](crate::membership::addresses),
//!   because an old copy of a directory looks exactly like a disk that was rolled back.
//! - A corrupt node is removed only if each of its Raft groups has a reachable quorum without it.
//!   Nodes that already have permission to leave do not count towards that quorum.

use aryavarth_replication::{Incarnation, Node};
use aryavarth_topology::{
    ClusterId, CorruptionState, NewNode, NodeId, NodeSet, NodeState, Reachability, ShardId,
    Topology, TopologyChange, group_name,
};
use tokio::time::Instant;

use crate::context::NodeContext;
use crate::error::NodeError;
use crate::exclusion;
use crate::knowledge::redundancy::{find_sole_replica_shard, sole_replica_error_message};
use crate::knowledge::{ClusterStateCache, KnownClusterState};
use crate::lifetime::ShutdownState;
use crate::membership::addresses::PeerAddressValidator;
use crate::messages::addresses::{AddressClaim, ClaimVerdict};
use crate::messages::{JoinAcceptedResponse, JoinCandidate, ReplacedNode};
use crate::meta_group::MetaGroup;
use crate::timeouts::FAILURE_TIMEOUT;

/// Handles join requests on the leader of the meta group.
pub(crate) struct JoinRequestHandler<'m> {
    pub context: &'m NodeContext,
    pub node: &'m Node,
    pub lifetime: &'m ShutdownState,
    pub knowledge: &'m ClusterStateCache,
    pub meta: &'m MetaGroup,
    pub addresses: &'m PeerAddressValidator,
}

impl JoinRequestHandler<'_> {
    /// Adds a new node to the cluster. A repeated request returns the same node id.
    pub(crate) async fn admit(
        &self,
        applicant: &JoinCandidate,
    ) -> Result<JoinAcceptedResponse, NodeError> {
        check_authenticated(self.context)?;
        if let Some(topology) = self.knowledge.topology() {
            applicant.newest_version.check_compatible_with(topology.version())?;
        }
        if applicant.listens {
            self.check_reachable(&applicant.peer).await?;
        }
        if let Some(former) = applicant.replaces {
            self.remove_replaced(former, applicant).await?;
        }
        let incarnation = Incarnation(applicant.incarnation);
        let find = |topology: &Topology| {
            topology.nodes().find(|node| node.incarnation == incarnation).cloned()
        };
        let newcomer = |topology: &Topology| {
            if applicant.mode != topology.mode() {
                return Err(NodeError::mode_mismatch(topology.mode()));
            }
            // Check the version again, because an upgrade may have been finalized since the first
            // check.
            applicant.newest_version.check_compatible_with(topology.version())?;
            let known = find(topology);
            if let Some(gone) = known.as_ref().filter(|node| node.state == NodeState::Gone) {
                return Err(NodeError::Refused(format!(
                    "this directory was node {}, which was removed from the cluster: empty it and let it join \
                 again",
                    gone.id
                )));
            }
            Ok(TopologyChange::AddNode(NewNode {
                id: known.map_or(exclusion::next_node_id(topology), |node| node.id),
                incarnation,
                client: applicant.client.parse()?,
                peer: applicant.peer.parse()?,
                zone: applicant.zone.as_deref().map(str::parse).transpose()?,
            }))
        };
        let topology = match self.meta.commit_change_with(newcomer).await {
            Err(NodeError::Topology(
                taken @ aryavarth_topology::Error::AddressTaken { node, .. },
            )) if self.will_be_lost(node).await => {
                return Err(NodeError::Later(taken.to_string()));
            }
            changed => changed?,
        };
        let node = find(&topology).ok_or(NodeError::NoLeader)?.id;
        let ClusterId(cluster) = topology.cluster_id();
        Ok(JoinAcceptedResponse { cluster, node: node.0, topology: topology.encode() })
    }

    /// Checks that this node can connect to the joining node, which would otherwise be assigned
    /// replicas that it can never receive.
    async fn check_reachable(&self, peer: &str) -> Result<(), NodeError> {
        self.node.probe(peer).await.map_err(|error| {
        NodeError::Later(format!(
            "node {} cannot connect to the new node: {error}. Open its peer port, and check its \
             peer address and certificate",
            self.knowledge.id()
        ))
    })
    }

    /// Returns whether `node` is unresponsive, so that the cluster will eventually declare it lost.
    /// This waits long enough for `node` to miss a heartbeat, because it may have exited only just
    /// now. That happens when its host is restarted with a new disk and joins as a new node.
    async fn will_be_lost(&self, node: NodeId) -> bool {
        if self.context.host.policy().lost_after.is_none() {
            return false;
        }
        let begun = Instant::now();
        while node != self.knowledge.id()
            && begun.elapsed() < 2 * self.knowledge.timing().scale(FAILURE_TIMEOUT)
            && !self.lifetime.is_stopping()
        {
            if !self.knowledge.lock().is_responsive(node) {
                return true;
            }
            self.lifetime
                .sleep_unless_stopping(self.knowledge.timing().scale(FAILURE_TIMEOUT) / 8)
                .await;
        }
        false
    }

    /// Removes the corrupt node that `applicant` replaces.
    async fn remove_replaced(
        &self,
        former: ReplacedNode,
        applicant: &JoinCandidate,
    ) -> Result<(), NodeError> {
        let ReplacedNode { node, incarnation, cluster, has_moved } = former;
        let topology = self.knowledge.topology().ok_or(NodeError::NoCluster)?;
        // The applicant may already have been admitted, and be retrying because it missed the
        // response.
        if topology.nodes().any(|it| it.incarnation == Incarnation(applicant.incarnation)) {
            return Ok(());
        }
        let malformed = |_| NodeError::Refused("the peer address is malformed".to_owned());
        let peer = applicant.peer.parse().map_err(malformed)?;
        let claim = AddressClaim { cluster, node, incarnation, peer, has_moved };
        if !matches!(self.addresses.evaluate_claim(claim).await?, ClaimVerdict::Accepted(_)) {
            let advice = claim.operator_advice(&self.context.options.client.to_string());
            let why = format!("{peer} is not confirmed as the address of node {node}. {advice}");
            return Err(NodeError::Later(why));
        }
        let node = NodeId(node);
        let Some(known) = topology.node(node) else { return Ok(()) };
        if known.state == NodeState::Gone {
            return Ok(());
        }
        // Check the removal against the latest topology. Otherwise, another node could leave at the
        // same time, and a shard could lose a replica that it needs.
        let decide = |topology: &Topology| {
            let known = self.knowledge.lock();
            if known.is_responsive(node) {
                let why = format!("node {node} answered a moment ago: its process must end first");
                return Err(NodeError::Later(why));
            }
            known.check_removable(topology, node)?;
            Ok(TopologyChange::SetNodeState { node, state: NodeState::Gone })
        };
        self.meta.commit_change_with(decide).await?;
        tracing::warn!(%node, "corrupt node removed: a new one replaces it");
        Ok(())
    }
}

/// Fails if the server restricts client access, but the nodes have neither a cluster secret nor TLS
/// with which to authenticate each other. This can happen if client access was restricted after
/// startup.
pub(crate) fn check_authenticated(context: &NodeContext) -> Result<(), NodeError> {
    let options = &context.options;
    if options.secret.is_empty() && options.tls.is_none() && context.host.restricts_clients() {
        let why = "the cluster restricts its clients, but has no secret for its nodes: restart all \
                   nodes with the same `cluster-secret-file`";
        return Err(NodeError::Refused(why.to_owned()));
    }
    Ok(())
}

impl KnownClusterState {
    /// Checks that, without `node`, every Raft group keeps a quorum and an intact replica to
    /// rebuild from. Nodes that already have permission to leave are not counted.
    pub(crate) fn check_removable(
        &self,
        topology: &Topology,
        node: NodeId,
    ) -> Result<(), NodeError> {
        if let Some(shard) = find_sole_replica_shard(topology, node) {
            return Err(NodeError::Refused(sole_replica_error_message(node, shard)));
        }
        let stays = |other: &&NodeId| {
            **other != node
                && self.is_responsive(**other)
                && topology.corruption_state(**other) != Some(CorruptionState::Goes)
        };
        for (shard, voters) in electorates_with(topology, node) {
            let others: Vec<&NodeId> = voters.iter().filter(stays).collect();
            let why = if others.len() * 2 <= voters.len() {
                "too few other replicas answer: start their nodes"
            } else if others.iter().all(|other| topology.corruption_state(**other).is_some()) {
                "all other replicas that answer are on corrupt nodes, too"
            } else {
                continue;
            };
            let why = format!(
                "the replica of {} on node {node} cannot be rebuilt: {why}",
                group_name(shard)
            );
            return Err(NodeError::Later(why));
        }
        Ok(())
    }

    /// Returns whether `node` has responded recently. A removed node can also count as responsive,
    /// because it keeps voting for as long as it runs.
    fn is_responsive(&self, node: NodeId) -> bool {
        let reachability = self.node_reachability.get(&node);
        let is_seen = !self.silent_nodes.contains(&node);
        matches!(reachability, Some(Reachability::Reachable | Reachability::Lost)) && is_seen
    }
}

/// Returns every voter set that contains `node` and may currently be in effect, together with its
/// shard.
fn electorates_with(topology: &Topology, node: NodeId) -> impl Iterator<Item = (ShardId, NodeSet)> {
    let all = topology
        .groups()
        .flat_map(|(shard, group)| group.possible_voter_sets().map(move |v| (shard, v)));
    all.filter(move |(_, voters)| voters.contains(&node))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use aryavarth_topology::{ReplicationFactor, ShardCount};

    use super::*;

    fn newcomer(id: u64) -> NewNode {
        let address = |port: u64| format!("10.0.0.1:{port}").parse().unwrap();
        NewNode {
            id: NodeId(id),
            incarnation: Incarnation(id),
            client: address(6000 + id),
            peer: address(16000 + id),
            zone: None,
        }
    }

    /// Builds a view of a five-node cluster in which only the `answering` nodes are reachable and
    /// shard 1 has the given voters.
    fn known(voters: impl IntoIterator<Item = u64>, answering: &[u64]) -> KnownClusterState {
        let cluster = ClusterId(7);
        let shards = ShardCount::new(2).unwrap();
        let mut topology =
            Topology::bootstrap(cluster, shards, ReplicationFactor::Three, newcomer(1));
        for id in 2..=5 {
            topology.apply(&TopologyChange::AddNode(newcomer(id))).unwrap();
        }
        let set = |ids: &mut dyn Iterator<Item = u64>| ids.map(NodeId).collect::<NodeSet>();
        let mut adopt = |shard, voters| {
            topology.apply(&TopologyChange::AdoptVoters { shard: ShardId(shard), voters }).unwrap();
        };
        adopt(0, set(&mut (1..=5)));
        adopt(1, set(&mut voters.into_iter()));
        adopt(2, set(&mut (3..=5)));
        let node_reachability =
            answering.iter().map(|id| (NodeId(*id), Reachability::Reachable)).collect();
        KnownClusterState {
            topology: Some(Arc::new(topology)),
            node_reachability,
            ..KnownClusterState::default()
        }
    }

    fn outcome(voters: impl IntoIterator<Item = u64>, answering: &[u64]) -> Result<(), NodeError> {
        let known = known(voters, answering);
        known.check_removable(known.topology.as_ref().unwrap(), NodeId(1))
    }

    #[test]
    fn a_node_is_removed_only_if_each_of_its_groups_keeps_a_majority() {
        outcome(1..=3, &[2, 3, 4]).unwrap();
        // The meta group has a quorum (three of five voters respond), but shard 1 does not (one of
        // three).
        let error = outcome(1..=3, &[3, 4, 5]).unwrap_err();
        assert!(matches!(&error, NodeError::Later(why) if why.contains("shard 1 ")), "{error}");
        // The node being removed need not respond, and shards that it does not replicate are
        // irrelevant.
        outcome(2..=4, &[2, 3, 4]).unwrap();
        let error = outcome(1..=3, &[2, 3]).unwrap_err();
        assert!(matches!(&error, NodeError::Later(why) if why.contains("shard 0 ")), "{error}");
    }

    #[test]
    fn a_node_that_may_leave_counts_as_offline() {
        let known = known(1..=3, &[1, 2, 3, 4, 5]);
        let mut topology = Topology::clone(known.topology.as_ref().unwrap());
        let can_do_without =
            |topology: &Topology, node| known.check_removable(topology, NodeId(node));
        can_do_without(&topology, 1).unwrap();
        let mut note = |node, corruption| {
            topology.apply(&TopologyChange::record_corruption(NodeId(node), corruption)).unwrap();
            topology.clone()
        };
        let with_3_let_go = note(3, Some(CorruptionState::Goes));
        let error = can_do_without(&with_3_let_go, 1).unwrap_err();
        assert!(matches!(&error, NodeError::Later(why) if why.contains("shard 1 ")), "{error}");
        // A node that already has permission to leave may ask again. A second node may leave as
        // well if the two have no data shard in common.
        can_do_without(&with_3_let_go, 3).unwrap();
        can_do_without(&note(3, None), 1).unwrap();
        can_do_without(&note(5, Some(CorruptionState::Goes)), 1).unwrap();
        // A corrupt node that is still waiting for permission to leave counts towards the quorum.
        // However, at least one of the two remaining replicas must be intact, so that it can send a
        // snapshot.
        can_do_without(&note(3, Some(CorruptionState::Waits)), 1).unwrap();
        let error = can_do_without(&note(2, Some(CorruptionState::Waits)), 1).unwrap_err();
        assert!(error.to_string().contains("on corrupt nodes"), "{error}");
    }

    #[test]
    fn a_removed_node_that_returns_counts_while_it_answers() {
        let gone = |answering: &[u64]| {
            let mut known = known(1..=3, answering);
            let mut topology = Topology::clone(known.topology.as_ref().unwrap());
            // Add a spare node that could take over any replica.
            topology.apply(&TopologyChange::AddNode(newcomer(6))).unwrap();
            for id in 1..=6 {
                let state = if id == 1 { NodeState::Gone } else { NodeState::Active };
                topology.apply(&TopologyChange::SetNodeState { node: NodeId(id), state }).unwrap();
            }
            known.topology = Some(Arc::new(topology));
            known
        };
        // The replica on node 3 may be corrupt.
        let mut corrupt = gone(&[2, 3, 4, 5]);
        let mut topology = Topology::clone(corrupt.topology.as_ref().unwrap());
        topology
            .apply(&TopologyChange::record_corruption(NodeId(3), Some(CorruptionState::Waits)))
            .unwrap();
        // Node 1 has been removed. Node 3 may be removed as well, but only as long as node 1 still
        // responds.
        corrupt.node_reachability.insert(NodeId(1), Reachability::Lost);
        corrupt.check_removable(&topology, NodeId(3)).unwrap();
        corrupt.silent_nodes.insert(NodeId(1));
        corrupt.check_removable(&topology, NodeId(3)).unwrap_err();
    }

    #[test]
    fn a_node_with_an_only_replica_is_not_removed() {
        let error = outcome([1], &[1, 2, 3, 4, 5]).unwrap_err();
        assert!(
            matches!(&error, NodeError::Refused(why) if why.contains("only replica")),
            "{error}"
        );
    }
}
