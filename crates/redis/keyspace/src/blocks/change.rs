//! Adds, replaces or removes a collection element by staging the affected records in the open
//! batch.

use std::cell::RefCell;

use aryavarth::{DiskWaitPolicy, RangeEnd, WriteEffect};
use aryavarth_types::blocks::{self, Block, BlockEdit, BlockItem, FillLevel, InsertionOrder};
use aryavarth_types::elements::{CollectionId, part_prefix, suffix};
use aryavarth_write_path::QueueState;

use super::{
    BlockReadError, CachedBlock, CommittedElements, ElementBlockReader, ElementLocation, Record,
    Result, parse,
};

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
    Merge,
}

/// The edit buffer and cached block that a command reuses across its element changes.
#[derive(Default)]
pub struct BlockEditor {
    edit: BlockEdit,
    pub(super) recent: RefCell<CachedBlock>,
}

impl BlockEditor {
    /// Invalidates the cached block. Called before each command and after a rollback.
    #[inline]
    pub fn invalidate_cache(&self) {
        self.recent.borrow_mut().clear();
    }

    /// Stages the records produced by editing the element with `key`, and updates the cached block.
    fn stage(&mut self, state: &mut QueueState, key: &[u8]) {
        let records = self.edit.records();
        let recent = self.recent.get_mut();
        records.operations().for_each(|it| state.stage_record(it.key, it.effect));
        if recent.is_in_same_collection_part(key) {
            match records.operations().next().map(|it| (it.key, it.effect)) {
                Some((own, WriteEffect::Set { value, .. })) => recent.set(own, value, &[]),
                _ => recent.clear(),
            }
        }
    }
}

impl CommittedElements<'_> {
    /// Stages a change to the element with `key` in the open batch.
    pub fn stage(
        &self,
        state: &mut QueueState,
        (id, key): (CollectionId, &[u8]),
        change: ElementUpdate<'_>,
        editor: &mut BlockEditor,
    ) -> Result<()> {
        // Even an element that gets a record of its own may split an existing block when it is
        // added.
        let may_meet_block = match change {
            ElementUpdate::Add(..) => blocks::supports_block_packing(key),
            ElementUpdate::Replace(_) | ElementUpdate::Remove => blocks::may_be_in_block(key),
        };
        let mut rest = RemainingWork::Single;
        if may_meet_block {
            let edit = &mut editor.edit;
            rest = match editor.recent.get_mut().block_for(key) {
                Some(block) => change_block(block, key, change, edit)?,
                None => self.read(state.changed_records(id), |it| it.change(key, change, edit))?.0,
            };
            editor.stage(state, key);
        }
        match rest {
            RemainingWork::Nothing => {}
            // Merging is best-effort: an unreadable neighbouring block must not prevent the
            // removal.
            RemainingWork::Merge => {
                if self
                    .read(state.changed_records(id), |it| it.merge(key, &mut editor.edit))
                    .is_ok()
                {
                    editor.stage(state, key);
                }
            }
            RemainingWork::Single => {
                if self.waiting == DiskWaitPolicy::Refused {
                    // Prefetch the records that the store will compare with this key when it
                    // applies the change.
                    self.keyspace.reader().queue_fetch_if_uncached(key);
                }
                state.stage_element(key, change.value());
            }
        }
        Ok(())
    }
}

fn change_block(
    block: (&[u8], Block<'_>),
    key: &[u8],
    change: ElementUpdate<'_>,
    edit: &mut BlockEdit,
) -> Result<RemainingWork> {
    edit.clear();
    let rest = match (change, change.item(key)) {
        (ElementUpdate::Remove, _) => edit.remove(block, suffix(key)).map(|left| {
            if left == FillLevel::Low { RemainingWork::Merge } else { RemainingWork::Nothing }
        }),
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
        edit: &mut BlockEdit,
    ) -> Result<RemainingWork> {
        edit.clear();
        match (self.locate(key)?, change.item(key)) {
            (ElementLocation::Block(record), _) => {
                return self.content(&record, |own, bytes| {
                    change_block((own, parse(bytes)?), key, change, edit)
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

    /// Merges the block from which `key` was just removed with a neighbouring block, if both are
    /// small.
    fn merge(&self, key: &[u8], edit: &mut BlockEdit) -> Result<()> {
        edit.clear();
        let ElementLocation::Block(Record::Changed(own)) = self.locate(key)? else { return Ok(()) };
        let part = part_prefix(key);
        let block = (own.key, parse(own.value)?);
        let behind = [own.key, &[0]].concat();
        let mut end = part.to_vec();
        end[part.len() - 1] += 1;
        for (keys, from) in
            [((part, own.key), RangeEnd::End), ((&behind[..], &end[..]), RangeEnd::Start)]
        {
            let Some(other) = self.nearest(keys, from)?.filter(Record::is_block) else { continue };
            // A neighbour with many more elements is probably too large to merge, so it is not
            // worth reading.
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
        self.records(keys, from)?.take(MAX_PASSED).find_map(Result::transpose).transpose()
    }
}
