//! The Redis replication protocol, with this server as either the primary or the replica.

pub(crate) mod position;
pub(crate) mod primary;
pub(crate) mod replica;
