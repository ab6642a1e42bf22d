//! Commands for sets, which are unordered collections of unique members.
//!
//! ```text
//!  members   adds, removes, moves and looks up members
//!  random    SPOP, SRANDMEMBER
//!  algebra   intersections, unions and differences of several sets
//! ```

pub(super) mod algebra;
pub(super) mod members;
pub(super) mod random;
