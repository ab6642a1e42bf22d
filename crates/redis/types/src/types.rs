//! The table of types, the traits of collections, and what can be done with a stored value of any type.

mod row;
mod table;
mod value_type;

use aryavarth::{UnixMillis, ValueTag};

use self::row::{CollectionFunctions, Functions};
pub use self::row::{Length, Row, TypeInfo};
pub use self::value_type::{ModuleType, ValueType, is_module, is_root};
use crate::blocks::Arrival;
use crate::elements::{
    CollectionId, Compact, CompactEncoding, Element, MainParts, Part, Put, Scattered, root,
};
use crate::json::{self, tree};
use crate::module::{self, Header, ModuleValue};
use crate::rdb::Object;
use crate::validity::{self, Defect};
use crate::{chunks, hash, integer};

/// A value with elements. A small one is stored in one record, a large one in many, see
/// [`elements`](super::elements).
pub trait Collection: Default {
    const TYPE: ValueType;
    /// The part of a large collection that contains each element once.
    const MAIN: Part = Part::Names;
    /// The last part that [`gather`](Collection::gather) needs. A hash has the fields that expire in
    /// another part than the main one.
    const LAST: Part = Self::MAIN;

    /// `None` if the bytes are malformed.
    fn decode(bytes: &[u8]) -> Option<Self>;

    /// Appends the packed collection to `into`.
    fn encode(&self, into: &mut Vec<u8>);

    fn is_empty(&self) -> bool;

    /// When the last element expires, if all elements do.
    fn end(&self) -> Option<UnixMillis> {
        None
    }

    /// What the root must record if Redis would store the collection in one piece.
    fn compact(&self) -> Option<Compact> {
        None
    }

    /// Gives a [gathered](Collection::gather) collection the encoding that its root has recorded.
    #[must_use]
    fn into_compact(self, _encoding: CompactEncoding) -> Self {
        self
    }

    /// Calls `put` with all elements that a large collection has in the store.
    fn scatter(&self, _put: &mut Put<'_>) -> Scattered {
        Scattered::No
    }

    /// Builds a collection from elements of the parts from [`MAIN`](Collection::MAIN) to
    /// [`LAST`](Collection::LAST), which must be in order. `None` if they are malformed.
    fn gather(_elements: &mut dyn Iterator<Item = Element>) -> Option<Self> {
        None
    }
}

/// A collection whose elements have names.
pub trait Named: Collection {
    /// What an element has besides its name: a field has a value, a member of a sorted set has a
    /// [packed](super::elements::pack_score) score, and a member of a set has nothing.
    type Content: AsRef<[u8]>;

    /// The part with a second record for each element. The suffix of this record is the content,
    /// followed by the name.
    const BY_CONTENT: Option<Part> = None;

    /// The content of an element, from the value of its record in the main part. `None` if it is
    /// malformed.
    fn content(value: &[u8]) -> Option<Self::Content>;

    /// Calls `take` with the content of an element of a packed collection, or with `None` if there
    /// is no such element.
    fn find_packed<R>(
        packed: &[u8],
        name: &[u8],
        now: UnixMillis,
        take: impl FnOnce(Option<&[u8]>) -> R,
    ) -> R;

    /// Removes the elements with these names. Returns how many there were.
    fn remove_named(&mut self, names: &[&[u8]]) -> usize;

    /// Replaces the elements with these names by the elements of `new`.
    fn replace(&mut self, names: &[&[u8]], new: &Self);
}

/// A collection with the deadline of its key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stored<C> {
    pub value: C,
    pub expires_at: Option<UnixMillis>,
}

/// A collection that can be exchanged with Redis.
pub trait Exchange: Collection {
    /// The encoding that Redis would choose.
    fn encoding(&self) -> &'static str;

    fn into_object(self) -> Object;

    /// Converts an object that [`validity::check`] has accepted. Returns `None` if it has another
    /// type.
    fn from_object(object: Object) -> Option<Self>;

    /// Checks a collection that was decoded from bytes of unknown origin: first the parts of the
    /// stored form that [`decode`](Collection::decode) trusts, and then the rules of [`validity`].
    /// Returns the collection that should be stored.
    ///
    /// # Errors
    /// The first defect that was found.
    fn admit(self) -> Result<Self, Defect>;
}

/// The result of [`scatter`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Division {
    pub scattered: Scattered,
    pub compact: Option<Compact>,
    /// When the last element expires, if all elements do.
    end: Option<UnixMillis>,
    /// The encoded header of a value of a module type, which its root keeps.
    header: Option<Vec<u8>>,
}

impl Division {
    pub fn new(scattered: Scattered, end: Option<UnixMillis>) -> Division {
        Division { scattered, compact: None, end, header: None }
    }

