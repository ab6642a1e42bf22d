//! Prevents file names chosen by clients or settings from colliding with the server's own files.
//!
//! Clients may choose only names that the server never uses: `*.rdb`, and paths below `backups/`. A
//! new server file is therefore safe from clients even if it is not listed here.

#![allow(clippy::disallowed_methods, reason = "these paths are no part of the store")]

use std::path::{Component, Path, PathBuf};

use aryavarth::SEGMENTS;
use aryavarth_connections::clients::ConnectionOrigin;
use aryavarth_diagnostics::known_files::{DURING_LOAD_FOLDER, HANDOVER_MARKER, LOAD_MARKER_FILE};
use aryavarth_keyspace::error::CommandError;
use aryavarth_settings::{Config, SetError, is_url};

use super::{divergence, earlier_store, instances, own_files, store_copy};

/// The only folder of `dir` in which a client may create copies of the store.
const BACKUPS: &str = "backups";
/// The file that identifies a directory as belonging to a cluster node. One machine may hold the
/// directories of several nodes.
pub(super) const NODE_FILE: &str = "cluster.toml";

/// The names in `dir` that belong to the store, the node or the server.
const OWN: [&str; 17] = [
    SEGMENTS,
    "logs",
    NODE_FILE,
    "cluster.topology",
    "cluster.marks",
    "cluster.lost",
    "cluster.unconfirmed",
    "cluster.fork",
    "cluster.differences",
    "cluster.version",
    HANDOVER_MARKER,
    LOAD_MARKER_FILE,
    DURING_LOAD_FOLDER,
    earlier_store::DISCARDED_FOLDER,
    divergence::LEGACY_SEEN_FILE,
    own_files::ORIGINALS,
    store_copy::FOLDER,
];

/// Rejects settings that would give a Redis data file a name reserved by the server.
pub(crate) fn reject_reserved_file_names(config: &Config) -> Result<(), String> {
    for (option, name) in [
        ("dbfilename", config.dbfilename.as_str()),
        ("appendfilename", config.appendfilename.as_str()),
        ("appenddirname", config.appenddirname.as_str()),
    ] {
        if name == ".."
            || name.starts_with(instances::PARKED_STORE_PREFIX)
            || name.starts_with(earlier_store::KEPT_STORE_PREFIX)
            || OWN.iter().any(|own| own.eq_ignore_ascii_case(name))
        {
            return Err(format!("{option}: the name `{name}` is reserved; choose another one"));
        }
    }
    Ok(())
}

/// Validates one name-value pair of `CONFIG SET`, restricting changes to `dbfilename`.
pub(crate) fn validate_config_set(
    config: &Config,
    client: &ConnectionOrigin,
    (name, value): (&[u8], &[u8]),
) -> Result<(), SetError> {
    let why = match value {
        _ if !name.eq_ignore_ascii_case(b"dbfilename") => return Ok(()),
        _ if value == config.dbfilename.as_str().as_bytes() => return Ok(()),
        _ if !client.is_allowed_by(config.enable_protected_configs) => "can't set protected config",
        [_, .., b'.', b'r', b'd', b'b'] => return Ok(()),
        _ => "dbfilename must end with .rdb",
    };
    Err(SetError::Failed { name: String::from_utf8_lossy(name).into_owned(), why: why.to_owned() })
}

/// Validates the target directory of `BGSAVE TO`, and returns it with symbolic links resolved. This
/// performs blocking I/O.
pub(crate) fn resolve_copy_target(
    config: &Config,
    client: &ConnectionOrigin,
    target: &Path,
) -> Result<PathBuf, CommandError> {
    let unusable = || CommandError::text("ERR the path cannot be resolved: write it without ..");
    let target = resolve(&config.dir.join(target)).ok_or_else(unusable)?;
    let own = resolve(&config.dir).ok_or_else(unusable)?;
    let backups = resolve(&own.join(BACKUPS)).ok_or_else(unusable)?;
    let refuse = |why| {
        let backups = backups.display();
        Err(CommandError::new(format!("ERR {why}: choose a directory below {backups}")))
    };
    // Reject any target that starts with the path of a configured file, rather than just the exact
    // path. This also protects the temporary files that are named after it.
    let is_taken = |path: PathBuf| {
        target.as_os_str().as_encoded_bytes().starts_with(path.as_os_str().as_encoded_bytes())
    };
    let files = [&config.aclfile, &config.logfile, &config.unixsocket].into_iter().flatten();
    let archive = config.backup_to.reveal().and_then(|location| {
        if is_url(location) { location.strip_prefix("file://") } else { Some(location) }
    });
    if files.filter_map(|path| resolve(path)).any(is_taken)
        || archive.and_then(|path| resolve(path.as_ref())).is_some_and(|it| target.starts_with(it))
    {
        return Err(CommandError::text("ERR a setting uses this path: choose another directory"));
    }
    if target.starts_with(&backups) {
        Ok(target)
    } else if target.ancestors().any(|it| it == own || it.join(NODE_FILE).exists()) {
        refuse("the directory of a server is reserved for its own files")
    } else if client.is_local() || client.is_allowed_by(config.enable_protected_configs) {
        Ok(target)
    } else {
        refuse("this path needs a client of the same machine, or enable-protected-configs yes")
    }
}

/// Canonicalizes a path whose last components may not exist yet. Returns `None` if those components
/// include `..`.
fn resolve(path: &Path) -> Option<PathBuf> {
    let path = std::path::absolute(path).ok()?;
    let (existing, mut real) =
        path.ancestors().find_map(|it| Some((it, it.canonicalize().ok()?)))?;
    for part in path.strip_prefix(existing).ok()?.components() {
        let Component::Normal(name) = part else { return None };
        real.push(name);
    }
    Some(real)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_of_another_machine_copies_only_to_the_folder_of_backups() {
        let scratch = tempfile::tempdir().unwrap();
        let mut config = Config::default();
        config.dir = scratch.path().join("data");
        let address = ([10, 0, 0, 1], 1).into();
        let client = ConnectionOrigin::Network { peer: address, local: address };
        let may_copy = |to| resolve_copy_target(&config, &client, &scratch.path().join(to)).is_ok();
        assert!(may_copy("data/backups/monday") && !may_copy("elsewhere"));
    }
}
