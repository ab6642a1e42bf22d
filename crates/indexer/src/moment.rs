//! Reads documents as of one moment: from a snapshot, and in a transaction from its own writes first.

use std::collections::BTreeMap;
use std::ops::Range;

use aryavarth::{
    Effect, EntryRef, Keyspace, KeyspaceNumber, Operation, Sequence, Snapshot, UnixMillis, ValueTag,
};
use aryavarth_heap::Exemption;
use aryavarth_search::{Content, Source, Stored, Wanted};
use aryavarth_topology::Slot;
use aryavarth_values::elements::{self, CollectionId, MainParts, Part};
use aryavarth_values::hash::Fields;
use aryavarth_values::json;
use aryavarth_values::types::ValueType;

use crate::error::Result;
use crate::pending::Changed;

/// Memory of a field besides its bytes.
const OVERHEAD: usize = 80;
/// The versions of uncommitted records begin here, above all others.
const FIRST_UNCOMMITTED: u64 = 1 << 62;

pub struct Moment<'m> {
    pub snapshot: Snapshot,
    /// That of database 0.
    pub keyspace: &'m Keyspace,
    pub elements: &'m Keyspace,
    /// Not before the snapshot. Keys and fields that expire until then do not exist.
    pub now: UnixMillis,
    pub uncommitted: &'m Uncommitted,
}

/// The newest writes of a transaction, by keyspace and key. `None` is a removal.
#[derive(Default)]
pub struct Uncommitted {
    records: BTreeMap<KeyspaceNumber, BTreeMap<Vec<u8>, Option<Record>>>,
    count: u64,
}

struct Record {
    value: Vec<u8>,
    tag: ValueTag,
    version: Sequence,
    expires_at: Option<UnixMillis>,
}

impl Uncommitted {
    /// Adds the next write.
    pub fn add(&mut self, Operation { keyspace, key, effect }: Operation<'_>) {
        self.count += 1;
        let version = Sequence(FIRST_UNCOMMITTED + self.count);
        let record = match effect {
            Effect::Set { value, tag, expires_at } => {
                Some(Record { value: value.to_vec(), tag, version, expires_at })
            }
            Effect::Remove => None,
        };
        self.records.entry(keyspace).or_default().insert(key.to_vec(), record);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = (KeyspaceNumber, &[u8])> {
        let keyspaces = self.records.iter();
        keyspaces.flat_map(|(number, records)| records.keys().map(|key| (*number, &**key)))
    }
}

/// The fields of a hash that were read so far, and their first deadline.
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

/// What the record of a key contains.
enum Found {
    Other,
    /// Its fields were gathered.
    SmallHash,
    LargeHash(CollectionId),
    Json(Vec<u8>),
}

/// Whether a record is a document of such an index.
pub(crate) fn is_document(source: Source, entry: &EntryRef<'_>) -> bool {
    match source {
        Source::Hash => ValueType::of(entry.tag, entry.value) == Some(ValueType::Hash),
        Source::Json => json::text_of(entry.tag, entry.value).is_some(),
    }
}

impl Moment<'_> {
    /// The document at a key, if it has this type. `charge` is asked before bytes are copied. If it refuses,
    /// the document has no content.
    ///
    /// # Errors
    /// Those of the store.
    pub fn document(
        &self,
        key: &[u8],
        source: Source,
        wanted: Wanted<'_>,
        charge: &mut dyn FnMut(usize) -> bool,
    ) -> Result<Option<Stored>> {
        let mut gathered =
            Gathered { fields: Vec::new(), deadline: None, charge, is_complete: true };
        let found = self.read(self.keyspace, key, |entry| {
            (gathered.fields, gathered.deadline) = (Vec::new(), entry.expires_at);
            (self.open(&entry, source, wanted, &mut gathered), entry.version)
        })?;
        let Some((found, version)) = found else { return Ok(None) };
        if let Found::LargeHash(id) = found {
            self.gather(id, wanted, &mut gathered)?;
        }
        let content = match found {
            Found::Other => return Ok(None),
            Found::SmallHash | Found::LargeHash(_) => Content::Hash(gathered.fields),
            Found::Json(text) => Content::Json(text),
        };
        let content = gathered.is_complete.then_some(content);
        let (deadline, slot) = (gathered.deadline.map(|at| at.0), Slot::of(key).number());
        Ok(Some(Stored { content, order: version.0, deadline, slot }))
    }

