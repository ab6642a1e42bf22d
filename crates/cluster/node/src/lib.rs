//! One member of a cluster: it joins, sends heartbeats, replicates its shards, and repairs and
//! replaces what fails.
//!
//! The crate uses `aryavarth-replication` (Raft groups), `aryavarth-topology` (placement as pure
//! functions), `aryavarth-settings` and the engine. It knows no commands, sessions or client
//! sockets: what it needs of the server around it is the trait [`Host`].
//!
//! Begin reading at `node.rs` (from start to stop) and `member/mod.rs` (the parts of a
//! member). Each folder opens with a table of its files.

#![allow(missing_docs, reason = "an internal crate: only what its names do not say is documented")]

pub mod reserved;
#[cfg(feature = "simulated-cluster")]
pub mod simulation;
pub mod tasks;

mod backup;
mod base;
mod certificates;
mod clustered;
mod context;
mod corruption;
mod data_dir;
mod error;
mod exclusion;
mod files;
mod health;
mod heartbeat;
mod host;
mod idle_watch;
mod knowledge;
mod leadership;
mod lifetime;
mod local_shards;
mod member;
mod membership;
mod messages;
mod meta_client;
mod meta_group;
mod node;
mod options;
mod own_heartbeats;
mod peers;
mod placement;
mod planted;
mod recovery;
mod repair;
mod sentinel_addresses;
mod shards;
mod shared_clock;
mod timeouts;
mod upgrade;
mod usage;
mod view;

pub use aryavarth_topology::{Start, status};

pub use backup::shard_backup::{NoBackup, ShardBackup};
pub use backup::store_backup::NotWhole;
pub use certificates::{CertificateFile, ExpiringCertificate};
pub use clustered::{Clustered, Standings};
pub use context::NodeContext;
pub use data_dir::DataDir;
pub use error::NodeError;
pub use files::identity_file::refuse_directory_of_node;
pub use health::assessment::LOST_MAJORITY_ADVICE;
pub use host::{Host, Later};
pub use local_shards::{Authority, LocalShard, LocalShards};
pub use member::Member;
pub use messages::{AdminRequest, CLIENT_REQUESTS, SearchState, reason_to_retry, retry_later};
pub use node::{ClusterNode, recover, runtime};
pub use options::{ClusterOptions, Policy};
pub use recovery::Recovery;
pub use recovery::fork::{Fork, ForkedNode, fork};
pub use repair::replacement::{is_being_replaced, open_or_replace};
pub use sentinel_addresses::SentinelAddresses;
pub use status::{ClusterStatus, Summary};
pub use view::{ClusterView, Views};
