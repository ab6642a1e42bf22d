//! What a search needs of its caller: the content of keys, memory and time.

use std::cell::Cell;

use crate::document::Content;
use crate::error::Result;

/// Units of work between two checks of the time. A unit takes up to a microsecond.
const CHECK_INTERVAL: usize = 1000;

/// The fields of a hash that are needed. A JSON document is always read whole.
#[derive(Clone, Copy, Debug)]
pub enum Wanted<'a> {
    All,
    Fields(&'a [&'a [u8]]),
}

pub trait Host {
    /// The content of a key at the moment that the index shows.
    fn read(&self, key: &[u8], wanted: Wanted<'_>) -> Result<Option<Content>>;

    /// Announces reads, so that the disk can do them at the same time.
    fn fetch(&self, _keys: &[&[u8]], _wanted: Wanted<'_>) {}

    /// Called before the search uses so many further bytes. They count until it ends.
    fn charge(&self, bytes: usize) -> Result<()>;

    /// Fails if the search must end, as after its timeout.
    fn check(&self) -> Result<()>;
}

/// Counts the memory and the work of one search.
pub(crate) struct Budget<'h> {
    pub host: &'h dyn Host,
    /// Bytes that were charged, and are free again.
    spare: Cell<usize>,
    work: Cell<usize>,
}

impl<'h> Budget<'h> {
    pub fn new(host: &'h dyn Host) -> Budget<'h> {
        Budget { host, spare: Cell::new(0), work: Cell::new(0) }
    }

    pub fn charge(&self, bytes: usize) -> Result<()> {
        let spare = self.spare.replace(self.spare.get().saturating_sub(bytes));
        if bytes > spare { self.host.charge(bytes - spare) } else { Ok(()) }
    }

    pub fn release(&self, bytes: usize) {
        self.spare.set(self.spare.get() + bytes);
    }

    pub fn work(&self, units: usize) -> Result<()> {
        self.work.set(self.work.get() + units);
        if self.work.get() < CHECK_INTERVAL {
            return Ok(());
        }
        self.work.set(0);
        self.host.check()
    }
}
