//! Reads the elements of a list, set or sorted set in their natural order.

use std::ops::Range;

use aryavarth_types::list::{Items, List, ListEnd};
use aryavarth_types::set::Members;
use aryavarth_types::sorted_set::{Entries, SortedSet};
use aryavarth_types::types::ValueType;

use crate::Context;
use crate::error::CommandError;
use crate::handles::collections::MALFORMED;
use crate::handles::map::MapView;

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

/// Reads only a range of a list or sorted set. `select` maps the collection's length to the wanted
/// indexes, and `first` specifies which end has index 0. Returns `None` if the key holds no such
/// collection or changes its type concurrently, in which case the caller uses [`read_elements`].
pub fn read_element_range(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    first: ListEnd,
    select: impl Fn(usize) -> Range<usize>,
) -> Result<Option<Vec<Vec<u8>>>, CommandError> {
    let ranks = |length: usize| {
        let selected = select(length);
        match first {
            ListEnd::Left => selected,
            ListEnd::Right => length - selected.end..length - selected.start,
        }
    };
    let value_type = cx.look_up(key, |entry| ValueType::from_record(entry.tag, entry.value))?;
    let found = match value_type.flatten() {
        Some(ValueType::List) => MapView::<List>::read_existing(cx, key, |list| {
            let ranks = ranks(list.len()?);
            Ok(list.copy_range(ranks, first)?.into_iter().map(|item| item.value).collect())
        }),
        Some(ValueType::SortedSet) => MapView::<SortedSet>::read_existing(cx, key, |set| {
            let ranks = ranks(set.len()?);
            let mut members = Vec::new();
            set.range(ranks, first, |member, _| members.push(member.to_vec()))?;
            Ok(members)
        }),
        _ => Ok(None),
    };
    match found {
        // A read holds no lock, so another client may change the type between the two lookups.
        Err(CommandError::WrongType) => Ok(None),
        found => found,
    }
}
