//! Commands on string values, including those that treat a string as a counter.

pub(super) mod bounded;
pub(super) mod compare;
pub(super) mod counters;
pub(super) mod lcs;
mod options;
pub(super) mod substrings;
pub(super) mod whole;
