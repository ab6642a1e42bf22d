//! The changes of cluster-wide settings that commands make.

use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_settings::{Assignments, Changes, LiveConfig, SetError};
use aryavarth_topology::shared::{Entry, Shared};

use super::edit::{Author, update};
use super::{peer_port, users};
use crate::cluster_wide::SharedState;
use crate::server::Server;
use crate::server::reconfigure::room_for_clients;

/// `CONFIG CLUSTER-SET`. Nodes apply each value again, even if it is the same.
pub(crate) fn set(server: &Server, author: &Author, values: &[(&str, String)]) -> CommandResult {
    check_protections(&server.config, &server.shared, values)?;
    update(server, author, |shared, epoch| {
        values.iter().for_each(|(name, value)| put(shared, epoch, name, value));
        Ok(())
    })
}

/// Returns the number of settings that were cluster-wide.
pub(crate) fn unset(
    server: &Server,
    author: &Author,
    names: &[&str],
) -> Result<usize, CommandError> {
    update(server, author, |shared, _| {
        Ok(names.iter().filter_map(|name| shared.settings.remove(*name)).count())
    })
}

/// `CONFIG SET` on a replicated server: all values, or none.
pub(crate) fn assign(server: &Server, author: &Author, values: &Assignments) -> CommandResult {
    check_max_clients(&server.config, &values.shared)?;
    check_protections(&server.config, &server.shared, &values.shared)?;
    // First, as these can be undone, and shared values may need them.
    let before = set_local(server, &values.local)?.before;
    if let Err(error) = update(server, author, |shared, epoch| edit(server, shared, epoch, values))
    {
        let old: Vec<_> =
            values.local.iter().map(|(name, _)| (*name, before.shown(name))).collect();
        if let Err(error) = set_local(server, &old) {
            tracing::warn!(%error, "failed to roll back the settings of a failed CONFIG SET on this node");
        }
        return Err(error);
    }
    if let Some(password) = &values.password {
        // The new password is in force. Only `CONFIG GET` and `CONFIG REWRITE` need this copy.
        server.config.set(&[(b"requirepass", password.as_bytes())], |_| Ok(()))?;
    }
    Ok(())
}

fn edit(server: &Server, shared: &mut Shared, epoch: u64, values: &Assignments) -> CommandResult {
    let config = server.config.current();
    for (name, value) in &values.shared {
        // Some libraries set the same value with each new connection.
        let is_stored = shared.settings.get(*name).is_some_and(|entry| entry.value == *value);
        if !is_stored || config.shown(name) != *value {
            put(shared, epoch, name, value);
        }
    }
    let Some(password) = &values.password else { return Ok(()) };
    let rule = if password.is_empty() { "nopass".to_owned() } else { format!(">{password}") };
    users::apply_rules(server, shared, epoch, "default", &["resetpass", &rule])
}

fn put(shared: &mut Shared, epoch: u64, name: &str, value: &str) {
    shared.settings.insert(name.into(), Entry { value: value.into(), epoch, deleted: None });
}

/// Refuses a protection that the peer port would bypass.
fn check_protections(
    config: &LiveConfig,
    shared: &SharedState,
    values: &[(&str, String)],
) -> Result<(), SetError> {
    let checked =
        values.iter().try_for_each(|it| peer_port::check_setting(config, shared, it.0, &it.1));
    checked.map_err(|it| SetError::Failed { name: it.setting.to_owned(), why: it.why })
}

/// Refuses a `maxclients` that this node cannot apply.
fn check_max_clients(config: &LiveConfig, values: &[(&str, String)]) -> Result<(), SetError> {
    let wanted = values.iter().find(|(name, _)| *name == "maxclients");
    let Some(wanted) = wanted.and_then(|(_, value)| value.parse().ok()) else { return Ok(()) };
    room_for_clients(&config.current(), wanted)
        .map_err(|it| SetError::Failed { name: it.setting.to_owned(), why: it.why })
}

fn set_local(server: &Server, values: &[(&str, String)]) -> Result<Changes, SetError> {
    let pairs: Vec<_> = values.iter().map(|it| (it.0.as_bytes(), it.1.as_bytes())).collect();
    server.config.set(&pairs, |changes| server.reconfigure(changes))
}
