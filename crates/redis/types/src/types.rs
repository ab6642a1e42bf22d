//! The table of value types, the traits that collections implement, and operations that work on a
//! stored value of any type.

mod row;
mod table;
mod value_type;

use aryavarth::{UnixMillis, ValueTag};

use self::row::{CollectionFunctions, TypeFunctions};
pub use self::row::{LengthCommand, TypeDescriptor, TypeInfo};
pub use self::value_type::{ModuleType, ValueType, is_module, is_root};
use crate::blocks::InsertionOrder;
use crate::elements::{
    CollectionId, CollectionPart, CompactEncoding, CompactEncodingState, Element, ElementSink,
    ElementSplitStatus, PrimaryPartRange, root,
};
use crate::json::{self, tree};
use crate::module::{self, ModuleValue, ModuleValueHeader};
use crate::rdb::Object;
use crate::validity::{self, ValueValidationError};
use crate::{chunks, hash, integer};

/// A value that consists of elements. A small collection is packed into one record, and a large one
/// is split across many (see [`elements`](super::elements)).
pub trait Collection: Default {
    const TYPE: ValueType;
    /// The part of a large collection that holds its elements, as opposed to a secondary index.
    const MAIN: CollectionPart = CollectionPart::Names;
    /// The last part that [`gather`](Collection::gather) must read. This is `MAIN` for all
    /// collections except hashes, which store their expiring fields in a separate part.
    const LAST: CollectionPart = Self::MAIN;

    /// Decodes a packed collection. Returns `None` if it is malformed.
    fn decode(bytes: &[u8]) -> Option<Self>;

    /// Appends the packed collection to `into`.
    fn encode(&self, into: &mut Vec<u8>);

    fn is_empty(&self) -> bool;

    /// Returns the expiration time of the last element, or `None` unless every element expires.
    fn end(&self) -> Option<UnixMillis> {
        None
    }

    /// Returns the compact encoding state to store in the collection's metadata. Returns `None` if
    /// Redis would not encode the collection as a listpack or an intset.
    fn compact(&self) -> Option<CompactEncodingState> {
        None
    }

    /// Restores the compact encoding recorded in the root after the collection has been
    /// [reassembled](Collection::gather).
    #[must_use]
    fn into_compact(self, _encoding: CompactEncoding) -> Self {
        self
    }

    /// Splits the collection into the elements used to store a large collection, passing each to
    /// the callback.
    fn scatter(&self, _put: &mut ElementSink<'_>) -> ElementSplitStatus {
        ElementSplitStatus::No
    }

    /// Reassembles a collection from the elements in its parts [`MAIN`](Collection::MAIN) through
    /// [`LAST`](Collection::LAST), which must be in order. Returns `None` if they are malformed.
    fn gather(_elements: &mut dyn Iterator<Item = Element>) -> Option<Self> {
        None
    }
}

/// A collection together with its key's expiration time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredCollection<C> {
    pub value: C,
    pub expires_at: Option<UnixMillis>,
}

/// A collection that can be converted to and from the representation used to exchange values with
/// Redis.
pub trait RedisConvertible: Collection {
    /// Returns the name of the encoding that Redis would use, as reported by `OBJECT ENCODING`.
    fn encoding(&self) -> &'static str;

    fn into_object(self) -> Object;

    /// Converts an object that [`validity::validate_object`] has accepted. Returns `None` if it has
    /// another type.
    fn from_object(object: Object) -> Option<Self>;

    /// Validates a collection decoded from untrusted bytes and returns the collection to store.
    /// This checks the parts of the format that [`decode`](Collection::decode) takes on trust, and
    /// then the rules in [`validity`].
    ///
    /// # Errors
    /// Returns the first defect found.
    fn admit(self) -> Result<Self, ValueValidationError>;
}

