//! Cluster membership: how nodes join a cluster, change their address and leave.
//!
//! | file | purpose |
//! |---|---|
//! | `joining.rs` | sends the join request of a new node |
//! | `waiting.rs` | keeps a node without a cluster waiting until it is admitted, or bootstraps one with `CLUSTER INIT` |
//! | `admission.rs` | admits new nodes and replacements for corrupt nodes, on the leader of the meta group |
//! | `addresses.rs` | decides whether a process at a new address is the node that it claims to be |
//! | `claims.rs` | asks the members to accept this process at a new address, and waits until they do |
//! | `removal.rs` | drains and removes nodes |
//! | `accidental_cluster.rs` | detects a node that bootstrapped a cluster by mistake |
//! | `graceful_stop.rs` | delays shutdown until the other replicas have caught up |

pub(crate) mod accidental_cluster;
pub(crate) mod addresses;
pub(crate) mod admission;
pub(crate) mod claims;
pub(crate) mod graceful_stop;
pub(crate) mod joining;
pub(crate) mod removal;
pub(crate) mod waiting;
