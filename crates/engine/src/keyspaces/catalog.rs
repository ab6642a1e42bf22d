//! The keyspace catalog, which is stored in the manifest.
//!
//! ```text
//!  +-----------+  each:  +--------+------+--------+-------------+-----------------+
//!  | count u32 |         | number | kind | length | removed u64 | name            |
//!  +-----------+         |  u16   |  u8  |   u8   |             | `length` bytes  |
//!                        +--------+------+--------+-------------+-----------------+
//! ```
//!
//! `removed` is the sequence number at which the keyspace was last created, cleared or dropped. Its
//! records up to that number are invalid, although they may still be in the log. A dropped keyspace
//! has an empty name and no valid records.
//!
//! If the highest bit of `kind` is set, the [`types`](super::types) follow the name. If any range
//! has ever been removed, the [`removed_ranges`](super::removed_ranges) follow the list. An empty
//! list with nothing after it is omitted entirely.
//!
//! # Invariants
//! - A keyspace number is reused only once no segment can contain a record of the dropped keyspace.
//! - Names are unique. The default keyspace has number 0, and is listed only if it has been
//!   cleared, renamed or assigned types.

use std::collections::BTreeMap;

use super::removed_ranges::{KeySpan, RemovedRanges, RemovedRangesByKeyspace};
use super::types::KeyspaceTypes;
use crate::error::{Error, Result};
use crate::ids::{KeyspaceNumber, Sequence};
use crate::limits::{MAX_KEYSPACE_NAME_LENGTH, MAX_KEYSPACES, MAX_REMOVED_RANGES_LENGTH};
use crate::record::{u32_at, u64_at};

/// The name of the default keyspace, unless it was renamed.
pub const DEFAULT_NAME: &str = "default";

const ENTRY_LENGTH: usize = 12;
const HAS_TYPES: u8 = 0x80;

/// The first automatically assigned keyspace number. Lower numbers are left for a server's
/// databases, which may be added to a store that already has keyspaces.
const FIRST_AUTOMATIC_NUMBER: u16 = 1 << 14;

/// The type of index that a keyspace uses. It is fixed when the keyspace is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeyspaceKind {
    /// Keys are stored in a hash index and have no defined order.
    Hashed = 1,
    /// Keys are stored in a tree, sorted by their bytes.
    Ordered = 2,
}

impl std::fmt::Display for KeyspaceKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            KeyspaceKind::Hashed => "hashed",
            KeyspaceKind::Ordered => "ordered",
        })
    }
}

/// The persistent description of one keyspace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CatalogEntry {
    pub kind: KeyspaceKind,
    /// The name of the keyspace, or `None` if it has been dropped.
    pub name: Option<String>,
    /// The sequence number up to which the keyspace's records have been invalidated.
    pub removed: Sequence,
}

/// The persistent list of a store's keyspaces, keyed by number.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Catalog {
    entries: BTreeMap<KeyspaceNumber, CatalogEntry>,
    types: BTreeMap<KeyspaceNumber, KeyspaceTypes>,
    removed_ranges: RemovedRangesByKeyspace,
}

impl Catalog {
    /// Iterates over the keyspaces that have not been dropped. The default keyspace is included
    /// only if it has a catalog entry.
    pub fn live_keyspaces(&self) -> impl Iterator<Item = (KeyspaceNumber, &CatalogEntry)> {
        let existing = self.entries.iter().filter(|(_, entry)| entry.name.is_some());
        existing.map(|(number, entry)| (*number, entry))
    }

    /// Returns whether the catalog knows the keyspace `number`. Log records may refer only to known
    /// keyspaces.
    pub fn is_known_keyspace(&self, number: KeyspaceNumber) -> bool {
        number == KeyspaceNumber::DEFAULT || self.entries.contains_key(&number)
    }

