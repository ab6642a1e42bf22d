//! Stores backup objects with checksums, on top of any storage backend.
//!
//! Each object ends with a magic string and a checksum. The checksum also covers the object's name,
//! so an object stored under the wrong name is detected as corrupt.
//!
//! ```text
//!  content │ "ARYABAK1" │ CRC-32C of the name and of all before it, u32, big-endian
//! ```

use std::sync::Arc;

use crate::names::{CompletionMarker, functions_object_name};
use crate::{BackupAttempt, Catalog, Error, Result};

const MAGIC: &[u8; 8] = b"ARYABAK1";

/// A backend that stores named backup objects. Writes and removals are atomic: after an error, the
/// operation may or may not have taken effect, but it is never partially applied.
pub trait BackupStorage: Send + Sync {
    fn put(&self, name: &str, bytes: Vec<u8>) -> Result<()>;
    /// Returns the contents of the object `name`, or `None` if it does not exist.
    fn get(&self, name: &str) -> Result<Option<Vec<u8>>>;
    /// Removes the object `name`. Removing an object that does not exist succeeds.
    fn remove(&self, name: &str) -> Result<()>;
    /// Returns the names of all objects in `folder` and its subfolders. An empty `folder` lists
    /// every object.
    fn list(&self, folder: &str) -> Result<Vec<String>>;
}

/// Checksummed access to the objects in a backup location, or in the folder of one backup history
/// within it.
pub struct Archive {
    storage: Arc<dyn BackupStorage>,
    /// The prefix added to all object names. It is either empty or ends with `/`.
    pub(crate) folder: String,
    /// Size in bytes at which a log part or a piece of a full backup is closed and the next one is
    /// started.
    pub(crate) object_size: usize,
}

impl Archive {
    pub fn new(storage: impl BackupStorage + 'static) -> Archive {
        Archive { storage: Arc::new(storage), folder: String::new(), object_size: 8 << 20 }
    }

    pub(crate) fn with_folder(&self, folder: String) -> Archive {
        Archive { storage: Arc::clone(&self.storage), folder, object_size: self.object_size }
    }

    fn path(&self, name: &str) -> String {
        format!("{}{name}", self.folder)
    }

    pub(crate) fn list(&self, folder: &str) -> Result<Vec<String>> {
        let paths = self.storage.list(self.path(folder).trim_end_matches('/'))?;
        Ok(paths.iter().filter_map(|it| Some(it.strip_prefix(&self.folder)?.to_owned())).collect())
    }

    pub(crate) fn remove_backup_parts(
        &self,
        catalog: &Catalog,
        attempt: BackupAttempt,
    ) -> Result<()> {
        let mut numbers = catalog.pieces.get(&attempt).into_iter().flatten();
        numbers.try_for_each(|number| self.remove(&attempt.chunk_object_name(*number)))
    }

    pub fn load_catalog(&self) -> Result<Catalog> {
        Ok(Catalog::from_object_names(&self.list("")?))
    }

    pub(crate) fn load_shard_catalog(&self, shard: u16) -> Result<Catalog> {
        Ok(Catalog::from_object_names(&self.list(&format!("shard-{shard}"))?))
    }

    /// Appends the magic string and checksum to `bytes`, and writes them as the object `name`.
    pub fn put(&self, name: &str, mut bytes: Vec<u8>) -> Result<()> {
        bytes.extend_from_slice(MAGIC);
        bytes.extend_from_slice(&checksum(name, &bytes));
        self.storage.put(&self.path(name), bytes)
    }

    pub(crate) fn get(&self, name: &str) -> Result<Vec<u8>> {
        let mut bytes =
            self.storage.get(&self.path(name))?.ok_or_else(|| Error::Missing(name.to_owned()))?;
        let checked =
            bytes.split_last_chunk::<4>().filter(|(rest, sum)| checksum(name, rest) == **sum);
        let content = checked.and_then(|(rest, _)| rest.strip_suffix(MAGIC));
        bytes.truncate(content.ok_or_else(|| Error::Corrupt(name.to_owned()))?.len());
        Ok(bytes)
    }

    pub(crate) fn remove(&self, name: &str) -> Result<()> {
        self.storage.remove(&self.path(name))
    }

    /// Reads every object of the complete full backups and the logs, and returns an error value for
    /// each corrupt one.
    pub fn verify(&self, catalog: &Catalog) -> Result<Vec<Error>> {
        let parts = catalog.logs.values().flatten().filter(|part| !part.is_empty());
        let fulls = catalog.fulls.iter().flat_map(|full| {
            (0..full.pieces)
                .map(|number| full.attempt.chunk_object_name(number))
                .chain([full.name()])
        });
        let mut found = Vec::new();
        let functions = catalog.functions.iter().map(|time| functions_object_name(*time));
        let others = functions.chain(catalog.seal.map(CompletionMarker::name));
        for name in fulls.chain(parts.map(|part| part.name())).chain(others) {
            match self.get(&name) {
                Err(error @ Error::Corrupt(_)) => found.push(error),
                // A missing object is not corruption: the server may have removed it since the
                // catalog was listed.
                Err(Error::Missing(_)) => {}
                read => drop(read?),
            }
        }
        Ok(found)
    }
}

fn checksum(name: &str, bytes: &[u8]) -> [u8; 4] {
    crc32c::crc32c_append(crc32c::crc32c(name.as_bytes()), bytes).to_be_bytes()
}
