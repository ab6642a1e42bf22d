//! Reads the elements of a list, set or sorted set in their natural order.

use std::ops::Range;

use aryavarth::EntryRef;
use aryavarth_types::elements::{MainParts, Part, score_and_member};
use aryavarth_types::list::{End, Items};
use aryavarth_types::set::Members;
use aryavarth_types::sorted_set::Entries;
use aryavarth_types::types::ValueType;

use super::collections::{Found, MALFORMED};
use super::elements::Elements;
use crate::Context;
use crate::error::CommandError;

/// Returns the type and the elements of the list, set or sorted set at `key`. A missing key is
/// treated as an empty list.
///
/// # Errors
/// Fails if the store cannot be read, or with `WRONGTYPE` if the key holds another type.
pub fn elements(
    cx: &mut Context<'_, '_>,
    key: &[u8],
) -> Result<(ValueType, Vec<Vec<u8>>), CommandError> {
    let found = cx.collections().read_whole(key, |entry| {
        let value_type = ValueType::of(entry.tag, entry.value).ok_or(MALFORMED)?;
        let elements: Vec<Vec<u8>> = match value_type {
            ValueType::List => Items::of(entry.value).map(<[u8]>::to_vec).collect(),
            ValueType::Set => {
                Members::of(entry.value).map(|member| member.as_bytes().to_vec()).collect()
            }
            ValueType::SortedSet => {
                Entries::of(entry.value).map(|(member, _)| member.to_vec()).collect()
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
pub fn elements_at(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    first: End,
    places: impl FnOnce(usize) -> Range<usize>,
) -> Result<Option<Vec<Vec<u8>>>, CommandError> {
    let ordered = [ValueType::List, ValueType::SortedSet];
    let is_ordered = |entry: EntryRef<'_>| ordered.iter().any(|it| it.root_tag() == entry.tag);
    if cx.look_up(key, is_ordered)? != Some(true) {
        return Ok(None);
    }
    let Found::Large(root) = cx.collections().find_any_of(key, ordered, |_| ())? else {
        return Ok(None);
    };
    let (parts, part) = match root.value_type {
        ValueType::List => (MainParts::only(Part::Items), Part::Items),
        _ => (MainParts::only(Part::Names), Part::Scores),
    };
    let mut elements = Elements::in_parts(cx, root.id, parts);
    let length = elements.len()? as usize;
    let places = places(length);
    let places = match first {
        End::Left => places,
        End::Right => length - places.end..length - places.start,
    };
    let found = elements.copies_at(part, places, first)?.into_iter().map(|element| match part {
        Part::Scores => Ok(score_and_member(element.suffix()).ok_or(MALFORMED)?.1.to_vec()),
        _ => Ok(element.value),
    });
    found.collect::<Result<_, _>>().map(Some)
}
