//! Implements the [map operations](crate::map) for packed hashes.

use aryavarth::UnixMillis;

use super::packed::{Header, read_field};
use super::{Encoding, Field, Fields, Hash, MAX_LISTPACK_FIELDS};
use crate::elements::MAX_LISTPACK_TEXT;
use crate::map::{NamedCollection, PackedCollection};
use crate::packing::{Varint, is_same_name, replace_count, splice};
use crate::picks::select_at_positions;
use crate::types::Collection;

/// The value of a hash field, together with the time at which the field expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FieldValue<'v> {
    pub bytes: &'v [u8],
    pub deadline: Option<UnixMillis>,
}

impl<'v> From<Field<'v>> for FieldValue<'v> {
    #[inline]
    fn from(field: Field<'v>) -> FieldValue<'v> {
        FieldValue { bytes: field.value, deadline: field.deadline }
    }
}

impl PackedCollection for Hash {
    type Table = Hash;

    const EMPTY: &'static [u8] = &[Encoding::Listpack as u8, 0];

    #[inline]
    fn packed_len(mut packed: &[u8], now: UnixMillis) -> Option<usize> {
        let fields = Fields::from_packed(packed, now);
        Header::read(&mut packed).map(|_| fields.unexpired_count())
    }
}

impl NamedCollection for Hash {
    type Value<'v> = FieldValue<'v>;

    #[inline]
    fn decode_value(bytes: &[u8], deadline: Option<UnixMillis>) -> Option<FieldValue<'_>> {
        Some(FieldValue { bytes, deadline })
    }

    #[inline]
    fn encode_value(value: Self::Value<'_>) -> (impl AsRef<[u8]>, Option<UnixMillis>) {
        (value.bytes, value.deadline)
    }

    #[inline]
    fn packed_get<'p>(packed: &'p [u8], name: &[u8], now: UnixMillis) -> Option<FieldValue<'p>> {
        Fields::from_packed(packed, now).get(name).map(FieldValue::from)
    }

    fn packed_update(
        packed: &mut Vec<u8>,
        name: &[u8],
        value: Option<FieldValue<'_>>,
    ) -> Option<bool> {
        let mut rest = packed.as_slice();
        let header = Header::read(&mut rest)?;
        // If any field has a deadline, the header and the layout of all fields depend on it.
        if header.may_expire || value.is_some_and(|value| value.deadline.is_some()) {
            return None;
        }
        let mut old = packed.len()..packed.len();
        while !rest.is_empty() {
            let start = packed.len() - rest.len();
            if is_same_name(read_field(&mut rest, &header)?.name, name) {
                old = start..packed.len() - rest.len();
                break;
            }
        }
        let existed = !old.is_empty();
        let count = header.count.checked_sub(existed.into())? + usize::from(value.is_some());
        if let Some(FieldValue { bytes, .. }) = value {
            let name_length = Varint::new(name.len() as u64);
            let value_length = Varint::new(bytes.len() as u64);
            splice(packed, old, [name_length.as_bytes(), value_length.as_bytes(), name, bytes]);
            if name.len().max(bytes.len()) > MAX_LISTPACK_TEXT || count > MAX_LISTPACK_FIELDS {
                packed[0] = Encoding::Hashtable as u8;
            }
        } else {
            packed.drain(old);
        }
        replace_count(packed, count);
        Some(existed)
    }

    #[inline]
    fn packed_for_each(
        packed: &[u8],
        now: UnixMillis,
        ranks: impl Iterator<Item = usize>,
        mut visit: impl FnMut(&[u8], &[u8]),
    ) {
        select_at_positions(ranks, Fields::from_packed(packed, now))
            .for_each(|field| visit(field.name, field.value));
    }

    fn is_packed_compact(packed: &[u8]) -> bool {
        Fields::from_packed(packed, UnixMillis(0)).is_compact()
    }

    fn decode_table(packed: &[u8], now: UnixMillis) -> Option<Hash> {
        let mut hash = Hash::decode(packed)?;
        hash.remove_expired(now);
        Some(hash)
    }

    fn table_get<'t>(table: &'t mut Hash, name: &[u8]) -> Option<FieldValue<'t>> {
        table.get(name).map(FieldValue::from)
    }

    fn table_update(table: &mut Hash, name: &[u8], value: Option<FieldValue<'_>>) -> bool {
        match value {
            Some(value) => !table.set(name, value.bytes, value.deadline),
            None => table.remove(name),
        }
    }
}
