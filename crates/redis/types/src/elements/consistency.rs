//! Checks that the records of a large collection are mutually consistent, for `aryavarth verify`.
//!
//! Checksums cannot detect records that were intact but logically wrong when they were written.
//! This check reads each element once and keeps only running sums. Two parts that must list the
//! same elements, such as a sorted set's members and its score index, must have the same sum of
//! hashes.

use aryavarth::{Entry, Keyspace, KeyspaceNumber, UnixMillis};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    CollectionId, CollectionPart, Element, ElementRef, decode_name_suffix, encode_owner, root,
    split_deadline,
};
use crate::json::tree::{DocumentAssembler, DocumentCounters};
use crate::module::{ModuleValueHeader, chunk_start};
use crate::stream::StreamConsistencyCheck;
use crate::types::ValueType;
use crate::{blocks, chunks};

/// Describes the first inconsistency found in a collection, worded as a clause of an error message.
pub type CollectionInconsistency = &'static str;

/// A checksum for comparing two multisets. Adding the elements of one and subtracting those of the
/// other gives zero if they are equal.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct MultisetChecksum(u64);

impl MultisetChecksum {
    /// Adds `occurrences` copies of the element formed by concatenating `pieces`.
    pub(crate) fn add(&mut self, pieces: &[&[u8]], occurrences: u64) {
        self.0 = self.0.wrapping_add(xxh3_64(&pieces.concat()).wrapping_mul(occurrences));
    }

    pub(crate) fn subtract(&mut self, pieces: &[&[u8]]) {
        self.0 = self.0.wrapping_sub(xxh3_64(&pieces.concat()));
    }

    pub(crate) fn is_zero(self) -> bool {
        self.0 == 0
    }
}

/// Fails with the given description unless the condition holds.
pub(crate) fn ensure_consistent(
    holds: bool,
    contradiction: CollectionInconsistency,
) -> Result<(), CollectionInconsistency> {
    if holds { Ok(()) } else { Err(contradiction) }
}

/// Checks the collection whose root is `record` in `keyspace`. Returns the first inconsistency, or
/// `None` if there is none.
///
/// # Errors
/// Fails if an element cannot be read.
pub fn find_inconsistency(
    elements: &Keyspace,
    keyspace: KeyspaceNumber,
    record: &Entry,
    now: UnixMillis,
) -> aryavarth::Result<Option<CollectionInconsistency>> {
    let id = CollectionId::from_root(&record.value);
    let value_type = ValueType::from_record(record.tag, &record.value);
    let Some((id, value_type)) = id.zip(value_type) else {
        return Ok(Some("its root is malformed"));
    };
    let owner_key = id.element_key(CollectionPart::Owner, &[]);
    if elements.get(&owner_key)? != Some(encode_owner(keyspace, &record.key)) {
        return Ok(Some("its elements do not name this key as their owner"));
    }
    let mut tally = Tally::new(value_type, now);
    if let Some((_, totals)) = DocumentCounters::from_record(record.tag, &record.value) {
        tally.document = Some(DocumentAssembler::new(totals));
    } else if let ValueType::Module(_) = value_type {
        let Some(header) = ModuleValueHeader::from_root(&record.value).filter(|it| it.is_valid())
        else {
            return Ok(Some("its root is malformed"));
        };
        // A module value keeps its state in the key's own record. Count that state as one element,
        // so that a value without chunks is not reported as empty.
        (tally.lasting, tally.body_length) = (1, header.body_length);
    }
    let mut range = elements.range(id.part_end_key(CollectionPart::Owner)..id.collection_end_key());
    let mut last = owner_key;
    while let Some(entry) = range.next_ref()? {
        let Some(all) = unpack(entry.key, entry.tag, entry.value) else {
            return Ok(Some("it has a malformed block"));
        };
        if *entry.key <= *last || *entry.key > *all[0].key {
            return Ok(Some("its blocks overlap"));
        }
        for element in all {
            let order = ensure_consistent(last < element.key, "its elements are not in order");
            if let Err(contradiction) = order.and_then(|()| tally.add(element.as_element_ref())) {
                return Ok(Some(contradiction));
            }
            if element.belongs_to_part(CollectionPart::Expiring)
                && tally.live(&element.value).is_some()
                && has(elements, &id.element_key(CollectionPart::Names, element.suffix()))?
            {
                return Ok(Some("it has a field with and without a deadline"));
            }
            last = element.key;
        }
    }
    Ok(tally.finish(root::last_field_deadline(&record.value)).err())
}

