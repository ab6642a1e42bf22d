//! Which logins a change of cluster-wide users ends.
//!
//! | change | ends the user's connections |
//! |---|---|
//! | deleted | on each node |
//! | `off` | on each node of a replicated server |
//! | their password removed | those that a follower serves itself; `CLIENT KILL` cannot see them |
//!
//! The connection that has made the change stays, unless its user is deleted.

use aryavarth_acl::{AclStore, Login};
use aryavarth_connections::clients::Client;
use xxhash_rust::xxh3::xxh3_64;

use crate::proxy::replicated::Replicated;

/// What [`Client::is_author_of`] takes for a user's line; `None` for a deleted user.
pub(super) fn hash(line: Option<&[u8]>) -> u64 {
    xxh3_64(line.unwrap_or_default())
}

pub(crate) fn has_deleted_own_user(client: &Client) -> bool {
    client.is_author_of(hash(None))
}

/// Whether a client that has logged in must lose its connection.
pub(crate) fn is_revoked(
    acl: &AclStore,
    replicated: Option<&Replicated>,
    client: &Client,
    login: &mut Login,
) -> bool {
    let Some(user) = login.user(acl).cloned() else { return true };
    let Some(replicated) = replicated else { return false };
    // The leader keeps them, as Redis does: applications get a new password one by one.
    let is_accepted = login.has_valid_password() || replicated.leadership.term().is_some();
    let is_author = || client.is_author_of(hash(Some(&user.line())));
    !(user.is_enabled() && is_accepted || is_author())
}
