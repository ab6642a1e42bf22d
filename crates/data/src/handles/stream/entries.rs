//! Loads and trims the entries of a stream, which are stored in blocks.

use aryavarth_values::elements::{Element, Part};
use aryavarth_values::list::End;
use aryavarth_values::stream::{
    Block, DeletionPolicy, ElementKey, EntryTrimming, StreamId, Trim, Trimming,
};

use super::open::Large;
use super::{EntryRange, OpenStream, PendingRange};
use crate::Context;
use crate::error::{CommandError, CommandResult};
use crate::handles::collections::MALFORMED;
use crate::handles::elements::Elements;

/// The block after a suffix, or the one before it with [`End::Right`], and its first id. `None` if that
/// neighbor is not a block.
pub(super) fn next_block(
    elements: &mut Elements<'_, '_, '_>,
    suffix: &[u8],
    end: End,
) -> Result<Option<(StreamId, Element)>, CommandError> {
    let Some(element) = elements.neighbor(Part::Stream, suffix, end)? else { return Ok(None) };
    Ok(match ElementKey::parse(element.suffix()) {
        Some(ElementKey::Block(first_id)) => Some((first_id, element)),
        _ => None,
    })
}

impl OpenStream {
    /// Loads the block after a suffix, or the one before it with [`End::Right`]. Returns its first
    /// id.
    fn load_next(
        &mut self,
        cx: &mut Context<'_, '_>,
        suffix: &[u8],
        end: End,
    ) -> Result<Option<StreamId>, CommandError> {
        let Some(id) = self.id() else { return Ok(None) };
        let mut elements = Elements::of_stream(cx, id);
        let Some((first_id, element)) = next_block(&mut elements, suffix, end)? else {
            return Ok(None);
        };
        self.insert(element)?;
        Ok(Some(first_id))
    }

    /// Loads the first blocks.
    pub(super) fn load_first(&mut self, cx: &mut Context<'_, '_>, blocks: usize) -> CommandResult {
        let mut suffix = ElementKey::State.suffix();
        for _ in 0..blocks {
            let Some(first_id) = self.load_next(cx, &suffix, End::Left)? else { break };
            suffix = ElementKey::Block(first_id).suffix();
        }
        Ok(())
    }

    /// Loads the last block.
    pub(super) fn load_last(&mut self, cx: &mut Context<'_, '_>) -> CommandResult {
        let Some(id) = self.id() else { return Ok(()) };
        if let Some((millis, sequence)) = Elements::of_stream(cx, id).cached_ends() {
            let last = StreamId { millis, sequence };
            self.load_element(cx, ElementKey::Block(last))?;
            if self.value.block(last).is_some() {
                return Ok(());
            }
        }
        self.load_entry(cx, StreamId::MAX)
    }

    /// Caches which block is the last one. Call it after an entry was added to the loaded last
    /// block.
    pub(super) fn cache_last(&self, cx: &mut Context<'_, '_>) -> CommandResult {
        let (Some(id), Some(last)) = (self.id(), self.value.last_block()) else { return Ok(()) };
        let ends = Some((last.millis, last.sequence));
        let mut elements = Elements::of_stream(cx, id);
        if elements.cached_ends() == ends { Ok(()) } else { elements.cache_ends(ends) }
    }

    /// Loads the block that has the entry with this id, if there is one.
    pub(super) fn load_entry(&mut self, cx: &mut Context<'_, '_>, id: StreamId) -> CommandResult {
        if self.is_large() && self.value.entry(id).is_none() {
            self.load_next(cx, &ElementKey::Block(id).behind(), End::Right)?;
        }
        Ok(())
    }

    /// Loads the blocks that have the entries of a range.
    pub(super) fn load_range(
        &mut self,
        cx: &mut Context<'_, '_>,
        EntryRange { from, to, count, end }: EntryRange,
    ) -> CommandResult {
        let start = if end == End::Left { from } else { to };
        // This block begins before `start`, and may contain it.
        let mut block = self.load_next(cx, &ElementKey::Block(start).behind(), End::Right)?;
        if block.is_none() && end == End::Left {
            block = self.load_next(cx, &ElementKey::State.suffix(), end)?;
        }
        let mut missing = count;
        while let Some(first_id) = block {
            let found = self.value.block(first_id).map_or(0, |block| block.count_between(from, to));
            missing = missing.saturating_sub(found);
            let is_last = if end == End::Left { first_id >= to } else { first_id <= from };
            if missing == 0 || is_last {
                break;
            }
            block = self.load_next(cx, &ElementKey::Block(first_id).suffix(), end)?;
        }
        Ok(())
    }

    /// Removes entries, and returns how many. Loads what it needs.
    pub(super) fn trim(
        &mut self,
        cx: &mut Context<'_, '_>,
        trim: Option<Trim>,
        policy: DeletionPolicy,
    ) -> Result<usize, CommandError> {
        let Some(trim) = trim else { return Ok(0) };
        if let Some(unchanged) = &mut self.unchanged {
            unchanged.trimming = Some(policy);
        }
        if policy != DeletionPolicy::KeepReferences {
            return self.trim_entries(cx, EntryTrimming::new(trim, policy, &self.value));
        }
        let mut trimming = Trimming::new(trim, &self.value);
        self.trim_stored(cx, &mut trimming)?;
        Ok(self.value.continue_trimming(trimming))
    }

    /// Removes whole blocks of a large stream, and loads the first one that remains. There may be
    /// many, so only the keys of the removed ones stay in memory.
    fn trim_stored(&mut self, cx: &mut Context<'_, '_>, trimming: &mut Trimming) -> CommandResult {
        let Some(Large { id, loaded, .. }) = &mut self.large else { return Ok(()) };
        let mut suffix = ElementKey::State.suffix();
        loop {
            let mut elements = Elements::of_stream(cx, *id);
            let Some((first_id, element)) = next_block(&mut elements, &suffix, End::Left)? else {
                return Ok(());
            };
            // `XADD` has loaded the last block, and may have changed it.
            if self.value.block(first_id).is_some() {
                return Ok(());
            }
            let block = Block::of(first_id, &element.value).ok_or(MALFORMED)?;
            if !trimming.removes(&block) {
                return self.insert(element);
            }
            self.value.subtract(&block);
            suffix = element.suffix().to_vec();
            loaded.insert(suffix.clone(), Vec::new());
        }
    }

    /// Removes entries one by one, and returns how many. Loads the blocks that contain them, and
    /// all groups.
    fn trim_entries(
        &mut self,
        cx: &mut Context<'_, '_>,
        mut trimming: EntryTrimming,
    ) -> Result<usize, CommandError> {
        let mut previous = StreamId::MIN;
        while !trimming.is_finished() {
            self.load_next(cx, &ElementKey::Block(previous).suffix(), End::Left)?;
            // It was loaded before if the stream is small, or if `XADD` has changed it.
            let block = self.value.block_after(previous);
            let Some(block) = block.filter(|block| trimming.concerns(block)) else { break };
            let (first_id, last_id) = (block.first_id, block.last_id());
            if previous == StreamId::MIN {
                self.load_groups(cx)?;
            }
            let range = PendingRange { from: first_id, to: last_id, ..PendingRange::ALL };
            let groups = self.value.group_names();
            groups.iter().try_for_each(|group| self.load_pending(cx, group, &range))?;
            if !self.value.trim_block(first_id, &mut trimming).ok_or(MALFORMED)? {
                break;
            }
            previous = first_id;
        }
        Ok(trimming.deleted())
    }
}
