//! The replication protocol of Redis, in both directions.

pub(crate) mod position;
pub(crate) mod primary;
pub(crate) mod replica;