    /// Calls `put` with the elements of a collection.
    pub fn of<C: Collection>(value: &C, put: &mut Put<'_>) -> Division {
        Division { compact: value.compact(), ..Division::new(value.scatter(put), value.end()) }
    }

    /// A value of a module type that was scattered.
    pub(crate) fn with_header(header: Vec<u8>) -> Division {
        Division { scattered: Scattered::Yes, compact: None, end: None, header: Some(header) }
    }

    /// The root of the value, if its elements were stored with this id.
    pub fn root(&self, id: CollectionId) -> Vec<u8> {
        self.header
            .as_ref()
            .map_or_else(|| id.root_until(self.end, self.compact), |it| id.module_root(it))
    }
}

fn collection(value_type: ValueType) -> Option<&'static CollectionFunctions> {
    match &value_type.row().functions {
        Functions::Collection(functions) => Some(functions),
        Functions::String | Functions::Module(_) => None,
    }
}

/// The functions for a value in one record. `None` for a root, or an unknown type.
fn functions(tag: ValueTag, bytes: &[u8]) -> Option<&'static Functions> {
    ValueType::of(tag, bytes).filter(|_| !is_root(tag)).map(|it| &it.row().functions)
}

/// Longest string, in bytes, that Redis stores together with its header.
pub const LONGEST_EMBEDDED: usize = 44;

/// The encoding that Redis would choose for a value, as `OBJECT ENCODING` replies. `None` if the
/// value is malformed, or of an unknown type.
pub fn encoding(tag: ValueTag, bytes: &[u8]) -> Option<&'static str> {
    match functions(tag, bytes) {
        Some(Functions::Collection(it)) => (it.encoding)(bytes),
        Some(Functions::String) if integer::parse_i64(bytes).is_some() => Some("int"),
        Some(Functions::String) if bytes.len() <= LONGEST_EMBEDDED => Some("embstr"),
        _ => ValueType::of(tag, bytes).map(|it| it.info().encoding),
    }
}

/// Validates a value in its stored form whose origin is unknown, and returns the bytes to store.
///
/// Unlike [`unpack`] followed by [`pack`], this allocates no string for each element.
///
/// # Errors
/// The first defect that was found. A root and an unknown type are [`Defect::Malformed`].
pub fn admit(tag: ValueTag, bytes: Vec<u8>) -> Result<Vec<u8>, Defect> {
    match functions(tag, &bytes).ok_or(Defect::Malformed)? {
        Functions::String => Ok(bytes),
        Functions::Collection(it) => (it.admit)(bytes),
        Functions::Module(it) => {
            let (header, body) = Header::of_packed(&bytes).ok_or(Defect::Malformed)?;
            let (state, body_length) = (it.normalize)(header.state).ok_or(Defect::Malformed)?;
            validity::require(body_length == body.len(), Defect::Malformed)?;
            if state == header.state {
                return Ok(bytes);
            }
            Ok([&Header { state: &state, ..header }.encode(), body].concat())
        }
    }
}

/// Calls `put` with all elements that a large collection has in the store, see
/// [`Collection::scatter`]. `None` if the value is a string, or malformed.
pub fn scatter(tag: ValueTag, bytes: &[u8], put: &mut Put<'_>) -> Option<Division> {
    match functions(tag, bytes)? {
        Functions::String => None,
        Functions::Collection(it) => (it.scatter)(bytes, put),
        Functions::Module(_) => {
            if let Some(text) = json::text_of(tag, bytes) {
                return Some(tree::scatter_unchecked_text(text, put));
            }
            let (header, body) = Header::of_packed(bytes)?;
            let scattered = module::scatter(body, put);
            let header = (scattered == Scattered::Yes).then(|| header.encode());
            Some(Division { header, ..Division::new(scattered, None) })
        }
    }
}

/// The parts of a large collection that contain each element once.
pub fn main_parts(value_type: ValueType) -> Option<MainParts> {
    match value_type {
        ValueType::String => Some(MainParts::only(Part::Chunks)),
        ValueType::Module(_) => Some(module::CHUNKS),
        _ => collection(value_type).map(|it| it.parts),
    }
}

/// Packs a large collection into one value. `elements` are those of its [main parts](main_parts), in
/// order. `None` if they are malformed. A module type needs its root: see [`Header::gather`].
pub fn gather(
    value_type: ValueType,
    elements: &mut dyn Iterator<Item = Element>,
) -> Option<Vec<u8>> {
    match value_type {
        ValueType::String => chunks::join(elements),
        _ => (collection(value_type)?.gather)(elements, None),
    }
}