    fn open(
        &self,
        entry: &EntryRef<'_>,
        source: Source,
        wanted: Wanted<'_>,
        gathered: &mut Gathered<'_>,
    ) -> Found {
        if !is_document(source, entry) {
            return Found::Other;
        }
        if let Some(text) = json::text_of(entry.tag, entry.value) {
            return Found::Json(if gathered.may_copy(text.len()) {
                text.to_vec()
            } else {
                Vec::new()
            });
        }
        if let Some(id) = CollectionId::of_record(entry.tag, entry.value) {
            return Found::LargeHash(id);
        }
        for field in Fields::of(entry.value, self.now) {
            if !matches!(wanted, Wanted::Fields(names) if !names.contains(&field.name)) {
                gathered.add(field.name, field.value, field.deadline);
            }
        }
        Found::SmallHash
    }

    fn gather(
        &self,
        id: CollectionId,
        wanted: Wanted<'_>,
        gathered: &mut Gathered<'_>,
    ) -> Result<()> {
        for part in [Part::Names, Part::Expiring] {
            let add =
                |to: &mut Gathered<'_>, name: &[u8], value: &[u8]| match elements::split_deadline(
                    value,
                ) {
                    _ if part == Part::Names => to.add(name, value, None),
                    Some((at, value)) if at > self.now => to.add(name, value, Some(at)),
                    _ => {}
                };
            let Wanted::Fields(names) = wanted else {
                self.each_element(id.range(MainParts::only(part)), |key, value| {
                    add(gathered, elements::name(elements::suffix(key)), value);
                    gathered.is_complete
                })?;
                continue;
            };
            for name in names {
                let count = gathered.fields.len();
                self.read(self.elements, &id.named_key(part, name), |entry| {
                    // A read may be repeated.
                    gathered.fields.truncate(count);
                    add(gathered, name, entry.value);
                })?;
            }
        }
        Ok(())
    }

    /// The key of a change, if it is in database 0.
    pub(crate) fn key_of(&self, changed: &Changed) -> Result<Option<Vec<u8>>> {
        match changed {
            Changed::Key(key) => Ok(Some(key.to_vec())),
            Changed::Owner(element) => {
                let key = self.read(self.elements, element, |owner| {
                    let (keyspace, key) = elements::read_owner(owner.value)?;
                    (keyspace == self.keyspace.number()).then(|| key.to_vec())
                });
                Ok(key?.flatten())
            }
        }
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
                // A lookup may fill the record cache, which has a budget of its own.
                let exemption = Exemption::begin();
                let take = |entry: EntryRef<'_>| exemption.except(|| take(entry));
                self.snapshot.read_entry(keyspace, key, take)?.flatten()
            }
            Some(None) => None,
            Some(&Some(Record { ref value, tag, version, expires_at })) => {
                take(EntryRef { keyspace: number, key, value, tag, version, expires_at })
            }
        })
    }

    /// Calls `show` with the key and the value of each element, until it returns false.
    fn each_element(
        &self,
        range: Range<Vec<u8>>,
        mut show: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<()> {
        let newer = self.uncommitted.records.get(&self.elements.number());
        for entry in self.snapshot.range(self.elements, range.clone()) {
            let entry = entry?;
            let is_current = !newer.is_some_and(|newer| newer.contains_key(&entry.key));
            if is_current && !show(&entry.key, &entry.value) {
                return Ok(());
            }
        }
        for (key, record) in newer.into_iter().flat_map(|newer| newer.range(range.clone())) {
            if record.as_ref().is_some_and(|record| !show(key, &record.value)) {
                break;
            }
        }
        Ok(())
    }
}
