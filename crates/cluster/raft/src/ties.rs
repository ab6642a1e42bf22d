//! Avoids split votes. After the failure of a node, hundreds of groups elect at once, and the slowest
//! election decides when the cluster serves again.
//!
//! If the pre-votes of two nodes cross, the node with the lower id goes on. Both rules last for less
//! than an election timeout, so a node that cannot win blocks no other one.

use aryavarth::EntryId;
use aryavarth_topology::NodeId;

use crate::raft::Raft;

impl<D: Clone> Raft<D> {
    /// Whether this node refuses a pre-vote, because the rival is about to grant this node's own.
    pub(crate) fn wins_tie(&self, rival: NodeId, last: Option<EntryId>) -> bool {
        let asked = self.open_pre_votes.get(&rival);
        self.node() < rival
            && self.log().last() >= last
            && asked.is_some_and(|at| self.now < *at + self.timeouts.election.start / 2)
    }

    /// This node has granted a pre-vote. It leaves the candidate time to begin its term.
    pub(crate) fn give_way(&mut self) {
        let until = self.now + self.timeouts.election.start / 4;
        self.timer.campaign_at = self.timer.campaign_at.max(until);
    }
}
