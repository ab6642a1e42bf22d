//! Reads and modifies individual elements of large collections.
//!
//! A large collection's key holds only a root record with the collection's ID. The elements are
//! stored under that ID in a separate ordered keyspace, grouped into key ranges called parts. A
//! sorted set, for example, has one part ordered by member and another ordered by score.
//!
//! ```text
//!  root ─▶ Elements ─▶ blocks ─┬─ uncommitted records     write_path::elements
//!                              └─ committed records       the ordered keyspace `elements`
//! ```
//!
//! The key's write queue stays locked, so no other command can modify the collection. The store may
//! apply uncommitted changes concurrently, but that does not alter the elements that a command
//! sees. The same holds for an [`ElementCursor`] whose own command commits those changes.
//!
//! A follower has only committed elements, and applies no log entries while a command is reading.

mod change;
mod copy;
mod each;
mod expiring;
pub(super) mod random;
mod ranks;

mod walk;
mod whole_records;

use aryavarth::UnixMillis;
use aryavarth_base::containment::read_without_containment;
use aryavarth_types::blocks::MAX_BLOCK_ITEM_LENGTH;
use aryavarth_types::elements::{
    CollectionId, CollectionPart, CompactEncodingState, Element, PrimaryPartRange, root,
};
use aryavarth_types::list::ListEnd;
use aryavarth_types::stream::Stream;
use aryavarth_types::types::{Collection, ValueType};
use aryavarth_write_path::{BatchId, ChangedRecords, CollectionSummary, QueueState};
use smallvec::SmallVec;

pub(super) use self::walk::ElementCursor;
use super::collections::MALFORMED;
use super::context::{LARGE_VALUE_BYTES, Value};
use crate::Context;
use crate::blocks::{self, BlockReadError, CommittedElements, ElementBlockReader};
use crate::error::CommandError;

/// An element's storage key, which needs no allocation if its suffix has an ordinary length.
pub(super) type InlineKey = SmallVec<[u8; 96]>;

/// The metadata stored under a large collection's key. The elements are stored in separate records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CollectionRoot {
    pub value_type: ValueType,
    pub id: CollectionId,
    /// The deadline of the key.
    pub expires_at: Option<UnixMillis>,
    /// The time at which the last field of a hash expires, if all its fields have deadlines.
    pub end: Option<UnixMillis>,
    pub compact: Option<CompactEncodingState>,
}

impl CollectionRoot {
    /// Decodes a large collection's metadata record. Returns `None` if it is malformed or was
    /// written by a later release.
    pub fn read(
        value_type: ValueType,
        bytes: &[u8],
        expires_at: Option<UnixMillis>,
    ) -> Option<CollectionRoot> {
        let id = CollectionId::from_root(bytes)?;
        Some(CollectionRoot {
            value_type,
            id,
            expires_at,
            end: root::last_field_deadline(bytes),
            compact: root::compact_state_from_root(bytes),
        })
    }

    /// Like [`read`](CollectionRoot::read), but takes the type and deadline from `value`, which
    /// must be tagged as the root record of a large collection.
    pub(super) fn from_value(value: &Value) -> Option<CollectionRoot> {
        CollectionRoot::read(
            ValueType::from_record(value.tag, &value.bytes)?,
            &value.bytes,
            value.expires_at,
        )
    }
}

/// The elements of a large collection, as seen by the current command.
///
/// All methods fail if the store cannot be read, and a failed write rolls back its command. Before
/// writing, the caller must [check](super::batch_limits::BatchLimits::check_elements_fit) that the
/// changes fit into a batch.
pub struct Elements<'e, 'c, 's> {
    cx: &'e mut Context<'c, 's>,
    id: CollectionId,
    parts: PrimaryPartRange,
}

impl<'e, 'c, 's> Elements<'e, 'c, 's> {
    /// Opens the elements of a large collection of type `C`. The command must already have looked
    /// up the collection's root record.
    pub(in crate::handles) fn open<C: Collection>(
        cx: &'e mut Context<'c, 's>,
        id: CollectionId,
    ) -> Self {
        Elements::open_parts(cx, id, PrimaryPartRange { main: C::MAIN, last: C::LAST })
    }

    pub(in crate::handles) fn open_stream(cx: &'e mut Context<'c, 's>, id: CollectionId) -> Self {
        Elements::open::<Stream<'static>>(cx, id)
    }

