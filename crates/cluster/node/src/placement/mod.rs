//! Moves replicas and leaderships towards their desired placement, one step at a time.
//!
//! | file | purpose |
//! |---|---|
//! | `reconciler.rs` | chooses the next step and issues an order for it, on the leader of the meta group |
//! | `usage_watch.rs` | collects the size and load of shards, on the leader of the meta group |
//! | `orders.rs` | executes an order, on the leader of the shard |
//! | `admin_requests.rs` | handles operator requests: drain, remove, transfer, rebalance, replication factor |
//! | `service.rs` | holds the components that issue and execute orders |
//!
//! The next step is computed by a pure function in the topology crate,
//! [`next_step`](aryavarth_topology::next_step).

pub(crate) mod admin_requests;
pub(crate) mod orders;
pub(crate) mod reconciler;
pub(crate) mod service;
mod usage_watch;
