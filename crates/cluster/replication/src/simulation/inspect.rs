//! Decodes votes and configurations in a log, for the simulator.

use std::collections::BTreeSet;

use aryavarth_raft::VoteChoice;

use crate::entry_log::Term;
use crate::raft::{membership, vote};
use crate::security::identity::NodeId;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DecodedVote {
    pub term: Term,
    /// The candidate that was voted for, or `None` if the node has not voted in this term.
    pub node: Option<NodeId>,
    /// Whether the candidate is known to have won.
    pub won: bool,
}

pub fn read_vote(bytes: &[u8]) -> Option<DecodedVote> {
    let vote = vote::decode(bytes)?;
    let (node, won) = match vote.choice {
        VoteChoice::Open => (None, false),
        VoteChoice::Candidate(node) => (Some(node), false),
        VoteChoice::Leader(node) => (Some(node), true),
    };
    Some(DecodedVote { term: vote.term, node, won })
}

/// Decodes the voter sets of a configuration. There is normally one set, or two during joint
/// consensus.
pub fn read_voters(config: &[u8]) -> Option<Vec<BTreeSet<NodeId>>> {
    Some(membership::decode(config).ok()?.voter_sets().to_vec())
}
