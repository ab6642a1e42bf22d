//! Trims the oldest entries of a stream. Only the parts of the stream that are needed to decide
//! what to remove are read.

use aryavarth_types::list::ListEnd;
use aryavarth_types::stream::{
    BlockSummary, DeletionPolicy, PerEntryTrimmer, StreamId, TrimOptions, TrimPrecision,
    TrimProgress, TrimThreshold,
};

use super::stored_pieces::{TYPICAL_PIECES_PER_BLOCK, for_each_chunk};
use super::{PendingRange, StreamEditor};
use crate::Context;
use crate::error::{CommandError, CommandResult};
use crate::handles::collections::MALFORMED;
use crate::handles::elements::Elements;

/// Returns whether trimming could remove anything from a large stream of `count` entries.
pub(super) fn may_trim(
    elements: &mut Elements<'_, '_, '_>,
    trim: Option<TrimOptions>,
    policy: DeletionPolicy,
    count: usize,
) -> Result<bool, CommandError> {
    let Some(trim) = trim.filter(|trim| !trim.keeps_all_entries(count)) else { return Ok(false) };
    let summary = elements.summary()?;
    if policy != DeletionPolicy::KeepReferences || trim.precision == TrimPrecision::Exact {
        return Ok(
            !matches!(trim.threshold, TrimThreshold::Id(id) if Some(id) <= summary.first_piece),
        );
    }
    let first = match summary.first_block {
        Some(first) => Some(first),
        None => find_first_block(elements)?,
    };
    Ok(first.is_none_or(|first| !trim.keeps_block(first, count)))
}

/// Reads the first block, and caches its summary.
fn find_first_block(
    elements: &mut Elements<'_, '_, '_>,
) -> Result<Option<BlockSummary>, CommandError> {
    let mut first = None::<BlockSummary>;
    for_each_chunk(elements, (StreamId::MIN, ListEnd::Left), TYPICAL_PIECES_PER_BLOCK, |piece| {
        first = match first {
            None => Some(piece.summary()),
            Some(_) if piece.is_first_piece() => return false,
            Some(first) => Some(first.merge(piece.summary())),
        };
        true
    })?;
    elements.update_summary(|summary| summary.first_block = first)?;
    Ok(first)
}

impl StreamEditor {
    /// Trims the stream, loading pieces as needed, and returns the number of entries removed.
    pub(super) fn trim(
        &mut self,
        cx: &mut Context<'_, '_>,
        trim: Option<TrimOptions>,
        policy: DeletionPolicy,
    ) -> Result<usize, CommandError> {
        let Some(trim) = trim.filter(|it| !it.keeps_all_entries(self.value.count())) else {
            return Ok(0);
        };
        if let Some(id) = self.id() {
            Elements::open_stream(cx, id).update_summary(|summary| summary.first_block = None)?;
        }
        if let Some(unchanged) = &mut self.unchanged {
            unchanged.trimming = Some(policy);
        }
        if policy != DeletionPolicy::KeepReferences {
            return self.trim_entries(cx, PerEntryTrimmer::new(trim, policy, &self.value));
        }
        let mut trimming = TrimProgress::new(trim, &self.value);
        if self.is_large() && !self.load_up_to_kept(cx, trim)? {
            self.trim_stored(cx, &mut trimming)?;
        }
        Ok(self.value.continue_trimming(trimming))
    }

    /// Loads pieces of the first block until it reaches an entry that exact trimming would keep.
    /// Returns whether it found one.
    fn load_up_to_kept(
        &mut self,
        cx: &mut Context<'_, '_>,
        trim: TrimOptions,
    ) -> Result<bool, CommandError> {
        if trim.precision != TrimPrecision::Exact {
            return Ok(false);
        }
        self.load_first_entry(cx)?;
        let mut remaining = self.value.count();
        let first = self.value.first().and_then(|entry| self.value.find_block_piece(entry.id));
        let Some(first) = first else { return Ok(false) };
        let mut is_found = trim.keeps_any_entry(first, &mut remaining);
        if let Some(next) = first.first_id.next().filter(|_| !is_found) {
            self.for_each_chunk(cx, (next, ListEnd::Left), 1, |stream, piece| {
                if piece.is_first_piece() {
                    return false;
                }
                is_found = trim.keeps_any_entry(&piece, &mut remaining);
                stream.insert_chunk(piece);
                !is_found
            })?;
        }
        Ok(is_found)
    }

    /// Removes whole blocks from a large stream, and loads the first block that remains. Many
    /// blocks may be removed, so only their keys are kept in memory, not their contents.
    fn trim_stored(
        &mut self,
        cx: &mut Context<'_, '_>,
        trimming: &mut TrimProgress,
    ) -> CommandResult {
        // Do not add the trimmed blocks to `unchanged`, the saved copy of the original stream,
        // because replicas only need to know how many entries were removed.
        let unchanged = self.unchanged.take();
        let mut has_block = false;
        let start = (StreamId::MIN, ListEnd::Left);
        let outcome =
            self.for_each_chunk(cx, start, 2 * TYPICAL_PIECES_PER_BLOCK, |stream, piece| {
                if has_block && piece.is_first_piece() && !stream.value.trim_whole_block(trimming) {
                    return false;
                }
                has_block = true;
                stream.insert_chunk(piece);
                true
            });
        self.unchanged = unchanged;
        outcome
    }

    /// Trims entries one by one, loading their blocks and all consumer groups. Returns the number
    /// removed.
    fn trim_entries(
        &mut self,
        cx: &mut Context<'_, '_>,
        mut trimming: PerEntryTrimmer,
    ) -> Result<usize, CommandError> {
        let mut previous = StreamId::MIN;
        while !trimming.is_finished()
            && let Some(from) = previous.next()
        {
            self.load_block(cx, from)?;
            let block = self.value.next_block_summary(previous);
            let Some(block) = block.filter(|block| trimming.may_trim(block)) else { break };
            if previous == StreamId::MIN {
                self.load_groups(cx)?;
            }
            let range =
                PendingRange { from: block.first_id, to: block.last_id, ..PendingRange::ALL };
            cx.work_budget().check_client_alive()?;
            for group in self.value.group_names() {
                // Searching a pending list is work even if it finds nothing.
                cx.work_budget().record_element_read()?;
                self.load_pending_entries(cx, &group, &range)?;
            }
            if !self.value.trim_block(block, &mut trimming).ok_or(MALFORMED)? {
                break;
            }
            previous = block.first_id;
        }
        Ok(trimming.deleted_count())
    }
}