/// The outcome of [`split_into_elements`]: whether the value was split, and the metadata to store
/// under its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValueSplitOutcome {
    pub scattered: ElementSplitStatus,
    pub compact: Option<CompactEncodingState>,
    /// The expiration time of the last element, if every element expires.
    end: Option<UnixMillis>,
    /// For a module value, the encoded header to store under its key.
    header: Option<Vec<u8>>,
}

impl ValueSplitOutcome {
    pub fn new(
        split_status: ElementSplitStatus,
        last_expiry: Option<UnixMillis>,
    ) -> ValueSplitOutcome {
        ValueSplitOutcome { scattered: split_status, compact: None, end: last_expiry, header: None }
    }

    /// Splits a collection into elements, passing each to `put`.
    pub fn from_collection<C: Collection>(
        value: &C,
        put: &mut ElementSink<'_>,
    ) -> ValueSplitOutcome {
        ValueSplitOutcome {
            compact: value.compact(),
            ..ValueSplitOutcome::new(value.scatter(put), value.end())
        }
    }

    /// Creates the outcome for a module-type value that was split successfully.
    pub(crate) fn with_header(header: Vec<u8>) -> ValueSplitOutcome {
        ValueSplitOutcome {
            scattered: ElementSplitStatus::Yes,
            compact: None,
            end: None,
            header: Some(header),
        }
    }

    /// Encodes the root record for a value whose elements were stored under `id`.
    pub fn encode_root(&self, id: CollectionId) -> Vec<u8> {
        self.header
            .as_ref()
            .map_or_else(|| id.encode_root(self.end, self.compact), |it| id.encode_module_root(it))
    }
}

fn collection(value_type: ValueType) -> Option<&'static CollectionFunctions> {
    match &value_type.descriptor().functions {
        TypeFunctions::Collection(functions) => Some(functions),
        TypeFunctions::String | TypeFunctions::Module(_) => None,
    }
}

/// Returns the type-specific functions for a value stored in a single record. Returns `None` if the
/// type is unknown, or if the record holds only the metadata of a large value.
fn functions(tag: ValueTag, bytes: &[u8]) -> Option<&'static TypeFunctions> {
    ValueType::from_record(tag, bytes)
        .filter(|_| !is_root(tag))
        .map(|it| &it.descriptor().functions)
}

/// Maximum length in bytes of a string for which Redis uses the `embstr` encoding.
pub const MAX_EMBSTR_LENGTH: usize = 44;

/// Returns the encoding that Redis's `OBJECT ENCODING` would report for a value, or `None` if it is
/// malformed or of an unknown type.
pub fn encoding_name(tag: ValueTag, bytes: &[u8]) -> Option<&'static str> {
    match functions(tag, bytes) {
        Some(TypeFunctions::Collection(it)) => (it.encoding)(bytes),
        Some(TypeFunctions::String) if integer::parse_i64(bytes).is_some() => Some("int"),
        Some(TypeFunctions::String) if bytes.len() <= MAX_EMBSTR_LENGTH => Some("embstr"),
        _ => ValueType::from_record(tag, bytes).map(|it| it.info().encoding),
    }
}

/// Validates an untrusted value in the storage format and returns the bytes to store.
///
/// Unlike [`unpack`] followed by [`pack`], this does not allocate a string per element.
///
/// # Errors
/// Returns the first defect found. A root record or an unknown type gives
/// [`ValueValidationError::Malformed`].
pub fn validate_stored_value(
    tag: ValueTag,
    bytes: Vec<u8>,
) -> Result<Vec<u8>, ValueValidationError> {
    match functions(tag, &bytes).ok_or(ValueValidationError::Malformed)? {
        TypeFunctions::String => Ok(bytes),
        TypeFunctions::Collection(it) => (it.admit)(bytes),
        TypeFunctions::Module(it) => {
            let (header, body) =
                ModuleValueHeader::from_packed(&bytes).ok_or(ValueValidationError::Malformed)?;
            let (state, body_length) =
                (it.normalize)(header.state).ok_or(ValueValidationError::Malformed)?;
            validity::ensure_valid(body_length == body.len(), ValueValidationError::Malformed)?;
            if state == header.state {
                return Ok(bytes);
            }
            Ok([&ModuleValueHeader { state: &state, ..header }.encode(), body].concat())
        }
    }
}

