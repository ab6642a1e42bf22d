//! File handling for a server without persistence: what it loads at startup, what `SAVE` replaces,
//! and how its store can later be made durable.
//!
//! When both `save ""` and `appendonly no` are set explicitly, the first matching row applies:
//!
//! | server | directory | store |
//! |---|---|---|
//! | a cluster node | any | durable, because Raft relies on each node's log |
//! | standalone or a replica | contains a store for these file names | the existing store, as if the settings were absent |
//! | standalone or a replica | contains no such store | transient; loads the RDB file but no append-only files |
//!
//! Invariant: a transient store modifies the directory only when a client asks it to.

#![allow(
    clippy::disallowed_methods,
    reason = "the files belong to Redis, and are no part of the store"
)]

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use aryavarth::disk::{Disk, OsDisk};
use aryavarth::{Durability, KvStore};
use aryavarth_diagnostics::known_files::{DURING_LOAD_FOLDER, LOAD_MARKER_FILE, fingerprint};
use aryavarth_settings::{Bytes, Config, ConfigSources, Switch};

use super::found::{LoadMarker, sync_directory};
use super::load::{LoadError, read_files};
use super::save::{check_running, dump_path};
use super::{instances, own_files};
use crate::server::Server;
use crate::transient::{TransientDisk, TransientLocation};

/// Maximum segment size for an in-memory log. A log holds at least one segment of garbage, so the
/// usual size would waste too much memory.
const SEGMENT_SIZE_IN_MEMORY: Bytes = Bytes(4 << 20);

/// Applies the decision table in the module documentation. Returns the disk for a transient store,
/// or `None` if the store must be durable.
///
/// # Errors
/// Fails if another server is creating a store in the directory.
pub(crate) fn choose_disk(
    real: &Arc<dyn Disk>,
    config: &mut Config,
    sources: &ConfigSources,
    directory: &Path,
) -> Result<Option<Arc<TransientDisk>>, LoadError> {
    if !config.disables_persistence() {
        return Ok(None);
    }
    if config.cluster == Switch::Yes {
        tracing::warn!(
            "data is kept in spite of `save \"\"` and `appendonly no`: a node needs its log"
        );
        return Ok(None);
    }
    if let Some(mark) = LoadMarker::lock_existing(&directory.join(LOAD_MARKER_FILE))? {
        // The store left by an interrupted load is safe to delete, because it has never served a
        // client.
        mark.roll_back_load()?;
    }
    if has_own_store(config, sources) {
        tracing::warn!(
            directory = %directory.display(),
            "data is kept in spite of `save \"\"` and `appendonly no`: the directory has a store; \
             to keep nothing, move it away"
        );
        return Ok(None);
    }
    // Ignore failures, because the directory is needed only for an explicit save.
    let _ = fs::create_dir_all(directory);
    let place = TransientLocation::find_writable(&**real, directory);
    if matches!(place, TransientLocation::Memory) {
        config.segment_size = Bytes(config.segment_size.0.min(SEGMENT_SIZE_IN_MEMORY.0));
    }
    Ok(Some(Arc::new(TransientDisk::new(Arc::clone(real), directory, place))))
}

/// Returns whether the directory contains a store for this configuration. A store that was
/// configured with different Redis file names does not count, because Redis would not read those
/// files with this configuration.
fn has_own_store(config: &Config, sources: &ConfigSources) -> bool {
    let Ok(present) = KvStore::find_store_folder(&OsDisk::new(), &config.dir) else { return true };
    !matches!(instances::find_matching_store(config, sources, present.as_deref()), Ok(None))
        || config.dir.join(DURING_LOAD_FOLDER).exists()
}

/// Returns whether the directory contains any store. An unreadable directory is assumed to contain
/// one.
fn has_store(directory: &Path) -> bool {
    !matches!(KvStore::find_store_folder(&OsDisk::new(), directory), Ok(None))
        || directory.join(DURING_LOAD_FOLDER).exists()
}

