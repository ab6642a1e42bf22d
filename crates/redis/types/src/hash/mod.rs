//! The hash type: a map of named fields, each of which can have its own expiration time.
//!
//! Most commands work [directly on the packed bytes](crate::map). Those that name many fields or
//! involve field deadlines decode a [`Hash`](struct@Hash), modify it and encode it again.

mod map;
mod packed;
#[cfg(test)]
mod tests;

use aryavarth::UnixMillis;

pub use self::map::FieldValue;
pub use self::packed::{Field, Fields, field_deadlines, key_deadline, with_key_deadline};
use self::packed::{Header, read_field};
use super::elements::{
    self, CollectionPart, Element, ElementSink, ElementSplitStatus, MAX_ELEMENT_NAME_LENGTH,
    prefix_with_deadline,
};
use super::rdb::{self, Object};
use super::table::{InsertionOrderedMap, TextSpan};
use super::types::{Collection, RedisConvertible, ValueType};
use super::validity::{self, ValueValidationError};
use crate::elements::{CompactEncoding, CompactEncodingState, MAX_LISTPACK_TEXT};

/// The latest field expiration time that Redis supports, in Unix milliseconds.
pub const LATEST_DEADLINE: u64 = (1 << 46) - 1;

/// Maximum number of fields in a listpack-encoded hash, corresponding to Redis's
/// `hash-max-listpack-entries`.
const MAX_LISTPACK_FIELDS: usize =
    CompactEncodingState::capacity(ValueType::Hash, CompactEncoding::Listpack);

/// The encoding that Redis would use for a hash, which never reverts to a more compact one. The
/// discriminants are persisted in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
enum Encoding {
    #[default]
    Listpack = 0,
    /// A listpack whose fields can have deadlines (`listpackex`).
    ExpiringListpack = 1,
    Hashtable = 2,
}

impl Encoding {
    fn of(number: u8) -> Option<Encoding> {
        let all = [Encoding::Listpack, Encoding::ExpiringListpack, Encoding::Hashtable];
        all.into_iter().find(|encoding| *encoding as u8 == number)
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Content {
    value: TextSpan,
    deadline: Option<UnixMillis>,
}

/// A decoded hash.
#[derive(Clone, Debug, Default)]
pub struct Hash {
    fields: InsertionOrderedMap<Content>,
    encoding: Encoding,
}

impl Hash {
    /// Returns the field named `name`, if it exists.
    pub fn get(&mut self, name: &[u8]) -> Option<Field<'_>> {
        let row = self.fields.find(name)?;
        let Content { value, deadline } = self.fields.value_at(row);
        Some(Field { name: self.fields.name(row), value: self.fields.text(value), deadline })
    }

    /// Sets a field and its deadline. Returns whether the field is new.
    pub fn set(&mut self, name: &[u8], value: &[u8], deadline: Option<UnixMillis>) -> bool {
        let known = self.fields.find(name);
        let content = Content { value: self.fields.add_text(value), deadline };
        match known {
            Some(row) => self.fields.replace(row, content),
            None => {
                let name = self.fields.add_text(name);
                self.fields.push(name, content);
            }
        }
        if name.len().max(value.len()) > MAX_LISTPACK_TEXT
            || self.fields.len() > MAX_LISTPACK_FIELDS
        {
            self.encoding = Encoding::Hashtable;
        }
        self.upgrade_encoding_for_deadline(deadline);
        known.is_none()
    }

    /// Changes the deadline of a field, if there is such a field.
    pub fn set_deadline(&mut self, name: &[u8], deadline: Option<UnixMillis>) {
        if let Some(row) = self.fields.find(name) {
            let content = Content { deadline, ..self.fields.value_at(row) };
            self.fields.replace(row, content);
            self.upgrade_encoding_for_deadline(deadline);
        }
    }

    fn upgrade_encoding_for_deadline(&mut self, deadline: Option<UnixMillis>) {
        if deadline.is_some() && self.encoding == Encoding::Listpack {
            self.encoding = Encoding::ExpiringListpack;
        }
    }

    /// Removes a field and returns whether it existed.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        let Some(row) = self.fields.find(name) else { return false };
        self.fields.remove(row);
        true
    }

    pub fn remove_expired(&mut self, now: UnixMillis) {
        self.fields.retain(|content| content.deadline.is_none_or(|at| at > now));
    }

    /// Iterates over the fields in insertion order.
    pub fn fields(&self) -> impl Iterator<Item = Field<'_>> + Clone {
        self.fields.iter().map(move |(name, Content { value, deadline })| Field {
            name,
            value: self.fields.text(value),
            deadline,
        })
    }
}

impl Collection for Hash {
    const TYPE: ValueType = ValueType::Hash;
    const LAST: CollectionPart = CollectionPart::Expiring;