/// Splits a packed value into elements and passes each to `put`, as [`Collection::scatter`] does.
/// Returns `None` if the value is a string or is malformed.
pub fn split_into_elements(
    tag: ValueTag,
    bytes: &[u8],
    put: &mut ElementSink<'_>,
) -> Option<ValueSplitOutcome> {
    match functions(tag, bytes)? {
        TypeFunctions::String => None,
        TypeFunctions::Collection(it) => (it.scatter)(bytes, put),
        TypeFunctions::Module(_) => {
            if let Some(text) = json::document_text(tag, bytes) {
                return Some(tree::split_if_canonical(text, put));
            }
            let (header, body) = ModuleValueHeader::from_packed(bytes)?;
            let scattered = module::split_body_into_chunks(body, put);
            let header = (scattered == ElementSplitStatus::Yes).then(|| header.encode());
            Some(ValueSplitOutcome { header, ..ValueSplitOutcome::new(scattered, None) })
        }
    }
}

/// Returns the range of `CollectionPart`s to scan in order to visit each element of a large value
/// exactly once.
pub fn primary_part_range(value_type: ValueType) -> Option<PrimaryPartRange> {
    match value_type {
        ValueType::String => Some(PrimaryPartRange::only(CollectionPart::Chunks)),
        ValueType::Module(_) => Some(module::CHUNKS),
        _ => collection(value_type).map(|it| it.parts),
    }
}

/// Packs a large collection into a single value from the ordered `elements` of its [main
/// parts](primary_part_range). Returns `None` if the elements are malformed. Packing a module value
/// also requires its root record, so use [`ModuleValueHeader::pack_from_chunks`] for module types.
pub fn pack_elements(
    value_type: ValueType,
    elements: &mut dyn Iterator<Item = Element>,
) -> Option<Vec<u8>> {
    match value_type {
        ValueType::String => chunks::join_chunks(elements),
        _ => (collection(value_type)?.gather)(elements, None),
    }
}

/// Like [`pack_elements`], but also restores the element order and encoding of a collection that
/// Redis would store compactly.
pub fn pack_compact_elements(
    value_type: ValueType,
    compact: CompactEncodingState,
    elements: Vec<(Element, InsertionOrder)>,
) -> Option<Vec<u8>> {
    (collection(value_type)?.gather)(
        &mut CompactEncodingState::sort_in_redis_order(elements),
        Some(compact.encoding),
    )
}

/// Decodes a stored value into plain data. Returns `None` if it is malformed, of an unknown type,
/// or the root of a large collection.
pub fn unpack(tag: ValueTag, bytes: &[u8]) -> Option<Object> {
    match functions(tag, bytes)? {
        TypeFunctions::String => Some(Object::String(bytes.to_vec())),
        TypeFunctions::Collection(it) => (it.unpack)(bytes),
        TypeFunctions::Module(_) => ModuleValue::unpack(bytes).map(Object::Module),
    }
}

/// Validates a value and returns the tag and bytes with which it is stored.
///
/// # Errors
/// Returns the first defect found.
pub fn pack(object: Object) -> Result<(ValueTag, Vec<u8>), ValueValidationError> {
    validity::validate_object(&object)?;
    let value_type = object.value_type();
    let bytes = match object {
        Object::String(bytes) => Some(bytes),
        Object::Module(value) => Some(value.pack()),
        object => collection(value_type).and_then(|it| (it.pack)(object)),
    };
    Ok((value_type.tag(), bytes.ok_or(ValueValidationError::Malformed)?))
}

const HASH_TAG: ValueTag = ValueType::Hash.tag();
const HASH_ROOT_TAG: ValueTag = ValueType::Hash.root_tag();

