//! Request dispatch, which takes a request from a connection to its command handler on this node or
//! another.
//!
//! | module | contents |
//! |---|---|
//! | `evaluate` | the stages of a request, in order; start reading here |
//! | `admit`, `route`, `lock`, `execute`, `reply` | one stage each |
//! | `wait` | what a connection waits for, and what wakes it |
//! | `permit` | checks whether a request may run, and replies to rejected ones |
//! | `locked_keys` | checks whether a request must wait for a write lock |
//! | `fetch` | retries a request after another thread has read its records from disk |
//! | `follower_reads` | serves reads from a follower replica |
//! | `confirm` | verifies after execution that this node is still the leader |
//! | `forward` | forwards commands, splitting them by shard if necessary |
//! | `keyspace` | decides whether a whole-keyspace command covers all shards |
//! | `waiters` | reruns blocked commands such as `BLPOP` |
//! | `node_host` | implements [`Host`](aryavarth_node::Host), the cluster node's interface to the server |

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

pub(crate) use confirm::has_lost_shard_leadership;
pub use evaluate::ConnectionAction;
pub use wait::WaitCondition;
