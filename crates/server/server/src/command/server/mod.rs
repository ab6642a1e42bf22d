//! Server administration commands: settings, users, statistics, snapshots and shutdown.

pub(crate) mod acl;
pub(super) mod changes;
mod cluster_wide;
pub(super) mod config;
pub(super) mod databases;
pub(crate) mod debug;
pub(super) mod dump_data;
pub(super) mod flush;
pub(super) mod followers;
pub(crate) mod info;
pub(super) mod introspection;
pub(super) mod latency;
pub(super) mod lifecycle;
pub(super) mod memory;
pub(super) mod modules;
pub(super) mod monitor;
pub(super) mod replace_data;
pub(super) mod replicaof;
pub(super) mod size;
pub(super) mod slowlog;
pub(super) mod sync;
