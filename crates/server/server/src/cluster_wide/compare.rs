//! Finds the settings and users that differ between nodes, for `CLUSTER STATUS`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use aryavarth_acl::AclStore;
use aryavarth_node::ClusterHandle;
use aryavarth_settings::{Config, LiveConfig};
use aryavarth_topology::shared::{
    ConfigProfile, ConfigProfileGroup, ConfigVariant, SharedConfig, SharedConfigStatus,
};
use xxhash_rust::xxh3::xxh3_64;

use super::redacted;
use crate::cluster_wide::ClusterWideState;

/// A cached digest of this node's settings and users, with the configuration and ACL generation
/// from which it was computed.
pub(super) struct CachedDigest {
    config: Arc<Config>,
    generation: u64,
    digest: u64,
}

pub(crate) fn local_config_profile(acl: &AclStore, config: &LiveConfig) -> ConfigProfile {
    let config = config.snapshot();
    let settings = config.cluster_wide_values().map(|(name, value)| (name.to_owned(), value));
    let users = acl.all_users().into_iter();
    let users = users.map(|user| {
        (String::from_utf8_lossy(user.name()).into_owned(), xxh3_64(&user.to_acl_line()))
    });
    ConfigProfile { settings: settings.collect(), users: users.collect() }
}

/// Returns the digest of this node's settings and users. It is sent in every heartbeat, so it is
/// cached until they change.
pub(crate) fn config_digest(shared: &ClusterWideState, acl: &AclStore, live: &LiveConfig) -> u64 {
    let config = live.snapshot();
    let generation = acl.generation();
    let mut cached = shared.digest.lock();
    cached.take_if(|it| !Arc::ptr_eq(&it.config, &config) || it.generation != generation);
    let compute = || {
        let digest =
            xxh3_64(&serde_json::to_vec(&local_config_profile(acl, live)).unwrap_or_default());
        CachedDigest { config, generation, digest }
    };
    cached.get_or_insert_with(compute).digest
}

/// Returns the cluster-wide settings and users that this node knows about, along with the settings
/// and users that differ between the nodes in `groups`.
pub(crate) fn cluster_config_status(
    cluster: Option<&ClusterHandle>,
    groups: &[ConfigProfileGroup],
) -> SharedConfigStatus {
    let topology = cluster.and_then(|it| it.views.latest_view().topology.clone());
    let shared = topology.and_then(|topology| super::stored(&topology).ok()).unwrap_or_default();
    let (users, deleted_users) =
        shared.users.keys().cloned().partition(|name| shared.users[name].value.is_some());
    let settings = shared.settings.iter();
    SharedConfigStatus {
        differing_settings: differing_settings(&shared, groups),
        differing_users: differing_users(&shared, groups),
        settings: settings
            .map(|(name, it)| (name.clone(), redacted(name, &it.value).to_owned()))
            .collect(),
        users,
        deleted_users,
    }
}

fn differing_settings(
    shared: &SharedConfig,
    groups: &[ConfigProfileGroup],
) -> BTreeMap<String, Vec<ConfigVariant>> {
    let names: BTreeSet<&String> =
        groups.iter().flat_map(|it| it.profile.settings.keys()).collect();
    let differing = names.into_iter().filter_map(|name| {
        let wanted = shared.settings.get(name).map(|entry| Some(&entry.value));
        let show = |value: Option<&String>| value.map_or("unknown", String::as_str).to_owned();
        Some((name.clone(), variants(groups, wanted, |it| it.settings.get(name), show)?))
    });
    differing.collect()
}

fn differing_users(
    shared: &SharedConfig,
    groups: &[ConfigProfileGroup],
) -> BTreeMap<String, Vec<ConfigVariant>> {
    let names = groups.iter().flat_map(|it| it.profile.users.keys()).chain(shared.users.keys());
    let differing = names.collect::<BTreeSet<_>>().into_iter().filter_map(|name| {
        let line = shared.users.get(name).map(|entry| entry.value.as_ref());
        let wanted = line.map(|line| line.map(|line| xxh3_64(line.as_bytes())));
        let show = |hash: Option<u64>| match hash {
            None => "absent".to_owned(),
            Some(_) if wanted == Some(hash) => "cluster-wide rules".to_owned(),
            Some(_) => "local rules".to_owned(),
        };
        Some((name.clone(), variants(groups, wanted, |it| it.users.get(name).copied(), show)?))
    });
    differing.collect()
}

/// Groups the nodes by their value. Returns `None` if all nodes have the same value and it matches
/// the cluster-wide value, if one is passed in `wanted`.
fn variants<'g, T: Ord>(
    groups: &'g [ConfigProfileGroup],
    wanted: Option<T>,
    value_of: impl Fn(&'g ConfigProfile) -> T,
    show: impl Fn(T) -> String,
) -> Option<Vec<ConfigVariant>> {
    let mut by_value: BTreeMap<T, BTreeSet<u64>> = BTreeMap::new();
    for group in groups {
        by_value.entry(value_of(&group.profile)).or_default().extend(&group.nodes);
    }
    let expected = wanted.as_ref().or(by_value.keys().next());
    if by_value.keys().all(|value| Some(value) == expected) {
        return None;
    }
    let variant =
        |(value, nodes)| ConfigVariant { value: show(value), nodes: Vec::from_iter(nodes) };
    let mut variants: Vec<ConfigVariant> = by_value.into_iter().map(variant).collect();
    // Sort by node, because ordering by hash would make the output depend on passwords.
    variants.sort_by(|one, other| one.nodes.cmp(&other.nodes));
    Some(variants)
}
