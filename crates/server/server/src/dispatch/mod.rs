//! Dispatch: takes a request from a connection to its command, on this node or on another one.
//!
//! | module | contents |
//! |---|---|
//! | `evaluate` | the stages of a request, in order: read it first |
//! | `admit`, `route`, `lock`, `execute`, `reply` | one stage each |
//! | `wait` | what a connection waits for, and what wakes it |
//! | `permit` | checks whether a request may run, and answers refused ones |
//! | `locked_keys` | checks whether a request waits for a write lock |
//! | `fetch` | repeats a request after another thread has read its records from the disk |
//! | `follower_reads` | reads from a replica that does not lead |
//! | `confirm` | checks after the evaluation whether this node still leads |
//! | `forward` | forwards commands, split by shard if necessary |
//! | `keyspace` | decides whether a command about all keys covers all shards |
//! | `waiters` | runs waiting commands again, such as `BLPOP` |
//! | `node_host` | the server as its node sees it: the trait [`Host`](aryavarth_node::Host) |

mod admit;
mod confirm;
mod evaluate;
mod execute;
pub(crate) mod fetch;
mod follower_reads;
mod forward;
mod keyspace;
mod lock;
mod locked_keys;
pub(crate) mod node_host;
mod permit;
mod replacing;
mod replicated;
mod reply;
mod route;
mod wait;
mod waiters;

pub(crate) use confirm::has_lost_shard;
pub use evaluate::ConnectionFlow;
pub use wait::Wait;