fn unpack(key: &[u8], tag: aryavarth::ValueTag, value: &[u8]) -> Option<Vec<Element>> {
    let mut all = Vec::new();
    blocks::for_each_element(ElementRef { key, value }, tag, |it, _| all.push(it.to_element()))?;
    Some(all)
}

/// Returns whether an element with this key exists, either on its own or in a block.
fn has(elements: &Keyspace, key: &[u8]) -> aryavarth::Result<bool> {
    let all = elements.last_in(..=key)?.and_then(|it| unpack(&it.key, it.tag, &it.value));
    Ok(all.is_some_and(|all| all.iter().any(|element| element.key == key)))
}

/// Running totals over the elements checked so far.
struct Tally {
    value_type: ValueType,
    now: UnixMillis,
    /// Number of elements that never expire.
    lasting: u64,
    /// The latest deadline of a field that has not expired.
    last_deadline: Option<UnixMillis>,
    /// A checksum that verifies that the elements keyed by name match their secondary index, which
    /// is ordered by score or by deadline.
    index: MultisetChecksum,
    stream: StreamConsistencyCheck,
    /// For a module-type value, the length of its body in bytes. For a string, the number of bytes
    /// read so far.
    body_length: usize,
    /// All nodes of a JSON document, which must be checked together because they reference each
    /// other.
    document: Option<DocumentAssembler>,
}

impl Tally {
    fn new(value_type: ValueType, now: UnixMillis) -> Tally {
        let (index, stream) = Default::default();
        Tally {
            value_type,
            now,
            lasting: 0,
            last_deadline: None,
            index,
            stream,
            body_length: 0,
            document: None,
        }
    }

    /// Returns the deadline at the start of `bytes`, or `None` if it has passed. The consistency
    /// check skips expired fields, because their records are removed one at a time, so some may
    /// already be gone.
    fn live(&self, bytes: &[u8]) -> Option<UnixMillis> {
        split_deadline(bytes).map(|(deadline, _)| deadline).filter(|deadline| *deadline > self.now)
    }

    fn add(&mut self, element: ElementRef<'_>) -> Result<(), CollectionInconsistency> {
        ensure_consistent(element.is_valid(), "it has a malformed element")?;
        let suffix = element.suffix();
        let value = element.value;
        match self.value_type {
            ValueType::String if element.belongs_to_part(CollectionPart::Chunks) => {
                let first = chunks::chunk_start_offset(element, self.body_length)
                    .ok_or("its chunks overlap")?;
                self.body_length = first + value.len();
            }
            ValueType::List if element.belongs_to_part(CollectionPart::Items) => {}
            ValueType::Set
                if element.belongs_to_part(CollectionPart::Names) && value.is_empty() => {}
            ValueType::Hash if element.belongs_to_part(CollectionPart::Names) => {}
            ValueType::Hash if element.belongs_to_part(CollectionPart::Expiring) => {
                if let Some(deadline) = self.live(value) {
                    self.index.add(&[&deadline.0.to_be_bytes(), decode_name_suffix(suffix)], 1);
                    self.last_deadline = self.last_deadline.max(Some(deadline));
                }
                return Ok(());
            }
            ValueType::Hash if element.belongs_to_part(CollectionPart::Deadlines) => {
                if self.live(suffix).is_some() {
                    self.index.subtract(&[suffix]);
                }
                return Ok(());
            }
            ValueType::SortedSet if element.belongs_to_part(CollectionPart::Names) => {
                self.index.add(&[value, decode_name_suffix(suffix)], 1);
            }
            ValueType::SortedSet if element.belongs_to_part(CollectionPart::Scores) => {
                self.index.subtract(&[suffix])
            }
            ValueType::Stream if element.belongs_to_part(CollectionPart::Stream) => {
                self.stream.add(suffix, value)?
            }
            ValueType::Module(_) if element.belongs_to_part(CollectionPart::Nodes) => {
                self.document.as_mut().ok_or("it has an element of another type")?.add(element);
            }
            ValueType::Module(_) if element.belongs_to_part(CollectionPart::Body) => {
                ensure_consistent(
                    chunk_start(element) < Some(self.body_length),
                    "it has a chunk behind its end",
                )?;
            }
            _ => return Err("it has an element of another type"),
        }
        self.lasting += 1;
        Ok(())
    }

