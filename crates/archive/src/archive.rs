//! Objects with checksums.
//!
//! ```text
//!  content │ "ARYABAK1" │ CRC-32C of the name and of all before it, u32, big-endian
//! ```

use crate::names::SOURCE;
use crate::{Catalog, Error, Result};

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

/// The backups of one server or cluster.
pub struct Archive {
    storage: Box<dyn Storage>,
    /// Bytes after which a part or a piece takes no further entry.
    pub(crate) object_size: usize,
}

impl Archive {
    pub fn new(storage: impl Storage + 'static) -> Archive {
        Archive { storage: Box::new(storage), object_size: 8 << 20 }
    }

    /// Reserves the archive for one writer, such as `cluster 7`.
    ///
    /// # Errors
    /// [`Error::Foreign`] if it belongs to another.
    pub fn claim(&self, source: &str) -> Result<()> {
        match self.get(SOURCE) {
            Err(Error::Missing(_)) => self.put(SOURCE, source.into()),
            Ok(found) if found == source.as_bytes() => Ok(()),
            found => Err(Error::Foreign(String::from_utf8_lossy(&found?).into_owned())),
        }
    }

    pub fn catalog(&self) -> Result<Catalog> {
        Ok(Catalog::of(&self.storage.list("")?))
    }

    pub(crate) fn catalog_of(&self, shard: u16) -> Result<Catalog> {
        Ok(Catalog::of(&self.storage.list(&format!("shard-{shard}"))?))
    }

    pub(crate) fn put(&self, name: &str, mut bytes: Vec<u8>) -> Result<()> {
        bytes.extend_from_slice(MAGIC);
        bytes.extend_from_slice(&checksum(name, &bytes));
        self.storage.put(name, bytes)
    }

    pub(crate) fn get(&self, name: &str) -> Result<Vec<u8>> {
        let mut bytes = self.storage.get(name)?.ok_or_else(|| Error::Missing(name.to_owned()))?;
        let checked =
            bytes.split_last_chunk::<4>().filter(|(rest, sum)| checksum(name, rest) == **sum);
        let content = checked.and_then(|(rest, _)| rest.strip_suffix(MAGIC));
        bytes.truncate(content.ok_or_else(|| Error::Corrupt(name.to_owned()))?.len());
        Ok(bytes)
    }

    pub(crate) fn remove(&self, name: &str) -> Result<()> {
        self.storage.remove(name)
    }

    /// Reads all objects of the complete full backups and of the logs. Returns those that are corrupt.
    pub fn verify(&self, catalog: &Catalog) -> Result<Vec<Error>> {
        let parts = catalog.logs.values().flatten().filter(|part| !part.is_empty());
        let fulls = catalog.fulls.iter().flat_map(|full| {
            (0..full.pieces).map(|number| full.attempt.piece(number)).chain([full.name()])
        });
        let mut found = Vec::new();
        for name in fulls.chain(parts.map(|part| part.name())) {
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
