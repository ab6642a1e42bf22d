//! Raft groups on the engine's log: each shard is a group, and all groups of a node share one log and one sync.
//!
//! ```text
//!  propose ─▶ group ─▶ crates/cluster/raft ─▶ log ─▶ fsync, shared by all shards
//!                         │  ▲                    │
//!                         │  └─ durable, majority ┘
//!                         └──▶ network ═ gRPC ═▶ the same on each follower
//! ```
//!
//! The crate `aryavarth-raft` decides; this crate gives it a disk, a network and a clock. It is the only
//! one that names `tonic`. Begin with [`Group`] (`raft/group`): propose, read, change members.
//!
//! | path | content |
//! |---|---|
//! | `node.rs` | [`Node`]: starts, stops and lists the groups of a node |
//! | `raft/` | one shard's group: its lock, its tasks, leases, reads, proposals, membership |
//! | `log/` | the Raft log: opening it, cache of new entries, shared fsync |
//! | `snapshot/` | sending and receiving snapshots |
//! | `network/` | requests between nodes: connections, messages, server |
//! | `security/` | TLS, proof of the cluster's secret, identity of peers |
//! | [`split`] | splitting a shard into two |
//! | [`store`], [`engine`] | what the groups need from a store, as traits; their implementation by the engine |
//! | `watchdog.rs` | [`Watchdog`]: whether the threads and the disk of a server complete their work |
//! | `runtime.rs` | clock, timers and tasks |
//! | `simulation/`, `testing.rs` | simulated clock and network; a store on a simulated disk |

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

pub use engine::{Alarm, EngineStore, Owner, Sections};
pub use entry_log::{EntryId, EntryIndex, EntryLog, ShardId, Term};
pub use error::{Error, Leader, Result};
pub use network::join_request::{JoinRequest, send_join_request};
pub use network::listener::PeerHandler;
pub use network::pipe::Messages;
pub use network::probe::ProbeListener;
pub use network::traffic::Traffic;
pub use node::{Node, NodeConfig};
pub use raft::admission::SpaceReservation;
pub use raft::apply_gate::RecordsLock;
pub use raft::group::key_watch::{KeyWatch, Unwritten};
pub use raft::group::{Basis, Group, ReadPolicy};
pub use raft::idle::IdlePeriod;
pub use raft::lease::Lease;
pub use raft::marks::Mark;
pub use raft::status::{GroupStatus, Leadership, MemberRole, MemberStatus, Role};
pub use raft::timing::{Timeout, Timing};
pub use runtime::{Moment, blocking};
pub use security::identity::{ClusterId, Identity, Incarnation, NodeId, Refusal, Roster};
pub use security::secret::{InvalidSecret, Secret};
pub use security::tls::{Certificates, Tls};
pub use signal::Signal;
pub use snapshot::progress::SnapshotProgress;
pub use snapshot::throttle::Urgency;
pub use store::{NodeStore, ShardData, ShardInstall};
pub use watchdog::{Activity, Stall, Watchdog};
