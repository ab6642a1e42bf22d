//! Identifies dependent proposals, for both the write queue that creates them and the Raft group
//! that appends them.

use aryavarth::Term;

/// Proposals that were computed from each other. If one is refused, so are all later ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Chain {
    /// The term in which this node leads.
    pub term: Term,
    /// Distinguishes the chains of a term.
    pub number: u64,
}
