//! Implements the [map operations](crate::map) for packed sets.

use aryavarth::UnixMillis;

use super::packed::encode_delta;
use super::{Encoding, MAX_INTSET_MEMBERS, MAX_LISTPACK_MEMBERS, Members, Set};
use crate::elements::MAX_LISTPACK_TEXT;
use crate::integer;
use crate::map::{NamedCollection, PackedCollection};
use crate::packing::{Varint, is_same_name, replace_count, splice, write_varint};
use crate::picks::select_at_positions;

impl PackedCollection for Set {
    type Table = Set;

    const EMPTY: &'static [u8] = &[Encoding::Intset as u8, 0];

    #[inline]
    fn packed_len(packed: &[u8], _: UnixMillis) -> Option<usize> {
        Members::try_from_packed(packed).map(|members| members.len())
    }
}

impl NamedCollection for Set {
    type Value<'v> = ();

    #[inline]
    fn decode_value(_: &[u8], _: Option<UnixMillis>) -> Option<()> {
        Some(())
    }

    #[inline]
    fn encode_value((): Self::Value<'_>) -> (impl AsRef<[u8]>, Option<UnixMillis>) {
        ([0_u8; 0], None)
    }

    #[inline]
    fn packed_get(packed: &[u8], name: &[u8], _: UnixMillis) -> Option<()> {
        Members::from_packed(packed).contains(name).then_some(())
    }

    fn packed_update(packed: &mut Vec<u8>, name: &[u8], value: Option<()>) -> Option<bool> {
        let members = Members::try_from_packed(packed)?;
        let is_added = value.is_some();
        if members.encoding == Encoding::Intset {
            match integer::parse_i64(name) {
                Some(number) => return update_integer(packed, number, is_added),
                None if !is_added => return Some(false),
                None if members.is_empty() => packed[0] = Encoding::Listpack as u8,
                None => return None,
            }
        }
        update_text(packed, name, is_added)
    }

    #[inline]
    fn packed_for_each(
        packed: &[u8],
        _: UnixMillis,
        ranks: impl Iterator<Item = usize>,
        mut visit: impl FnMut(&[u8], &[u8]),
    ) {
        select_at_positions(ranks, Members::from_packed(packed))
            .for_each(|member| visit(member.as_bytes(), &[]));
    }

    fn is_packed_compact(packed: &[u8]) -> bool {
        Members::from_packed(packed).is_compact()
    }

    fn table_get(table: &mut Set, name: &[u8]) -> Option<()> {
        table.contains(name).then_some(())
    }

    fn table_update(table: &mut Set, name: &[u8], value: Option<()>) -> bool {
        if value.is_some() { !table.add(name) } else { table.remove(name) }
    }
}

/// Adds or removes a member of a set of strings, and returns whether it existed.
fn update_text(packed: &mut Vec<u8>, name: &[u8], is_added: bool) -> Option<bool> {
    let mut members = Members::try_from_packed(packed)?;
    let count = members.len();
    while !members.rest.is_empty() {
        let start = packed.len() - members.rest.len();
        if is_same_name(members.next_text()?, name) {
            if !is_added {
                let end = packed.len() - members.rest.len();
                packed.drain(start..end);
                replace_count(packed, count - 1);
            }
            return Some(true);
        }
    }
    if is_added {
        write_varint(packed, name.len() as u64);
        packed.extend_from_slice(name);
        replace_count(packed, count + 1);
        if count >= MAX_LISTPACK_MEMBERS || name.len() > MAX_LISTPACK_TEXT {
            packed[0] = Encoding::Hashtable as u8;
        }
    }
    Some(false)
}

/// Adds or removes a member of an intset, and returns whether it existed. The following member is
/// rewritten as well, because it is stored as the difference from its predecessor.
fn update_integer(packed: &mut Vec<u8>, number: i64, is_added: bool) -> Option<bool> {
    let mut members = Members::try_from_packed(packed)?;
    let count = members.len();
    let mut start = packed.len() - members.rest.len();
    let mut previous = None;
    let mut next = None;
    let mut existed = false;
    while next.is_none() && !members.rest.is_empty() {
        let member = members.next_integer()?;
        if member < number {
            previous = Some(member);
            start = packed.len() - members.rest.len();
        } else if member == number {
            existed = true;
        } else {
            next = Some(member);
        }
    }
    if existed == is_added {
        return Some(existed);
    }
    if is_added && count >= MAX_INTSET_MEMBERS {
        return None;
    }
    let end = packed.len() - members.rest.len();
    let deltas = [is_added.then_some(number), next].map(|member| {
        member.map_or(Varint::ABSENT, |it| Varint::new(encode_delta(previous.replace(it), it)))
    });
    splice(packed, start..end, deltas.each_ref().map(Varint::as_bytes));
    replace_count(packed, if is_added { count + 1 } else { count - 1 });
    Some(existed)
}
