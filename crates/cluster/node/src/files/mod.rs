//! The metadata files that a node keeps next to its store.
//!
//! | file | what |
//! |---|---|
//! | `identity_file.rs` | `cluster.toml`: records which node a directory belongs to |
//! | `saved_topology.rs` | `cluster.topology`: the last known addresses of the other nodes |
//! | `unfinished_fork.rs` | `cluster.fork`: keeps a node from starting while its directory is being forked |
//! | `version_file.rs` | `cluster.version`: keeps older releases from opening a directory |

pub(crate) mod identity_file;
pub(crate) mod saved_topology;
pub(crate) mod unfinished_fork;
pub(crate) mod version_file;
