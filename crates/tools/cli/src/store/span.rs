//! Ranges of keys in an ordered keyspace.

use std::ops::Bound;

use aryavarth::{Entry, Keyspace};

use crate::exit::Exit;
use crate::failure::{Failure, Result};

/// A range of keys and the direction in which to iterate over it.
#[derive(Clone, Copy, Debug, Default)]
pub struct KeyRange<'a> {
    /// Inclusive lower bound of the range.
    pub from: Option<&'a [u8]>,
    /// Exclusive upper bound of the range.
    pub to: Option<&'a [u8]>,
    pub direction: Direction,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Direction {
    #[default]
    Forward,
    Backward,
}

impl KeyRange<'_> {
    /// Returns whether the range covers all keys and requires no particular order.
    pub fn is_full_scan(&self) -> bool {
        self.is_unbounded() && self.direction == Direction::Forward
    }

    fn is_unbounded(&self) -> bool {
        self.from.is_none() && self.to.is_none()
    }

    pub fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        let from = self.from.map_or(Bound::Unbounded, Bound::Included);
        (from, self.to.map_or(Bound::Unbounded, Bound::Excluded))
    }

    /// Iterates over the entries in the key range. If the range is unbounded, iterates instead over
    /// the entries whose keys begin with `prefix`.
    pub fn entries(
        &self,
        keyspace: &Keyspace,
        prefix: &[u8],
    ) -> Box<dyn Iterator<Item = aryavarth::Result<Entry>>> {
        if self.is_full_scan() {
            return Box::new(keyspace.iter_prefix(prefix));
        }
        let range = match self.is_unbounded() {
            true => keyspace.prefix(prefix),
            false => keyspace.range(self.bounds()),
        };
        match self.direction {
            Direction::Forward => Box::new(range),
            Direction::Backward => Box::new(range.rev()),
        }
    }

    /// Fails with [`Exit::Usage`] if the range requires an ordered keyspace, which a server does
    /// not provide.
    pub fn check_supported_by_server(&self) -> Result<()> {
        if self.is_full_scan() {
            return Ok(());
        }
        let text = "a server keeps its keys in no order: --from, --to and --reverse need an ordered keyspace \
                    in a directory";
        Err(Failure::new(Exit::Usage, text))
    }
}
