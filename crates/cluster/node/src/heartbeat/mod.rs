//! Heartbeats: each node reports its state to the voters of the meta group, and learns from their
//! answers.
//!
//! ```text
//!  node ── run, addresses, epoch, shards that it leads ──▶ each voter of the meta group
//!       ◀── newer topology, leaders, which nodes answer ───
//! ```
//!
//! So each of these few voters knows all nodes and can take over at once. Other nodes need not talk
//! to each other.
//!
//! | file | what |
//! |---|---|
//! | `sender.rs` | heartbeat interval; what a node reports |
//! | `survey.rs` | the part of a heartbeat that needs a visit of all groups |
//! | `receiver.rs` | what a node learns from a heartbeat, and from the answer to its own |
//! | `failure_detector.rs` | which nodes answer, which shards have a leader |
//! | `prober.rs` | finds out why a node does not answer |
//! | `moved_nodes.rs` | reconnects this node with the others after addresses have changed |
//! | `service.rs` | the parts of a member that fill heartbeats, or learn from them |

pub(crate) mod failure_detector;
mod moved_nodes;
pub(crate) mod prober;
pub(crate) mod receiver;
pub(crate) mod sender;
pub(crate) mod service;
mod survey;

use aryavarth_topology::{NodeId, ShardId, Topology, keeps_place};

use crate::knowledge::redundancy::Redundancy;
use crate::knowledge::{Known, is_removed, votes_in_meta};
use crate::messages::{Digests, LeaderReport};

impl Digests {
    fn of(known: &Known) -> Digests {
        let mix =
            |hash: u64, it: u64| (hash.rotate_left(29) ^ it).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let terms = known.leaders.iter().map(|(shard, it)| it.0 << u16::BITS | u64::from(shard.0));
        let nodes = known.node_reachability.iter().map(|(node, it)| node.0 << 2 | *it as u64);
        Digests { leaders: terms.fold(1, mix), reachability: nodes.fold(1, mix) }
    }
}

/// Whether the sender of these reports leads a group whose replicas are moving.
fn leads_a_move(topology: Option<&Topology>, reports: &[LeaderReport]) -> bool {
    let mut led = reports.iter().filter_map(|led| topology?.replicas(ShardId(led.shard)));
    led.any(|group| group.running.is_some())
}

/// Why the sender of a heartbeat must end, if the topology no longer has it. While a shard is down,
/// a removed node with keys goes on, so that a recovery can use them.
fn removal_notice(known: &Known, myself: NodeId, node: NodeId, has_keys: bool) -> Option<String> {
    let topology = known.topology.as_ref().filter(|it| is_removed(it, node))?;
    // Other nodes answer with the topology, in which the sender finds the voters.
    if !votes_in_meta(known, myself) {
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

/// Whether a removed node may return: no other node could take over its replicas.
pub(crate) fn may_return(topology: &Topology, node: NodeId) -> bool {
    topology.corruption(node).is_none() && keeps_place(topology, node)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::knowledge::redundancy::tests::{REMOVED, known, report};

    fn notice(caught_up: &[u64], keys: u64) -> Option<String> {
        removal_notice(&known(&report(caught_up)), NodeId(1), REMOVED, keys > 0)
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
        let known = known(&report(&[1, 2, 3]));
        let voter = NodeId(1);
        let member = NodeId(2);
        let newcomer = NodeId(5);
        assert_eq!(removal_notice(&known, voter, member, false), None);
        assert_eq!(removal_notice(&known, voter, newcomer, false), None);
        assert_eq!(removal_notice(&known, member, REMOVED, false), None);
    }
}
