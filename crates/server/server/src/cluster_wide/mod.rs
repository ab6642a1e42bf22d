//! Settings and ACL users that apply to every node of a cluster.
//!
//! They are stored together as a single topology setting. A change is committed through the meta
//! group's Raft log, and each node applies it on receiving the new topology:
//!
//! ```text
//!  CONFIG CLUSTER-SET, ACL CLUSTER-SETUSER ─▶ edit ─▶ meta group ─▶ each node: adopt ─▶ LiveConfig, AclStore
//!  CONFIG SET, ACL on a replicated server ────┘
//! ```
//!
//! | file | purpose |
//! |---|---|
//! | `edit.rs` | commits changes to the stored entries |
//! | `settings.rs`, `users.rs` | implement the change that each command makes |
//! | `revocation.rs` | decides which logins a change revokes |
//! | `peer_port.rs` | rejects changes that are unsafe without a cluster secret |
//! | `adopt.rs` | applies the entries on this node |
//! | `start.rs` | delays clients until a restarted node has the current entries |
//! | `compare.rs` | finds differences between nodes, for `CLUSTER STATUS` |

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
use aryavarth_topology::shared::SharedConfig;
use parking_lot::Mutex;

/// This node's state for applying and editing cluster-wide settings and users.
#[derive(Default)]
pub(crate) struct ClusterWideState {
    adopted: Mutex<adopt::AppliedClusterConfig>,
    digest: Mutex<Option<compare::CachedDigest>>,
    /// Ensures that this node makes only one change to the cluster-wide configuration at a time.
    /// Concurrent changes would conflict and have to be retried.
    editing: Mutex<()>,
    holds_clients: AtomicBool,
    /// Whether the node accepts peers without a secret or a certificate.
    is_peer_port_open: bool,
}

fn stored(topology: &Topology) -> serde_json::Result<SharedConfig> {
    let text = topology.settings().get(SHARED_SETTING);
    text.map_or_else(|| Ok(SharedConfig::default()), |text| serde_json::from_str(text))
}

/// Returns a setting's value for display in logs and `CLUSTER STATUS`, redacting it if it is a
/// secret.
fn redacted<'v>(setting: &str, value: &'v str) -> &'v str {
    if is_secret(setting.as_bytes()) { "(redacted)" } else { value }
}
