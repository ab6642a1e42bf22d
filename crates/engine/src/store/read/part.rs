//! Reads a key's metadata and part of its value, without reading all of a long value.

use crate::error::Result;
use crate::ids::UnixMillis;
use crate::keyspaces::KeyspaceState;
use crate::log::segment::ValuePart;
use crate::reclaim::Guard;
use crate::record::{Record, RecordKind, ValuePointer};
use crate::store::contents::{StoreContents, retry_if_file_missing};

/// A callback that receives a record with a partial value, and the length of the whole value.
type Take<'t> = &'t mut dyn FnMut(&Record<'_>, usize);

impl StoreContents {
    /// Reads a key like [`read_at_time`](StoreContents::read_at_time), but passes only part of its
    /// value to `take`. Returns whether the key exists.
    pub fn read_partial_value(
        &self,
        (keyspace, key, part): (&KeyspaceState, &[u8], ValuePart<'_>),
        now: &dyn Fn() -> UnixMillis,
        guard: &Guard,
        take: Take<'_>,
    ) -> Result<bool> {
        self.check_open()?;
        retry_if_file_missing(|| {
            let mut answer = Ok(false);
            keyspace.index.find(guard, self.hash(key), key, |location| {
                self.segment(location, guard).read_partial_record(
                    guard,
                    (location.offset(), part),
                    |header, record| {
                        let has_passed = |at| self.segments.clock.has_passed(at, now());
                        answer = match ValuePointer::from_record(record) {
                            _ if record.key != key || record.expires_at.is_some_and(has_passed) => {
                                Ok(false)
                            }
                            Some(place) => self.part_at((place, part), record, guard, take),
                            None => {
                                take(record, header.value_length());
                                Ok(true)
                            }
                        };
                        record.key == key
                    },
                )
            })?;
            answer
        })
    }

    /// Reads part of the value that a `Deadline` record points to.
    fn part_at(
        &self,
        (place, part): (ValuePointer, ValuePart<'_>),
        record: &Record<'_>,
        guard: &Guard,
        take: Take<'_>,
    ) -> Result<bool> {
        let owner = self.segments.get_if_referenced(place.segment, guard);
        let is_taken =
            owner.filter(|owner| place.offset < owner.end_offset()).map_or(Ok(false), |owner| {
                owner.read_partial_record(guard, (place.offset, part), |header, old| {
                    let is_it = (old.kind, old.sequence, old.key)
                        == (RecordKind::Set, place.sequence, record.key);
                    is_it.then(|| {
                        take(&Record { value: old.value, ..*record }, header.value_length())
                    });
                    is_it
                })
            })?;
        // Fall back to a full read, which determines whether a missing value indicates corruption.
        Ok(is_taken
            || self.with_value(guard, record, &mut |it| take(it, it.value.len()))?.is_some())
    }
}
