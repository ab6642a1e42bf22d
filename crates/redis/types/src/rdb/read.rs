//! Decodes RDB values of every type written by Redis 2.6 through 8.

use super::object::{HashField, Object};
use super::stream::{self, StreamLayout};
use super::string::Reader;
use super::ziplist;
use super::{listpack, module, suggestions};
use crate::integer;
use crate::listpack::ListpackItem;

/// The types of values in the RDB format.
pub(super) mod kind {
    pub const STRING: u8 = 0;
    pub const LIST: u8 = 1;
    pub const SET: u8 = 2;
    /// A sorted set whose scores are stored as text.
    pub const SORTED_SET_TEXT_SCORES: u8 = 3;
    pub const HASH: u8 = 4;
    pub const SORTED_SET: u8 = 5;
    pub const MODULE: u8 = 7;
    pub const HASH_ZIPMAP: u8 = 9;
    pub const LIST_ZIPLIST: u8 = 10;
    pub const SET_INTSET: u8 = 11;
    pub const SORTED_SET_ZIPLIST: u8 = 12;
    pub const HASH_ZIPLIST: u8 = 13;
    pub const LIST_OF_ZIPLISTS: u8 = 14;
    /// The original stream encoding of Redis 5. `STREAM_2` and `STREAM_3` are those of Redis 7.0
    /// and 7.2.
    pub const STREAM_1: u8 = 15;
    pub const HASH_LISTPACK: u8 = 16;
    pub const SORTED_SET_LISTPACK: u8 = 17;
    pub const LIST_OF_LISTPACKS: u8 = 18;
    pub const STREAM_2: u8 = 19;
    pub const SET_LISTPACK: u8 = 20;
    pub const STREAM_3: u8 = 21;
    /// A hash with expiring fields, in the encoding used by the release candidates of Redis 7.4.
    pub const EXPIRING_HASH_OLD: u8 = 22;
    pub const EXPIRING_HASH_LISTPACK_OLD: u8 = 23;
    pub const EXPIRING_HASH: u8 = 24;
    pub const EXPIRING_HASH_LISTPACK: u8 = 25;
    /// The stream encoding of Redis 8.6. `STREAM_5` is that of Redis 8.8.
    pub const STREAM_4: u8 = 26;
    pub const STREAM_5: u8 = 27;
    /// An internal code for Valkey 9's hash with expiring fields, which is type 22 in Valkey's own
    /// files.
    pub const VALKEY_EXPIRING_HASH: u8 = 128;
}

/// The program that wrote the value. Redis and Valkey use some type numbers differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RdbDialect {
    Redis,
    /// Valkey 9 or later. Earlier Valkey releases use the Redis 7.2 format.
    Valkey,
}

impl RdbDialect {
    /// The first Valkey-specific RDB version.
    pub(super) const VALKEY_9: u16 = 80;

    pub(super) fn from_version(version: u16) -> RdbDialect {
        if version < RdbDialect::VALKEY_9 { RdbDialect::Redis } else { RdbDialect::Valkey }
    }

    /// Maps a type byte in this dialect to the internal type code, or returns `None` if the dialect
    /// does not use it.
    pub(super) fn internal_type_code(self, type_byte: u8) -> Option<u8> {
        match (self, type_byte) {
            (RdbDialect::Redis, kind::VALKEY_EXPIRING_HASH) => None,
            (RdbDialect::Valkey, kind::EXPIRING_HASH_OLD) => Some(kind::VALKEY_EXPIRING_HASH),
            (RdbDialect::Valkey, kind::EXPIRING_HASH_LISTPACK_OLD..) => None,
            _ => Some(type_byte),
        }
    }
}

/// Marks a quicklist node that holds a single plain item rather than a listpack.
const PLAIN: u64 = 1;
const PACKED: u64 = 2;