    /// Looks up a keyspace by name, and returns its number and kind.
    pub fn find(&self, name: &str) -> Option<(KeyspaceNumber, KeyspaceKind)> {
        let known = self.live_keyspaces().find(|(_, entry)| entry.name.as_deref() == Some(name));
        let is_default =
            name == DEFAULT_NAME && !self.entries.contains_key(&KeyspaceNumber::DEFAULT);
        let default = || is_default.then_some((KeyspaceNumber::DEFAULT, KeyspaceKind::Hashed));
        known.map(|(number, entry)| (number, entry.kind)).or_else(default)
    }

    /// Returns the name of a keyspace, or `None` if it has been dropped.
    pub fn name(&self, number: KeyspaceNumber) -> Option<String> {
        match self.entries.get(&number) {
            Some(entry) => entry.name.clone(),
            None => (number == KeyspaceNumber::DEFAULT).then(|| DEFAULT_NAME.to_owned()),
        }
    }

    pub fn types(&self, number: KeyspaceNumber) -> Option<KeyspaceTypes> {
        self.types.get(&number).cloned()
    }

    pub fn set_types(&mut self, number: KeyspaceNumber, types: Option<KeyspaceTypes>) {
        // Ensure that the keyspace has a catalog entry, which the default keyspace initially lacks.
        self.entry(number);
        match types {
            Some(types) => self.types.insert(number, types),
            None => self.types.remove(&number),
        };
    }

    /// Adds a keyspace in which only records after sequence number `last` are valid.
    ///
    /// # Errors
    /// Returns [`Error::TooLarge`] if the name is empty or too long, and
    /// [`Error::TooManyKeyspaces`] if `number` is `None`.
    pub fn create(
        &mut self,
        name: &str,
        kind: KeyspaceKind,
        number: Option<KeyspaceNumber>,
        last: Sequence,
    ) -> Result<KeyspaceNumber> {
        if !(1..=MAX_KEYSPACE_NAME_LENGTH).contains(&name.len()) {
            return Err(Error::TooLarge {
                what: "name of the keyspace",
                actual: name.len() as u64,
                minimum: 1,
                maximum: MAX_KEYSPACE_NAME_LENGTH as u64,
            });
        }
        let number = number.ok_or(Error::TooManyKeyspaces { maximum: MAX_KEYSPACES as u64 })?;
        let entry = CatalogEntry { kind, name: Some(name.to_owned()), removed: last };
        let earlier = self.entries.insert(number, entry);
        assert!(earlier.is_none(), "a number is reused only after its keyspace was forgotten");
        Ok(number)
    }

    /// Returns a keyspace number that is not in the catalog and satisfies `is_free`.
    pub fn find_unused_keyspace_number(
        &self,
        is_free: impl Fn(KeyspaceNumber) -> bool,
    ) -> Option<KeyspaceNumber> {
        let numbers =
            (FIRST_AUTOMATIC_NUMBER..=MAX_KEYSPACES as u16).chain(1..FIRST_AUTOMATIC_NUMBER);
        let mut numbers = numbers.map(KeyspaceNumber);
        numbers.find(|number| is_free(*number) && !self.entries.contains_key(number))
    }

    /// Invalidates all records of a keyspace up to sequence number `last_sequence`.
    pub fn clear(&mut self, number: KeyspaceNumber, last_sequence: Sequence) {
        self.entry(number).removed = last_sequence;
        self.removed_ranges.clear(number);
    }

    /// Invalidates the records in a key range of an ordered keyspace, up to sequence number
    /// `last_sequence`.
    pub fn remove_range(
        &mut self,
        number: KeyspaceNumber,
        span: &KeySpan,
        last_sequence: Sequence,
    ) {
        self.removed_ranges.add(number, span, last_sequence);
    }

    /// Returns whether the list of removed ranges is below its size limit.
    pub fn can_record_range_removal(&self) -> bool {
        self.removed_ranges.encoded_length() < MAX_REMOVED_RANGES_LENGTH
    }

    /// Returns the key ranges that have been removed from a keyspace.
    pub fn removed_ranges(&self, number: KeyspaceNumber) -> RemovedRanges {
        self.removed_ranges.ranges_for_keyspace(number)
    }