/// Returns a key's own deadline, given its value and its record's expiration time. The key's
/// deadline can differ from the record's, because the record of a hash expires as soon as the last
/// field expires.
#[inline]
pub fn key_deadline(
    tag: ValueTag,
    bytes: &[u8],
    expires_at: Option<UnixMillis>,
) -> Option<UnixMillis> {
    if tag == HASH_TAG {
        hash::key_deadline(bytes, expires_at)
    } else if tag == HASH_ROOT_TAG {
        root::key_deadline(bytes, expires_at)
    } else {
        expires_at
    }
}

/// Returns the field deadlines later than `now` in a packed hash. The result is empty for any other
/// value.
pub fn field_deadlines(tag: ValueTag, bytes: &[u8], now: UnixMillis) -> Vec<UnixMillis> {
    if tag == HASH_TAG { hash::field_deadlines(bytes, now) } else { Vec::new() }
}

/// If the value is a hash in which every field has a deadline, returns the bytes and the expiration
/// time of its record. Returns `None` for all other values, because their records simply expire
/// with the key.
#[inline]
pub fn encode_expiring_hash(
    tag: ValueTag,
    bytes: &[u8],
    deadline: Option<UnixMillis>,
) -> Option<(Vec<u8>, UnixMillis)> {
    if tag == HASH_TAG {
        hash::with_key_deadline(bytes, deadline)
    } else if tag == HASH_ROOT_TAG {
        root::with_key_deadline(bytes, deadline)
    } else {
        None
    }
}