/// Switches the server to transient mode, and returns the RDB file to [`load`], if any. Must be
/// called before clients are served.
pub(crate) fn enter_transient_mode(server: &Server, disk: Arc<TransientDisk>) -> Option<PathBuf> {
    tracing::warn!(values_in = %disk.location(), "nothing is kept: `save` is empty, and `appendonly` is no");
    server.transience.mark_transient(disk);
    server.log.durability.set(Durability::Os);
    server.search.disable_persistence();
    let config = server.config.snapshot();
    let path = dump_path(&config);
    if own_files::files_with_data(&config).iter().any(|file| *file != path) {
        tracing::warn!("append-only files not loaded: `appendonly` is no");
    }
    let file = path.metadata().ok()?;
    server.loading.begin(file.len());
    Some(path)
}

/// Loads the RDB file and then lets clients in.
///
/// # Errors
/// Returns a [`LoadError`] if loading fails, after which the server must shut down.
pub(crate) fn load(server: &Arc<Server>, file: &Path) -> Result<(), LoadError> {
    let loaded = fingerprint(file).ok();
    if read_files(server, &[file.to_owned()])? == 0 {
        *server.transience.known_file.lock() = loaded;
    }
    server.checkpoints.mark_saved_up_to(server.data.last_sequence(), 0);
    server.loading.end();
    Ok(())
}

/// Renames a complete, synced RDB file to `target`. An existing file is preserved first unless this
/// server wrote it or loaded it completely.
pub(super) fn install_rdb(server: &Server, source: &Path, target: &Path) -> io::Result<()> {
    let mut known = server.transience.known_file.lock();
    let config = server.config.snapshot();
    let is_foreign = target.is_file() && fingerprint(target).ok() != *known;
    if is_foreign && config.keep_replaced_data == Switch::Yes {
        own_files::back_up_original_files(&config, &[target.to_owned()])?;
    }
    let saved = fingerprint(source)?;
    fs::rename(source, target)?;
    *known = Some(saved);
    sync_directory(target)
}

/// Makes a transient store durable by moving it into the directory, using the settings in `next`.
/// This blocks the caller, but other clients are still served.
///
/// The load marker is set during the copy, so that an incomplete store is deleted at startup after
/// a crash.
///
/// # Errors
/// Fails if the store could not be moved, in which case the server remains transient.
pub(crate) fn make_durable(server: &Server, next: &Config) -> io::Result<()> {
    // Block saves while the store changes from transient to durable. This also prevents concurrent
    // calls of this function.
    let _no_save = server.checkpoints.pause();
    let Some(disk) = server.transience.disk() else { return Ok(()) };
    if server.loading.is_active() {
        return Err(io::Error::other("data is being loaded; try again afterwards"));
    }
    let path = next.dir.join(LOAD_MARKER_FILE);
    if !disk.is_durable() {
        if has_store(&next.dir) || path.exists() {
            return Err(io::Error::other("the directory has the store of another server"));
        }
        disk.create_and_lock_directory()?;
    }
    let proceed = || check_running(&server.data);
    let mark = LoadMarker::create(&path)
        .map_err(io::Error::other)
        .inspect_err(|_| drop(disk.remove_unused_directory()))?;
    if !disk.is_durable()
        && let Err(error) = disk.copy_files(&proceed)
    {
        // If this cleanup fails, the next startup removes what is left.
        let _ = disk.remove_unused_directory().and_then(|()| mark.clear());
        return Err(error);
    }
    server.log.durability.set(next.durability);
    server.data.sync().map_err(io::Error::other)?;
    super::divergence::record_known_files(next, server.config.sources(), &[]);
    mark.clear()?;
    server.transience.mark_durable();
    own_files::take_ownership_of_files(next, server.config.sources());
    server.search.enable_persistence();
    tracing::info!(directory = %next.dir.display(), "persistence is now enabled");
    Ok(())
}
