//! Models the cluster as pure data: which shard owns each slot, which nodes hold its replicas, and
//! what the next step toward the desired placement is.
//!
//! A key hashes to a slot, each slot belongs to a shard, and each shard is replicated by its own
//! Raft group. An additional Raft group, the *meta group*, replicates the topology that records
//! these assignments. Placement derives the desired replicas from the topology, and the reconciler
//! compares them with the observed state and returns one step at a time. When a node joins, for
//! example, the steps copy some shards to it as a learner and then promote it to a voter.
//!
//! ```text
//!  key ─▶ slot ─▶ shard ─▶ its Raft group ─▶ voters on nodes            (routing a request)
//!
//!            ┌───────────── Topology ◀── the meta group's log ◀── TopologyChange ◀─┐
//!            │                 │                                                   │
//!            ▼                 ▼                                                   │
//!        placement ─▶ wanted   redis_view ─▶ CLUSTER SLOTS, NODES …                │
//!            │                                                                     │
//!            ▼                                                                     │
//!   ObservedCluster ─▶ reconcile ─▶ ReconcileStep ─┬─ Log(TopologyChange) ─────────┘
//!                                                  └─ AddLearner, ChangeVoters … ─▶ a shard's group
//! ```
//!
//! All functions are pure: the crate uses no disk, clock, network or randomness. Every node
//! therefore reaches the same decision from the same topology, and tests can simulate years of
//! cluster operation in seconds. The caller is responsible for logging changes, executing steps and
//! observing the nodes.
//!
//! ```
//! use aryavarth_topology::{
//!     ClusterId, Incarnation, NewNode, NodeId, ReplicationFactor, Route, Sharding, Topology,
//! };
//!
//! let first = NewNode {
//!     id: NodeId(1),
//!     incarnation: Incarnation(0x5eed),
//!     client: "10.0.0.1:6379".parse()?,
//!     peer: "10.0.0.1:16379".parse()?,
//!     zone: None,
//! };
//! let topology =
//!     Topology::bootstrap(ClusterId(7), Sharding::DEFAULT, ReplicationFactor::Three, first);
//!
//! let Route::Shard(shard, _) = topology.shards().route([&b"user:1"[..]]) else { unreachable!() };
//! assert!(topology.replicas(shard).unwrap().voters.contains(&NodeId(1)));
//! # Ok::<(), aryavarth_topology::Error>(())
//! ```
//!
//! Start reading at `topology/mod.rs` for the data model and `reconcile/mod.rs` for the reconciler.
//!
//! | path | content |
//! |---|---|
//! | `slot.rs`, `shards.rs`, `shard_map.rs` | mapping keys to slots and shards |
//! | `slot_owners.rs` | the table in which all threads of a node look up the shard of a slot |
//! | `backpressure.rs`, `chain.rs` | values that a write queue exchanges with its Raft group |
//! | `node.rs` | node ids, addresses, states and zones |
//! | `topology/` | [`Topology`], and the changes that the meta group logs |
//! | `placement/` | the desired placement of replicas and leaders |
//! | `reconcile/` | choosing the next step: move a replica, transfer leadership, split a shard, remove a node |
//! | `usage/` | the measured size and load of shards |
//! | `redis_view.rs` | replies to `CLUSTER SLOTS`, `SHARDS`, `NODES` and `INFO` |
//! | `encoding/` | the binary encoding of the topology |
//! | [`status`] | the reply to `CLUSTER STATUS` |
//! | `diagnosis.rs` | the reasons why one node cannot connect to another |
//! | [`shared`] | cluster-wide settings and users |
//! | [`effects`], [`sealed`] | the encoding of write batches, used between nodes and by `import` |
//! | [`reserved`] | internal keys that are hidden from clients |
//! | `database.rs` | the databases of `SELECT`, and their keyspaces |
//! | `position.rs` | positions in a change stream |
//! | `version.rs` | the cluster version, which gates new features |

#![allow(missing_docs, reason = "an internal crate: only what its names do not say is documented")]

mod backpressure;
mod chain;
mod clocks;
mod database;
mod diagnosis;
pub mod effects;
mod encoding;
mod error;
mod mode;
mod network;
mod node;
mod placement;
mod position;
mod reconcile;
mod redis_view;
pub mod replacement;
pub mod reserved;
pub mod sealed;
mod shard_map;
mod shard_slots;
mod shards;
pub mod shared;
mod slot;
mod slot_owners;
mod start;
pub mod status;
#[cfg(test)]
mod testing;
mod topology;
mod usage;
mod version;

pub use backpressure::Backpressure;
pub use chain::ProposalChain;
pub use clocks::{CLOCK_TOLERANCE, majority_time};
pub use database::{CHANGES, CLUSTERED_DATABASES, Database, ELEMENTS, FixedKeyspace, is_staged};
pub use encoding::VERSION;
pub use error::{Error, Result};
pub use mode::{Mode, group_name};
pub use network::network_prefix;
pub use node::{Address, ClusterId, Incarnation, Node, NodeId, NodeName, NodeSet, NodeState, Zone};
pub use placement::weights::BalanceMetric;
pub use placement::{
    LeaderCandidates, balance_leaders, check_drain, desired_placement, desired_voter_count,
    is_retained_as_voter, max_ranges_per_shard, next_transfer,
};
pub use position::ChangeStreamPosition;
pub use reconcile::{
    MembershipState, ObservedCluster, Reachability, ReconcileLimits, ReconcileStep,
    ShardObservation, next_step,
};
pub use redis_view::{NodeEndpoint, Outage, RedisView, ShardEntry, SlotsEntry};
pub use shard_map::{ShardMap, Sharding};
pub use shard_slots::ShardSlots;
pub use shards::{META_GROUP, Route, ShardCount, ShardId};
pub use slot::{Slot, hash_tag};
pub use slot_owners::{SlotOwners, slots_after_splits};
pub use start::StartupMode;
pub use topology::{
    ApplyOutcome, CorruptionState, Epoch, MAX_NODES, MAX_SETTING_NAME, MAX_SETTING_VALUE,
    MAX_SETTINGS, MAX_VOTERS, NewNode, ReplicaMove, Replicas, ReplicationFactor, Topology,
    TopologyChange,
};
pub use usage::{Measurement, SplitLimits, Usage, UsageHistory, Usages};
pub use version::ClusterVersion;