    /// Runs the checks that are possible only after all elements have been seen. `end` is the time
    /// at which the last field expires, according to the collection's root record.
    fn finish(self, end: Option<UnixMillis>) -> Result<(), CollectionInconsistency> {
        if let Some(mut document) = self.document {
            return document.check_consistency();
        }
        let indexes = match self.value_type {
            ValueType::Hash => "its fields and its index of deadlines differ",
            _ => "its members and its index of scores differ",
        };
        ensure_consistent(self.index.is_zero(), indexes)?;
        ensure_consistent(
            end.is_some() || self.lasting > 0 || self.last_deadline.is_some(),
            "it is empty",
        )?;
        let last = self.last_deadline.filter(|_| self.lasting == 0);
        let agrees = end.filter(|end| *end > self.now) == last;
        ensure_consistent(agrees, "its key does not expire with its last field")?;
        if self.value_type == ValueType::Stream { self.stream.finish() } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use aryavarth::KvStore;
    use aryavarth_topology::Slot;

    use super::*;
    use crate::elements::{encode_name_suffix, encode_position_suffix, pack_score};
    use crate::hash::Hash;
    use crate::sorted_set::SortedSet;
    use crate::stream::{Group, Groups, PendingEntry, Stream, StreamId};
    use crate::types::Collection;

    const LONG: &[u8] = &[b'x'; 100];

    struct Stored {
        elements: Keyspace,
        id: CollectionId,
        root: Entry,
    }

    impl Stored {
        fn new<C: Collection>(collection: &C) -> Stored {
            let store = KvStore::in_memory().unwrap();
            let elements = store.keyspace("elements", Keyspace::ordered()).unwrap();
            let id = CollectionId::new(Slot::for_key(b"key"), 7);
            elements
                .set(
                    id.element_key(CollectionPart::Owner, &[]),
                    encode_owner(KeyspaceNumber::DEFAULT, b"key"),
                )
                .unwrap();
            collection.scatter(&mut |part, suffix, value| {
                elements.set(id.element_key(part, suffix), value).unwrap();
            });
            store.set("key", id.encode_root(collection.end(), None)).unwrap();
            let mut root = store.get_entry("key").unwrap().unwrap();
            root.tag = C::TYPE.root_tag();
            Stored { elements, id, root }
        }

        fn check(&self) -> Option<CollectionInconsistency> {
            find_inconsistency(&self.elements, KeyspaceNumber::DEFAULT, &self.root, UnixMillis(5))
                .unwrap()
        }

        /// Asserts that the collection is consistent, and that removing any one record makes it
        /// inconsistent.
        fn needs_each_record(&self) {
            assert_eq!(self.check(), None);
            let all: Vec<Entry> = self.elements.iter().map(Result::unwrap).collect();
            for Entry { key, value, .. } in all {
                self.elements.remove(&key).unwrap();
                assert!(self.check().is_some(), "{}", key.escape_ascii());
                self.elements.set(key, value).unwrap();
            }
        }
    }

    #[test]
    fn members_agree_with_their_scores() {
        let set = Stored::new(&[(LONG, -1.5), (b"b", 2.0)].into_iter().collect::<SortedSet>());
        set.needs_each_record();
        set.elements
            .set(set.id.named_element_key(CollectionPart::Names, b"b"), pack_score(3.0))
            .unwrap();
        assert_eq!(set.check(), Some("its members and its index of scores differ"));
        set.elements
            .set(set.id.element_key(CollectionPart::Items, &encode_position_suffix(1)), "")
            .unwrap();
        assert_eq!(set.check(), Some("it has an element of another type"));
    }

    #[test]
    fn fields_agree_with_their_deadlines() {
        let mut hash = Hash::default();
        hash.set(b"a", LONG, Some(UnixMillis(7)));
        hash.set(b"b", b"", Some(UnixMillis(9)));
        let mut hash = Stored::new(&hash);
        hash.needs_each_record();
        hash.root.value = hash.id.encode_expiring_root(UnixMillis(7));
        assert_eq!(hash.check(), Some("its key does not expire with its last field"));
        hash.elements
            .set(hash.id.element_key(CollectionPart::Names, &encode_name_suffix(b"b")), "")
            .unwrap();
        assert_eq!(hash.check(), Some("it has a field with and without a deadline"));
    }

    #[test]
    fn a_stream_agrees_with_its_counters() {
        let mut stream = Stream::default();
        (1..=150).for_each(|id| stream.append(StreamId::new(id, 0), &[b"f", b"v"]));
        let mut group = Group::default();
        group.create_consumer_at(0, b"consumer", 5);
        let pending = PendingEntry { consumer: 0, delivered_at: 5, deliveries: 1 };
        group.pending.insert(StreamId::new(1, 0), pending);
        stream.set_groups(&Groups::from([(b"g".to_vec(), group)]));
        Stored::new(&stream).needs_each_record();
    }
}
