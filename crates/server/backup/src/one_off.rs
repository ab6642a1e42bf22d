//! A one-off backup: a full backup of each shard, and no log. `aryavarth backup` writes it.
//!
//! Its last object, the *seal*, distinguishes it from a continuous backup that has lost its log.

use std::hash::{BuildHasher, RandomState};

use crate::names::Seal;
use crate::{Archive, Catalog, Copied, Error, Full, Pieces, Result};

/// A one-off backup that is being written. It is a history of its own.
pub struct OneOff {
    archive: Archive,
}

impl OneOff {
    /// # Errors
    /// [`Error::NotEmpty`], as a second history would make each restore ambiguous.
    pub fn begin(root: &Archive) -> Result<OneOff> {
        if !root.list("")?.is_empty() {
            return Err(Error::NotEmpty);
        }
        Ok(OneOff { archive: root.history(&format!("{:016x}", RandomState::new().hash_one(0))) })
    }

    /// The name of the folder that has all its objects.
    pub fn folder(&self) -> &str {
        self.archive.folder.trim_end_matches('/')
    }

    /// Begins an attempt at a shard, which [`Pieces::complete`] ends.
    pub fn shard(&self, shard: u16, began: u64) -> Pieces<'_> {
        Pieces::begin(&self.archive, shard, began)
    }

    /// Removes the pieces of failed attempts, and makes the backup restorable. Returns its time.
    pub fn seal(&self) -> Result<u64> {
        let catalog = self.archive.catalog()?;
        catalog.unfinished().try_for_each(|it| self.archive.remove_pieces(&catalog, it))?;
        let fulls = catalog.cover(u64::MAX)?;
        let seal = Seal { time: fulls.last().map_or(0, |it| it.time), fulls: fulls.len() as u64 };
        self.archive.put(&seal.name(), Vec::new()).map(|()| seal.time)
    }

    /// Removes all its objects.
    pub fn discard(&self) -> Result<()> {
        self.archive.list("")?.iter().try_for_each(|name| self.archive.remove(name))
    }
}

impl Pieces<'_> {
    /// Writes the last piece and the manifest.
    pub fn complete(self, copied: Copied) -> Result<Full> {
        let archive = self.archive;
        let Copied { position, time, slots, settings } = copied;
        let full = self.finish(position, time, slots)?;
        archive.put(&full.name(), settings.into_bytes()).map(|()| full)
    }
}

impl Catalog {
    /// Whether the history has no log, so that it is a one-off backup or a part of one.
    pub fn is_one_off(&self) -> bool {
        self.logs.is_empty()
    }

    /// The time and the full backups of a one-off backup.
    pub(crate) fn sealed(&self) -> Result<(u64, Vec<Full>)> {
        let seal = self.seal.ok_or(Error::Incomplete("it is running, or was interrupted"))?;
        let fulls = self.cover(u64::MAX).ok().filter(|it| it.len() as u64 == seal.fulls);
        Ok((seal.time, fulls.ok_or(Error::Incomplete("an object is missing"))?))
    }
}
