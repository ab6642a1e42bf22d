//! The files of a server that keeps nothing: what it finds at its start, what `SAVE` replaces, and
//! how its store becomes durable.
//!
//! With `save ""` and `appendonly no`, both given, the first row that matches decides:
//!
//! | server | directory | store |
//! |---|---|---|
//! | a node | any | durable: Raft relies on the log of each node |
//! | single, or a replica | has the store of these file names | that store, as without these settings |
//! | single, or a replica | has none | transient; it loads the RDB file, and no append-only file |
//!
//! Invariant: a transient store changes the directory only when a client asks for that.

#![allow(
    clippy::disallowed_methods,
    reason = "the files belong to Redis, and are no part of the store"
)]

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use aryavarth::disk::{Disk, OsDisk};
use aryavarth::{Durability, KvStore};
use aryavarth_diagnostics::known_files::fingerprint;
use aryavarth_settings::{Bytes, Config, Sources, Switch};

use super::earlier_store::DURING_LOAD;
use super::found::{MARK, Mark, sync_directory};
use super::load::{LoadError, read_files};
use super::save::{check_running, dump_path};
use super::{instances, own_files};
use crate::server::Server;
use crate::transient::{Place, TransientDisk};

/// The garbage of a log is at least one segment, which is too much for a log in memory.
const SEGMENT_SIZE_IN_MEMORY: Bytes = Bytes(4 << 20);

/// The table of this module. Returns the disk for a transient store.
///
/// # Errors
/// If another server is creating a store in the directory.
pub(crate) fn choose_disk(
    real: &Arc<dyn Disk>,
    config: &mut Config,
    sources: &Sources,
    directory: &Path,
) -> Result<Option<Arc<TransientDisk>>, LoadError> {
    if !config.asks_to_keep_nothing() {
        return Ok(None);
    }
    if config.cluster == Switch::Yes {
        tracing::warn!(
            "data is kept in spite of `save \"\"` and `appendonly no`: a node needs its log"
        );
        return Ok(None);
    }
    if let Some(mark) = Mark::left_at(&directory.join(MARK))? {
        // The store of an interrupted load has never served a client.
        mark.abandon()?;
    }
    if has_own_store(config, sources) {
        tracing::warn!(
            directory = %directory.display(),
            "data is kept in spite of `save \"\"` and `appendonly no`: the directory has a store; \
             to keep nothing, move it away"
        );
        return Ok(None);
    }
    // Only a save needs it.
    let _ = fs::create_dir_all(directory);
    let place = Place::find(&**real, directory);
    if matches!(place, Place::Memory) {
        config.segment_size = Bytes(config.segment_size.0.min(SEGMENT_SIZE_IN_MEMORY.0));
    }
    Ok(Some(Arc::new(TransientDisk::new(Arc::clone(real), directory, place))))
}

/// The store of a server with other file names does not count, as a Redis would not read its files.
fn has_own_store(config: &Config, sources: &Sources) -> bool {
    let Ok(present) = KvStore::folder(&OsDisk::new(), &config.dir) else { return true };
    !matches!(instances::own_store(config, sources, present.as_deref()), Ok(None))
        || config.dir.join(DURING_LOAD).exists()
}

/// A directory that cannot be read may have a store.
fn has_store(directory: &Path) -> bool {
    !matches!(KvStore::folder(&OsDisk::new(), directory), Ok(None))
        || directory.join(DURING_LOAD).exists()
}

/// Makes the server one that keeps nothing, before clients are served. Returns the file to [`load`].
pub(crate) fn prepare(server: &Server, disk: Arc<TransientDisk>) -> Option<PathBuf> {
    tracing::warn!(values_in = %disk.place(), "nothing is kept: `save` is empty, and `appendonly` is no");
    server.transience.begin(disk);
    server.log.durability.set(Durability::Os);
    server.search.stop_saving();
    let config = server.config.current();
    let path = dump_path(&config);
    if own_files::files_with_data(&config).iter().any(|file| *file != path) {
        tracing::warn!("append-only files not loaded: `appendonly` is no");
    }
    let file = path.metadata().ok()?;
    server.loading.begin(file.len());
    Some(path)
}

/// Loads the RDB file, and serves clients from then on.
///
/// # Errors
/// [`LoadError`]. The server must stop then.
pub(crate) fn load(server: &Arc<Server>, file: &Path) -> Result<(), LoadError> {
    let loaded = fingerprint(file).ok();
    if read_files(server, &[file.to_owned()])? == 0 {
        *server.transience.known_file.lock() = loaded;
    }
    server.checkpoints.set_saved(server.data.last_version(), 0);
    server.loading.end();
    Ok(())
}

/// Gives a complete and synced RDB file the name `target`. A file that this server has neither
/// written nor loaded completely is kept.
pub(super) fn install(server: &Server, written: &Path, target: &Path) -> io::Result<()> {
    let mut known = server.transience.known_file.lock();
    let config = server.config.current();
    let is_foreign = target.is_file() && fingerprint(target).ok() != *known;
    if is_foreign && config.keep_replaced_data == Switch::Yes {
        own_files::keep(&config, &[target.to_owned()])?;
    }
    let saved = fingerprint(written)?;
    fs::rename(written, target)?;
    *known = Some(saved);
    sync_directory(target)
}

/// Moves a transient store into the directory, for the settings `next`. Blocks, while clients go on.
///
/// The mark of a load covers the copy, so a start after a crash removes an incomplete store.
///
/// # Errors
/// Why the server still keeps nothing.
pub(crate) fn make_durable(server: &Server, next: &Config) -> io::Result<()> {
    // A save must not see the store change its kind. This also excludes a second call.
    let _no_save = server.checkpoints.pause();
    let Some(disk) = server.transience.disk() else { return Ok(()) };
    if server.loading.is_active() {
        return Err(io::Error::other("data is being loaded; try again afterwards"));
    }
    let path = next.dir.join(MARK);
    if !disk.is_durable() {
        if has_store(&next.dir) || path.exists() {
            return Err(io::Error::other("the directory has the store of another server"));
        }
        disk.claim_folder()?;
    }
    let proceed = || check_running(&server.data);
    let mark =
        Mark::set(&path).map_err(io::Error::other).inspect_err(|_| drop(disk.release_folder()))?;
    if !disk.is_durable()
        && let Err(error) = disk.copy_files(&proceed)
    {
        // If this fails, the next start removes the rest.
        let _ = disk.release_folder().and_then(|()| mark.clear());
        return Err(error);
    }
    server.log.durability.set(next.durability);
    server.data.sync().map_err(io::Error::other)?;
    super::divergence::note_files(next, server.config.sources(), &[]);
    mark.clear()?;
    server.transience.end();
    own_files::take_over(next, server.config.sources());
    server.search.resume_saving();
    tracing::info!(directory = %next.dir.display(), "persistence is now enabled");
    Ok(())
}