    /// Opens a large collection. `parts` specifies which parts of the collection hold its primary
    /// elements.
    pub(in crate::handles) fn open_parts(
        cx: &'e mut Context<'c, 's>,
        id: CollectionId,
        parts: PrimaryPartRange,
    ) -> Self {
        debug_assert!(
            cx.sees_uncommitted_writes() || cx.access.holds_apply_lock(),
            "nothing changes the collection"
        );
        Elements { cx, id, parts }
    }

    /// Opens a large collection of any type, covering the records in all its parts.
    pub(in crate::handles) fn open_all_parts(
        cx: &'e mut Context<'c, 's>,
        id: CollectionId,
    ) -> Self {
        Elements::open_parts(
            cx,
            id,
            PrimaryPartRange { main: CollectionPart::Names, last: CollectionPart::Body },
        )
    }
}

impl<'s> Elements<'_, '_, 's> {
    fn stored(&mut self) -> CommittedElements<'s> {
        // Only read-only commands may be moved to another thread when they hit a long record.
        // Because range scans read ahead, a write command could hit one after its first write, when
        // it can no longer be restarted.
        let may_move = !self.cx.spec.may_write() && self.cx.work_budget().can_be_offloaded();
        let longest = if may_move { LARGE_VALUE_BYTES } else { usize::MAX };
        let snapshot = self.cx.access.snapshot().cloned();
        let waiting = self.cx.access.non_blocking_attempt().disk_wait_policy();
        CommittedElements {
            keyspace: self.cx.data().databases.elements_keyspace(),
            snapshot,
            waiting,
            longest,
        }
    }

    /// Calls `read` with the collection's blocks, possibly more than once. If `read` may have seen
    /// uncommitted changes, the command's reply is held until they are committed.
    #[inline]
    fn in_blocks<T>(
        &mut self,
        read: impl FnMut(&ElementBlockReader<'_>) -> blocks::Result<T>,
    ) -> Result<T, CommandError> {
        let id = self.id;
        let stored = self.stored();
        let result = stored.read(self.queue().and_then(|state| state.changed_records(id)), read);
        self.finish_read(result)
    }

    /// Returns whether reads use the write queue's cache of collection records. Only write commands
    /// use this cache, so that read-only commands do not evict records that are about to change.
    #[inline]
    fn reads_for_update(&self) -> bool {
        self.cx.spec.may_write() && self.cx.sees_uncommitted_writes()
    }

    /// Reports a failed read, or makes the reply wait for the batch that the read depends on.
    #[inline]
    fn finish_read<T>(
        &mut self,
        result: blocks::Result<(T, Option<BatchId>)>,
    ) -> Result<T, CommandError> {
        let (result, batch) = result.map_err(|error| self.unreadable(error))?;
        batch.inspect(|batch| self.cx.add_commit_dependency(*batch));
        Ok(result)
    }

    #[cold]
    fn unreadable(&mut self, error: BlockReadError) -> CommandError {
        let error = match error {
            BlockReadError::Store(error) => self.cx.report_read_error(*error),
            BlockReadError::Malformed => MALFORMED,
        };
        if self.cx.access.has_written() { self.abort_command(error) } else { error }
    }

    /// Returns the write queue that holds the uncommitted changes, or `None` on a follower.
    fn queue(&mut self) -> Option<&mut QueueState> {
        if self.cx.sees_uncommitted_writes() { Some(self.cx.queue()) } else { None }
    }

    /// Returns the half-open key range that `part` occupies.
    fn bounds(&self, part: CollectionPart) -> (Vec<u8>, Vec<u8>) {
        (self.id.element_key(part, &[]), self.id.part_end_key(part))
    }

    /// Returns the full storage key of the element with `suffix` in `part`.
    pub fn key(&self, part: CollectionPart, suffix: &[u8]) -> Vec<u8> {
        self.id.element_key(part, suffix)
    }

    /// Like [`key`](Elements::key), but avoids an allocation for a key that is only borrowed.
    #[inline]
    fn inline_key(&self, part: CollectionPart, suffix: &[u8]) -> InlineKey {
        let mut key = InlineKey::from_slice(&self.id.prefix(part));
        key.extend_from_slice(suffix);
        key
    }

    /// Returns a copy of an element's value, or `None` if the element does not exist.
    pub fn get(
        &mut self,
        part: CollectionPart,
        suffix: &[u8],
    ) -> Result<Option<Vec<u8>>, CommandError> {
        let key = self.inline_key(part, suffix);
        self.value(&key)
    }

    /// Returns a copy of the value stored under the full element key `key`.
    fn value(&mut self, key: &[u8]) -> Result<Option<Vec<u8>>, CommandError> {
        let value = self.read(key, <[u8]>::to_vec)?;
        self.cx.check_memory_budget().map(|()| value)
    }

    /// Calls `take` with the value of the element at `key`, or returns `None` if it does not exist.
    /// `take` may be called twice, in which case the result of the second call is returned.
    pub fn read<R>(
        &mut self,
        key: &[u8],
        mut take: impl FnMut(&[u8]) -> R,
    ) -> Result<Option<R>, CommandError> {
        let mut taken = None;
        let exists = read_without_containment(|caller| {
            let take =
                &mut |value: &[u8]| taken = Some(caller.run_with_saved_state(|| take(value)));
            if !self.reads_for_update() {
                return self.in_blocks(|blocks| blocks.get(key, take));
            }
            let result = self.stored().get_for_update(self.cx.queue(), (self.id, key), take);
            self.finish_read(result)
        })?;
        Ok(taken.filter(|_| exists))
    }

    /// Calls `visit` with the key suffix and value of the first element at or after `bound`, or
    /// with [`ListEnd::Right`] the last one before it. Returns `None` unless that element is in the
    /// cached block that covers `bound`.
    #[inline]
    pub(in crate::handles) fn read_cached_neighbor<R>(
        &mut self,
        part: CollectionPart,
        bound: &[u8],
        from: ListEnd,
        visit: impl FnOnce(&[u8], &[u8]) -> R,
    ) -> Option<R> {
        if !self.reads_for_update() {
            return None;
        }
        let key = self.inline_key(part, bound);
        let (block, batch) = self.stored().cached_block(self.cx.queue(), self.id, &key)?;
        let index = block.rank(bound).checked_sub(usize::from(from == ListEnd::Right))?;
        let element = (index < block.element_count()).then(|| block.get(index))?;
        let (prefix, zeros, _) = block.encoding_parameters();
        let mut buffer = [0; MAX_BLOCK_ITEM_LENGTH];
        let suffix = buffer.get_mut(..prefix.len() + element.middle.len() + zeros)?;
        suffix[..prefix.len()].copy_from_slice(prefix);
        suffix[prefix.len()..][..element.middle.len()].copy_from_slice(element.middle);
        let result = visit(suffix, element.value);
        batch.inspect(|batch| self.cx.add_commit_dependency(*batch));
        Some(result)
    }

    /// Returns the number of elements, excluding expired ones.
    pub fn len(&mut self) -> Result<u64, CommandError> {
        Ok(self.non_expiring_element_count()? + self.expiring_field_count()?)
    }

    pub fn is_empty(&mut self) -> Result<bool, CommandError> {
        Ok(self.non_expiring_element_count()? == 0 && self.expiring_field_count()? == 0)
    }

    /// Returns the collection's summary: its number of non-expiring elements and, if cached, its
    /// first and last positions.
    pub fn summary(&mut self) -> Result<CollectionSummary, CommandError> {
        let (summary, batch) = self.read_summary(|summary| *summary)?;
        Ok(CollectionSummary { batch, ..summary })
    }

    /// Returns the number of elements, not counting hash fields that have an expiration time.
    pub fn non_expiring_element_count(&mut self) -> Result<u64, CommandError> {
        Ok(self.read_summary(|summary| summary.count)?.0)
    }

    /// Returns the collection's first and last positions, if known. See
    /// [`CollectionSummary::ends`].
    pub fn end_positions(&mut self) -> Result<Option<(u64, u64)>, CommandError> {
        Ok(self.read_summary(|summary| summary.ends)?.0)
    }

    /// Applies `read` to the collection's summary. Also returns the uncommitted batch, if any, that
    /// the reply now depends on.
    #[inline]
    fn read_summary<R>(
        &mut self,
        read: impl Fn(&CollectionSummary) -> R,
    ) -> Result<(R, Option<BatchId>), CommandError> {
        let id = self.id;
        let (part, batch) =
            match self.queue().and_then(|state| state.with_cached_summary(id, &read)) {
                Some(cached) => cached,
                None => self.summarize().map(|summary| (read(&summary), summary.batch))?,
            };
        if let Some(batch) = batch {
            self.cx.add_commit_dependency(batch);
        }
        Ok((part, batch))
    }

    /// Computes the collection's summary and caches it in the write queue.
    #[cold]
    fn summarize(&mut self) -> Result<CollectionSummary, CommandError> {
        let id = self.id;
        let (from, to) = self.bounds(self.parts.main);
        let count = self.count((&from, &to))?;
        let has_expiring = self.may_have_expiring_fields()?;
        let mut summary = CollectionSummary { count, has_expiring, ..CollectionSummary::default() };
        if let Some(state) = self.queue() {
            // The count reflects uncommitted changes. Cache their batch with it, because later
            // commands that use the count also depend on that batch.
            summary.batch = state.changed_records(id).and_then(ChangedRecords::newest_batch);
            state.cache_summary(id, summary);
        }
        Ok(summary)
    }

    /// Applies `update` to the collection's cached summary.
    pub fn update_summary(
        &mut self,
        update: impl FnOnce(&mut CollectionSummary),
    ) -> Result<(), CommandError> {
        let id = self.id;
        // Reading the summary caches it if necessary, and makes the reply depend on its batch.
        self.read_summary(|_| ())?;
        if let Some(summary) = self.queue().and_then(|state| state.summary_mut(id)) {
            update(summary);
        }
        Ok(())
    }

    /// Returns the collection's first and last positions if they are cached, without computing a
    /// summary. See [`CollectionSummary::ends`].
    pub fn cached_end_positions(&mut self) -> Option<(u64, u64)> {
        let id = self.id;
        let (ends, batch) = self.queue()?.with_cached_summary(id, |summary| summary.ends)?;
        batch.inspect(|batch| self.cx.add_commit_dependency(*batch));
        ends
    }

    /// Caches the first and last positions of a list or sorted set (see
    /// [`CollectionSummary::ends`]). Pass `None` after adding or removing list items at arbitrary
    /// positions.
    pub fn cache_end_positions(&mut self, ends: Option<(u64, u64)>) -> Result<(), CommandError> {
        self.update_summary(|summary| summary.ends = ends)
    }

    /// Returns the first element of `part` after `suffix`, or with [`ListEnd::Right`] the last one
    /// before it. No element needs to exist at `suffix` itself.
    pub fn adjacent_element(
        &mut self,
        part: CollectionPart,
        suffix: &[u8],
        end: ListEnd,
    ) -> Result<Option<Element>, CommandError> {
        let (from, to) = self.bounds(part);
        let key = self.id.element_key(part, suffix);
        let keys = if end == ListEnd::Left { [&key[..], &[0]].concat()..to } else { from..key };
        ElementCursor::new(keys, end).first(self)
    }

    /// Returns the first or last element of `part`, depending on `end`.
    pub fn boundary_element(
        &mut self,
        part: CollectionPart,
        end: ListEnd,
    ) -> Result<Option<Element>, CommandError> {
        let (from, to) = self.bounds(part);
        ElementCursor::new(from..to, end).first(self)
    }

    /// Iterates over the elements of `part` whose suffixes are in `from..to`. [`ListEnd::Right`]
    /// reverses the order.
    pub fn range_cursor(
        &self,
        part: CollectionPart,
        from: &[u8],
        to: Option<&[u8]>,
        end: ListEnd,
    ) -> ElementCursor {
        let to = to.map_or_else(|| self.id.part_end_key(part), |to| self.id.element_key(part, to));
        let from = self.id.element_key(part, from);
        ElementCursor::new(from..to, end)
    }

    /// Returns the elements of `part` whose suffixes are in `from..to`.
    pub fn elements_in_range(
        &mut self,
        part: CollectionPart,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> Result<Vec<Element>, CommandError> {
        let walk = self.range_cursor(part, from, to, ListEnd::Left);
        self.collect(walk)
    }

    fn collect(&mut self, mut walk: ElementCursor) -> Result<Vec<Element>, CommandError> {
        let mut found = Vec::new();
        while let Some(element) = walk.next_owned(self)? {
            found.push(element);
        }
        Ok(found)
    }

    /// Returns a cursor that visits each element of the collection exactly once.
    pub fn full_scan_cursor(&self) -> ElementCursor {
        ElementCursor::new(self.id.key_range(self.parts), ListEnd::Left)
    }

    /// Returns copies of all elements of the collection.
    pub fn read_all(&mut self) -> Result<Vec<Element>, CommandError> {
        let length = self.len()?;
        self.cx.work_budget().declare_element_reads(length)?;
        let walk = self.full_scan_cursor().with_size_hint(length as usize);
        self.collect(walk)
    }

    /// Loads the whole collection into memory.
    pub fn load_all<C: Collection>(&mut self) -> Result<C, CommandError> {
        C::gather(&mut self.read_all()?.into_iter()).ok_or(MALFORMED)
    }
}
