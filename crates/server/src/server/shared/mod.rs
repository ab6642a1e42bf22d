//! Cluster-wide settings and users. They are one setting of the topology, so they reach each node
//! with it.
//!
//! ```text
//!  CONFIG CLUSTER-SET, ACL CLUSTER-SETUSER ─▶ edit ─▶ meta group ─▶ each node: adopt ─▶ LiveConfig, AclStore
//! ```
//!
//! | file | what |
//! |---|---|
//! | `edit.rs` | changes the stored entries |
//! | `adopt.rs` | puts them in force on this node |
//! | `start.rs` | lets clients wait until a restarted node has them |
//! | `compare.rs` | where nodes differ, for `CLUSTER STATUS` |

pub(crate) mod adopt;
pub(crate) mod compare;
pub(crate) mod edit;
pub(crate) mod start;

use std::sync::atomic::AtomicBool;

use aryavarth_topology::Topology;
use aryavarth_topology::reserved::SHARED_SETTING;
use aryavarth_topology::shared::Shared;
use parking_lot::Mutex;

/// The state of a node.
#[derive(Default)]
pub(crate) struct SharedState {
    adopted: Mutex<adopt::Adopted>,
    digest: Mutex<Option<compare::CachedDigest>>,
    holds_clients: AtomicBool,
}

fn stored(topology: &Topology) -> serde_json::Result<Shared> {
    let text = topology.settings().get(SHARED_SETTING);
    text.map_or_else(|| Ok(Shared::default()), |text| serde_json::from_str(text))
}
