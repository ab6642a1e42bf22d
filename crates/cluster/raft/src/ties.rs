//! Breaks ties to avoid split votes. When a node fails, hundreds of groups hold elections
//! concurrently, and the slowest one determines when the cluster is available again.
//!
//! If two nodes send each other pre-votes at the same time, the one with the lower id proceeds. In
//! addition, a node that grants a pre-vote delays its own campaign. Both rules apply for less than
//! an election timeout, so a node that cannot win does not block the others.

use aryavarth::EntryId;
use aryavarth_topology::NodeId;

use crate::raft::Raft;

impl<D: Clone> Raft<D> {
    /// Breaks the tie when this node and `rival` request pre-votes at the same time. Returns `true`
    /// if this node wins, in which case it should reject the rival's request, because the rival is
    /// about to grant this node's request.
    pub(crate) fn wins_pre_vote_tiebreak(
        &self,
        rival: NodeId,
        rival_last_entry: Option<EntryId>,
    ) -> bool {
        let asked = self.open_pre_votes.get(&rival);
        self.node() < rival
            && self.log().last() >= rival_last_entry
            && asked.is_some_and(|at| self.now < *at + self.timeouts.election.start / 2)
    }

    /// Delays this node's campaign after it has granted a pre-vote, to give the candidate time to
    /// start its term.
    pub(crate) fn yield_to_candidate(&mut self) {
        let until = self.now + self.timeouts.election.start / 4;
        self.timer.campaign_at = self.timer.campaign_at.max(until);
    }
}
