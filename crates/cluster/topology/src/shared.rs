//! Cluster-wide settings and ACL users: how the topology stores them, and how nodes compare their
//! local versions.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// The cluster-wide settings and users, stored as JSON in
/// [`SHARED_SETTING`](crate::reserved::SHARED_SETTING).
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SharedConfig {
    pub settings: BTreeMap<String, SharedConfigEntry<String>>,
    /// Each user's rules in `ACL LIST` format with hashed passwords, or `None` if the user was
    /// deleted.
    pub users: BTreeMap<String, SharedConfigEntry<Option<String>>>,
    /// Allowlist of users that nodes may load from their local files without a cluster-wide entry,
    /// or `None` to allow all. When the list is set, deleted users need no tombstone entry.
    pub own_users: Option<BTreeSet<String>>,
    /// The topology epoch of the last `ACL SAVE`. Each node rewrites its `aclfile` when this
    /// changes.
    pub users_saved: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedConfigEntry<T> {
    pub value: T,
    /// The topology epoch in which the value was set. Nodes reapply an entry whenever its epoch
    /// changes, even if the value is the same, which discards local overrides.
    pub epoch: u64,
    /// If this entry is a user, the epoch in which a user with the same name was last deleted. This
    /// lets a node that missed the deletion close the deleted user's connections.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deleted: Option<u64>,
}

/// The settings and users currently in effect on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ConfigProfile {
    /// The node's values for those settings that can be set cluster-wide.
    pub settings: BTreeMap<String, String>,
    /// A hash of each user's rules. It is derived from passwords, so it must only be shared between
    /// nodes.
    pub users: BTreeMap<String, u64>,
}

/// A set of nodes that have identical settings and users.
#[derive(Clone, Debug)]
pub struct ConfigProfileGroup {
    pub nodes: Vec<u64>,
    pub profile: ConfigProfile,
}

/// The section of `CLUSTER STATUS` that describes settings and users. It contains no secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SharedConfigStatus {
    /// The cluster-wide settings.
    pub settings: BTreeMap<String, String>,
    /// The names of cluster-wide users.
    pub users: Vec<String>,
    pub deleted_users: Vec<String>,
    /// Settings whose values differ between reachable nodes, or from the cluster-wide value.
    pub differing_settings: BTreeMap<String, Vec<ConfigVariant>>,
    /// Users whose rules differ between reachable nodes, or from the cluster-wide rules.
    pub differing_users: BTreeMap<String, Vec<ConfigVariant>>,
}

/// One value of a setting or user that differs across the cluster, and the nodes that have it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigVariant {
    /// The setting's value or, for a user, one of `cluster-wide rules`, `local rules` and `absent`.
    pub value: String,
    pub nodes: Vec<u64>,
}
