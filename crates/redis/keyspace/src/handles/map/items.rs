//! Accesses the items of a list by rank, which is their zero-based index from the left.
//!
//! In blocks, each item is keyed by a 64-bit position. Positions start in the middle of the range
//! and are widely spaced, so that items can be pushed or inserted without renumbering the others.
//!
//! ```text
//!  … 2⁶³ - 2²⁰   2⁶³   2⁶³ + 2²⁰ …
//!        ▲                  ▲
//!      LPUSH              RPUSH         LINSERT uses the midpoint between two positions
//! ```

use std::iter;
use std::ops::{ControlFlow, Range};

use aryavarth_types::elements::{
    CollectionPart, LIST_POSITION_GAP, MAX_UNSPLIT_LENGTH, decode_position_suffix,
    encode_position_suffix,
};
use aryavarth_types::list::{self, Items, List, ListEnd};

use super::view::{Blocks, MapSource};
use super::{CollectionMap, MapView, Packed, Storage};
use crate::Context;
use crate::blocks::BufferedElement;
use crate::error::{CommandError, CommandResult};
use crate::handles::changes::{ChangeCommands, ChangeDescription};
use crate::handles::collections::MALFORMED;
use crate::handles::elements::Elements;
use crate::handles::storage::remainder::{self, ElementSize};
use crate::handles::write::Event;

const NO_POSITION: CommandError =
    CommandError::limit("ERR the list has no room at this end: copy it to another key with COPY");

/// A copy of a list item that remembers where it was found, so that it can be replaced or removed
/// without a second search. Adding or removing other items invalidates that location.
pub struct ListItem {
    pub value: Vec<u8>,
    rank: usize,
    /// The item's encoded position, which is meaningful only if the list is stored in blocks.
    suffix: [u8; 8],
}

impl ListItem {
    pub(in crate::handles) fn position(&self) -> u64 {
        u64::from_be_bytes(self.suffix)
    }
}

impl AsRef<[u8]> for ListItem {
    #[inline]
    fn as_ref(&self) -> &[u8] {
        &self.value
    }
}

/// A list item that is borrowed during an iteration.
#[derive(Clone, Copy)]
pub(in crate::handles) struct ItemRef<'i> {
    pub rank: usize,
    pub value: &'i [u8],
    element: Option<BufferedElement<'i>>,
}

impl ItemRef<'_> {
    #[inline]
    pub fn to_item(self) -> Result<ListItem, CommandError> {
        let suffix = self.element.map_or(Some([0; 8]), BufferedElement::position_suffix);
        let Some(suffix) = suffix else { return Err(MALFORMED) };
        Ok(ListItem { value: self.value.to_vec(), rank: self.rank, suffix })
    }
}

/// Iterates over `ranks` in ascending order if `from` is `ListEnd::Left`, and in descending order
/// otherwise.
#[inline]
fn ranks_from(mut ranks: Range<usize>, from: ListEnd) -> impl Iterator<Item = usize> {
    iter::from_fn(move || if from == ListEnd::Left { ranks.next() } else { ranks.next_back() })
}

