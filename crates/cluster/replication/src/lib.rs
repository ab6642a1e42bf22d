//! Replicates shards with Raft on top of the engine's log.
//!
//! Each shard is its own Raft group, and a node can host many of them. Separate logs would need a
//! separate fsync per group, so all groups on a node share one log, and a single sync covers them
//! all.
//!
//! ```text
//!  propose ─▶ group ─▶ crates/cluster/raft ─▶ log ─▶ fsync, shared by all shards
//!                         │  ▲                    │
//!                         │  └─ durable, majority ┘
//!                         └──▶ network ═ gRPC ═▶ the same on each follower
//! ```
//!
//! For example, when a write is proposed, the leader appends it to its log and sends it to the
//! followers over gRPC. Once the entry is durable on a majority, it is committed and applied to the
//! store.
//!
//! The Raft core makes all consensus decisions, and this crate supplies it with a disk, a network
//! and a clock. No other crate uses `tonic`. The best starting point is [`Group`] (`raft/group`),
//! which provides proposals, reads and membership changes.
//!
//! | path | content |
//! |---|---|
//! | `node.rs` | [`Node`]: starts, stops and lists the groups of a node |
//! | `raft/` | one shard's group: locking, tasks, leases, reads, proposals, membership |
//! | `log/` | the Raft log: recovery, the cache of recent entries, the shared fsync |
//! | `snapshot/` | sending and receiving snapshots |
//! | `network/` | requests between nodes: connections, messages, server |
//! | `security/` | TLS, authentication with the cluster secret, peer identities |
//! | [`split`] | splitting a shard into two |
//! | [`store`], [`engine`] | the storage traits that groups need, and their implementation on the engine |
//! | `watchdog.rs` | [`Watchdog`]: detects stuck threads and a hung disk |
//! | `runtime.rs` | clock, timers and tasks |
//! | `simulation/`, `testing.rs` | a simulated clock and network, and a store on a simulated disk |

#![allow(missing_docs, reason = "an internal crate: only what its names do not say is documented")]

pub mod engine;
#[cfg(feature = "simulation")]
#[doc(hidden)]
pub mod simulation;
pub mod split;
pub mod store;
#[cfg(feature = "simulation")]
#[doc(hidden)]
pub mod testing;

mod error;
mod log;
mod network;
mod node;
mod raft;
mod runtime;
mod security;
mod signal;
mod snapshot;
mod watchdog;

mod proto {
    #![allow(missing_docs, clippy::all, clippy::pedantic)]
    include!("../proto/aryavarth.peer.v1.rs");
}

use aryavarth_topology::effects;

pub use self::log::entry_log;

pub use engine::{CorruptionCallback, EngineStore, ShardResolver, ShardSections};
pub use entry_log::{EntryId, EntryIndex, EntryLog, ShardId, Term};
pub use error::{Error, LeaderHint, Result};
pub use network::join_request::{JoinRequest, send_join_request};
pub use network::listener::PeerHandler;
pub use network::pipe::MessageStream;
pub use network::probe::ProbeListener;
pub use network::traffic::TrafficStats;
pub use node::{Node, NodeConfig};
pub use raft::admission::{SpaceDecision, SpaceReservation};
pub use raft::apply_gate::RecordsLock;
pub use raft::group::key_watch::{KeyWatch, UnmodifiedWatchedKeys};
pub use raft::group::{Group, ProposalPrecondition, ReadPolicy};
pub use raft::idle::IdlePeriod;
pub use raft::lease::Lease;
pub use raft::marks::LogBarrier;
pub use raft::status::{GroupStatus, Leadership, MemberRole, MemberStatus, Role};
pub use raft::timing::{Timeout, Timing};
pub use runtime::{BootInstant, run_blocking};
pub use security::identity::{
    ClusterId, Identity, Incarnation, NodeId, PeerRegistry, PeerRejection,
};
pub use security::secret::{InvalidSecret, Secret};
pub use security::tls::{Certificates, Tls};
pub use signal::Signal;
pub use snapshot::progress::SnapshotProgress;
pub use snapshot::throttle::SnapshotUrgency;
pub use store::{NodeStore, ShardData, SnapshotInstaller};
pub use watchdog::{Activity, Stall, Watchdog};
