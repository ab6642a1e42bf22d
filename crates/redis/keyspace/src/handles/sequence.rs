//! Reads the elements of a list, set or sorted set in their natural order.

use std::ops::Range;

use aryavarth::EntryRef;
use aryavarth_types::elements::{CollectionPart, PrimaryPartRange, decode_score_suffix};
use aryavarth_types::list::{Items, ListEnd};
use aryavarth_types::set::Members;
use aryavarth_types::sorted_set::Entries;
use aryavarth_types::types::ValueType;

use super::collections::{CollectionLookup, MALFORMED};
use super::elements::Elements;
use crate::Context;
use crate::error::CommandError;

/// Returns the type and the elements of the list, set or sorted set at `key`. A missing key is
/// treated as an empty list.
///
/// # Errors
/// Fails if the store cannot be read, or with `WRONGTYPE` if the key holds another type.
pub fn read_elements(
    cx: &mut Context<'_, '_>,
    key: &[u8],
) -> Result<(ValueType, Vec<Vec<u8>>), CommandError> {
    let found = cx.collections().read_whole_value(key, |entry| {
        let value_type = ValueType::from_record(entry.tag, entry.value).ok_or(MALFORMED)?;
        let elements: Vec<Vec<u8>> = match value_type {
            ValueType::List => Items::from_packed(entry.value).map(<[u8]>::to_vec).collect(),
            ValueType::Set => {
                Members::from_packed(entry.value).map(|member| member.as_bytes().to_vec()).collect()
            }
            ValueType::SortedSet => {
                Entries::from_packed(entry.value).map(|(member, _)| member.to_vec()).collect()
            }
            _ => return Err(CommandError::WrongType),
        };
        Ok((value_type, elements))
    })?;
    found.unwrap_or(Ok((ValueType::List, Vec::new())))
}

/// Reads only a range of a large list or sorted set. `places` maps the collection's length to the
/// wanted indexes, counted from the end `first`. Returns `None` if the key holds no such
/// collection.
pub fn read_element_range(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    first: ListEnd,
    places: impl FnOnce(usize) -> Range<usize>,
) -> Result<Option<Vec<Vec<u8>>>, CommandError> {
    let ordered = [ValueType::List, ValueType::SortedSet];
    let is_ordered = |entry: EntryRef<'_>| ordered.iter().any(|it| it.root_tag() == entry.tag);
    if cx.look_up(key, is_ordered)? != Some(true) {
        return Ok(None);
    }
    let CollectionLookup::Large(root) =
        cx.collections().find_collection_of_types(key, ordered, |_| ())?
    else {
        return Ok(None);
    };
    let (parts, part) = match root.value_type {
        ValueType::List => (PrimaryPartRange::only(CollectionPart::Items), CollectionPart::Items),
        _ => (PrimaryPartRange::only(CollectionPart::Names), CollectionPart::Scores),
    };
    let mut elements = Elements::open_parts(cx, root.id, parts);
    let length = elements.len()? as usize;
    let places = places(length);
    let places = match first {
        ListEnd::Left => places,
        ListEnd::Right => length - places.end..length - places.start,
    };
    let found = elements.copy_range(part, places, first)?.into_iter().map(|element| match part {
        CollectionPart::Scores => {
            Ok(decode_score_suffix(element.suffix()).ok_or(MALFORMED)?.1.to_vec())
        }
        _ => Ok(element.value),
    });
    found.collect::<Result<_, _>>().map(Some)
}
