//! Changes the cluster-wide settings and users in the log of the meta group. Blocks, so it runs in
//! jobs.

use std::sync::Arc;

use aryavarth_topology::Topology;
use aryavarth_topology::reserved::SHARED_SETTING;
use aryavarth_topology::shared::{Entry, Shared};

use crate::acl::{Basis, DeleteDefaultError};
use crate::error::{CommandError, CommandResult};
use crate::server::{Server, topology_settings};

/// Maximum size of all entries as JSON. Each change of the topology sends them to all nodes.
const MAX_BYTES: usize = 128 << 10;
/// How often a change is tried while other changes come first.
const ATTEMPTS: usize = 8;

const NO_CLUSTER: CommandError = CommandError::text(
    "ERR This server belongs to no cluster: use CONFIG SET, ACL SETUSER or ACL DELUSER",
);
const UNREADABLE: CommandError =
    CommandError::text("ERR The cluster-wide settings are unreadable: upgrade this node");
const TOO_LARGE: CommandError = CommandError::text(
    "ERR Cluster-wide settings and users have at most 128 KiB: remove some with ACL CLUSTER-UNSETUSER",
);
const NO_TEXT: CommandError =
    CommandError::text("ERR The name and the rules of a cluster-wide user must be UTF-8");
const AMBIGUOUS: CommandError =
    CommandError::text("ERR These rules cannot be stored: their line in ACL LIST is ambiguous");

pub(crate) fn set_settings(server: &Server, values: &[(&str, String)]) -> CommandResult {
    update(server, |shared, epoch| {
        for (name, value) in values {
            shared
                .settings
                .insert((*name).to_owned(), Entry { value: value.clone(), epoch, deleted: None });
        }
        Ok(())
    })
}

/// Returns the number of settings that were cluster-wide.
pub(crate) fn unset_settings(server: &Server, names: &[&str]) -> Result<usize, CommandError> {
    update(server, |shared, _| {
        Ok(names.iter().filter_map(|name| shared.settings.remove(*name)).count())
    })
}

/// Applies rules to the cluster-wide user, or else to this node's user of that name.
pub(crate) fn set_user(server: &Server, name: &str, rules: &[Vec<u8>]) -> CommandResult {
    let acl = &server.acl;
    update(server, |shared, epoch| {
        let basis = match shared.users.get(name).map(|entry| &entry.value) {
            Some(Some(line)) => {
                Basis::Existing(Arc::new(acl.parse_shared(name, line).map_err(|_| UNREADABLE)?))
            }
            Some(None) => Basis::New,
            None => acl.get(name.as_bytes()).map_or(Basis::New, Basis::Existing),
        };
        let user = acl.draft(name.as_bytes(), basis, rules).map_err(CommandError::because)?;
        let line = text(&user.line())?;
        if !acl.parse_shared(name, &line).is_ok_and(|read| read.line() == line.as_bytes()) {
            return Err(AMBIGUOUS);
        }
        let deleted = shared.users.get(name).and_then(|old| old.deleted);
        shared.users.insert(name.to_owned(), Entry { value: Some(line), epoch, deleted });
        Ok(())
    })
}

/// Records the deletion even of unknown users, as another node may have them. Returns the number of
/// users that the cluster or this node had.
pub(crate) fn delete_users(server: &Server, names: &[String]) -> Result<usize, CommandError> {
    if names.iter().any(|name| name == "default") {
        return Err(CommandError::because(DeleteDefaultError));
    }
    update(server, |shared, epoch| {
        let existed = |name: &&String| {
            let is_local = server.acl.get(name.as_bytes()).is_some();
            let entry = Entry { value: None, epoch, deleted: Some(epoch) };
            let old = shared.users.insert((*name).clone(), entry);
            old.map_or(is_local, |old| old.value.is_some())
        };
        Ok(names.iter().filter(existed).count())
    })
}

/// Returns the number of names that had an entry.
pub(crate) fn unset_users(server: &Server, names: &[String]) -> Result<usize, CommandError> {
    update(server, |shared, _| {
        Ok(names.iter().filter_map(|name| shared.users.remove(name)).count())
    })
}

pub(crate) fn text(bytes: &[u8]) -> Result<String, CommandError> {
    String::from_utf8(bytes.to_vec()).map_err(|_| NO_TEXT)
}

/// Stores the result of `edit`, which gets the entries and the epoch for new ones. Runs it again if
/// another change came first.
fn update<T>(
    server: &Server,
    edit: impl Fn(&mut Shared, u64) -> Result<T, CommandError>,
) -> Result<T, CommandError> {
    let cluster = server.cluster.as_ref().ok_or(NO_CLUSTER)?;
    let node = cluster.node.get().ok_or(NO_CLUSTER)?;
    let mut attempt = 1;
    loop {
        // An edit that changes nothing in an old topology would be lost.
        let topology = node.newest_topology().map_err(CommandError::of_node)?;
        let old = topology.settings().get(SHARED_SETTING).cloned();
        let (new, outcome) = edited(&topology, &edit)?;
        let Err(error) =
            topology_settings::replace(cluster, SHARED_SETTING, old, Some(new.clone()))
        else {
            return Ok(outcome);
        };
        let now = node.newest_topology().map_err(CommandError::of_node)?;
        match now.settings().get(SHARED_SETTING) {
            // The change was stored, and its answer was lost.
            Some(stored) if *stored == new => return Ok(outcome),
            stored if stored == topology.settings().get(SHARED_SETTING) => return Err(error),
            _ if attempt == ATTEMPTS => return Err(error),
            _ => attempt += 1,
        }
    }
}

/// The entries of a topology after an edit, as JSON.
fn edited<T>(
    topology: &Topology,
    edit: impl Fn(&mut Shared, u64) -> Result<T, CommandError>,
) -> Result<(String, T), CommandError> {
    let mut shared = super::stored(topology).map_err(|_| UNREADABLE)?;
    let outcome = edit(&mut shared, topology.epoch().0)?;
    let new = serde_json::to_string(&shared).map_err(CommandError::because)?;
    if new.len() > MAX_BYTES { Err(TOO_LARGE) } else { Ok((new, outcome)) }
}
