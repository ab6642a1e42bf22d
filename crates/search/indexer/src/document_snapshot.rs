//! Reads documents from a consistent snapshot of the store, overlaid with the current transaction's
//! uncommitted writes.

mod json;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use aryavarth::{
    EntryRef, Keyspace, KeyspaceNumber, Operation, Sequence, Snapshot, UnixMillis, ValueTag,
    WriteEffect,
};
use aryavarth_base::heap::UnmeteredGuard;
use aryavarth_query::{DocumentType, FieldSelection, KeyContent, Schema, StoredDocument};
use aryavarth_topology::Slot;
use aryavarth_types::blocks::{self, InsertionOrder};
use aryavarth_types::elements::{self, CollectionId, CollectionPart, ElementRef, PrimaryPartRange};
use aryavarth_types::hash::Fields;
use aryavarth_types::json::tree::DocumentCounters;
use aryavarth_types::json::{Json, document_text};
use aryavarth_types::types::{ModuleType, ValueType};

use crate::changes::{ChangedItem, Key, schema_covers_key};
use crate::error::Result;

/// Memory overhead of a hash field in bytes, excluding its name and value.
const OVERHEAD: usize = 80;
/// Base version number for uncommitted records, chosen to be higher than any committed version.
const FIRST_UNCOMMITTED: u64 = 1 << 62;

pub struct DocumentSnapshot<'m> {
    pub snapshot: Snapshot,
    /// The keyspace of database 0.
    pub keyspace: &'m Keyspace,
    pub elements: &'m Keyspace,
    /// The time at which expiry is evaluated, which is no earlier than the snapshot. Keys and
    /// fields that expire by then are treated as absent.
    pub now: UnixMillis,
    pub uncommitted: &'m UncommittedWrites,
}

/// A transaction's latest uncommitted write to each key, grouped by keyspace. `None` represents a
/// deletion.
#[derive(Default)]
pub struct UncommittedWrites {
    records: BTreeMap<KeyspaceNumber, BTreeMap<Vec<u8>, Option<Record>>>,
    count: u64,
}

struct Record {
    value: Vec<u8>,
    tag: ValueTag,
    version: Sequence,
    expires_at: Option<UnixMillis>,
}

impl UncommittedWrites {
    /// Records a write of the transaction, replacing any earlier write to the same key.
    pub fn add(&mut self, Operation { keyspace, key, effect }: Operation<'_>) {
        self.count += 1;
        let version = Sequence(FIRST_UNCOMMITTED + self.count);
        let record = match effect {
            WriteEffect::Set { value, tag, expires_at } => {
                Some(Record { value: value.to_vec(), tag, version, expires_at })
            }
            WriteEffect::Remove => None,
        };
        self.records.entry(keyspace).or_default().insert(key.to_vec(), record);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    fn keys(&self) -> impl Iterator<Item = (KeyspaceNumber, &[u8])> {
        let keyspaces = self.records.iter();
        keyspaces.flat_map(|(number, records)| records.keys().map(|key| (*number, &**key)))
    }
}

/// The hash fields that have been read so far, and the earliest of their expiry times.
struct Gathered<'c> {
    fields: Vec<(Vec<u8>, Vec<u8>)>,
    deadline: Option<UnixMillis>,
    charge: &'c mut dyn FnMut(usize) -> bool,
    /// Whether `charge` has accepted all bytes so far.
    is_complete: bool,
}

impl Gathered<'_> {
    fn may_copy(&mut self, bytes: usize) -> bool {
        self.is_complete = self.is_complete && (self.charge)(bytes);
        self.is_complete
    }

    fn add(&mut self, name: &[u8], value: &[u8], deadline: Option<UnixMillis>) {
        if self.may_copy(name.len() + value.len() + OVERHEAD) {
            self.fields.push((name.to_vec(), value.to_vec()));
        }
        self.deadline = self.deadline.into_iter().chain(deadline).min();
    }
}

/// The kind of value found in a key's main record.
enum Found {
    Other,
    /// A hash stored in a single record, whose fields have already been collected.
    SmallHash,
    LargeHash(CollectionId),
    Json(Vec<u8>),
    LargeJson(CollectionId, DocumentCounters),
}

