//! The cluster-wide settings and users, as the topology stores them and as nodes compare them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// The value of [`SHARED_SETTING`](crate::reserved::SHARED_SETTING), as JSON.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Shared {
    pub settings: BTreeMap<String, Entry<String>>,
    /// The line of each user as in `ACL LIST`, with digests of passwords; `None` for a deleted user.
    pub users: BTreeMap<String, Entry<Option<String>>>,
    /// The only users without an entry that nodes may take from their own files; `None` for all.
    /// With this list, a deleted user needs no entry.
    pub own_users: Option<BTreeSet<String>>,
    /// The epoch of the last `ACL SAVE`. A node writes its `aclfile` when this changes.
    pub users_saved: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry<T> {
    pub value: T,
    /// The epoch of the topology in which the value was set. Nodes apply an entry again if only its
    /// epoch has changed, which ends their local changes.
    pub epoch: u64,
    /// For a user: the epoch in which this name was last deleted. A node that has missed the
    /// deletion closes the connections of the earlier user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deleted: Option<u64>,
}

/// The settings and users that are in force on a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Profile {
    /// Only settings that can be cluster-wide.
    pub settings: BTreeMap<String, String>,
    /// A hash of each user's rules. It depends on passwords, so only nodes may see it.
    pub users: BTreeMap<String, u64>,
}

/// Nodes with the same profile.
#[derive(Clone, Debug)]
pub struct ProfileGroup {
    pub nodes: Vec<u64>,
    pub profile: Profile,
}

/// The part of `CLUSTER STATUS` about settings and users. It has no secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SharedStatus {
    /// The cluster-wide settings.
    pub settings: BTreeMap<String, String>,
    /// The names of cluster-wide users.
    pub users: Vec<String>,
    pub deleted_users: Vec<String>,
    /// Settings in which reachable nodes differ from each other or from the cluster-wide value.
    pub differing_settings: BTreeMap<String, Vec<Variant>>,
    /// The same for users.
    pub differing_users: BTreeMap<String, Vec<Variant>>,
}

/// Nodes that agree on a setting or a user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Variant {
    /// The value of a setting. For a user: `cluster-wide rules`, `local rules` or `absent`.
    pub value: String,
    pub nodes: Vec<u64>,
}
