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
//! | `last_seen.rs` | the last heartbeat of each node; detects two processes that claim to be one node |
//! | `relay.rs` | voters pass on the heartbeats that another voter misses |
//! | `failure_detector.rs` | which nodes answer, which shards have a leader |

pub(crate) mod failure_detector;
pub(crate) mod last_seen;
pub(crate) mod receiver;
pub(crate) mod relay;
pub(crate) mod sender;
mod survey;

use std::sync::atomic::{AtomicU64, Ordering};

use aryavarth_replication::Timeout;
use aryavarth_topology::{META_GROUP, NodeId, ShardId, Topology, keeps_place};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::knowledge::Known;
use crate::peers::messages::{Heartbeat, LeaderReport};
use crate::placement::redundancy::Redundancy;

/// A node that sent no heartbeat for this long counts as unreachable.
pub(crate) const FAILURE_TIMEOUT: Timeout = Timeout::from_secs(2);

pub(crate) fn votes_in_meta(known: &Known, node: NodeId) -> bool {
    let group = known.topology.as_ref().and_then(|topology| topology.replicas(META_GROUP));
    group.is_some_and(|group| group.voters.contains(&node))
}

/// Hashes of what a node knows. The answer to its heartbeat leaves out what is the same.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Digests {
    /// Of the terms of all groups, which determine their leaders.
    leaders: u64,
    reachability: u64,
}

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
fn removal_notice(
    known: &Known,
    myself: NodeId,
    node: NodeId,
    heartbeat: &Heartbeat,
) -> Option<String> {
    let topology = known.topology.as_ref().filter(|it| is_removed(it, node))?;
    // Other nodes answer with the topology, in which the sender finds the voters.
    if !votes_in_meta(known, myself) {
        return None;
    }
    let advice = match (heartbeat.keys, known.redundancy(topology)) {
        (0, _) | (_, Redundancy::Complete) => "empty the directory and let it join again",
        (_, Redundancy::Reduced) => {
            "keep its directory while shards lack copies, as a recovery can use it. It may join again \
             with a new directory"
        }
        (_, Redundancy::Down) => return None,
    };
    Some(format!("node {node} was removed from the cluster: {advice}"))
}

/// Whether a node was in an earlier topology, and is not in this one.
pub(crate) fn is_removed(topology: &Topology, node: NodeId) -> bool {
    topology.node(node).is_none() && node < topology.next_node()
}

/// Whether a removed node may return: no other node could take over its replicas.
pub(crate) fn may_return(topology: &Topology, node: NodeId) -> bool {
    topology.corruption(node).is_none() && keeps_place(topology, node)
}

/// The heartbeats of this process.
pub(crate) struct Heartbeats {
    /// A random number for this process: two processes may use copies of one directory.
    pub run: u64,
    /// The term of the meta group's replica here when it was opened.
    pub meta_term_at_start: u64,
    /// Sends a heartbeat at once.
    pub now: Notify,
    sent: AtomicU64,
}

impl Heartbeats {
    pub(crate) fn new(run: u64, meta_term_at_start: u64) -> Heartbeats {
        Heartbeats { run, meta_term_at_start, now: Notify::new(), sent: AtomicU64::new(0) }
    }

    fn next_number(&self) -> u64 {
        self.sent.fetch_add(1, Ordering::Relaxed) + 1
    }
}