/// Decodes a value of RDB type `rdb_type`, which the caller must then [validate](crate::validity).
/// Returns `None` if it is malformed or the type is unknown.
pub(super) fn read_object(rdb_type: u8, reader: &mut Reader<'_>) -> Option<Object> {
    Some(match rdb_type {
        kind::STRING => Object::String(reader.read_string()?.into_owned()),
        kind::LIST => Object::List(strings(reader)?),
        kind::LIST_ZIPLIST => Object::List(packed(reader, ziplist::for_each_ziplist_element)?),
        kind::LIST_OF_ZIPLISTS => {
            let mut items = Vec::new();
            for _ in 0..reader.read_count()? {
                items.extend(packed(reader, ziplist::for_each_ziplist_element)?);
            }
            Object::List(items)
        }
        kind::LIST_OF_LISTPACKS => Object::List(list_of_listpacks(reader)?),
        kind::SET => Object::Set(strings(reader)?),
        kind::SET_INTSET => Object::Set(packed(reader, ziplist::for_each_intset_integer)?),
        kind::SET_LISTPACK => Object::Set(packed(reader, listpack::for_each_item)?),
        kind::SORTED_SET => {
            sorted_set(reader, |reader| reader.read_array().map(f64::from_le_bytes))?
        }
        kind::SORTED_SET_TEXT_SCORES => sorted_set(reader, score_of_text)?,
        kind::SORTED_SET_ZIPLIST => {
            packed_sorted_set(packed(reader, ziplist::for_each_ziplist_element)?)?
        }
        kind::SORTED_SET_LISTPACK => packed_sorted_set(packed(reader, listpack::for_each_item)?)?,
        kind::HASH => hash(reader, |_| Some(None))?,
        kind::HASH_ZIPMAP => packed_hash(packed(reader, ziplist::for_each_zipmap_item)?)?,
        kind::HASH_ZIPLIST => packed_hash(packed(reader, ziplist::for_each_ziplist_element)?)?,
        kind::HASH_LISTPACK => packed_hash(packed(reader, listpack::for_each_item)?)?,
        kind::EXPIRING_HASH_OLD => hash(reader, |reader| Some(deadline(reader.read_length()?)))?,
        kind::EXPIRING_HASH => {
            let first = reader.read_u64()?;
            hash(reader, |reader| match reader.read_length()? {
                0 => Some(None),
                // A deadline is stored as its offset from the earliest deadline, plus one.
                distance => Some(Some(first.checked_add(distance - 1)?)),
            })?
        }
        kind::EXPIRING_HASH_LISTPACK_OLD => expiring_hash(reader)?,
        kind::EXPIRING_HASH_LISTPACK => {
            // Skip the earliest deadline, which is redundant because each field stores its own.
            reader.read_u64()?;
            expiring_hash(reader)?
        }
        kind::MODULE => read_module_object(reader.read_length()?, reader)?,
        kind::VALKEY_EXPIRING_HASH => hash_of_valkey(reader)?,
        other => Object::Stream(stream::read(reader, StreamLayout::from_rdb_type(other)?)?),
    })
}

/// Decodes the value that follows the module type ID `id`.
pub(super) fn read_module_object(id: u64, reader: &mut Reader<'_>) -> Option<Object> {
    match id {
        suggestions::TYPE_ID => suggestions::read(reader),
        _ => module::read(id, reader).map(Object::Module),
    }
}

/// Interprets a stored deadline in milliseconds, where 0 means no expiration.
fn deadline(millis: u64) -> Option<u64> {
    (millis != 0).then_some(millis)
}

fn strings(reader: &mut Reader<'_>) -> Option<Vec<Vec<u8>>> {
    (0..reader.read_count()?).map(|_| Some(reader.read_string()?.into_owned())).collect()
}