    /// Returns the total number of range removals ever made, across all keyspaces.
    pub fn range_removal_count(&self) -> u64 {
        self.removed_ranges.removal_count()
    }

    /// Marks a keyspace as dropped. `last_sequence` is an upper bound on the sequence numbers of
    /// its records.
    pub fn mark_dropped(&mut self, number: KeyspaceNumber, last_sequence: Sequence) {
        let entry = self.entry(number);
        (entry.name, entry.removed) = (None, last_sequence);
        self.types.remove(&number);
        self.removed_ranges.clear(number);
    }

    /// Exchanges the names of two keyspaces.
    pub fn swap(&mut self, one: KeyspaceNumber, other: KeyspaceNumber) {
        let name = self.entry(one).name.take();
        let name = std::mem::replace(&mut self.entry(other).name, name);
        self.entry(one).name = name;
    }

    /// Forgets dropped keyspaces and removed ranges once no segment can contain their records.
    /// `oldest_segment_sequence` is the sequence number at which the oldest segment was created.
    pub fn prune_obsolete_removals(&mut self, oldest_segment_sequence: Sequence) {
        // Add a margin of one sequence number. Even a segment that was created right after the last
        // write can contain an older record, because compaction may just have copied the record
        // into it.
        let may_have_records = |removed: Sequence| oldest_segment_sequence <= removed.next();
        self.entries.retain(|_, entry| entry.name.is_some() || may_have_records(entry.removed));
        self.removed_ranges.retain(may_have_records);
    }

    fn entry(&mut self, number: KeyspaceNumber) -> &mut CatalogEntry {
        self.entries.entry(number).or_insert_with(|| CatalogEntry {
            kind: KeyspaceKind::Hashed,
            name: (number == KeyspaceNumber::DEFAULT).then(|| DEFAULT_NAME.to_owned()),
            removed: Sequence(0),
        })
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        if *self == Catalog::default() {
            return;
        }
        out.extend_from_slice(&(self.entries.len() as u32).to_le_bytes());
        for (number, entry) in &self.entries {
            let name = entry.name.as_deref().unwrap_or_default();
            out.extend_from_slice(&number.0.to_le_bytes());
            let types = self.types.get(number);
            let kind = entry.kind as u8 | types.map_or(0, |_| HAS_TYPES);
            out.extend_from_slice(&[kind, name.len() as u8]);
            out.extend_from_slice(&entry.removed.0.to_le_bytes());
            out.extend_from_slice(name.as_bytes());
            if let Some(types) = types {
                types.encode(out);
            }
        }
        if self.range_removal_count() > 0 {
            self.removed_ranges.encode(out);
        }
    }

    /// Decodes a catalog, optionally followed by removed ranges, that occupies all of `bytes`.
    ///
    /// # Errors
    /// Returns a description of the problem if the encoding is malformed.
    pub fn decode(bytes: &[u8]) -> std::result::Result<Catalog, &'static str> {
        const SHORT: &str = "the list of keyspaces has a wrong length";
        if bytes.is_empty() {
            return Ok(Catalog::default());
        }
        let (count, mut rest) = bytes.split_at_checked(4).ok_or(SHORT)?;
        let mut entries = BTreeMap::new();
        let mut types = BTreeMap::new();
        for _ in 0..u32_at(count, 0) {
            let (fixed, after) = rest.split_at_checked(ENTRY_LENGTH).ok_or(SHORT)?;
            let (name, after) = after.split_at_checked(usize::from(fixed[3])).ok_or(SHORT)?;
            rest = after;
            let name =
                std::str::from_utf8(name).map_err(|_| "the name of a keyspace is not text")?;
            let kind = match fixed[2] & !HAS_TYPES {
                1 => KeyspaceKind::Hashed,
                2 => KeyspaceKind::Ordered,
                _ => return Err("the kind of a keyspace is not known"),
            };
            let number = KeyspaceNumber(u16::from_le_bytes([fixed[0], fixed[1]]));
            if fixed[2] & HAS_TYPES != 0 {
                let decoded = KeyspaceTypes::decode(&mut rest);
                types.insert(number, decoded.ok_or("the types of a keyspace are malformed")?);
            }
            let name = (!name.is_empty()).then(|| name.to_owned());
            let removed = u64_at(fixed, 4);
            let entry = CatalogEntry { kind, name, removed: Sequence(removed) };
            if entries.insert(number, entry).is_some() {
                return Err("two keyspaces have the same number");
            }
        }
        let removed_ranges = match rest {
            [] => RemovedRangesByKeyspace::default(),
            _ => RemovedRangesByKeyspace::decode(rest)?,
        };
        Ok(Catalog { entries, types, removed_ranges })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HASHED: KeyspaceKind = KeyspaceKind::Hashed;

