//! Puts the cluster-wide settings and users of a topology in force on this node.
//!
//! # Invariant
//! - Only entries that have changed are applied. So a local change lasts until its entry changes.

use std::collections::BTreeMap;

use aryavarth_topology::shared::Shared;
use aryavarth_topology::{Epoch, Topology};

use crate::clients::Origin;
use crate::config::Switch;
use crate::server::Server;

#[derive(Default)]
pub(super) struct Adopted {
    /// `None` before the first topology.
    epoch: Option<Epoch>,
    shared: Shared,
    /// The values that cluster-wide settings have replaced.
    own_values: BTreeMap<String, String>,
}

/// Called with each topology that the node gets, before clients see it.
pub(crate) fn adopt(server: &Server, topology: &Topology) {
    let mut adopted = server.shared.adopted.lock();
    if adopted.epoch >= Some(topology.epoch()) {
        return;
    }
    let is_first = adopted.epoch.replace(topology.epoch()).is_none();
    let Ok(new) = super::stored(topology) else {
        // The error could quote the digest of a password.
        return tracing::error!("cluster-wide settings unreadable: the old ones stay in use");
    };
    if server.config.current().cluster_wide_settings == Switch::Yes {
        adopt_settings(server, &mut adopted, &new);
    }
    if adopted.shared.users != new.users {
        adopt_users(server, &adopted.shared, &new);
        server.close_orphans(None);
        if is_first {
            close_early_clients(server);
        }
    }
    adopted.shared = new;
}

fn adopt_settings(server: &Server, adopted: &mut Adopted, new: &Shared) {
    let set = |setting: &str, value: &str| {
        let before = server.config.set_shared(setting, value, |it| server.reconfigure(it));
        before.inspect_err(|error| tracing::warn!(setting, value, %error, "setting not applied"))
    };
    adopted.own_values.retain(|setting, own| {
        let stays = new.settings.contains_key(setting);
        if !stays && set(setting, own).is_ok() {
            tracing::info!(setting, value = own.as_str(), "cluster-wide setting removed");
        }
        stays
    });
    for (setting, entry) in &new.settings {
        if adopted.shared.settings.get(setting) != Some(entry)
            && let Ok(before) = set(setting, &entry.value)
        {
            tracing::info!(setting, value = entry.value, "cluster-wide setting applied");
            adopted.own_values.entry(setting.clone()).or_insert(before);
        }
    }
}

fn adopt_users(server: &Server, old: &Shared, new: &Shared) {
    for name in old.users.keys().filter(|name| !new.users.contains_key(*name)) {
        server.acl.unset_shared(name.as_bytes());
    }
    let changed = new.users.iter().filter(|(name, entry)| old.users.get(*name) != Some(entry));
    for (name, entry) in changed {
        if entry.deleted > old.users.get(name).and_then(|old| old.deleted) {
            server.acl.set_shared(name.as_bytes(), None);
            server.close_orphans(None);
        }
        let parsed = entry.value.as_ref().map(|line| server.acl.parse_shared(name, line));
        // A newer release may have stored rules that this one does not know. Older rules could
        // grant too much.
        if matches!(parsed, Some(Err(_))) {
            tracing::error!(user = name, "rules of a cluster-wide user unknown: user locked out");
        }
        server.acl.set_shared(name.as_bytes(), parsed.and_then(Result::ok));
    }
}

/// Closes connections from before the node joined. Their logins were checked against its own users.
fn close_early_clients(server: &Server) {
    for client in server.clients.all() {
        if matches!(client.origin, Origin::Network { .. } | Origin::File(_)) {
            server.kill(&client);
        }
    }
}
