//! Checks key permissions a second time, when a command actually opens a key.
//!
//! ```text
//!  request ─▶ which arguments are keys? ─▶ permissions ─▶ run ─▶ open(key) ─▶ the store
//!             spec::keys                   acl::check              └ recheck permissions,
//!                                                                    reject reserved keys
//! ```
//!
//! This is defense in depth: even if a command accesses keys that `spec::keys` did not report, it
//! cannot read or write any that its user is not allowed to.

use aryavarth_acl::KeyOpenMode;
use aryavarth_topology::reserved::is_reserved;

use crate::Context;
use crate::error::{CommandError, CommandResult, RESERVED_KEY_ERROR};

const NO_PERMISSION: CommandError = CommandError::text("NOPERM No permissions to access a key");

/// Checks that the command may access `key`. Called before every read or write.
///
/// # Errors
/// Fails if the key is reserved or the user lacks permission for it.
#[inline(always)]
pub(in crate::handles) fn check_key_access(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    opening: KeyOpenMode,
) -> CommandResult {
    #[cfg(any(test, feature = "simulation"))]
    cx.access.track_opened_key(key, opening);
    if !is_reserved(key) && cx.caller.login.cached_user().may_access_all_keys() {
        return Ok(());
    }
    examine(cx, key, opening)
}

#[cold]
fn examine(cx: &Context<'_, '_>, key: &[u8], opening: KeyOpenMode) -> CommandResult {
    if is_reserved(key) {
        return Err(RESERVED_KEY_ERROR);
    }
    // Commands that operate on the whole keyspace are exempt, because every user may see the names
    // of all keys, as in Redis.
    let is_exempt = cx.caller.sender.is_trusted() || cx.spec.is_about_all_keys;
    let user = cx.caller.login.cached_user();
    match is_exempt || user.permits_key_access(cx.spec, key, opening) {
        true => Ok(()),
        false => Err(NO_PERMISSION),
    }
}
