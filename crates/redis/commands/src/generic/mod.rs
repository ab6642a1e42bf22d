//! Commands that work on keys of any type or on the whole keyspace.

pub(super) mod dump;
pub(super) mod expiry;
pub(super) mod keyspace;
pub(super) mod object;
pub(super) mod random_key;
pub(super) mod rename;
pub(super) mod scan;
pub(super) mod sort;
