//! Pushes and pops items at the ends of both small and large lists.

use aryavarth_types::elements::Element;
use aryavarth_types::list::{self, List, ListEnd};
use aryavarth_types::types::StoredCollection;

use super::large::LargeList;
use crate::Context;
use crate::error::{CommandError, CommandResult};
use crate::handles::changes::ChangeCommands;
use crate::handles::collections::{CollectionLookup, MALFORMED};
use crate::handles::elements::{CollectionRoot, Elements};
use crate::handles::remainder::{self, MIN_REMOVALS_FOR_REWRITE};
use crate::handles::write::Event;

/// The result of looking up a list, which may be missing, small or large.
pub(super) type FoundList = CollectionLookup<StoredCollection<List>>;

/// Pushes `items` one by one onto an end of a list, and returns its new length.
pub(super) fn push(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    found: FoundList,
    end: ListEnd,
    items: &[&[u8]],
    event: Event,
) -> Result<usize, CommandError> {
    ChangeCommands::partial_update(cx, key, |it| it.push(end, items)).record_writes(cx, |cx| {
        let StoredCollection { mut value, expires_at } = match found {
            CollectionLookup::Missing => StoredCollection::default(),
            CollectionLookup::Small(list) => list,
            CollectionLookup::Large(root) => {
                let bytes = items.iter().map(|item| item.len()).sum::<usize>();
                cx.batch_limits().check_elements(items.len() + 1, bytes + key.len())?;
                let mut list = LargeList::open(cx, root);
                list.push(end, items)?;
                let length = list.len()?;
                cx.publish_element_change(key, root.id, event);
                return Ok(length);
            }
        };
        value.push(end, items.iter().copied());
        cx.collections().store(key, &value, expires_at, event)?;
        Ok(value.count())
    })
}

/// Pops up to `count` items from an end of an existing list and returns them, outermost first.
pub(super) fn pop(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    found: FoundList,
    (end, count): (ListEnd, usize),
    event: Event,
) -> Result<Vec<Vec<u8>>, CommandError> {
    if count == 0 {
        return Ok(Vec::new());
    }
    ChangeCommands::partial_update(cx, key, |it| it.pop(end, count)).record_writes(cx, |cx| {
        match found {
            CollectionLookup::Missing => Ok(Vec::new()),
            CollectionLookup::Small(StoredCollection { mut value, expires_at }) => {
                let items = value.items().iter_from(end).take(count).map(<[u8]>::to_vec).collect();
                value.trim(end, count);
                cx.collections().store(key, &value, expires_at, event)?;
                Ok(items)
            }
            CollectionLookup::Large(root) => {
                let items = LargeList::open(cx, root).peek_end(end, count)?;
                if items.is_empty() {
                    // A large list is normally never empty, but its items may be missing while a backup
                    // is being restored.
                    return Err(MALFORMED);
                }
                if cx.batch_limits().has_room_for_elements(items.len() + 2, key.len())?
                    && !should_rewrite_list(cx, root, &items)?
                {
                    LargeList::open(cx, root).remove_from_end(end, &items)?;
                    cx.collections().finish_update::<List>(key, root.id, event)?;
                } else {
                    rewrite(cx, key, root, event, |list| list.trim(end, count))?;
                }
                Ok(items.into_iter().map(|item| item.value).collect())
            }
        }
    })
}

/// Returns up to `count` items from an end of a list without removing them, outermost first.
pub(super) fn peek_items(
    cx: &mut Context<'_, '_>,
    found: &FoundList,
    (end, count): (ListEnd, usize),
) -> Result<Vec<Vec<u8>>, CommandError> {
    Ok(match found {
        CollectionLookup::Missing => Vec::new(),
        CollectionLookup::Small(list) => {
            list.value.items().iter_from(end).take(count).map(<[u8]>::to_vec).collect()
        }
        CollectionLookup::Large(root) => {
            let items = LargeList::open(cx, *root).peek_end(end, count)?;
            items.into_iter().map(|item| item.value).collect()
        }
    })
}

/// Returns whether to rewrite the remaining items of a large list instead of writing tombstones for
/// `items`. This is done if disk space is low and the rewrite is smaller.
pub(super) fn should_rewrite_list(
    cx: &mut Context<'_, '_>,
    root: CollectionRoot,
    items: &[Element],
) -> Result<bool, CommandError> {
    if items.len() < MIN_REMOVALS_FOR_REWRITE || !remainder::is_disk_space_low(cx.data()) {
        return Ok(false);
    }
    let kept = LargeList::open(cx, root).len()?.saturating_sub(items.len());
    let bytes: usize = items.iter().map(|item| item.value.len()).sum();
    Ok(remainder::is_rewrite_cheaper_than_delete(kept, items.len(), bytes / items.len()))
}

/// Loads a large list into memory, applies `change`, and stores the result as a new value that
/// replaces the whole list.
pub(super) fn rewrite(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    root: CollectionRoot,
    event: Event,
    change: impl FnOnce(&mut List),
) -> CommandResult {
    let mut value: List = Elements::open::<List>(cx, root.id).load_all()?;
    change(&mut value);
    cx.collections().store(key, &value, root.expires_at, event)
}

/// Trims a large list. Writes either the removals or the remaining items, whichever are fewer.
pub(super) fn trim(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    root: CollectionRoot,
    (start, stop): (i64, i64),
    event: Event,
) -> CommandResult {
    let length = LargeList::open(cx, root).len()?;
    let kept = list::resolve_range(start, stop, length);
    let front = kept.start;
    let back = length - kept.end;
    if front + back == 0 {
        cx.publish_element_change(key, root.id, event);
        return Ok(());
    }
    let mut writes_remainder = kept.len() < length / 2;
    if writes_remainder && !kept.is_empty() && remainder::is_disk_space_low(cx.data()) {
        let middle = kept.start.midpoint(kept.end);
        let sample = LargeList::open(cx, root).items(middle..middle + 1, ListEnd::Left)?;
        let size = sample.first().map_or(0, |item| item.value.len());
        writes_remainder =
            remainder::is_rewrite_cheaper_than_delete(kept.len(), front + back, size);
    }
    if !writes_remainder && cx.batch_limits().has_room_for_elements(front + back + 2, key.len())? {
        LargeList::open(cx, root).trim(front, back)?;
        return cx.collections().finish_update::<List>(key, root.id, event);
    }
    let items = LargeList::open(cx, root).items(kept, ListEnd::Left)?;
    let mut kept = List::default();
    kept.push(ListEnd::Right, items.iter().map(|item| item.value.as_slice()));
    cx.collections().store(key, &kept, root.expires_at, event)
}
