//! Adds, replaces or removes a collection element by staging the affected records in the open
//! batch.

use aryavarth::{DiskWaitPolicy, RangeEnd, WriteEffect};
use aryavarth_types::blocks::{self, Block, BlockEdit, BlockItem, FillLevel, InsertionOrder};
use aryavarth_types::elements::{
    CollectionId, CollectionPart, LIST_POSITION_GAP, decode_position_suffix, part_prefix, suffix,
};
use aryavarth_write_path::QueueState;

use super::cached::rest_of_part;
use super::{
    BlockReadError, CommittedElements, ElementBlockReader, ElementLocation, Record, Result, parse,
};

/// Minimum number of further removals for which several blocks are edited together.
const MIN_BULK_REMOVALS: usize = 16;
/// Number of records that a bulk removal edits before it stages them.
const RECORDS_PER_PASS: usize = 16;
/// Number of bytes after which a bulk removal stops, so that its caller can check the batch's size.
const MAX_BULK_BYTES: u64 = 4 << 20;

/// A modification of a single collection element.
#[derive(Clone, Copy, Debug)]
pub enum ElementUpdate<'v> {
    Add(&'v [u8], InsertionOrder),
    Replace(&'v [u8]),
    Remove,
}

impl<'v> ElementUpdate<'v> {
    pub fn value(self) -> Option<&'v [u8]> {
        match self {
            ElementUpdate::Add(value, _) | ElementUpdate::Replace(value) => Some(value),
            ElementUpdate::Remove => None,
        }
    }

    /// Returns the item to store in a block, or `None` if the element is being removed or cannot be
    /// stored in a block.
    fn item(self, key: &'v [u8]) -> Option<BlockItem<'v>> {
        let arrival =
            if let ElementUpdate::Add(_, arrival) = self { arrival } else { InsertionOrder::NONE };
        let short = self.value().filter(|value| blocks::belongs_in_block(key, value));
        short.map(|value| BlockItem { suffix: suffix(key), value, arrival })
    }
}

/// The work that remains after the records of a [`BlockEdit`] have been staged.
enum RemainingWork {
    Nothing,
    /// The element must be written or removed as a record of its own.
    Single,
    /// The element was removed from its block. `additional` is the number of other elements that
    /// were removed with it. If `fill` is low, the block should be merged with a neighbor.
    AfterRemoval {
        additional: usize,
        fill: FillLevel,
    },
}

/// The result of one pass of a bulk removal.
#[derive(Default)]
struct RemovalPass {
    /// Number of elements that were removed, or found to be missing.
    removed: usize,
    /// The key of a removed element for each block that has become nearly empty.
    to_merge: Vec<Vec<u8>>,
}

fn stage_records(state: &mut QueueState, edit: &BlockEdit) {
    edit.records().operations().for_each(|it| state.stage_record(it.key, it.effect));
}

/// Returns whether the cached bounds show that `key` is at an end of a list. The block there is not
/// worth merging, because further pops will empty it or pushes will refill it.
///
/// This does not hold for a sorted set. Pushes reuse the positions of popped items, whereas lower
/// scores can start a new block and leave the nearly empty one behind.
fn is_at_end_of_list(state: &QueueState, id: CollectionId, key: &[u8]) -> bool {
    let ends = state.with_cached_summary(id, |summary| summary.ends).and_then(|(ends, _)| ends);
    key.starts_with(&id.prefix(CollectionPart::Items))
        && ends.zip(decode_position_suffix(suffix(key))).is_some_and(|((first, last), at)| {
            at.abs_diff(first).min(at.abs_diff(last)) < LIST_POSITION_GAP
        })
}

impl CommittedElements<'_> {
    /// Stages a change to the element with `key` in the open batch.
    pub fn stage(
        &self,
        state: &mut QueueState,
        element: (CollectionId, &[u8]),
        change: ElementUpdate<'_>,
        edit: &mut BlockEdit,
    ) -> Result<()> {
        self.stage_run(state, element, change, &[], edit).map(drop)
    }

    /// Like [`stage`](Self::stage), but can remove several elements while rewriting their block
    /// only once. `following` lists the key suffixes of further elements to remove from the same
    /// part of the collection. They are removed in order, at least for as long as they ascend
    /// within the block of `key`. Returns the number of these additional removals.
    pub fn stage_run(
        &self,
        state: &mut QueueState,
        (id, key): (CollectionId, &[u8]),
        change: ElementUpdate<'_>,
        following: &[&[u8]],
        edit: &mut BlockEdit,
    ) -> Result<usize> {
        if following.len() >= MIN_BULK_REMOVALS && blocks::may_be_in_block(key) {
            debug_assert!(change.value().is_none(), "only removals form runs");
            return self.stage_bulk_removal(state, (id, key), following, edit);
        }
        // Adding an element may split an existing block, even if the element itself is stored in a
        // separate record.
        let may_meet_block = match change {
            ElementUpdate::Add(..) => {
                blocks::supports_block_packing(key) && !blocks::is_stream_piece(key)
            }
            ElementUpdate::Replace(_) | ElementUpdate::Remove => blocks::may_be_in_block(key),
        };
        let mut rest = RemainingWork::Single;
        if may_meet_block {
            edit.clear();
            rest = match self.cached_record(state, id, key) {
                Some((record, _)) if !record.is_block() => RemainingWork::Single,
                Some((record, uncommitted)) => {
                    if uncommitted.is_none() {
                        self.prefetch_replaced_record(record.key());
                    }
                    let block = (record.key(), parse(record.value())?);
                    change_block(block, key, change, following, edit)?
                }
                // The next command is unlikely to need the block of a name that has been removed.
                None if change.value().is_none() && blocks::is_ordered_by_hash(key) => {
                    let changed = state.changed_records(id);
                    self.read(changed, |it| it.change(key, change, following, edit))?.0
                }
                None => {
                    self.read_and_cache(state, id, |it| it.change(key, change, following, edit))?.0
                }
            };
            stage_records(state, edit);
        }
        match rest {
            RemainingWork::Nothing => {}
            RemainingWork::AfterRemoval { additional, fill } => {
                if fill == FillLevel::Low && !is_at_end_of_list(state, id, key) {
                    self.stage_merge(state, id, key, edit);
                }
                return Ok(additional);
            }
            RemainingWork::Single => {
                self.prefetch_replaced_record(key);
                state.stage_element(key, change.value());
            }
        }
        Ok(0)
    }

    /// Removes the element with `key`, and those in `following` for as long as their records are in
    /// ascending order. Returns the number of removals from `following`.
    ///
    /// Each record is edited only once, and blocks are merged last. The search for the next record
    /// therefore need not see the earlier edits, which saves sorting and caching them.
    #[inline(never)]
    fn stage_bulk_removal(
        &self,
        state: &mut QueueState,
        (id, key): (CollectionId, &[u8]),
        following: &[&[u8]],
        edit: &mut BlockEdit,
    ) -> Result<usize> {
        let has_changes = state.may_have_changes_in_part(id, key);
        let max_bytes = state.open_batch_size().1 + MAX_BULK_BYTES;
        let mut removed = 0_usize;
        let mut last_edited: Vec<u8> = Vec::new();
        let mut to_merge: Vec<Vec<u8>> = Vec::new();
        loop {
            let first = if removed == 0 { suffix(key) } else { following[removed - 1] };
            let suffixes = (first, &following[removed..]);
            let changed = if has_changes { state.changed_records(id) } else { None };
            let (pass, _) = self.read(changed, |reader| {
                reader.remove_ascending(part_prefix(key), suffixes, &last_edited, edit)
            })?;
            for record in edit.records().operations().filter(|it| it.effect == WriteEffect::Remove)
            {
                self.prefetch_replaced_record(record.key);
            }
            stage_records(state, edit);
            removed += pass.removed;
            to_merge.extend(pass.to_merge);
            if removed > following.len()
                || edit.records().len() < RECORDS_PER_PASS
                || state.open_batch_size().1 > max_bytes
            {
                break;
            }
            last_edited = edit.records().operation(RECORDS_PER_PASS - 1).key.to_vec();
        }
        for block in to_merge {
            self.stage_merge(state, id, &block, edit);
        }
        Ok(removed - 1)
    }

    /// Tries to merge the block from which `key` was removed with a neighbour. Errors are ignored,
    /// because an unreadable neighbour must not prevent the removal.
    fn stage_merge(
        &self,
        state: &mut QueueState,
        id: CollectionId,
        key: &[u8],
        edit: &mut BlockEdit,
    ) {
        if self.read(state.changed_records(id), |it| it.merge(key, edit)).is_ok() {
            stage_records(state, edit);
        }
    }

    /// Prefetches the records that the store will compare with `key` when it applies a change, if
    /// this thread must not wait for the disk.
    fn prefetch_replaced_record(&self, key: &[u8]) {
        if self.waiting == DiskWaitPolicy::Refused {
            self.keyspace.reader().queue_fetch_if_uncached(key);
        }
    }
}

