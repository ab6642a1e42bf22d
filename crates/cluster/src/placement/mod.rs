//! Moves replicas and leaderships to where they should be, one step at a time.
//!
//! | file | what |
//! |---|---|
//! | `reconciler.rs` | on the leader of the meta group: finds the next step and orders it |
//! | `redundancy.rs` | counts the working copies of shards |
//! | `stalled_copies.rs` | on the leader of the meta group: finds new copies without progress |
//! | `usage_watch.rs` | on the leader of the meta group: collects the size and load of shards |
//! | `orders.rs` | on the leader of a shard: carries the step out |
//!
//! Which step is next is a pure function of `aryavarth-topology`:
//! [`next_step`](aryavarth_topology::next_step).

pub(crate) mod orders;
pub(crate) mod reconciler;
pub(crate) mod redundancy;
pub(crate) mod stalled_copies;
mod usage_watch;
