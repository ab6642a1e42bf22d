//! Finds out whether the large packets of this node are lost, as with a wrong MTU.
//!
//! ```text
//!  entries not acknowledged, or heartbeats not answered ─▶ a small and a large request to each peer
//!                                  only small ones arrive ─▶ unfit to lead, until large ones arrive again
//! ```
//!
//! Such a node looks healthy to Raft. It would be given its leaderships back, and block them again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use aryavarth_replication::Timeout;
use aryavarth_topology::NodeId;

use crate::heartbeat::sender;
use crate::member::Member;
use crate::tasks::spawn;

const INTERVAL: Timeout = Timeout::from_millis(500);
/// The length of a large request: more than a jumbo frame.
const LARGE: usize = 16 << 10;
/// Maximum number of peers that are asked.
const MAX_PEERS: usize = 8;

/// The task that tests the network of this node after a sign of trouble.
pub(crate) struct PacketLossWatcher {
    member: Arc<Member>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Arrived {
    Nothing,
    OnlySmall,
    All,
}

impl PacketLossWatcher {
    pub(crate) fn new(member: &Arc<Member>) -> PacketLossWatcher {
        PacketLossWatcher { member: Arc::clone(member) }
    }

    pub(crate) async fn run(self) {
        let (member, mut was_lost) = (&self.member, false);
        while !member.is_stopping() {
            member.rest(member.timing().of(INTERVAL)).await;
            let failures =
                member.node.groups().iter().filter(|it| it.take_commit_failure()).count();
            if failures > 0 {
                // Until the test has ended, the node must not be given the shard back.
                member.loses_large_packets.store(true, Ordering::Relaxed);
            } else if !was_lost && !sender::misses_voters(member) {
                continue;
            }
            let is_lost = self.are_large_packets_lost().await;
            member.loses_large_packets.store(is_lost, Ordering::Relaxed);
            match (was_lost, is_lost) {
                (false, true) => tracing::error!(
                    "large packets to other nodes are lost: check the MTU; this node leads no shard until they arrive"
                ),
                (true, false) => tracing::info!("large packets arrive again"),
                _ => {}
            }
            was_lost = is_lost;
        }
    }

    /// Whether most of the peers that receive small requests receive no large ones.
    async fn are_large_packets_lost(&self) -> bool {
        let members = self.member.node.groups().into_iter().flat_map(|it| it.status().members);
        let peers: BTreeSet<_> =
            members.map(|it| it.node).filter(|it| *it != self.member.id()).collect();
        let begin = |peer| spawn(test(Arc::clone(&self.member), peer));
        let mut results = Vec::new();
        for test in peers.into_iter().take(MAX_PEERS).map(begin).collect::<Vec<_>>() {
            results.extend(test.await);
        }
        let count = |arrived| results.iter().filter(|it| **it == arrived).count();
        count(Arrived::OnlySmall) > count(Arrived::All)
    }
}

async fn test(member: Arc<Member>, peer: NodeId) -> Arrived {
    let Ok(address) = member.peer_address(peer) else { return Arrived::Nothing };
    if member.node.hello(&address).await.is_err() {
        Arrived::Nothing
    } else if member.node.padded_hello(&address, LARGE).await.is_err() {
        Arrived::OnlySmall
    } else {
        Arrived::All
    }
}
