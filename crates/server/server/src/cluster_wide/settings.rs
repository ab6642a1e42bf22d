//! Implements the commands that change cluster-wide settings.

use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_settings::{Assignments, ConfigChanges, LiveConfig, SetError};
use aryavarth_topology::shared::{SharedConfig, SharedConfigEntry};

use super::edit::{ChangeAuthor, update_cluster_config};
use super::{peer_port, users};
use crate::cluster_wide::ClusterWideState;
use crate::server::Server;
use crate::server::reconfigure::raise_open_file_limit;

/// Implements `CONFIG CLUSTER-SET`. Every node reapplies each value, even if it is unchanged.
pub(crate) fn set(
    server: &Server,
    author: &ChangeAuthor,
    values: &[(&str, String)],
) -> CommandResult {
    check_protections(&server.config, &server.shared, values)?;
    update_cluster_config(server, author, |shared, epoch| {
        values.iter().for_each(|(name, value)| put(shared, epoch, name, value));
        Ok(())
    })
}

/// Removes the named cluster-wide settings, and returns how many of them existed.
pub(crate) fn unset(
    server: &Server,
    author: &ChangeAuthor,
    names: &[&str],
) -> Result<usize, CommandError> {
    update_cluster_config(server, author, |shared, _| {
        Ok(names.iter().filter_map(|name| shared.settings.remove(*name)).count())
    })
}

/// Implements `CONFIG SET` on a replicated server, applying either all values or none.
pub(crate) fn apply_config_set(
    server: &Server,
    author: &ChangeAuthor,
    values: &Assignments,
) -> CommandResult {
    check_max_clients(&server.config, &values.shared)?;
    check_protections(&server.config, &server.shared, &values.shared)?;
    // Apply the local values first, because they can be rolled back and the cluster-wide values may
    // depend on them.
    let before = set_local(server, &values.local)?.before;
    if let Err(error) =
        update_cluster_config(server, author, |shared, epoch| edit(server, shared, epoch, values))
    {
        let old: Vec<_> =
            values.local.iter().map(|(name, _)| (*name, before.display_value(name))).collect();
        if let Err(error) = set_local(server, &old) {
            tracing::warn!(%error, "failed to roll back the settings of a failed CONFIG SET on this node");
        }
        return Err(error);
    }
    if let Some(password) = &values.password {
        // The new password is already in effect. It is stored in the configuration only so that
        // `CONFIG GET` and `CONFIG REWRITE` see it.
        server.config.set(&[(b"requirepass", password.as_bytes())], |_| Ok(()))?;
    }
    Ok(())
}

fn edit(
    server: &Server,
    shared: &mut SharedConfig,
    epoch: u64,
    values: &Assignments,
) -> CommandResult {
    let config = server.config.snapshot();
    for (name, value) in &values.shared {
        // Skip unchanged values, because some client libraries set the same value on every new
        // connection.
        let is_stored = shared.settings.get(*name).is_some_and(|entry| entry.value == *value);
        if !is_stored || config.display_value(name) != *value {
            put(shared, epoch, name, value);
        }
    }
    let Some(password) = &values.password else { return Ok(()) };
    let rule = if password.is_empty() { "nopass".to_owned() } else { format!(">{password}") };
    users::apply_rules(server, shared, epoch, "default", &["resetpass", &rule])
}

fn put(shared: &mut SharedConfig, epoch: u64, name: &str, value: &str) {
    shared
        .settings
        .insert(name.into(), SharedConfigEntry { value: value.into(), epoch, deleted: None });
}

/// Rejects security settings that could be bypassed through an unauthenticated peer port.
fn check_protections(
    config: &LiveConfig,
    shared: &ClusterWideState,
    values: &[(&str, String)],
) -> Result<(), SetError> {
    let checked = values
        .iter()
        .try_for_each(|it| peer_port::check_peer_port_allows_setting(config, shared, it.0, &it.1));
    checked.map_err(|it| SetError::Failed { name: it.setting.to_owned(), why: it.why })
}

/// Rejects a new `maxclients` value if this node cannot raise its open file limit far enough to
/// support it.
fn check_max_clients(config: &LiveConfig, values: &[(&str, String)]) -> Result<(), SetError> {
    let wanted = values.iter().find(|(name, _)| *name == "maxclients");
    let Some(wanted) = wanted.and_then(|(_, value)| value.parse().ok()) else { return Ok(()) };
    raise_open_file_limit(&config.snapshot(), wanted)
        .map_err(|it| SetError::Failed { name: it.setting.to_owned(), why: it.why })
}

fn set_local(server: &Server, values: &[(&str, String)]) -> Result<ConfigChanges, SetError> {
    let pairs: Vec<_> = values.iter().map(|it| (it.0.as_bytes(), it.1.as_bytes())).collect();
    server.config.set(&pairs, |changes| server.reconfigure(changes))
}
