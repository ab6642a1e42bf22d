//! Handles `stop-writes-on-bgsave-error no`, which asks the server to accept writes that it cannot
//! save.
//!
//! In Aryavarth, a failed save never stops writes, but a full disk can. A server without
//! persistence continues in memory when its disk is full. A server with persistence cannot do that,
//! because it would acknowledge writes that are not in its log. Redis with `appendonly yes` also
//! rejects such writes, regardless of this setting.
//!
//! Many configuration files and applications set the option as a precaution, and this must not
//! prevent startup. The value is therefore accepted with a warning while there is disk space.
//! `CONFIG SET` rejects it only while the disk is full, because the client would then expect writes
//! to resume.

use aryavarth::DiskFullness;
use aryavarth_settings::{Config, SetError, Switch};

use crate::server::Server;

const SETTING: &str = "stop-writes-on-bgsave-error";

/// Logs a warning if `config` asks the server to keep accepting writes when the disk is full, which
/// this server does not support.
pub(crate) fn warn_if_unsupported(server: &Server, config: &Config) {
    if is_unmet(server, config) {
        tracing::warn!(
            "`{SETTING} no` covers failed saves, but not a full disk: this server acknowledges only \
             writes that are in its log; see \"A full disk\" in docs/server.md"
        );
    }
}

/// Validates the arguments of a `CONFIG SET`.
///
/// # Errors
/// Fails if they ask for writes to continue while the disk is full, because those writes would
/// still be rejected.
pub(crate) fn validate_config_set(
    server: &Server,
    pairs: &[(&[u8], &[u8])],
) -> Result<(), SetError> {
    if !pairs.iter().any(|(name, _)| name.eq_ignore_ascii_case(SETTING.as_bytes())) {
        return Ok(());
    }
    let before = server.config.snapshot();
    let after = before.preview_config_set(pairs)?;
    let is_full = server.data.disk_space().is_ok_and(|space| space.fullness >= DiskFullness::Tight);
    if is_full && is_unmet(server, &after) {
        let why = "the disk is full or nearly full, and this server acknowledges only writes that are \
                   in its log: delete keys, or free space on the disk";
        return Err(SetError::Failed { name: SETTING.to_owned(), why: why.to_owned() });
    }
    if !is_unmet(server, &before) {
        warn_if_unsupported(server, &after);
    }
    Ok(())
}

/// Returns whether Redis, given these settings, would keep accepting writes on a full disk while
/// this server would reject them.
fn is_unmet(server: &Server, config: &Config) -> bool {
    config.stop_writes_on_bgsave_error == Switch::No
        && config.configured_appendonly() != Some(Switch::Yes)
        && !server.transience.is_transient()
}
