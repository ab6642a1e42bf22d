//! Applies a topology's cluster-wide settings and users to this node.
//!
//! # Invariant
//! - Only entries that have changed are applied, so a local override lasts until the corresponding
//!   cluster-wide entry changes.

use std::collections::BTreeMap;

use aryavarth_acl::{AclStore, ClusterUserUpdate, UserSaveScope};
use aryavarth_connections::clients::{Clients, ConnectionOrigin};
use aryavarth_connections::net::{WorkerMessage, Workers};
use aryavarth_settings::{LiveConfig, Switch};
use aryavarth_topology::shared::{SharedConfig, SharedConfigEntry};
use aryavarth_topology::{Epoch, Topology};

use super::{peer_port, redacted};
use crate::server::Server;

#[derive(Default)]
pub(super) struct AppliedClusterConfig {
    /// The epoch of the last topology applied, or `None` before the first.
    epoch: Option<Epoch>,
    shared: SharedConfig,
    /// The local values that cluster-wide settings have overridden, which are restored if those
    /// settings are removed.
    own_values: BTreeMap<String, String>,
}

/// Applies the cluster-wide settings and users in `topology`. Called for each new topology before
/// it becomes visible to clients.
pub(crate) fn apply_cluster_config(server: &Server, topology: &Topology) {
    let mut adopted = server.shared.adopted.lock();
    if adopted.epoch >= Some(topology.epoch()) {
        return;
    }
    let is_first = adopted.epoch.replace(topology.epoch()).is_none();
    let Ok(new) = super::stored(topology) else {
        // Do not log the parse error, because it could contain a password digest.
        return tracing::error!("cluster-wide settings unreadable: the old ones stay in use");
    };
    if server.config.snapshot().cluster_wide_settings == Switch::Yes {
        adopt_settings(server, &mut adopted, &new);
    }
    let old = &adopted.shared;
    if (&old.users, &old.own_users) != (&new.users, &new.own_users) {
        adopt_users(&server.acl, &server.config, old, &new);
        let default = server.acl.default_login();
        if let Err(why) = peer_port::check_cluster_wide_user(&server.shared, default.cached_user())
        {
            server.shutdown_with_error(why);
        }
        server.workers.all().iter().for_each(|worker| worker.send(WorkerMessage::CheckLogins));
        if is_first {
            close_early_clients(&server.clients, &server.workers);
            server.warn_about_overridden_users();
        }
    }
    // Do not rewrite the ACL file for the first topology after startup. That topology predates the
    // restart, and the file may have been edited since.
    if !is_first
        && new.users_saved > old.users_saved
        && let Some(path) = &server.config.snapshot().aclfile
        && let Err(error) = server.acl.save(path, UserSaveScope::InForce)
    {
        tracing::warn!(%error, "cannot save users");
    }
    adopted.shared = new;
}

fn adopt_settings(server: &Server, adopted: &mut AppliedClusterConfig, new: &SharedConfig) {
    let before = server.config.snapshot();
    let removed = adopted.own_values.iter().filter(|(name, _)| !new.settings.contains_key(*name));
    let changed = new.settings.iter().filter(|it| adopted.shared.settings.get(it.0) != Some(it.1));
    let values = removed.chain(changed.map(|(name, entry)| (name, &entry.value)));
    let values: Vec<_> = values.map(|(name, value)| (name.clone(), value.clone())).collect();
    let pairs: Vec<_> = values.iter().map(|it| (it.0.as_bytes(), it.1.as_bytes())).collect();
    let set =
        |pairs: &[_]| server.config.apply_cluster_settings(pairs, |it| server.reconfigure(it));
    // Apply all settings atomically if possible. Otherwise a new `maxmemory` limit could cause keys
    // to be evicted under the old eviction policy.
    let are_set = pairs.is_empty() || set(&pairs).is_ok();
    for ((setting, value), pair) in values.iter().zip(&pairs) {
        let value = redacted(setting, value);
        if !are_set && let Err(error) = set(&[*pair]) {
            tracing::warn!(setting, value, %error, "setting not applied");
        } else if new.settings.contains_key(setting) {
            tracing::info!(setting, value, "cluster-wide setting applied");
            adopted
                .own_values
                .entry(setting.clone())
                .or_insert_with(|| before.display_value(setting));
        } else {
            tracing::info!(setting, value, "cluster-wide setting removed");
        }
    }
    adopted.own_values.retain(|setting, _| new.settings.contains_key(setting));
}

fn adopt_users(acl: &AclStore, config: &LiveConfig, old: &SharedConfig, new: &SharedConfig) {
    let update = |name: &str, entry: &SharedConfigEntry<Option<String>>| {
        let old = old.users.get(name);
        if old == Some(entry) {
            return ClusterUserUpdate::Unchanged;
        }
        let Some(line) = &entry.value else { return ClusterUserUpdate::Deleted };
        match acl.parse_cluster_user(name, line) {
            Ok(user) if entry.deleted > old.and_then(|old| old.deleted) => {
                ClusterUserUpdate::Recreated(user)
            }
            Ok(user) => ClusterUserUpdate::Changed(user),
            // A newer release may have stored rules that this one cannot parse. Lock the user out,
            // because keeping the old rules could grant too much.
            Err(_) => {
                tracing::error!(
                    user = name,
                    "cannot parse the rules of a cluster-wide user: the user is locked out"
                );
                ClusterUserUpdate::Deleted
            }
        }
    };
    let entries = new.users.iter().map(|(name, entry)| (name.as_bytes(), update(name, entry)));
    // Disabling `cluster-wide-settings` lets an operator recover from a lockout, because the node
    // then accepts users added to its own ACL file.
    let obeys = config.snapshot().cluster_wide_settings == Switch::Yes;
    acl.set_cluster_users(entries.collect(), new.own_users.clone().filter(|_| obeys));
}

/// Closes the connections opened before the node joined the cluster, whose logins were only checked
/// against its local users.
fn close_early_clients(clients: &Clients, workers: &Workers) {
    for client in clients.all() {
        if matches!(client.origin(), ConnectionOrigin::Network { .. } | ConnectionOrigin::File(_)) {
            workers.kill_client(&client);
        }
    }
}
