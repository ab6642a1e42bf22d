//! Gives ordered indexes access to the keys in the log, for comparisons.

use std::cmp::Ordering;

use super::{Segment, Segments, read_ahead};
use crate::error::{Error, Result};
use crate::ids::Location;
use crate::ordered::KeySource;
use crate::reclaim::Guard;

/// Reads keys of records that an index refers to.
pub struct LogKeyReader<'a> {
    pub segments: &'a Segments,
    /// An epoch pin, which must have been held since the locations were read from the index.
    pub guard: &'a Guard,
}

impl LogKeyReader<'_> {
    fn segment(&self, location: Location) -> &Segment {
        let segment = self.segments.get(location, self.guard);
        segment.expect("segments outlive the readers of their locations")
    }
}

impl KeySource for LogKeyReader<'_> {
    type Error = Error;

    fn with_key<T>(&self, location: Location, read: impl Fn(&[u8]) -> T) -> Result<T> {
        let segment = self.segment(location);
        segment.with_key(self.guard, location.offset(), &read).or_else(|error| {
            Ok(read(&segment.corrupt.recovered_key_or_error(location.offset(), error)?))
        })
    }

    fn announce(&self, locations: impl Iterator<Item = Location>) {
        if self.segments.memory.is_exceeded() {
            read_ahead::start_read_ahead(self.segments, locations.collect());
        }
    }

    fn compare(&self, location: Location, key: &[u8]) -> Result<Ordering> {
        self.segment(location).compare_key(self.guard, location.offset(), key)
    }
}
