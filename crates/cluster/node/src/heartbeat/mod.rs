//! Cluster heartbeats, with which each node reports its state to the voters of the meta group and
//! learns the cluster's state from their responses.
//!
//! ```text
//!  node ─── process id, addresses, topology epoch, led shards ──▶ each voter of the meta group
//!       ◀── newer topology, shard leaders, node reachability ────
//! ```
//!
//! Each of these few voters therefore knows the state of every node and can take over as leader
//! immediately. The other nodes do not need to exchange heartbeats with each other.
//!
//! | file | what |
//! |---|---|
//! | `sender.rs` | the heartbeat interval and the contents of a heartbeat |
//! | `survey.rs` | the part of a heartbeat that requires visiting all groups |
//! | `receiver.rs` | processes incoming heartbeats and the responses to outgoing ones |
//! | `failure_detector.rs` | determines which nodes are reachable and which shards have a leader |
//! | `prober.rs` | finds out why a node does not respond |
//! | `moved_nodes.rs` | reconnects this node with the others after addresses have changed |
//! | `service.rs` | the components that produce or consume heartbeats |

pub(crate) mod failure_detector;
mod moved_nodes;
pub(crate) mod prober;
pub(crate) mod receiver;
pub(crate) mod sender;
pub(crate) mod service;
mod survey;

use aryavarth_topology::{NodeId, ShardId, Topology, is_retained_as_voter};

use crate::knowledge::redundancy::Redundancy;
use crate::knowledge::{KnownClusterState, is_meta_voter, is_removed};
use crate::messages::{LeaderReport, ViewDigests};

impl ViewDigests {
    fn of(known: &KnownClusterState) -> ViewDigests {
        let mix =
            |hash: u64, it: u64| (hash.rotate_left(29) ^ it).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let terms = known.leaders.iter().map(|(shard, it)| it.0 << u16::BITS | u64::from(shard.0));
        let nodes = known.node_reachability.iter().map(|(node, it)| node.0 << 2 | *it as u64);
        ViewDigests { leaders: terms.fold(1, mix), reachability: nodes.fold(1, mix) }
    }
}

/// Returns whether the sender of these reports leads a group whose replicas are being moved.
fn leads_a_move(topology: Option<&Topology>, reports: &[LeaderReport]) -> bool {
    let mut led = reports.iter().filter_map(|led| topology?.replicas(ShardId(led.shard)));
    led.any(|group| group.running.is_some())
}

/// Returns the message that tells a removed node to shut down when it sends a heartbeat. No message
/// is returned if the node still stores keys and a shard is down, because a recovery may need those
/// keys.
fn removal_notice(
    known: &KnownClusterState,
    myself: NodeId,
    node: NodeId,
    has_keys: bool,
) -> Option<String> {
    let topology = known.topology.as_ref().filter(|it| is_removed(it, node))?;
    // Only a voter of the meta group sends this notice. Other nodes respond with the topology
    // instead, which tells the sender where to find the voters.
    if !is_meta_voter(known, myself) {
        return None;
    }
    let advice = match (has_keys, known.redundancy(topology)) {
        (false, _) | (_, Redundancy::Complete) => "empty the directory and let it join again",
        (_, Redundancy::Reduced) => {
            "keep its directory while copies are missing, as a recovery can use it. It may join again \
             with a new directory"
        }
        (_, Redundancy::Down) => return None,
    };
    Some(format!("node {node} was removed from the cluster: {advice}"))
}

/// Returns whether a removed node may rejoin. This is allowed only if no other node could take over
/// its replicas.
pub(crate) fn may_rejoin(topology: &Topology, node: NodeId) -> bool {
    topology.corruption_state(node).is_none() && is_retained_as_voter(topology, node)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::knowledge::redundancy::tests::{REMOVED, report_of_new_leader, three_node_state};

    fn notice(caught_up: &[u64], keys: u64) -> Option<String> {
        removal_notice(
            &three_node_state(&report_of_new_leader(caught_up)),
            NodeId(1),
            REMOVED,
            keys > 0,
        )
    }

    #[test]
    fn a_removed_node_keeps_its_keys_while_a_copy_is_missing() {
        assert!(notice(&[1, 2, 3], 9).unwrap().contains("empty the directory"));
        assert!(notice(&[1, 2], 9).unwrap().contains("keep its directory"));
        assert_eq!(notice(&[1], 9), None);
        assert!(notice(&[1], 0).unwrap().contains("empty the directory"));
    }

    #[test]
    fn only_a_voter_of_the_meta_group_ends_a_node_and_only_a_removed_one() {
        let known = three_node_state(&report_of_new_leader(&[1, 2, 3]));
        let voter = NodeId(1);
        let member = NodeId(2);
        let newcomer = NodeId(5);
        assert_eq!(removal_notice(&known, voter, member, false), None);
        assert_eq!(removal_notice(&known, voter, newcomer, false), None);
        assert_eq!(removal_notice(&known, member, REMOVED, false), None);
    }
}
