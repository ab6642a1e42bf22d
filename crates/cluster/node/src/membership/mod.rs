//! How nodes come to belong to a cluster, and how they leave it.
//!
//! | file | what |
//! |---|---|
//! | `joining.rs` | a new node asks to be admitted |
//! | `waiting.rs` | a node without a cluster waits until it is admitted, or may found one by `CLUSTER INIT` |
//! | `admission.rs` | the leader of the meta group admits new nodes, and nodes that replace a corrupt one |
//! | `addresses.rs` | a member decides whether a process at a new address is the node that it claims to be |
//! | `claims.rs` | a process at a new address asks the members to accept it, and waits until they do |
//! | `removal.rs` | draining and removing nodes |
//! | `accidental_cluster.rs` | detects a node that founded a cluster by mistake |
//! | `graceful_stop.rs` | a node that is asked to stop waits for the copies that must replace it |

pub(crate) mod accidental_cluster;
pub(crate) mod addresses;
pub(crate) mod admission;
pub(crate) mod claims;
pub(crate) mod graceful_stop;
pub(crate) mod joining;
pub(crate) mod removal;
pub(crate) mod waiting;