/// Returns whether a record holds the type of document, hash or JSON, that `document_type`
/// specifies.
pub(crate) fn is_document(document_type: DocumentType, entry: &EntryRef<'_>) -> bool {
    match document_type {
        DocumentType::Hash => {
            ValueType::from_record(entry.tag, entry.value) == Some(ValueType::Hash)
        }
        DocumentType::Json => {
            ValueType::from_record(entry.tag, entry.value)
                == Some(ValueType::Module(ModuleType::of::<Json>()))
        }
    }
}

impl DocumentSnapshot<'_> {
    /// Reads the document at `key`, or returns `None` if it is missing or of another type. `charge`
    /// is called before bytes are copied, and if it returns false, the document is returned without
    /// content.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn read_document(
        &self,
        key: &[u8],
        source: DocumentType,
        wanted: FieldSelection<'_>,
        charge: &mut dyn FnMut(usize) -> bool,
    ) -> Result<Option<StoredDocument>> {
        let mut gathered =
            Gathered { fields: Vec::new(), deadline: None, charge, is_complete: true };
        let found = self.read(self.keyspace, key, |entry| {
            (gathered.fields, gathered.deadline) = (Vec::new(), entry.expires_at);
            (self.open(&entry, source, wanted, &mut gathered), entry.version)
        })?;
        let Some((found, version)) = found else { return Ok(None) };
        if let Found::LargeHash(id) = found {
            self.read_large_hash(id, wanted, &mut gathered)?;
        }
        let content = match found {
            Found::Other => return Ok(None),
            Found::SmallHash | Found::LargeHash(_) => KeyContent::Hash(gathered.fields),
            Found::Json(text) => KeyContent::Json(text),
            Found::LargeJson(id, totals) => {
                let projection = wanted.json_projection();
                KeyContent::Json(self.read_json_tree(id, totals, &projection, &mut gathered)?)
            }
        };
        let content = gathered.is_complete.then_some(content);
        let deadline = gathered.deadline.map(|at| at.0);
        let slot = Slot::for_key(key).number();
        Ok(Some(StoredDocument { content, order: version.0, deadline, slot }))
    }

    fn open(
        &self,
        entry: &EntryRef<'_>,
        source: DocumentType,
        wanted: FieldSelection<'_>,
        gathered: &mut Gathered<'_>,
    ) -> Found {
        if !is_document(source, entry) {
            return Found::Other;
        }
        if let Some(text) = document_text(entry.tag, entry.value) {
            return Found::Json(json::copy_projection(text, &wanted.json_projection(), gathered));
        }
        if source == DocumentType::Json {
            let root = DocumentCounters::from_record(entry.tag, entry.value);
            return root.map_or(Found::Other, |(id, totals)| Found::LargeJson(id, totals));
        }
        if let Some(id) = CollectionId::from_record(entry.tag, entry.value) {
            return Found::LargeHash(id);
        }
        for field in Fields::from_packed(entry.value, self.now) {
            if wanted.includes_hash_field(field.name) {
                gathered.add(field.name, field.value, field.deadline);
            }
        }
        Found::SmallHash
    }

    /// Reads the fields of a large hash, in the order of insertion if that is known.
    fn read_large_hash(
        &self,
        id: CollectionId,
        wanted: FieldSelection<'_>,
        gathered: &mut Gathered<'_>,
    ) -> Result<()> {
        let mut arrivals = Vec::new();
        let mut add = |field: ElementRef<'_>, arrival| {
            let name = elements::decode_name_suffix(field.suffix());
            match elements::split_deadline(field.value) {
                _ if field.belongs_to_part(CollectionPart::Names) => {
                    gathered.add(name, field.value, None)
                }
                Some((at, value)) if at > self.now => gathered.add(name, value, Some(at)),
                _ => {}
            }
            arrivals.resize(gathered.fields.len(), arrival);
            gathered.is_complete
        };
        for part in [CollectionPart::Names, CollectionPart::Expiring] {
            let FieldSelection::Fields(names) = wanted else {
                self.each_element(id.key_range(PrimaryPartRange::only(part)), &mut add)?;
                continue;
            };
            for key in names.iter().map(|name| id.named_element_key(part, &name.text)) {
                let behind = [&key[..], &[0]].concat();
                self.each_element(key..behind, &mut add)?;
            }
        }
        let mut fields: Vec<_> = arrivals.into_iter().zip(gathered.fields.drain(..)).collect();
        fields.sort_by_key(|(arrival, _)| *arrival);
        gathered.fields.extend(fields.into_iter().map(|(_, field)| field));
        Ok(())
    }

    /// Returns the keys covered by `schema` that the current transaction has written.
    pub(crate) fn uncommitted_keys(&self, schema: &Schema) -> Result<Vec<Key>> {
        let wanted = |(keyspace, key): (_, &[u8])| {
            (keyspace == self.keyspace.number() && schema_covers_key(schema, key))
                .then(|| Key::from(key))
        };
        let mut keys = Vec::new();
        for changed in
            BTreeSet::from_iter(self.uncommitted.keys().filter_map(ChangedItem::from_write))
        {
            keys.extend(match changed {
                ChangedItem::Key(keyspace, key) => wanted((keyspace, &key)),
                ChangedItem::Collection(id) => {
                    let owner = id.element_key(CollectionPart::Owner, &[]);
                    self.read(self.elements, &owner, |it| {
                        wanted(elements::decode_owner(it.value)?)
                    })?
                    .flatten()
                }
            });
        }
        Ok(keys)
    }

    fn read<R>(
        &self,
        keyspace: &Keyspace,
        key: &[u8],
        mut take: impl FnMut(EntryRef<'_>) -> R,
    ) -> Result<Option<R>> {
        let mut take = |entry: EntryRef<'_>| {
            entry.expires_at.is_none_or(|at| at > self.now).then(|| take(entry))
        };
        let number = keyspace.number();
        Ok(match self.uncommitted.records.get(&number).and_then(|records| records.get(key)) {
            None => {
                // Do not charge the lookup to this request, because it may fill the record cache,
                // which has its own budget.
                let exemption = UnmeteredGuard::begin();
                let take = |entry: EntryRef<'_>| exemption.run_metered(|| take(entry));
                self.snapshot.read_entry(keyspace, key, take)?.flatten()
            }
            Some(None) => None,
            Some(&Some(Record { ref value, tag, version, expires_at })) => {
                take(EntryRef { keyspace: number, key, value, tag, version, expires_at })
            }
        })
    }

    /// Calls `show` for each element in `range` until it returns false. A malformed block is
    /// treated as empty.
    fn each_element(
        &self,
        range: Range<Vec<u8>>,
        mut show: impl FnMut(ElementRef<'_>, InsertionOrder) -> bool,
    ) -> Result<()> {
        let mut unpack = |key: &[u8], tag, value: &[u8]| {
            let mut wants_more = true;
            blocks::for_each_element(ElementRef { key, value }, tag, |element, arrival| {
                let is_outside = !(&range.start[..]..&range.end[..]).contains(&element.key);
                wants_more = wants_more && (is_outside || show(element, arrival));
            });
            wants_more
        };
        let newer = self.uncommitted.records.get(&self.elements.number());
        let first = blocks::containing_record_key(&self.snapshot, self.elements, &range.start)?;
        let mut stored = self.snapshot.range(self.elements, &first[..]..&range.end[..]);
        while let Some(entry) = stored.next_ref()? {
            let is_current = !newer.is_some_and(|newer| newer.contains_key(entry.key));
            if is_current && !unpack(entry.key, entry.tag, entry.value) {
                return Ok(());
            }
        }
        let Some(newer) = newer else { return Ok(()) };
        let part = elements::part_prefix(&range.start).to_vec();
        let across = newer.range(part..range.start.clone()).rfind(|(_, record)| record.is_some());
        for (key, record) in across.into_iter().chain(newer.range(range.clone())) {
            if record.as_ref().is_some_and(|record| !unpack(key, record.tag, &record.value)) {
                break;
            }
        }
        Ok(())
    }
}