/// As [`gather`], for a compact collection.
pub fn gather_compact(
    value_type: ValueType,
    compact: Compact,
    elements: Vec<(Element, Arrival)>,
) -> Option<Vec<u8>> {
    (collection(value_type)?.gather)(&mut Compact::sorted(elements), Some(compact.encoding))
}

/// A stored value as plain data. `None` if it is malformed, of an unknown type, or the root of a
/// large collection.
pub fn unpack(tag: ValueTag, bytes: &[u8]) -> Option<Object> {
    match functions(tag, bytes)? {
        Functions::String => Some(Object::String(bytes.to_vec())),
        Functions::Collection(it) => (it.unpack)(bytes),
        Functions::Module(_) => ModuleValue::unpack(bytes).map(Object::Module),
    }
}

/// Validates a value, and returns the tag and the bytes with which it is stored.
///
/// # Errors
/// The first defect that was found.
pub fn pack(object: Object) -> Result<(ValueTag, Vec<u8>), Defect> {
    validity::check(&object)?;
    let value_type = object.value_type();
    let bytes = match object {
        Object::String(bytes) => Some(bytes),
        Object::Module(value) => Some(value.pack()),
        object => collection(value_type).and_then(|it| (it.pack)(object)),
    };
    Ok((value_type.tag(), bytes.ok_or(Defect::Malformed)?))
}

const HASH_TAG: ValueTag = ValueType::Hash.tag();
const HASH_ROOT_TAG: ValueTag = ValueType::Hash.root_tag();

/// The deadline of a key whose record has this value and expires at `expires_at`. A hash can expire
/// with its last field, before the deadline of its key.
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

/// The deadlines of the fields of a small hash that expire after `now`. Other values have none.
pub fn field_deadlines(tag: ValueTag, bytes: &[u8], now: UnixMillis) -> Vec<UnixMillis> {
    if tag == HASH_TAG { hash::field_deadlines(bytes, now) } else { Vec::new() }
}

/// The bytes and the expiry of the record of a hash whose fields all expire. `None` for all other
/// values: their records expire with the key.
#[inline]
pub fn expiring_hash(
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

/// The bytes and the expiry of the record for a key with this value and this deadline.
pub fn record(
    tag: ValueTag,
    bytes: Vec<u8>,
    deadline: Option<UnixMillis>,
) -> (Vec<u8>, Option<UnixMillis>) {
    match expiring_hash(tag, &bytes, deadline) {
        Some((bytes, end)) => (bytes, Some(end)),
        None => (bytes, deadline),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rdb::{self, Field};

    fn is_valid(tag: ValueTag, bytes: &[u8]) -> bool {
        admit(tag, bytes.to_vec()).is_ok()
    }

    /// A stored collection of each type, as `pack` returns it.
    fn stored() -> Vec<(ValueTag, Vec<u8>)> {
        let texts = |texts: &[&str]| texts.iter().map(|text| text.as_bytes().to_vec()).collect();
        let field =
            |name: &str, expires_at| Field { name: name.into(), value: b"v".to_vec(), expires_at };
        let id = |number| rdb::EntryId::new(number, 0);
        let entry =
            |number| rdb::StreamEntry { id: id(number), fields: vec![(b"f".into(), b"v".into())] };
        let consumer =
            |name: &str| rdb::Consumer { name: name.into(), seen_at: 5, active_at: None };
        let pending = |number, consumer| rdb::Pending {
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
            groups: vec![rdb::Group {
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
            let (bytes, _) = record(tag, bytes, Some(UnixMillis(3)));
            assert!(is_valid(tag, &bytes), "{tag:?} with the deadline of its key");
            assert!(!is_valid(ValueType::List.root_tag(), &bytes));
            // A stream may have no entries.
            let valid = (0..bytes.len()).filter(|length| is_valid(tag, &bytes[..*length]));
            assert_eq!(valid.count(), usize::from(tag == ValueType::Stream.tag()), "{tag:?}");
            assert!(!is_valid(tag, &[&bytes[..], b"\x01"].concat()), "{tag:?} and a byte");
        }
    }

    /// What can be read of a valid value has as many elements as it states.
    #[test]
    fn no_changed_byte_makes_a_valid_value_of_another_length() {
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
            Object::Hash(vec![Field { name, value, expires_at }])
        };
        let at = |millis| Some(UnixMillis(millis));
        for (field_deadline, deadline, expires_at) in [
            (None, at(7), at(7)),
            (Some(5), None, at(5)),
            (Some(5), at(7), at(5)),
            (Some(5), at(3), at(3)),
        ] {
            let (tag, bytes) = pack(field(field_deadline)).unwrap();
            let (bytes, end) = record(tag, bytes, deadline);
            assert_eq!(end, expires_at);
            assert_eq!(key_deadline(tag, &bytes, end), deadline);
        }
    }
}
