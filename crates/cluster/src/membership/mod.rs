//! How nodes come to belong to a cluster, and how they leave it.
//!
//! | file | what |
//! |---|---|
//! | `founding.rs` | the first node founds the cluster |
//! | `joining.rs` | a new node asks to be admitted |
//! | `waiting.rs` | a node without a cluster waits until it is admitted, or may found one by `CLUSTER INIT` |
//! | `admission.rs` | the leader of the meta group admits new nodes, and nodes that replace a corrupt one |
//! | `removal.rs` | draining and removing nodes |
//! | `admin_requests.rs` | what operators ask for: drain, remove, transfer, rebalance, replication factor |
//! | `identity_file.rs` | `cluster.toml`: which node a directory belongs to |
//! | `saved_topology.rs` | `cluster.topology`: where the other nodes were last |
//! | `moved_nodes.rs` | finds the other nodes again if all have moved |
//! | `accidental_cluster.rs` | detects a node that founded a cluster by mistake |

pub(crate) mod accidental_cluster;
pub(crate) mod admin_requests;
pub(crate) mod admission;
pub(crate) mod founding;
pub(crate) mod identity_file;
pub(crate) mod joining;
pub(crate) mod moved_nodes;
pub(crate) mod removal;
pub(crate) mod saved_topology;
pub(crate) mod waiting;
