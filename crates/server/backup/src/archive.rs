//! Objects with checksums.
//!
//! ```text
//!  content │ "ARYABAK1" │ CRC-32C of the name and of all before it, u32, big-endian
//! ```

use std::sync::Arc;

use crate::names::{Seal, functions_name};
use crate::{Attempt, Catalog, Error, Result};

const MAGIC: &[u8; 8] = b"ARYABAK1";

/// Named objects. After an error, a write or a removal may have happened or not, but never in part.
pub trait Storage: Send + Sync {
    fn put(&self, name: &str, bytes: Vec<u8>) -> Result<()>;
    /// `None` if there is no such object.
    fn get(&self, name: &str) -> Result<Option<Vec<u8>>>;
    /// A missing object is no error.
    fn remove(&self, name: &str) -> Result<()>;
    /// The names of all objects in a folder and below it; `""` for all.
    fn list(&self, folder: &str) -> Result<Vec<String>>;
}

/// A place for backups, or the folder of one history in it.
pub struct Archive {
    storage: Arc<dyn Storage>,
    /// Empty, or ends with `/`.
    pub(crate) folder: String,
    /// Bytes after which a part or a piece takes no further entry.
    pub(crate) object_size: usize,
}

impl Archive {
    pub fn new(storage: impl Storage + 'static) -> Archive {
        Archive { storage: Arc::new(storage), folder: String::new(), object_size: 8 << 20 }
    }

    pub(crate) fn within(&self, folder: String) -> Archive {
        Archive { storage: Arc::clone(&self.storage), folder, object_size: self.object_size }
    }

    fn path(&self, name: &str) -> String {
        format!("{}{name}", self.folder)
    }

    pub(crate) fn list(&self, folder: &str) -> Result<Vec<String>> {
        let paths = self.storage.list(self.path(folder).trim_end_matches('/'))?;
        Ok(paths.iter().filter_map(|it| Some(it.strip_prefix(&self.folder)?.to_owned())).collect())
    }

    pub(crate) fn remove_pieces(&self, catalog: &Catalog, attempt: Attempt) -> Result<()> {
        let mut numbers = catalog.pieces.get(&attempt).into_iter().flatten();
        numbers.try_for_each(|number| self.remove(&attempt.piece(*number)))
    }

    pub fn catalog(&self) -> Result<Catalog> {
        Ok(Catalog::of(&self.list("")?))
    }

    pub(crate) fn catalog_of(&self, shard: u16) -> Result<Catalog> {
        Ok(Catalog::of(&self.list(&format!("shard-{shard}"))?))
    }

    /// Writes an object with its checksum.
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

    /// Reads all objects of the complete full backups and of the logs. Returns those that are corrupt.
    pub fn verify(&self, catalog: &Catalog) -> Result<Vec<Error>> {
        let parts = catalog.logs.values().flatten().filter(|part| !part.is_empty());
        let fulls = catalog.fulls.iter().flat_map(|full| {
            (0..full.pieces).map(|number| full.attempt.piece(number)).chain([full.name()])
        });
        let mut found = Vec::new();
        let functions = catalog.functions.iter().map(|time| functions_name(*time));
        let others = functions.chain(catalog.seal.map(Seal::name));
        for name in fulls.chain(parts.map(|part| part.name())).chain(others) {
            match self.get(&name) {
                Err(error @ Error::Corrupt(_)) => found.push(error),
                // The server has removed it since the listing.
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
