//! The packed format of a hash, whose fields can be read without decoding the whole value.
//!
//! ```text
//!  form 1 byte │ count │ field field …                                    no field expires
//!  form 1 byte │ end 8 bytes │ deadline 8 bytes │ count │ field field …
//!                 │             └─ of the key
//!                 └─ the last deadline of a field, if all fields have one
//!
//!  field   length of the name │ length of the value │ [deadline 8 bytes] │ name │ value
//! ```
//!
//! A deadline of 0 means no expiration. A hash ceases to exist once all of its fields have expired,
//! so its record expires no later than `end`, and the key's own deadline is kept in the header.

use aryavarth::UnixMillis;

use super::Encoding;
use crate::packing::{is_same_name, read_bytes, read_length, write_varint};

/// The flag in the format byte that is set if fields carry deadlines.
const MAY_EXPIRE: u8 = 1 << 7;
/// The byte range of the key's deadline within a packed hash.
const KEY_DEADLINE: std::ops::Range<usize> = 9..17;

/// A field of a hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Field<'a> {
    pub name: &'a [u8],
    pub value: &'a [u8],
    pub deadline: Option<UnixMillis>,
}

fn deadline(number: u64) -> Option<UnixMillis> {
    (number > 0).then_some(UnixMillis(number))
}

fn read_deadline(from: &mut &[u8]) -> Option<Option<UnixMillis>> {
    let (bytes, rest) = from.split_first_chunk()?;
    *from = rest;
    Some(deadline(u64::from_le_bytes(*bytes)))
}

fn write_deadline(into: &mut Vec<u8>, deadline: Option<UnixMillis>) {
    into.extend_from_slice(&deadline.map_or(0, |at| at.0).to_le_bytes());
}

/// The header that precedes the fields of a packed hash.
#[derive(Clone, Copy, Debug)]
pub(super) struct Header {
    pub encoding: Encoding,
    pub may_expire: bool,
    end: Option<UnixMillis>,
    key_deadline: Option<UnixMillis>,
    /// Number of fields, including expired ones.
    pub count: usize,
}

impl Header {
    #[inline]
    pub(super) fn read(from: &mut &[u8]) -> Option<Header> {
        let form = *from.split_off_first()?;
        let may_expire = form & MAY_EXPIRE != 0;
        let mut end = None;
        let mut key_deadline = None;
        if may_expire {
            end = read_deadline(from)?;
            key_deadline = read_deadline(from)?;
        }
        let encoding = Encoding::of(form & !MAY_EXPIRE)?;
        Some(Header { encoding, may_expire, end, key_deadline, count: read_length(from)? })
    }
}

/// Reads the next field. Returns `None` at the end of the input or if it is malformed.
#[inline]
pub(super) fn read_field<'a>(from: &mut &'a [u8], header: &Header) -> Option<Field<'a>> {
    let name = read_length(from)?;
    let value = read_length(from)?;
    let deadline = if header.may_expire { read_deadline(from)? } else { None };
    Some(Field { name: read_bytes(from, name)?, value: read_bytes(from, value)?, deadline })
}

/// Encodes a hash in the packed format, leaving the key's deadline unset.
pub(super) fn encode_fields<'f>(
    into: &mut Vec<u8>,
    encoding: Encoding,
    fields: impl Iterator<Item = Field<'f>> + Clone,
) {
    let mut count = 0;
    let mut expiring = 0;
    let mut last = None::<UnixMillis>;
    for field in fields.clone() {
        count += 1;
        expiring += u64::from(field.deadline.is_some());
        last = last.max(field.deadline);
    }
    if expiring == 0 {
        into.push(encoding as u8);
    } else {
        into.push(encoding as u8 | MAY_EXPIRE);
        write_deadline(into, last.filter(|_| expiring == count));
        write_deadline(into, None);
    }
    write_varint(into, count);
    for field in fields {
        write_varint(into, field.name.len() as u64);
        write_varint(into, field.value.len() as u64);
        if expiring > 0 {
            write_deadline(into, field.deadline);
        }
        into.extend_from_slice(field.name);
        into.extend_from_slice(field.value);
    }
}

/// An iterator over the unexpired fields of a packed hash, in insertion order.
#[derive(Clone, Debug)]
pub struct Fields<'a> {
    header: Option<Header>,
    rest: &'a [u8],
    now: UnixMillis,
}

impl<'a> Fields<'a> {
    /// Creates an iterator over the fields that have not expired at `now`. Malformed input yields
    /// no fields.
    #[inline]
    pub fn from_packed(packed: &'a [u8], now: UnixMillis) -> Fields<'a> {
        let mut rest = packed;
        Fields { header: Header::read(&mut rest), rest, now }
    }

    /// Returns the field named `name`, if it exists and has not expired.
    #[inline]
    pub fn get(&self, name: &[u8]) -> Option<Field<'a>> {
        self.clone().find(|field| is_same_name(field.name, name))
    }

    /// Returns the number of unexpired fields.
    pub fn unexpired_count(&self) -> usize {
        match &self.header {
            Some(header) if !header.may_expire => header.count,
            _ => self.clone().count(),
        }
    }

    /// Returns whether Redis would store this hash as a listpack, in which case `HSCAN` returns all
    /// fields in one call.
    pub fn is_compact(&self) -> bool {
        self.header.is_some_and(|header| header.encoding != Encoding::Hashtable)
    }
}

impl<'a> Iterator for Fields<'a> {
    type Item = Field<'a>;

    #[inline]
    fn next(&mut self) -> Option<Field<'a>> {
        let header = self.header.as_ref()?;
        loop {
            let field = read_field(&mut self.rest, header)?;
            if field.deadline.is_none_or(|at| at > self.now) {
                return Some(field);
            }
        }
    }
}

/// Returns the field deadlines that are later than `now`, in insertion order.
pub fn field_deadlines(packed: &[u8], now: UnixMillis) -> Vec<UnixMillis> {
    let fields = Fields::from_packed(packed, now);
    match fields.header {
        Some(Header { may_expire: true, .. }) => fields.filter_map(|it| it.deadline).collect(),
        _ => Vec::new(),
    }
}

/// Returns the expiration time set on the key of a packed hash. This can differ from the record's
/// `expires_at`, because the record also expires when the hash's last field does.
pub fn key_deadline(packed: &[u8], expires_at: Option<UnixMillis>) -> Option<UnixMillis> {
    match Header::read(&mut &*packed) {
        Some(Header { end: Some(_), key_deadline, .. }) => key_deadline,
        _ => expires_at,
    }
}

/// Stores the key's deadline inside a packed hash. Returns the updated hash and the expiration time
/// to set on its record. Returns `None` if some field never expires, in which case the record
/// simply expires with the key.
pub fn with_key_deadline(
    packed: &[u8],
    key_deadline: Option<UnixMillis>,
) -> Option<(Vec<u8>, UnixMillis)> {
    let end = Header::read(&mut &*packed)?.end?;
    let mut bytes = packed.to_vec();
    let number = key_deadline.map_or(0, |at| at.0);
    bytes.get_mut(KEY_DEADLINE)?.copy_from_slice(&number.to_le_bytes());
    Some((bytes, key_deadline.map_or(end, |at| at.min(end))))
}
