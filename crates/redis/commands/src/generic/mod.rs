//! Commands for keys of any type, and for all keys.

pub(super) mod dump;
pub(super) mod expiry;
pub(super) mod keyspace;
pub(super) mod object;
pub(super) mod random_key;
pub(super) mod rename;
pub(super) mod scan;
pub(super) mod sort;
