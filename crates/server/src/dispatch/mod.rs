//! Dispatch: takes a request from a connection to its command, on this node or on another one.
//!
//! ```text
//!  request ─▶ Turn: known? allowed? ─▶ route ─┬─ here ──────▶ run, or queue for EXEC ─▶ reply
//!                                             ├─ elsewhere ─▶ MOVED, or forward to the leader
//!                                             └─ unknown ───▶ retry after a wait
//! ```
//!
//! | module | contents |
//! |---|---|
//! | `evaluate` | checks and runs the requests of a connection |
//! | `permit` | checks whether a request may run, and answers refused ones |
//! | `locked_keys` | checks whether a request waits for a write lock |
//! | `fetch` | repeats a request after another thread has read its records from the disk |
//! | `route` | decides on which node a command runs |
//! | `follower_reads` | reads from a replica that does not lead |
//! | `confirm` | checks after the evaluation whether this node still leads |
//! | `forward` | forwards commands, split by shard if necessary |
//! | `keyspace` | decides whether a command about all keys covers all shards |
//! | `waiters` | runs waiting commands again, such as `BLPOP` |
//! | `node_host` | the server as its node sees it: the trait [`Host`](aryavarth_cluster::Host) |

mod confirm;
mod evaluate;
pub(crate) mod fetch;
mod follower_reads;
mod forward;
mod keyspace;
mod locked_keys;
pub(crate) mod node_host;
mod permit;
mod replicated;
mod route;
mod waiters;

pub(crate) use confirm::has_lost_keys;
pub use evaluate::{Flow, Wait};
