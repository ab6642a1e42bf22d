//! Cluster-wide settings and users. They are one setting of the topology, so they reach each node
//! with it.
//!
//! ```text
//!  CONFIG CLUSTER-SET, ACL CLUSTER-SETUSER ─▶ edit ─▶ meta group ─▶ each node: adopt ─▶ LiveConfig, AclStore
//!  CONFIG SET, ACL on a replicated server ────┘
//! ```
//!
//! | file | what |
//! |---|---|
//! | `edit.rs` | changes the stored entries |
//! | `settings.rs`, `users.rs` | the change of each command |
//! | `revocation.rs` | which logins a change ends |
//! | `peer_port.rs` | which changes need a secret of the cluster |
//! | `adopt.rs` | puts them in force on this node |
//! | `start.rs` | lets clients wait until a restarted node has them |
//! | `compare.rs` | where nodes differ, for `CLUSTER STATUS` |

pub(crate) mod adopt;
pub(crate) mod compare;
pub(crate) mod edit;
pub(crate) mod peer_port;
pub(crate) mod revocation;
pub(crate) mod settings;
pub(crate) mod start;
pub(crate) mod users;

use std::sync::atomic::AtomicBool;

use aryavarth_settings::is_secret;
use aryavarth_topology::Topology;
use aryavarth_topology::reserved::SHARED_SETTING;
use aryavarth_topology::shared::Shared;
use parking_lot::Mutex;

/// The state of a node.
#[derive(Default)]
pub(crate) struct SharedState {
    adopted: Mutex<adopt::Adopted>,
    digest: Mutex<Option<compare::CachedDigest>>,
    /// Serializes the edits of this node, so that they do not force each other to retry.
    editing: Mutex<()>,
    holds_clients: AtomicBool,
    /// Whether the node accepts peers without a secret or a certificate.
    is_peer_port_open: bool,
}

fn stored(topology: &Topology) -> serde_json::Result<Shared> {
    let text = topology.settings().get(SHARED_SETTING);
    text.map_or_else(|| Ok(Shared::default()), |text| serde_json::from_str(text))
}

/// The value of a setting for logs and `CLUSTER STATUS`.
fn redacted<'v>(setting: &str, value: &'v str) -> &'v str {
    if is_secret(setting.as_bytes()) { "(redacted)" } else { value }
}