/// Returns the bytes and expiration time of the record that stores this value under a key with the
/// given `deadline`.
pub fn encode_record(
    tag: ValueTag,
    bytes: Vec<u8>,
    deadline: Option<UnixMillis>,
) -> (Vec<u8>, Option<UnixMillis>) {
    match encode_expiring_hash(tag, &bytes, deadline) {
        Some((bytes, end)) => (bytes, Some(end)),
        None => (bytes, deadline),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rdb::{self, HashField};

    fn is_valid(tag: ValueTag, bytes: &[u8]) -> bool {
        validate_stored_value(tag, bytes.to_vec()).is_ok()
    }

    /// Returns a packed sample collection of each type.
    fn stored() -> Vec<(ValueTag, Vec<u8>)> {
        let texts = |texts: &[&str]| texts.iter().map(|text| text.as_bytes().to_vec()).collect();
        let field = |name: &str, expires_at| HashField {
            name: name.into(),
            value: b"v".to_vec(),
            expires_at,
        };
        let id = |number| rdb::EntryId::new(number, 0);
        let entry =
            |number| rdb::StreamEntry { id: id(number), fields: vec![(b"f".into(), b"v".into())] };
        let consumer =
            |name: &str| rdb::Consumer { name: name.into(), seen_at: 5, active_at: None };
        let pending = |number, consumer| rdb::PendingEntry {
            id: id(number),
            consumer,
            delivered_at: 6,
            deliveries: 1,
        };
        let stream = rdb::Stream {
            entries: [1, 2].map(entry).into_iter().collect(),
            last_id: id(2),
            max_deleted_id: id(0),
            entries_added: 2,
            producers: None,
            groups: vec![rdb::ConsumerGroup {
                name: b"g".to_vec(),
                last_id: id(2),
                entries_read: Some(2),
                consumers: vec![consumer("a"), consumer("b")],
                pending: vec![pending(1, 0), pending(2, 1)],
            }],
        };
        let objects = [
            Object::List(texts(&["a", "bc", "", "a"])),
            Object::Set(texts(&["5", "-1", "700"])),
            Object::Set(texts(&["a", "b", "1"])),
            Object::SortedSet(vec![(b"b".to_vec(), 1.0), (b"a".to_vec(), 2.5)]),
            Object::Hash(vec![field("a", None), field("b", None)]),
            Object::Hash(vec![field("a", Some(5)), field("b", Some(7))]),
            Object::Stream(stream),
        ];
        objects.into_iter().map(|object| pack(object).unwrap()).collect()
    }

    #[test]
    fn stored_values_are_valid() {
        assert!(is_valid(ValueTag::PLAIN, b"any"));
        for (tag, bytes) in stored() {
            assert!(is_valid(tag, &bytes), "{tag:?}");
            let (bytes, _) = encode_record(tag, bytes, Some(UnixMillis(3)));
            assert!(is_valid(tag, &bytes), "{tag:?} with the deadline of its key");
            assert!(!is_valid(ValueType::List.root_tag(), &bytes));
            // A truncated value can be valid only if it is a stream, because a stream may have no
            // entries.
            let valid = (0..bytes.len()).filter(|length| is_valid(tag, &bytes[..*length]));
            assert_eq!(valid.count(), usize::from(tag == ValueType::Stream.tag()), "{tag:?}");
            assert!(!is_valid(tag, &[&bytes[..], b"\x01"].concat()), "{tag:?} and a byte");
        }
    }

    /// If a value still passes validation after a bit flip, it must also unpack and pack
    /// successfully.
    #[test]
    fn bit_flips_that_pass_validation_still_round_trip() {
        for (tag, bytes) in stored() {
            for place in 0..bytes.len() {
                for bit in 0..8 {
                    let mut changed = bytes.clone();
                    changed[place] ^= 1 << bit;
                    if !is_valid(tag, &changed) {
                        continue;
                    }
                    let object = unpack(tag, &changed).unwrap();
                    assert!(pack(object).is_ok(), "bit {bit} of byte {place} of {tag:?}");
                }
            }
        }
    }

    #[test]
    fn impossible_collections_are_not_valid() {
        for (value_type, bytes) in [
            (ValueType::List, &b"\0\0\0\0"[..]),
            (ValueType::List, b"\x02\0\0\0\x01a\x01"),
            (ValueType::List, b"\0\0\0\0\x01a\x01"),
            (ValueType::List, b"\x01\0\0\0\x01a\x02"),
            (ValueType::Set, b"\0\0"),
            (ValueType::Set, b"\0\x02\x02\0"),
            (ValueType::Set, b"\x01\x02\x01a\x01a"),
            (ValueType::SortedSet, b"\0\0"),
            (ValueType::SortedSet, b"\0\x01\0\0\0\0\0\0\xf8\x7f\x01a"),
            (ValueType::SortedSet, b"\0\x02\0\0\0\0\0\0\0\0\x01b\0\0\0\0\0\0\0\0\x01a"),
            (ValueType::SortedSet, b"\0\x02\0\0\0\0\0\0\0\0\x01a\0\0\0\0\0\0\xf0\x3f\x01a"),
            (ValueType::Hash, b"\0\0"),
            (ValueType::Hash, b"\0\x02\x01\x01ab\x01\x01ac"),
        ] {
            assert!(!is_valid(value_type.tag(), bytes), "{value_type:?} {}", bytes.escape_ascii());
        }
    }

    #[test]
    fn a_hash_expires_with_its_last_field() {
        let field = |expires_at| {
            let name = b"a".to_vec();
            let value = b"b".to_vec();
            Object::Hash(vec![HashField { name, value, expires_at }])
        };
        let at = |millis| Some(UnixMillis(millis));
        for (field_deadline, deadline, expires_at) in [
            (None, at(7), at(7)),
            (Some(5), None, at(5)),
            (Some(5), at(7), at(5)),
            (Some(5), at(3), at(3)),
        ] {
            let (tag, bytes) = pack(field(field_deadline)).unwrap();
            let (bytes, end) = encode_record(tag, bytes, deadline);
            assert_eq!(end, expires_at);
            assert_eq!(key_deadline(tag, &bytes, end), deadline);
        }
    }
}