    fn decode(bytes: &[u8]) -> Option<Hash> {
        let mut rest = bytes;
        let header = Header::read(&mut rest)?;
        let mut fields = InsertionOrderedMap::with_buffer(bytes, header.count);
        for _ in 0..header.count {
            let Field { name, value, deadline } = read_field(&mut rest, &header)?;
            let end = bytes.len() - rest.len();
            let content = Content { value: TextSpan::ending_at(end, value.len()), deadline };
            fields.push(TextSpan::ending_at(end - value.len(), name.len()), content);
        }
        rest.is_empty().then_some(Hash { fields, encoding: header.encoding })
    }

    fn encode(&self, into: &mut Vec<u8>) {
        packed::encode_fields(into, self.encoding, self.fields());
    }

    fn is_empty(&self) -> bool {
        self.fields.is_empty()
    }

    fn end(&self) -> Option<UnixMillis> {
        let mut deadlines = self.fields().map(|field| field.deadline);
        let last = deadlines.try_fold(UnixMillis(0), |last, deadline| Some(last.max(deadline?)));
        last.filter(|at| at.0 > 0)
    }

    fn compact(&self) -> Option<CompactEncodingState> {
        match self.encoding {
            Encoding::Listpack => {
                CompactEncodingState::new(CompactEncoding::Listpack, self.fields.len())
            }
            // Reserve two positions in the insertion order for each field, because an expiring
            // field is stored as two elements.
            Encoding::ExpiringListpack => {
                CompactEncodingState::new(CompactEncoding::ExpiringListpack, 2 * self.fields.len())
            }
            Encoding::Hashtable => None,
        }
    }

    fn into_compact(self, encoding: CompactEncoding) -> Hash {
        match encoding {
            CompactEncoding::ExpiringListpack => {
                Hash { encoding: Encoding::ExpiringListpack, ..self }
            }
            _ => Hash { encoding: Encoding::Listpack, ..self },
        }
    }

    fn scatter(&self, put: &mut ElementSink<'_>) -> ElementSplitStatus {
        let is_possible = |field: Field<'_>| field.name.len() <= MAX_ELEMENT_NAME_LENGTH;
        if !self.fields().all(is_possible) {
            return ElementSplitStatus::No;
        }
        for Field { name, value, deadline } in self.fields() {
            let suffix = elements::encode_name_suffix(name);
            match deadline {
                None => put(CollectionPart::Names, &suffix, value),
                Some(at) => {
                    put(CollectionPart::Expiring, &suffix, &prefix_with_deadline(at, value));
                    put(CollectionPart::Deadlines, &prefix_with_deadline(at, name), &[]);
                }
            }
        }
        ElementSplitStatus::Yes
    }

    fn gather(elements: &mut dyn Iterator<Item = Element>) -> Option<Hash> {
        let mut fields = InsertionOrderedMap::default();
        for element in elements {
            let (deadline, value) = match element.belongs_to_part(CollectionPart::Expiring) {
                true => {
                    let (deadline, value) = elements::split_deadline(&element.value)?;
                    (Some(deadline), value)
                }
                false => (None, &element.value[..]),
            };
            let value = fields.add_text(value);
            let name = fields.add_text(elements::decode_name_suffix(element.suffix()));
            fields.push(name, Content { value, deadline });
        }
        Some(Hash { fields, encoding: Encoding::Hashtable })
    }
}

impl RedisConvertible for Hash {
    fn encoding(&self) -> &'static str {
        match self.encoding {
            Encoding::Listpack => "listpack",
            Encoding::ExpiringListpack => "listpackex",
            Encoding::Hashtable => "hashtable",
        }
    }

    fn into_object(self) -> Object {
        let fields = self.fields().map(|field| rdb::HashField {
            name: field.name.to_vec(),
            value: field.value.to_vec(),
            expires_at: field.deadline.map(|at| at.0),
        });
        Object::Hash(fields.collect())
    }

    fn from_object(object: Object) -> Option<Hash> {
        let Object::Hash(fields) = object else { return None };
        let mut hash = Hash::default();
        for rdb::HashField { name, value, expires_at } in &fields {
            // Clamp the deadline, because Valkey allows later ones than Redis and the storage
            // format treats 0 as no deadline.
            hash.set(name, value, expires_at.map(|at| UnixMillis(at.clamp(1, LATEST_DEADLINE))));
        }
        Some(hash)
    }

    fn admit(self) -> Result<Hash, ValueValidationError> {
        let latest = self.fields().filter_map(|field| field.deadline).max();
        validity::ensure_valid(
            latest <= Some(UnixMillis(LATEST_DEADLINE)),
            ValueValidationError::Malformed,
        )?;
        validity::check_unique_names(self.fields().map(|field| field.name))?;
        Ok(self)
    }
}
