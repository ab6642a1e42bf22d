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

/// Limits the memory of a search, or of the indexing of one key. The caller measures that memory.
pub trait Memory {
    /// Fails unless there is room for all that the work has allocated, and for `bytes` that it allocates
    /// next. After a failure, each later call fails too.
    fn reserve(&self, bytes: usize) -> Result<()>;
}

pub trait Host: Memory {
    /// The content of a key at the moment that the index shows.
    fn read(&self, key: &[u8], wanted: Wanted<'_>) -> Result<Option<Content>>;

    /// Announces reads, so that the disk can do them at the same time.
    fn fetch(&self, _keys: &[&[u8]], _wanted: Wanted<'_>) {}

    /// Fails if the search must end, as after its timeout, or for lack of memory.
    fn check(&self) -> Result<()>;
}

/// Counts the work of one search. Each count also checks its memory.
pub(crate) struct Budget<'h> {
    pub host: &'h dyn Host,
    work: Cell<usize>,
}

impl<'h> Budget<'h> {
    pub fn new(host: &'h dyn Host) -> Budget<'h> {
        Budget { host, work: Cell::new(0) }
    }

    pub fn work(&self, units: usize) -> Result<()> {
        self.work.set(self.work.get() + units);
        if self.work.get() < CHECK_INTERVAL {
            return self.host.reserve(0);
        }
        self.work.set(0);
        self.host.check()
    }
}
