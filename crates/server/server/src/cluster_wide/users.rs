//! Implements the commands that change cluster-wide users.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use aryavarth_acl::{AclStore, DeleteDefaultUserError, FileError, User, UserUpdateBase};
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_topology::shared::{SharedConfig, SharedConfigEntry};

use super::edit::{ChangeAuthor, UNREADABLE, update_cluster_config};
use super::peer_port;
use crate::server::Server;

const NO_TEXT: CommandError =
    CommandError::text("ERR The name and the rules of a cluster-wide user must be UTF-8");
pub(crate) const AMBIGUOUS: CommandError =
    CommandError::text("ERR These rules cannot be stored: their line in ACL LIST is ambiguous");

pub(crate) fn set(
    server: &Server,
    author: &ChangeAuthor,
    name: &str,
    rules: &[Vec<u8>],
) -> CommandResult {
    update_cluster_config(server, author, |shared, epoch| {
        apply_rules(server, shared, epoch, name, rules)
    })
}

/// Applies ACL rules to a cluster-wide user. If it has no entry yet, this node's local user of that
/// name is the starting point.
pub(super) fn apply_rules<R: AsRef<[u8]>>(
    server: &Server,
    shared: &mut SharedConfig,
    epoch: u64,
    name: &str,
    rules: &[R],
) -> CommandResult {
    let acl = &server.acl;
    let basis = match shared.users.get(name).map(|entry| &entry.value) {
        Some(Some(line)) => UserUpdateBase::Existing(Arc::new(
            acl.parse_cluster_user(name, line).map_err(|_| UNREADABLE)?,
        )),
        Some(None) => UserUpdateBase::New,
        None => acl.get(name.as_bytes()).map_or(UserUpdateBase::New, UserUpdateBase::Existing),
    };
    let user = acl
        .preview_user_with_rules(name.as_bytes(), basis, rules)
        .map_err(CommandError::from_reason)?;
    peer_port::check_default_user_restrictions(&server.shared, &user)?;
    put(acl, shared, epoch, &user)
}

fn put(acl: &AclStore, shared: &mut SharedConfig, epoch: u64, user: &User) -> CommandResult {
    let name = to_utf8_string(user.name())?;
    let line = to_utf8_string(&user.to_acl_line())?;
    if !acl.can_round_trip_user(user) {
        return Err(AMBIGUOUS);
    }
    let deleted = match shared.users.get(&name) {
        Some(old) => old.deleted,
        // An earlier user of this name may have been deleted without leaving a tombstone.
        None => (shared.own_users.is_some() && acl.get(user.name()).is_none()).then_some(epoch),
    };
    shared.users.insert(name, SharedConfigEntry { value: Some(line), epoch, deleted });
    Ok(())
}

/// Deletes users cluster-wide, and returns how many existed in the cluster or on this node. Unknown
/// names also get a tombstone, because another node may define them locally.
pub(crate) fn delete(
    server: &Server,
    author: &ChangeAuthor,
    names: &[String],
) -> Result<usize, CommandError> {
    if names.iter().any(|name| name == "default") {
        return Err(CommandError::from_reason(DeleteDefaultUserError));
    }
    update_cluster_config(server, author, |shared, epoch| {
        let existed = |name: &&String| {
            let is_local = server.acl.get(name.as_bytes()).is_some();
            let entry = SharedConfigEntry { value: None, epoch, deleted: Some(epoch) };
            let old = shared.users.insert((*name).clone(), entry);
            old.map_or(is_local, |old| old.value.is_some())
        };
        Ok(names.iter().filter(existed).count())
    })
}

/// Removes the cluster-wide entries of the named users, and returns how many existed.
pub(crate) fn unset(
    server: &Server,
    author: &ChangeAuthor,
    names: &[String],
) -> Result<usize, CommandError> {
    update_cluster_config(server, author, |shared, _| {
        if let Some(own) = &mut shared.own_users {
            own.extend(names.iter().cloned());
        }
        Ok(names.iter().filter_map(|name| shared.users.remove(name)).count())
    })
}

/// Implements `ACL LOAD`, replacing the users on all nodes with those in this node's ACL file.
pub(crate) fn load(server: &Server, author: &ChangeAuthor, path: &Path) -> CommandResult {
    let acl = &server.acl;
    let file = acl.read_file(path).map_err(CommandError::from_reason)?;
    if file.allows_anonymous_access() && server.config.snapshot().requirepass.reveal().is_some() {
        return Err(CommandError::from_reason(FileError::OpenDefault(path.to_owned())));
    }
    let names: BTreeSet<&[u8]> = file.users().map(User::name).collect();
    update_cluster_config(server, author, |shared, epoch| {
        // If the file omits `default`, keep the current user rather than reverting to this node's
        // `requirepass`, which may be a revoked password.
        if !names.contains(&b"default"[..]) && acl.default_login().is_auth_optional() {
            return Err(CommandError::from_reason(FileError::NoDefault(path.to_owned())));
        }
        shared.own_users = Some(["default".to_owned()].into());
        shared.users.retain(|name, _| name == "default" || names.contains(name.as_bytes()));
        file.users().try_for_each(|user| put(acl, shared, epoch, user))
    })
}

/// Implements `ACL SAVE` by making every node write its ACL file. Otherwise, `ACL LOAD` after a
/// failover would restore stale users.
pub(crate) fn save(server: &Server, author: &ChangeAuthor) -> CommandResult {
    update_cluster_config(server, author, |shared, epoch| {
        shared.users_saved = Some(epoch);
        Ok(())
    })
}

pub(crate) fn to_utf8_string(bytes: &[u8]) -> Result<String, CommandError> {
    String::from_utf8(bytes.to_vec()).map_err(|_| NO_TEXT)
}
