//! Commits changes to cluster-wide settings and users through the meta group's log. This blocks, so
//! it runs in background jobs and never while a write queue is locked.

use std::sync::Arc;

use aryavarth_acl::spec::CommandSpec;
use aryavarth_acl::{AclStore, Login};
use aryavarth_connections::clients::Client;
use aryavarth_connections::session::Session;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_topology::Database;
use aryavarth_topology::reserved::SHARED_SETTING;
use aryavarth_topology::shared::SharedConfig;

use super::revocation;
use crate::cluster_adapters::command_error;
use crate::proxy::replicated::ReplicatedServerState;
use crate::server::Server;
use crate::topology_settings;

/// Maximum size of all entries as JSON, in bytes. They are sent to every node with each topology
/// change.
const MAX_BYTES: usize = 128 << 10;
/// A change that adds no user may exceed `MAX_BYTES` by this many bytes, so that access can still
/// be revoked after the limit has been reached.
const RESERVE: usize = 16 << 10;
/// Maximum number of attempts for a change that conflicts with concurrent changes.
const ATTEMPTS: usize = 8;

const NO_CLUSTER: CommandError = CommandError::text(
    "ERR This server belongs to no cluster: use CONFIG SET, ACL SETUSER or ACL DELUSER",
);
pub(super) const UNREADABLE: CommandError =
    CommandError::text("ERR The cluster-wide settings are unreadable: upgrade this node");
const TOO_LARGE: CommandError = CommandError::text(
    "ERR Cluster-wide settings and users have at most 128 KiB: remove some with ACL CLUSTER-UNSETUSER",
);
const REVOKED: CommandError =
    CommandError::text("NOPERM The login or its permission was revoked: log in again");

/// The client that requested a cluster-wide change, and the command that it used.
pub(crate) struct ChangeAuthor {
    client: Arc<Client>,
    login: Login,
    database: Database,
    command: &'static CommandSpec,
}

impl ChangeAuthor {
    pub fn new(session: &Session, command: &'static CommandSpec) -> ChangeAuthor {
        let client = Arc::clone(session.client());
        let login = session.current_login().clone();
        ChangeAuthor { client, login, database: session.database(), command }
    }

    /// Checks again that the requesting client may make this change, because a partitioned node may
    /// have accepted the command using outdated ACL rules.
    fn check(&self, acl: &AclStore, replicated: Option<&ReplicatedServerState>) -> CommandResult {
        let mut login = self.login.clone();
        if revocation::is_login_revoked(acl, replicated, &self.client, &mut login) {
            return Err(REVOKED);
        }
        let words: Vec<&str> = self.command.full_name.split('|').collect();
        login
            .cached_user()
            .check_permissions(self.command, &words[..], self.database)
            .map_err(|_| REVOKED)
    }

    /// Calls `store` to save the change. The client that made the change stays connected to receive
    /// the reply, even if the change affects that client's own user.
    fn store_keeping_connection(
        &self,
        new: &SharedConfig,
        store: impl FnOnce() -> CommandResult,
    ) -> CommandResult {
        let name = String::from_utf8_lossy(self.login.cached_user().name());
        let line = match new.users.get(&*name) {
            Some(entry) => entry.value.as_deref(),
            None if new.own_users.as_ref().is_none_or(|own| own.contains(&*name)) => {
                return store();
            }
            None => None,
        };
        self.client.update_own_acl_rules(revocation::hash_acl_line(line.map(str::as_bytes)), store)
    }
}

/// Applies `edit` to the cluster-wide configuration and commits the result, retrying if another
/// change commits first. `edit` also receives the epoch to record in any entries that it adds.
/// Returns once all reachable nodes have applied the result.
pub(super) fn update_cluster_config<T>(
    server: &Server,
    author: &ChangeAuthor,
    edit: impl Fn(&mut SharedConfig, u64) -> Result<T, CommandError>,
) -> Result<T, CommandError> {
    let cluster = server.cluster.as_deref().ok_or(NO_CLUSTER)?;
    let node = cluster.node.get().ok_or(NO_CLUSTER)?;
    let editing = server.shared.editing.lock();
    let mut attempt = 1;
    let outcome = loop {
        // Fetch the latest topology first. Against a stale topology, the edit might appear to
        // change nothing, and would then be silently lost.
        let topology = node.fetch_latest_topology().map_err(command_error)?;
        author.check(&server.acl, server.replicated.as_ref())?;
        let old = topology.settings().get(SHARED_SETTING);
        let mut shared = super::stored(&topology).map_err(|_| UNREADABLE)?;
        let users = shared.users.len();
        let outcome = edit(&mut shared, topology.epoch().0)?;
        let new = encode(&server.acl, server.replicated.as_ref(), &mut shared, users)?;
        let store = || {
            topology_settings::compare_and_swap(
                cluster,
                SHARED_SETTING,
                old.cloned(),
                Some(new.clone()),
            )
        };
        let Err(error) = author.store_keeping_connection(&shared, store) else { break outcome };
        let now = node.fetch_latest_topology().map_err(command_error)?;
        match now.settings().get(SHARED_SETTING) {
            // The change was committed, but the response was lost.
            Some(stored) if *stored == new => break outcome,
            stored if stored == old || attempt == ATTEMPTS => return Err(error),
            _ => attempt += 1,
        }
    };
    drop(editing);
    // Refresh the topology, because a lagging node may not have seen its own change yet. Errors are
    // ignored since the change is already committed.
    let _ = node.fetch_latest_topology();
    if let Some(member) = node.member() {
        node.runtime_handle().block_on(member.broadcast_topology());
    }
    Ok(outcome)
}

/// Serializes the cluster-wide settings and users as JSON and enforces the size limit. `users` is
/// the number of user entries before the change.
fn encode(
    acl: &AclStore,
    replicated: Option<&ReplicatedServerState>,
    shared: &mut SharedConfig,
    users: usize,
) -> Result<String, CommandError> {
    let mut text = serde_json::to_string(shared).map_err(CommandError::from_reason)?;
    // Tombstones of deleted users can accumulate indefinitely, so compact them. This is not
    // possible in a sharded cluster, where no node knows the local users of all the others.
    if text.len() > MAX_BYTES && replicated.is_some() {
        forget_deleted_users(acl, shared);
        text = serde_json::to_string(shared).map_err(CommandError::from_reason)?;
    }
    let limit = if shared.users.len() > users { MAX_BYTES } else { MAX_BYTES + RESERVE };
    if text.len() > limit { Err(TOO_LARGE) } else { Ok(text) }
}

/// Replaces the tombstones of deleted users with an allowlist of the local users that remain.
fn forget_deleted_users(acl: &AclStore, shared: &mut SharedConfig) {
    let own = shared.own_users.get_or_insert_with(|| {
        acl.usernames().iter().map(|name| String::from_utf8_lossy(name).into_owned()).collect()
    });
    own.retain(|name| !shared.users.contains_key(name));
    shared.users.retain(|_, entry| entry.value.is_some());
}
