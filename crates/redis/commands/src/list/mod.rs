//! Lists, also as queues.

pub(super) mod items;
pub(super) mod lpos;
pub(super) mod moves;
