//! List commands, including the blocking ones that use lists as queues.

pub(super) mod items;
pub(super) mod lpos;
pub(super) mod moves;
