//! Decides which connections are closed when a cluster-wide user changes.
//!
//! | change | connections of that user that are closed |
//! |---|---|
//! | user deleted | all, on every node |
//! | user set to `off` | all, on every node of a replicated server |
//! | the connection's password removed | those that a follower serves itself, because `CLIENT KILL` cannot see them |
//!
//! The connection that made the change stays open unless its own user was deleted.

use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

use aryavarth_acl::{AclStore, Login};
use aryavarth_connections::clients::Client;

use crate::proxy::replicated::ReplicatedServerState;

/// Hashes a user's ACL line for [`Client::has_authored_acl_rules`]. `line` is `None` for a deleted
/// user. The hash is keyed, so that a client cannot pose as the author of a later revocation.
pub(super) fn hash_acl_line(line: Option<&[u8]>) -> u64 {
    static SECRET: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    SECRET.hash_one(line.unwrap_or_default())
}

pub(crate) fn has_deleted_own_user(client: &Client) -> bool {
    client.has_authored_acl_rules(hash_acl_line(None))
}

/// Returns whether an authenticated client's login has been revoked, so that it must be
/// disconnected.
pub(crate) fn is_login_revoked(
    acl: &AclStore,
    replicated: Option<&ReplicatedServerState>,
    client: &Client,
    login: &mut Login,
) -> bool {
    let Some(user) = login.user(acl).cloned() else { return true };
    let Some(replicated) = replicated else { return false };
    // Like Redis, the leader keeps a connection open even if the password that it logged in with
    // has been removed. This lets applications switch to a new password one after another.
    let is_accepted = login.has_valid_password() || replicated.leadership.term().is_some();
    let is_author = || client.has_authored_acl_rules(hash_acl_line(Some(&user.to_acl_line())));
    !(user.is_enabled() && is_accepted || is_author())
}