impl MapView<'_, '_, '_, List> {
    /// Calls `visit` for each list item in the range `ranks`, until `visit` returns `Break`. `from`
    /// selects the end of the range at which to start. `expected` estimates how many items will be
    /// visited, so that they can be fetched in one read.
    #[inline]
    pub fn range(
        &mut self,
        ranks: Range<usize>,
        from: ListEnd,
        expected: usize,
        mut visit: impl FnMut(ItemRef<'_>) -> Result<ControlFlow<()>, CommandError>,
    ) -> CommandResult {
        if ranks.is_empty() {
            return Ok(());
        }
        match &mut self.source {
            MapSource::Packed(bytes, _) => {
                let mut values = Items::from_packed(bytes).range(ranks.clone()).iter_from(from);
                for rank in ranks_from(ranks, from) {
                    let Some(value) = values.next() else { return Err(MALFORMED) };
                    if visit(ItemRef { rank, value, element: None })?.is_break() {
                        break;
                    }
                }
            }
            MapSource::Blocks(cx, blocks) => {
                let expected = expected.min(ranks.len());
                cx.work_budget().declare_element_reads(expected as u64)?;
                let mut elements = blocks.elements::<List>(cx);
                let cursor = blocks.cursor(&mut elements, CollectionPart::Items, &ranks, from)?;
                let mut cursor = cursor.with_size_hint(expected);
                for rank in ranks_from(ranks, from) {
                    let Some(element) = cursor.next_buffered(&mut elements)? else {
                        return Err(MALFORMED);
                    };
                    if visit(ItemRef { rank, value: element.value(), element: Some(element) })?
                        .is_break()
                    {
                        break;
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns copies of the list items in the range `ranks`. `from` selects the end of the range
    /// at which to start.
    pub fn copy_range(
        &mut self,
        ranks: Range<usize>,
        from: ListEnd,
    ) -> Result<Vec<ListItem>, CommandError> {
        // Do not allocate the full capacity up front, because the memory budget is only checked as
        // the items are read.
        let mut items = Vec::with_capacity(ranks.len().min(16));
        match &mut self.source {
            // Use `take_value`, which moves a very long item out of the cursor instead of copying
            // it.
            MapSource::Blocks(cx, blocks) if !ranks.is_empty() => {
                cx.work_budget().declare_element_reads(ranks.len() as u64)?;
                let mut elements = blocks.elements::<List>(cx);
                let part = CollectionPart::Items;
                let copy = |suffix: &[u8], value: &[u8]| {
                    let suffix = <[u8; 8]>::try_from(suffix).ok()?;
                    Some(ListItem { value: value.to_vec(), rank: ranks.start, suffix })
                };
                if let Some(item) =
                    blocks.read_cached_end(&mut elements, part, &ranks, from, copy)?
                {
                    items.push(item.ok_or(MALFORMED)?);
                    return cx.work_budget().record_element_reads(1).map(|()| items);
                }
                let cursor = blocks.cursor(&mut elements, part, &ranks, from)?;
                let mut cursor = cursor.with_size_hint(ranks.len());
                for rank in ranks_from(ranks, from) {
                    let element = cursor.next_buffered(&mut elements)?;
                    let suffix = element.and_then(BufferedElement::position_suffix);
                    let Some((suffix, value)) = suffix.zip(cursor.take_value()) else {
                        return Err(MALFORMED);
                    };
                    items.push(ListItem { value, rank, suffix });
                }
            }
            _ => self.range(ranks, from, usize::MAX, |item| {
                items.push(item.to_item()?);
                Ok(ControlFlow::Continue(()))
            })?,
        }
        Ok(items)
    }
}

/// Methods that modify a list. After a successful change, the caller must call
/// [`finish`](CollectionMap::finish).
impl CollectionMap<'_, List> {
    /// Returns up to `count` items from the given end, outermost first.
    #[inline]
    pub fn peek(
        &self,
        cx: &mut Context<'_, '_>,
        end: ListEnd,
        count: usize,
    ) -> Result<Vec<ListItem>, CommandError> {
        self.reserve_copies(cx, end, count, |_| true)?;
        let mut view = self.view(cx);
        let length = view.len()?;
        if length == 0 && count > 0 && self.exists() {
            // A list is never empty, but its items may be missing while a backup is being restored.
            return Err(MALFORMED);
        }
        view.copy_range(end.outermost_ranks(count, length), end)
    }

    /// Reserves memory for copying the list items that satisfy `select`. `from` is the end at which
    /// the search starts, and `most` limits the number of items.
    ///
    /// This only affects long lists that are stored in a single record. For a list stored in
    /// blocks, memory is checked as the items are read.
    #[inline]
    pub fn reserve_copies(
        &self,
        cx: &mut Context<'_, '_>,
        from: ListEnd,
        most: usize,
        select: impl Fn(&[u8]) -> bool,
    ) -> CommandResult {
        match &self.storage {
            Storage::Packed(packed) if packed.bytes.len() > MAX_UNSPLIT_LENGTH => {
                let values = Items::from_packed(&packed.bytes).iter_from(from);
                let selected = values.filter(|value| select(value)).take(most);
                // Count each `ListItem` twice, because a vector's capacity can be double its
                // length.
                cx.reserve_memory(selected.map(|it| it.len() + 2 * size_of::<ListItem>()).sum())
            }
            _ => Ok(()),
        }
    }

    /// Checks in advance that several item changes fit into the batch together. `changes` is their
    /// number, and `bytes` is the total length of the new values. Callers that make only one change
    /// can skip this, because each method checks its own change.
    fn reserve(&self, cx: &mut Context<'_, '_>, changes: usize, bytes: usize) -> CommandResult {
        match &self.storage {
            Storage::Blocks(blocks, _) if !blocks.is_written => {
                cx.batch_limits().check_elements_fit(changes + 1, bytes + self.key.len())
            }
            _ => Ok(()),
        }
    }

    /// Pushes `values` one by one onto the given end, and returns the new length of the list.
    pub fn push(
        &mut self,
        cx: &mut Context<'_, '_>,
        end: ListEnd,
        values: &[impl AsRef<[u8]>],
    ) -> Result<usize, CommandError> {
        let count = values.len();
        let values = values.iter().map(AsRef::as_ref);
        self.reserve(cx, count, values.clone().map(<[u8]>::len).sum())?;
        let length = self.view(cx).len()?;
        match (&mut self.storage, end) {
            (Storage::Packed(packed), ListEnd::Left) => {
                list::splice_packed(packed.bytes_mut(), 0..0, values.rev())
            }
            (Storage::Packed(packed), ListEnd::Right) => {
                list::splice_packed(packed.bytes_mut(), length..length, values)
            }
            (Storage::Blocks(blocks, _), _) => {
                let mut elements = blocks.elements::<List>(cx);
                let (first, last) = blocks.position_bounds(&mut elements)?;
                let room = if end == ListEnd::Left { first } else { u64::MAX - last };
                if room / LIST_POSITION_GAP <= count as u64 {
                    return Err(NO_POSITION);
                }
                // Round to multiples of `LIST_POSITION_GAP`, so that new items reuse the positions
                // of popped ones.
                let first = first.div_ceil(LIST_POSITION_GAP);
                let last = last / LIST_POSITION_GAP;
                for (value, distance) in values.zip(1..) {
                    let slot =
                        if end == ListEnd::Left { first - distance } else { last + distance };
                    elements.add(
                        CollectionPart::Items,
                        &encode_position_suffix(slot * LIST_POSITION_GAP),
                        value,
                    )?;
                }
                blocks.record_write(length + count);
            }
        }
        Ok(length + count)
    }

    /// Moves `items` from one end of the list to the other. `to` is the destination end, and the
    /// items must have been [peeked](Self::peek) at the opposite end.
    pub fn move_items(
        &mut self,
        cx: &mut Context<'_, '_>,
        items: &mut [ListItem],
        to: ListEnd,
    ) -> CommandResult {
        let count = items.len();
        self.reserve(cx, 2 * count, items.iter().map(|item| item.value.len()).sum())?;
        // Push the items before removing the originals, because only the push can be rejected. The
        // originals keep their storage positions, but a push on the left increases their ranks.
        self.push(cx, to, items)?;
        if to == ListEnd::Left {
            items.iter_mut().for_each(|item| item.rank += count);
        }
        self.remove_items(cx, items)
    }

    /// Replaces the values of `items`, which must be adjacent, with `values` in the same order.
    pub fn replace_items(
        &mut self,
        cx: &mut Context<'_, '_>,
        items: &[ListItem],
        values: &[&[u8]],
    ) -> CommandResult {
        self.reserve(cx, items.len(), values.iter().map(|value| value.len()).sum())?;
        let values = values.iter().copied();
        match &mut self.storage {
            Storage::Packed(packed) => match rank_span(items) {
                (ranks, ListEnd::Left) => list::splice_packed(packed.bytes_mut(), ranks, values),
                (ranks, ListEnd::Right) => {
                    list::splice_packed(packed.bytes_mut(), ranks, values.rev())
                }
            },
            Storage::Blocks(blocks, _) => {
                for (item, value) in items.iter().zip(values) {
                    blocks.elements::<List>(cx).replace(
                        CollectionPart::Items,
                        &item.suffix,
                        value,
                    )?;
                }
                blocks.is_written = true;
            }
        }
        Ok(())
    }

    /// Inserts `value` on the given side of `pivot`, and returns the new length of the list.
    pub fn insert(
        &mut self,
        cx: &mut Context<'_, '_>,
        pivot: &ListItem,
        side: ListEnd,
        value: &[u8],
    ) -> Result<usize, CommandError> {
        self.reserve(cx, 1, value.len())?;
        let length = self.view(cx).len()? + 1;
        if let Storage::Blocks(blocks, _) = &mut self.storage {
            let mut elements = blocks.elements::<List>(cx);
            if let Some(position) = free_position(&mut elements, pivot, side)? {
                elements.add(CollectionPart::Items, &encode_position_suffix(position), value)?;
                blocks.record_write(length);
                return Ok(length);
            }
        }
        let rank = pivot.rank + usize::from(side == ListEnd::Right);
        self.edit_packed(cx, |bytes| list::splice_packed(bytes, rank..rank, iter::once(value)))?;
        Ok(length)
    }

    /// Removes `items`, which must be in ascending or descending order of rank.
    pub fn remove_items(&mut self, cx: &mut Context<'_, '_>, items: &[ListItem]) -> CommandResult {
        if let Storage::Blocks(blocks, _) = &mut self.storage
            && (blocks.is_written || blocks.can_remove(cx, self.key, items)?)
        {
            return blocks.remove_items(cx, items);
        }
        let ranks = items.iter().map(|item| item.rank);
        self.edit_packed(cx, |bytes| match rank_span(items).1 {
            ListEnd::Left => list::remove_packed(bytes, ranks),
            ListEnd::Right => list::remove_packed(bytes, ranks.rev()),
        })
    }

    /// Trims the list to the range of ranks given in `kept`. If the list is stored in blocks, this
    /// either deletes the trimmed items or rewrites the remaining ones, whichever is cheaper.
    pub fn retain_range(&mut self, cx: &mut Context<'_, '_>, kept: Range<usize>) -> CommandResult {
        let length = self.view(cx).len()?;
        let removed = length - kept.len();
        let blocks = match &mut self.storage {
            _ if removed == 0 => return Ok(()),
            Storage::Packed(packed) => {
                list::splice_packed(packed.bytes_mut(), kept.end..length, iter::empty());
                list::splice_packed(packed.bytes_mut(), 0..kept.start, iter::empty());
                return Ok(());
            }
            Storage::Blocks(blocks, _) => blocks,
        };
        let mut writes_remainder = kept.len() < length / 2;
        if writes_remainder && !kept.is_empty() && remainder::is_disk_space_low(cx.data()) {
            let middle = kept.start.midpoint(kept.end);
            let size = ElementSize::unnamed(
                blocks.copy_items(cx, middle..middle + 1, ListEnd::Left)?[0].value.len(),
            );
            writes_remainder = remainder::is_rewrite_cheaper_than_delete(kept.len(), removed, size);
        }
        if !writes_remainder
            && blocks.remove_ends(cx, self.key, [0..kept.start, kept.end..length])?
        {
            return Ok(());
        }
        let items = blocks.copy_items(cx, kept, ListEnd::Left)?;
        self.storage = Storage::Packed(Packed::default());
        self.push(cx, ListEnd::Right, &items).map(drop)
    }

    /// Applies `edit` to the packed list, loading it first if it is stored in blocks.
    #[inline]
    fn edit_packed(
        &mut self,
        cx: &mut Context<'_, '_>,
        edit: impl FnOnce(&mut Vec<u8>),
    ) -> CommandResult {
        if let Storage::Blocks(blocks, _) = &self.storage {
            self.storage = Storage::Packed(Packed::load(cx, blocks)?);
        }
        if let Storage::Packed(packed) = &mut self.storage {
            edit(packed.bytes_mut());
        }
        Ok(())
    }

    /// Completes the changes and publishes `event`. If no items remain, the key is removed and `del`
    /// is published as well. `describe` supplies the commands that reproduce the changes on replicas.
    #[inline]
    pub fn finish(
        &mut self,
        cx: &mut Context<'_, '_>,
        event: Event,
        describe: impl FnOnce(&mut ChangeDescription<'_>),
    ) -> CommandResult {
        let key = self.key;
        ChangeCommands::partial_update(cx, key, describe).record_writes(cx, |cx| {
            match &mut self.storage {
                Storage::Packed(packed) => packed.store(cx, key, self.expires_at, event)?,
                Storage::Blocks(blocks, _)
                    if blocks.is_written && blocks.length.get() == Some(0) =>
                {
                    cx.collections().remove_emptied(key, blocks.root.id, event);
                }
                Storage::Blocks(blocks, _) => cx.publish_element_change(key, blocks.root.id, event),
            }
            Ok(())
        })
    }
}

/// Returns the smallest range that covers the ranks of `items`, which must be sorted. Also returns
/// `ListEnd::Left` if they are in ascending order, or `ListEnd::Right` if descending.
#[inline]
fn rank_span(items: &[ListItem]) -> (Range<usize>, ListEnd) {
    match items.first().zip(items.last()) {
        Some((first, last)) if first.rank > last.rank => {
            (last.rank..first.rank + 1, ListEnd::Right)
        }
        Some((first, last)) => (first.rank..last.rank + 1, ListEnd::Left),
        None => (0..0, ListEnd::Left),
    }
}

/// Returns an unused position directly beside `pivot`, or `None` if its neighbor is too close.
fn free_position(
    elements: &mut Elements<'_, '_, '_>,
    pivot: &ListItem,
    side: ListEnd,
) -> Result<Option<u64>, CommandError> {
    let position = pivot.position();
    let from = if side == ListEnd::Left { ListEnd::Right } else { ListEnd::Left };
    Ok(match elements.adjacent_element(CollectionPart::Items, &pivot.suffix, from)? {
        Some(neighbor) => {
            let neighbor = decode_position_suffix(neighbor.suffix()).ok_or(MALFORMED)?;
            (position.abs_diff(neighbor) > 1).then(|| position.midpoint(neighbor))
        }
        None if side == ListEnd::Left => position.checked_sub(LIST_POSITION_GAP),
        None => position.checked_add(LIST_POSITION_GAP),
    })
}

impl Blocks {
    /// Returns inclusive bounds on the positions of all list items. They may be loose, because a pop
    /// only moves a bound just past the popped item.
    #[inline]
    fn position_bounds(
        &self,
        elements: &mut Elements<'_, '_, '_>,
    ) -> Result<(u64, u64), CommandError> {
        if let Some(bounds) = self.cached_bounds(elements)? {
            return Ok(bounds);
        }
        // Look up the positions by rank, which avoids copying the items.
        let last = self.len(elements)?.saturating_sub(1);
        let mut position = |rank| {
            decode_position_suffix(&elements.key_suffix_at_rank(CollectionPart::Items, rank)?)
                .ok_or(MALFORMED)
        };
        let bounds = (position(0)?, position(last)?);
        self.cache_bounds(elements, bounds).map(|()| bounds)
    }

    /// Records the list's new length and invalidates its cached bounds, after items have been added
    /// or removed.
    fn record_write(&mut self, length: usize) {
        self.is_written = true;
        self.length.set(Some(length));
        self.bounds.set(None);
    }

    /// Returns whether the batch and the disk have room to remove `items` from their blocks.
    #[inline]
    fn can_remove(
        &self,
        cx: &mut Context<'_, '_>,
        key: &[u8],
        items: &[ListItem],
    ) -> Result<bool, CommandError> {
        let mut elements = self.elements::<List>(cx);
        let kept = self.len(&mut elements)? - items.len();
        let mut bytes = key.len();
        // Removing adjacent items mostly deletes whole blocks. Removing scattered items rewrites
        // their blocks, which needs extra room in the batch.
        if rank_span(items).0.len() > items.len() {
            let scattered = items.iter().map(|item| (&item.suffix[..], &item.value[..]));
            bytes += elements.estimate_block_bytes(CollectionPart::Items, scattered)?;
        }
        let size = || {
            ElementSize::unnamed(
                items.iter().map(|item| item.value.len()).sum::<usize>() / items.len(),
            )
        };
        Ok(cx.batch_limits().has_room_for_elements(items.len() + 2, bytes)?
            && !remainder::should_rewrite(cx.data(), kept, items.len(), size))
    }

    fn copy_items(
        &self,
        cx: &mut Context<'_, '_>,
        ranks: Range<usize>,
        from: ListEnd,
    ) -> Result<Vec<ListItem>, CommandError> {
        MapView::<List>::new(MapSource::Blocks(cx, self)).copy_range(ranks, from)
    }

    /// Removes the items in two ranges of ranks, one at each end of the list. Returns `false`
    /// without changing anything if the removals do not fit into one batch.
    fn remove_ends(
        &mut self,
        cx: &mut Context<'_, '_>,
        key: &[u8],
        [front, back]: [Range<usize>; 2],
    ) -> Result<bool, CommandError> {
        let mut elements = self.elements::<List>(cx);
        let front_records = elements.find_whole_records(CollectionPart::Items, front.clone())?;
        let back_records = elements.find_whole_records(CollectionPart::Items, back.clone())?;
        let records = front_records.record_count() + back_records.record_count();
        let front_rest = front.len() - front_records.element_count();
        let back_rest = back.len() - back_records.element_count();
        if !cx
            .batch_limits()
            .has_room_for_elements(records + front_rest + back_rest + 2, key.len())?
        {
            return Ok(false);
        }
        if records == 0 {
            return self.remove_outermost(cx, front_rest, back_rest).map(|()| true);
        }
        let mut elements = self.elements::<List>(cx);
        elements.remove_whole_records(&front_records)?;
        elements.remove_whole_records(&back_records)?;
        self.record_write(back.end - front_records.element_count() - back_records.element_count());
        // Reading the remaining items can fail, and must not leave the trim half done.
        self.remove_outermost(cx, front_rest, back_rest)
            .map_err(|error| self.elements::<List>(cx).abort_command(error))?;
        Ok(true)
    }

    /// Removes the first `front` and the last `back` items individually.
    fn remove_outermost(
        &mut self,
        cx: &mut Context<'_, '_>,
        front: usize,
        back: usize,
    ) -> CommandResult {
        let length = self.len(&mut self.elements::<List>(cx))?;
        let front = self.copy_items(cx, 0..front, ListEnd::Left)?;
        let back = self.copy_items(cx, length - back..length, ListEnd::Right)?;
        // Remove the back first, because that leaves the ranks of the front unchanged.
        self.remove_items(cx, &back)?;
        self.remove_items(cx, &front)
    }

    fn remove_items(&mut self, cx: &mut Context<'_, '_>, items: &[ListItem]) -> CommandResult {
        let Some((one, other)) = items.first().zip(items.last()) else { return Ok(()) };
        let mut elements = self.elements::<List>(cx);
        let length = self.len(&mut elements)?;
        let (left, right) = if one.rank < other.rank { (one, other) } else { (other, one) };
        // Removing from an end narrows the bounds, so that the next pop skips the removed items.
        let bounds = if right.rank + 1 == items.len() {
            Some((right.position().saturating_add(1), self.position_bounds(&mut elements)?.1))
        } else if left.rank + items.len() == length {
            Some((self.position_bounds(&mut elements)?.0, left.position().saturating_sub(1)))
        } else {
            None
        };
        items.iter().try_for_each(|item| elements.remove(CollectionPart::Items, &item.suffix))?;
        self.record_write(length - items.len());
        bounds.map_or(Ok(()), |bounds| self.cache_bounds(&mut elements, bounds))
    }
}
