//! Identifies dependent proposals, for both the write queue that creates them and the Raft group
//! that appends them.

use aryavarth::Term;

/// A sequence of proposals in which each depends on the previous ones. If one is rejected, all
/// later ones are rejected too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProposalChain {
    /// The leader's term, to which the chain is bound.
    pub term: Term,
    /// Distinguishes different chains within the same term.
    pub number: u64,
}