    fn create(catalog: &mut Catalog, name: &str, last: u64) -> KeyspaceNumber {
        let number = catalog.find_unused_keyspace_number(|_| true);
        catalog.create(name, HASHED, number, Sequence(last)).unwrap()
    }

    #[test]
    fn a_catalog_round_trips_and_truncation_is_detected() {
        let mut catalog = Catalog::default();
        let one = create(&mut catalog, "one", 3);
        let number = Some(KeyspaceNumber(7));
        catalog.create("two", KeyspaceKind::Ordered, number, Sequence(4)).unwrap();
        for number in [one, KeyspaceNumber(7)] {
            catalog.set_types(number, KeyspaceTypes::new("u64", "User").ok());
        }
        catalog.mark_dropped(one, Sequence(9));
        catalog.clear(KeyspaceNumber::DEFAULT, Sequence(10));
        let mut keyspaces = Vec::new();
        catalog.encode(&mut keyspaces);
        assert_eq!(Catalog::decode(&keyspaces).as_ref(), Ok(&catalog));
        let span = KeySpan { start: b"a".to_vec(), end: None };
        catalog.remove_range(KeyspaceNumber(7), &span, Sequence(11));
        let mut bytes = Vec::new();
        catalog.encode(&mut bytes);
        assert_eq!(Catalog::decode(&bytes), Ok(catalog));
        for length in (1..bytes.len()).filter(|length| *length != keyspaces.len()) {
            assert!(Catalog::decode(&bytes[..length]).is_err(), "length {length}");
        }
    }

    #[test]
    fn a_number_is_used_again_once_no_record_of_it_is_left() {
        let mut catalog = Catalog::default();
        let one = create(&mut catalog, "one", 0);
        catalog.mark_dropped(one, Sequence(9));
        assert_eq!(catalog.find("one"), None);
        catalog.prune_obsolete_removals(Sequence(10));
        assert_ne!(create(&mut catalog, "two", 9), one);
        catalog.prune_obsolete_removals(Sequence(11));
        assert_eq!(create(&mut catalog, "one", 11), one);
    }

    #[test]
    fn names_are_exchanged_also_with_the_default_keyspace() {
        let mut catalog = Catalog::default();
        let one = create(&mut catalog, "one", 0);
        catalog.swap(KeyspaceNumber::DEFAULT, one);
        assert_eq!(catalog.find("one"), Some((KeyspaceNumber::DEFAULT, HASHED)));
        assert_eq!(catalog.find(DEFAULT_NAME), Some((one, HASHED)));
        assert_eq!(catalog.name(one).as_deref(), Some(DEFAULT_NAME));
    }

    #[test]
    fn a_name_has_a_limit() {
        let mut catalog = Catalog::default();
        for name in [String::new(), "x".repeat(MAX_KEYSPACE_NAME_LENGTH + 1)] {
            let refused = catalog.create(&name, HASHED, Some(KeyspaceNumber(1)), Sequence(0));
            assert!(matches!(refused, Err(Error::TooLarge { .. })), "{refused:?}");
        }
        assert_eq!(catalog, Catalog::default());
    }
}
