//! Moves replicas and leaderships to where they should be, one step at a time.
//!
//! | file | what |
//! |---|---|
//! | `reconciler.rs` | on the leader of the meta group: finds the next step and orders it |
//! | `usage_watch.rs` | on the leader of the meta group: collects the size and load of shards |
//! | `orders.rs` | on the leader of a shard: carries the step out |
//! | `admin_requests.rs` | what operators ask for: drain, remove, transfer, rebalance, replication factor |
//! | `service.rs` | the parts of a member that give and execute orders |
//!
//! Which step is next is a pure function of `aryavarth-topology`:
//! [`next_step`](aryavarth_topology::next_step).

pub(crate) mod admin_requests;
pub(crate) mod orders;
pub(crate) mod reconciler;
pub(crate) mod service;
mod usage_watch;