fn change_block(
    block: (&[u8], Block<'_>),
    key: &[u8],
    change: ElementUpdate<'_>,
    following: &[&[u8]],
    edit: &mut BlockEdit,
) -> Result<RemainingWork> {
    edit.clear();
    let rest = match (change, change.item(key)) {
        (ElementUpdate::Remove, _) => {
            let (additional, fill) = edit.remove(block, suffix(key), following);
            Some(RemainingWork::AfterRemoval { additional, fill })
        }
        (_, Some(item)) => edit.set(block, item).map(|()| RemainingWork::Nothing),
        (_, None) => edit.split_at_suffix(block, suffix(key)).map(|()| RemainingWork::Single),
    };
    rest.ok_or(BlockReadError::Malformed)
}

impl<'b> ElementBlockReader<'b> {
    fn change(
        &self,
        key: &[u8],
        change: ElementUpdate<'_>,
        following: &[&[u8]],
        edit: &mut BlockEdit,
    ) -> Result<RemainingWork> {
        edit.clear();
        match (self.locate(key)?, change.item(key)) {
            (ElementLocation::Block(record), _) => {
                return self.content_for_cache(&record, key, |own, bytes| {
                    change_block((own, parse(bytes)?), key, change, following, edit)
                });
            }
            (ElementLocation::Single(_), _) => return Ok(RemainingWork::Single),
            (_, None) if change.value().is_some() => return Ok(RemainingWork::Single),
            (_, None) => {}
            // Give the new block the smallest possible key, so that smaller elements added later
            // also go into it.
            (ElementLocation::Removed(old), Some(item)) => {
                edit.create(&self.view.with_key(&old, <[u8]>::to_vec)?, item)
            }
            (ElementLocation::Behind(before), Some(item)) => {
                let part = part_prefix(key);
                let is_first = before.map_or(Ok(true), |record| self.is_before(&record, part))?;
                edit.create(if is_first { part } else { key }, item);
            }
        }
        Ok(RemainingWork::Nothing)
    }

    /// Removes the elements with suffixes `first` and `following` from the part whose key prefix
    /// is `part`, until [`RECORDS_PER_PASS`] records have been edited. Also stops at a record that
    /// does not follow all edited ones, because this reader may see an outdated version of it.
    /// `last_edited` is the key of the last record that earlier passes edited, or is empty.
    fn remove_ascending(
        &self,
        part: &[u8],
        (first, following): (&[u8], &[&[u8]]),
        last_edited: &[u8],
        edit: &mut BlockEdit,
    ) -> Result<RemovalPass> {
        let follows_edits = |edit: &BlockEdit, key: &[u8]| match edit.records().len() {
            0 => key > last_edited,
            count => key > edit.records().operation(count - 1).key,
        };
        edit.clear();
        let mut pass = RemovalPass::default();
        let mut key = [part, first].concat();
        while edit.records().len() < RECORDS_PER_PASS && blocks::may_be_in_block(&key) {
            match self.locate(&key)? {
                ElementLocation::Block(record) => {
                    let edited = edit.records().len();
                    let rest = &following[pass.removed..];
                    let outcome = self.content(&record, |own, bytes| {
                        edit.truncate(edited);
                        if !follows_edits(edit, own) {
                            return Ok(None);
                        }
                        Ok(Some(edit.remove((own, parse(bytes)?), suffix(&key), rest)))
                    })?;
                    let Some((additional, fill)) = outcome else { break };
                    pass.removed += additional;
                    if fill == FillLevel::Low {
                        pass.to_merge.push(key.clone());
                    }
                }
                ElementLocation::Single(_) if !follows_edits(edit, &key) => break,
                ElementLocation::Single(_) => edit.remove_standalone(&key),
                ElementLocation::Removed(_) | ElementLocation::Behind(_) => {}
            }
            pass.removed += 1;
            let Some(next) = following.get(pass.removed - 1) else { break };
            key.truncate(part.len());
            key.extend_from_slice(next);
        }
        Ok(pass)
    }

    /// Merges the block from which `key` was just removed with a neighbouring block, if both are
    /// small.
    fn merge(&self, key: &[u8], edit: &mut BlockEdit) -> Result<()> {
        edit.clear();
        let ElementLocation::Block(Record::Changed(own)) = self.locate(key)? else { return Ok(()) };
        let part = part_prefix(key);
        let block = (own.key, parse(own.value)?);
        let [behind, end] = rest_of_part(own.key);
        for (keys, from) in
            [((part, own.key), RangeEnd::End), ((&behind[..], &end[..]), RangeEnd::Start)]
        {
            let Some(other) = self.nearest(keys, from)?.filter(Record::is_block) else { continue };
            // A neighbouring block with many more elements than this one is probably too large to
            // merge, so it is not worth reading.
            if edit.records().is_empty() && other.elements() <= 3 * own.elements {
                self.content(&other, |key, bytes| {
                    edit.clear();
                    let other = (key, parse(bytes)?);
                    let (left, right) = if key < own.key { (other, block) } else { (block, other) };
                    edit.merge(left, right).ok_or(BlockReadError::Malformed)
                })?;
            }
        }
        Ok(())
    }

    /// Returns the record nearest to one end of a range. Returns `None` if the range is empty or
    /// too many removed records would have to be skipped.
    fn nearest(
        &self,
        keys: super::ElementKeyRange<'_>,
        from: RangeEnd,
    ) -> Result<Option<Record<'b>>> {
        const MAX_PASSED: usize = 8;
        self.records_in_range(keys, from)?.take(MAX_PASSED).find_map(Result::transpose).transpose()
    }
}