/// A callback that receives each item of a packed string. It returns `None` if there is not enough
/// memory for the item.
pub(super) type PackedItemSink<'t> = dyn FnMut(ListpackItem<'_>) -> Option<()> + 't;
/// A decoder that passes each item of a packed string to a callback. It returns `None` if the
/// string is malformed.
type Unpack = fn(&[u8], &mut PackedItemSink<'_>) -> Option<()>;

/// Reads a string that holds several packed items, and decodes them with `unpack`.
fn packed(reader: &mut Reader<'_>, unpack: Unpack) -> Option<Vec<Vec<u8>>> {
    let bytes = reader.read_string()?;
    let mut found = Vec::new();
    unpack(&bytes, &mut |item| {
        let item = item.to_vec();
        reader.reserve_memory(item.len())?;
        found.push(item);
        Some(())
    })?;
    Some(found)
}

#[cfg(test)]
pub(super) fn unpack_items(bytes: &[u8], unpack: Unpack) -> Option<Vec<Vec<u8>>> {
    let mut found = Vec::new();
    unpack(bytes, &mut |item| {
        found.push(item.to_vec());
        Some(())
    })?;
    Some(found)
}

fn list_of_listpacks(reader: &mut Reader<'_>) -> Option<Vec<Vec<u8>>> {
    let mut items = Vec::new();
    for _ in 0..reader.read_count()? {
        match reader.read_length()? {
            PLAIN => items.push(reader.read_string()?.into_owned()),
            PACKED => items.extend(packed(reader, listpack::for_each_item)?),
            _ => return None,
        }
    }
    Some(items)
}

fn sorted_set(
    reader: &mut Reader<'_>,
    mut score: impl FnMut(&mut Reader<'_>) -> Option<f64>,
) -> Option<Object> {
    let mut members = Vec::new();
    for _ in 0..reader.read_count()? {
        members.push((reader.read_string()?.into_owned(), score(reader)?));
    }
    Some(Object::SortedSet(members))
}

/// Reads a score stored as length-prefixed text. Three reserved lengths stand for NaN and the
/// infinities.
fn score_of_text(reader: &mut Reader<'_>) -> Option<f64> {
    match reader.read_byte()? {
        255 => Some(f64::NEG_INFINITY),
        254 => Some(f64::INFINITY),
        253 => Some(f64::NAN),
        length => parse_score(reader.read_bytes(length.into())?),
    }
}

fn parse_score(text: &[u8]) -> Option<f64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// Builds a sorted set from alternating members and scores.
fn packed_sorted_set(elements: Vec<Vec<u8>>) -> Option<Object> {
    let members = pairs(elements)?.into_iter();
    let members = members.map(|(name, score)| Some((name, parse_score(&score)?)));
    members.collect::<Option<_>>().map(Object::SortedSet)
}

fn hash(
    reader: &mut Reader<'_>,
    mut expires_at: impl FnMut(&mut Reader<'_>) -> Option<Option<u64>>,
) -> Option<Object> {
    let mut fields = Vec::new();
    for _ in 0..reader.read_count()? {
        let expires_at = expires_at(reader)?;
        let name = reader.read_string()?.into_owned();
        let value = reader.read_string()?.into_owned();
        fields.push(HashField { name, value, expires_at });
    }
    Some(Object::Hash(fields))
}

/// Reads a Valkey hash of name, value and deadline triples. A deadline of -1 means that the field
/// does not expire.
fn hash_of_valkey(reader: &mut Reader<'_>) -> Option<Object> {
    let mut fields = Vec::new();
    for _ in 0..reader.read_count()? {
        let name = reader.read_string()?.into_owned();
        let value = reader.read_string()?.into_owned();
        let expires_at = Some(reader.read_u64()?).filter(|at| *at != u64::MAX);
        fields.push(HashField { name, value, expires_at });
    }
    Some(Object::Hash(fields))
}

/// Builds a hash from alternating field names and values.
fn packed_hash(elements: Vec<Vec<u8>>) -> Option<Object> {
    let fields = pairs(elements)?.into_iter();
    let fields = fields.map(|(name, value)| HashField { name, value, expires_at: None });
    Some(Object::Hash(fields.collect()))
}

/// Reads a hash stored as a listpack of name, value and deadline triples.
fn expiring_hash(reader: &mut Reader<'_>) -> Option<Object> {
    let elements = packed(reader, listpack::for_each_item)?;
    let mut elements = elements.into_iter();
    let mut fields = Vec::with_capacity(elements.len() / 3);
    while let Some(name) = elements.next() {
        let value = elements.next()?;
        let millis = elements.next()?;
        let expires_at = deadline(u64::try_from(integer::parse_i64(&millis)?).ok()?);
        fields.push(HashField { name, value, expires_at });
    }
    Some(Object::Hash(fields))
}

fn pairs(elements: Vec<Vec<u8>>) -> Option<Vec<(Vec<u8>, Vec<u8>)>> {
    if !elements.len().is_multiple_of(2) {
        return None;
    }
    let mut found = Vec::new();
    let mut elements = elements.into_iter();
    while let (Some(first), Some(second)) = (elements.next(), elements.next()) {
        found.push((first, second));
    }
    Some(found)
}
