//! The list of keyspaces, part of the manifest.
//!
//! ```text
//!  +-----------+  each:  +--------+------+--------+-------------+-----------------+
//!  | count u32 |         | number | kind | length | removed u64 | name            |
//!  +-----------+         |  u16   |  u8  |   u8   |             | `length` bytes  |
//!                        +--------+------+--------+-------------+-----------------+
//! ```
//!
//! `removed` is a sequence: records of the keyspace up to it were removed when it was created,
//! cleared or dropped. They may still be in the log. A dropped keyspace has no name, and none of
//! its records is valid. The [`removed_ranges`](super::removed_ranges) follow the list, if a range
//! was ever removed. An empty list that nothing follows is omitted. If `kind` has its highest bit,
//! the [`types`](super::types) follow the name.
//!
//! # Invariants
//! - A number is used again only after no segment can have a record of the dropped keyspace.
//! - Names are unique. The default keyspace has number 0, and is in the list only if it was cleared
//!   or renamed, or got types.

use std::collections::BTreeMap;

use super::removed_ranges::{AllRemovedRanges, RemovedRanges, Span};
use super::types::KeyspaceTypes;
use crate::error::{Error, Result};
use crate::ids::{KeyspaceNumber, Sequence};
use crate::limits::{MAX_KEYSPACE_NAME_LENGTH, MAX_KEYSPACES, MAX_REMOVED_RANGES_LENGTH};
use crate::record::{u32_at, u64_at};

/// The name of the default keyspace, unless it was renamed.
pub const DEFAULT_NAME: &str = "default";

const ENTRY_LENGTH: usize = 12;
const HAS_TYPES: u8 = 0x80;

/// The first number for a keyspace whose creator wants none. Servers want the lower ones for their
/// databases, perhaps in a store that had keyspaces before.
const FIRST_CHOSEN: u16 = 1 << 14;

/// How a keyspace finds its keys. Fixed when the keyspace is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeyspaceKind {
    /// By the hash of the key. Keys have no order.
    Hashed = 1,
    /// By a tree. Keys are in the order of their bytes.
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

/// A keyspace in the list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CatalogEntry {
    pub kind: KeyspaceKind,
    /// `None` if it was dropped.
    pub name: Option<String>,
    /// Records up to this sequence were removed.
    pub removed: Sequence,
}

/// All keyspaces, by number.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Catalog {
    entries: BTreeMap<KeyspaceNumber, CatalogEntry>,
    types: BTreeMap<KeyspaceNumber, KeyspaceTypes>,
    removed_ranges: AllRemovedRanges,
}

impl Catalog {
    /// The keyspaces that exist, except for a default keyspace that is not in the list.
    pub fn existing(&self) -> impl Iterator<Item = (KeyspaceNumber, &CatalogEntry)> {
        let existing = self.entries.iter().filter(|(_, entry)| entry.name.is_some());
        existing.map(|(number, entry)| (*number, entry))
    }

    /// Whether a record may have this number.
    pub fn knows(&self, number: KeyspaceNumber) -> bool {
        number == KeyspaceNumber::DEFAULT || self.entries.contains_key(&number)
    }

    /// The keyspace with this name.
    pub fn find(&self, name: &str) -> Option<(KeyspaceNumber, KeyspaceKind)> {
        let known = self.existing().find(|(_, entry)| entry.name.as_deref() == Some(name));
        let is_default =
            name == DEFAULT_NAME && !self.entries.contains_key(&KeyspaceNumber::DEFAULT);
        let default = || is_default.then_some((KeyspaceNumber::DEFAULT, KeyspaceKind::Hashed));
        known.map(|(number, entry)| (number, entry.kind)).or_else(default)
    }

    /// The name of a keyspace. `None` if it was dropped.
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
        // Adds the default keyspace to the list.
        self.entry(number);
        match types {
            Some(types) => self.types.insert(number, types),
            None => self.types.remove(&number),
        };
    }

    /// Adds a keyspace that has no records up to sequence `last`.
    ///
    /// # Errors
    /// [`Error::TooLarge`] for a bad name, [`Error::TooManyKeyspaces`] if `number` is `None`.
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

    /// A number that no keyspace has, and that `is_free`.
    pub fn free_number(&self, is_free: impl Fn(KeyspaceNumber) -> bool) -> Option<KeyspaceNumber> {
        let numbers = (FIRST_CHOSEN..=MAX_KEYSPACES as u16).chain(1..FIRST_CHOSEN);
        let mut numbers = numbers.map(KeyspaceNumber);
        numbers.find(|number| is_free(*number) && !self.entries.contains_key(number))
    }

    /// Removes all records of a keyspace up to sequence `last`.
    pub fn clear(&mut self, number: KeyspaceNumber, last: Sequence) {
        self.entry(number).removed = last;
        self.removed_ranges.clear(number);
    }

    /// Removes all records of a range up to sequence `last`, in an ordered keyspace.
    pub fn remove_range(&mut self, number: KeyspaceNumber, span: &Span, last: Sequence) {
        self.removed_ranges.add(number, span, last);
    }

    /// Whether the list of removed ranges is shorter than its limit.
    pub fn has_room_for_range(&self) -> bool {
        self.removed_ranges.length() < MAX_REMOVED_RANGES_LENGTH
    }

    /// The ranges that were removed from a keyspace.
    pub fn removed_ranges(&self, number: KeyspaceNumber) -> RemovedRanges {
        self.removed_ranges.of(number)
    }

    /// How many ranges were ever removed from any keyspace.
    pub fn removals(&self) -> u64 {
        self.removed_ranges.removals()
    }

    /// Drops a keyspace whose last record has at most the sequence `last`.
    pub fn mark_dropped(&mut self, number: KeyspaceNumber, last: Sequence) {
        let entry = self.entry(number);
        (entry.name, entry.removed) = (None, last);
        self.types.remove(&number);
        self.removed_ranges.clear(number);
    }

    /// Exchanges the names of two keyspaces.
    pub fn swap(&mut self, one: KeyspaceNumber, other: KeyspaceNumber) {
        let name = self.entry(one).name.take();
        let name = std::mem::replace(&mut self.entry(other).name, name);
        self.entry(one).name = name;
    }

    /// Forgets dropped keyspaces and removed ranges that have no record in any segment. `oldest` is
    /// the lowest `born` of all segments.
    pub fn forget_removed(&mut self, oldest: Sequence) {
        // Compaction may just have copied a record of the keyspace to a segment that was born right
        // after the last write.
        let may_have_records = |removed: Sequence| oldest <= removed.next();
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
        if self.removals() > 0 {
            self.removed_ranges.encode(out);
        }
    }

    /// Decodes a list that fills all of `bytes`, with removed ranges behind it or without.
    ///
    /// # Errors
    /// What is wrong with the list.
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
            [] => AllRemovedRanges::default(),
            _ => AllRemovedRanges::decode(rest)?,
        };
        Ok(Catalog { entries, types, removed_ranges })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HASHED: KeyspaceKind = KeyspaceKind::Hashed;

    fn create(catalog: &mut Catalog, name: &str, last: u64) -> KeyspaceNumber {
        let number = catalog.free_number(|_| true);
        catalog.create(name, HASHED, number, Sequence(last)).unwrap()
    }

    #[test]
    fn what_is_encoded_is_decoded_and_every_cut_within_a_list_is_noticed() {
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
        let span = Span { start: b"a".to_vec(), end: None };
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
        catalog.forget_removed(Sequence(10));
        assert_ne!(create(&mut catalog, "two", 9), one);
        catalog.forget_removed(Sequence(11));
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
