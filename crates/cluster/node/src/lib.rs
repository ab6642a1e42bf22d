//! The cluster layer of a node: joining a cluster, sending heartbeats, replicating shards, and
//! repairing or replacing whatever fails.
//!
//! Raft keeps the replicas of a single shard consistent, but it does not decide which nodes belong
//! to the cluster or where the replicas should be. That information is the *topology*, which is
//! itself replicated by a dedicated Raft group, the *meta group*. Nodes report their state in
//! heartbeats, pure placement functions compute the next step, and this crate carries that step
//! out. For example, moving a replica means adding a learner on the new node, waiting for it to
//! catch up, and then changing the group's voters.
//!
//! The crate builds on the replication layer, the topology layer, the settings and the engine. It
//! knows nothing about commands, sessions or client sockets, and reaches the surrounding server
//! only through the [`Host`] trait.
//!
//! Start with `node.rs`, which covers a node's life from startup to shutdown, and `member/mod.rs`,
//! which lists the components of a member. Each folder begins with a table of its files.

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

pub use aryavarth_topology::{StartupMode, status};

pub use backup::shard_backup::{ShardBackup, ShardBackupError};
pub use backup::store_backup::IncompleteCopyError;
pub use certificates::{CertificateFile, ExpiringCertificate};
pub use clustered::{ClusterHandle, LeadershipCounts};
pub use context::NodeContext;
pub use data_dir::DataDir;
pub use error::NodeError;
pub use files::identity_file::reject_cluster_directory;
pub use health::assessment::LOST_MAJORITY_ADVICE;
pub use host::{BoxedFuture, Host};
pub use local_shards::{LocalShard, LocalShards, ServingStatus};
pub use member::Member;
pub use messages::{
    AdminRequest, CLIENT_REQUESTS, SearchReadiness, decode_retry_reason, encode_retry_response,
};
pub use node::{ClusterNode, build_runtime, recover};
pub use options::{ClusterOptions, ClusterPolicy};
pub use recovery::RecoverySummary;
pub use recovery::fork::{ForkedCluster, ForkedNode, fork};
pub use repair::replacement::{is_being_replaced, open_or_replace};
pub use sentinel_addresses::SentinelAddresses;
pub use status::{ClusterStatus, HealthSummary};
pub use view::{ClusterView, ViewPublisher};
