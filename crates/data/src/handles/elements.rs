//! Reads and changes large collections element by element.
//!
//! ```text
//!  root ─▶ Elements ─┬─ uncommitted changes     write_path::elements
//!                    └─ committed elements      the ordered keyspace `elements`
//! ```
//!
//! The queue of the key remains locked, so no other command changes the collection. The store may
//! apply uncommitted changes at the same time; a command then sees the same elements as before.
//! A [`Walk`] also sees the same elements if its own command commits these changes.
//!
//! A follower in a cluster has only committed elements. It applies no entry while a command reads.

mod committed;
mod copy;
mod each;
mod expiring;
pub(super) mod random;
mod ranks;
mod stored;
mod walk;

use std::ops::Bound;

use aryavarth::{EntryRef, RangeEnd, UnixMillis};
use aryavarth_values::elements::{CollectionId, Element, MainParts, Part, root};
use aryavarth_values::list::End;
use aryavarth_values::stream::Stream;
use aryavarth_values::types::{Collection, ValueType};
use aryavarth_write_path::{BatchId, ElementChange, State, Summary};

use self::stored::StoredElements;
use self::walk::Walk;
use super::collections::MALFORMED;
use super::context::{LARGE, Value};
use crate::Context;
use crate::error::CommandError;

/// The root of a large collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Root {
    pub value_type: ValueType,
    pub id: CollectionId,
    /// The deadline of the key.
    pub expires_at: Option<UnixMillis>,
    /// When the last field of a hash expires, if all fields do.
    pub end: Option<UnixMillis>,
}

impl Root {
    /// The root with these bytes. `None` if they are malformed, or a later release wrote them.
    pub fn read(
        value_type: ValueType,
        bytes: &[u8],
        expires_at: Option<UnixMillis>,
    ) -> Option<Root> {
        let id = CollectionId::of_root(bytes)?;
        Some(Root { value_type, id, expires_at, end: root::end(bytes) })
    }

    /// As [`read`](Root::read), for a value with the tag of a root.
    pub(super) fn of(value: &Value) -> Option<Root> {
        Root::read(ValueType::of(value.tag, &value.bytes)?, &value.bytes, value.expires_at)
    }
}

/// The elements of a large collection, as a command sees them.
///
/// All functions fail if the store cannot be read; a write then changes nothing. Before a write, the
/// caller must [check](super::batch_limits::BatchLimits::check_elements) that it fits into a batch.
pub struct Elements<'e, 'c, 's> {
    cx: &'e mut Context<'c, 's>,
    id: CollectionId,
    parts: MainParts,
}

impl<'e, 'c, 's> Elements<'e, 'c, 's> {
    /// The elements of a large collection of type `C`, whose root the command has found.
    pub(in crate::handles) fn of<C: Collection>(
        cx: &'e mut Context<'c, 's>,
        id: CollectionId,
    ) -> Self {
        Elements::in_parts(cx, id, MainParts { main: C::MAIN, last: C::LAST })
    }

    pub(in crate::handles) fn of_stream(cx: &'e mut Context<'c, 's>, id: CollectionId) -> Self {
        Elements::of::<Stream<'static>>(cx, id)
    }

    /// The elements of a collection with these main parts.
    pub(in crate::handles) fn in_parts(
        cx: &'e mut Context<'c, 's>,
        id: CollectionId,
        parts: MainParts,
    ) -> Self {
        debug_assert!(
            cx.sees_uncommitted() || cx.access.records_lock.is_some(),
            "nothing changes the collection"
        );
        Elements { cx, id, parts }
    }

    /// The elements of all parts.
    pub(in crate::handles) fn in_all_parts(cx: &'e mut Context<'c, 's>, id: CollectionId) -> Self {
        Elements::in_parts(cx, id, MainParts { main: Part::Names, last: Part::Body })
    }
}

impl<'s> Elements<'_, '_, 's> {
    fn stored(&mut self) -> StoredElements<'s> {
        // A range reads ahead. So its error could reach a writer after the first write, which is too late.
        let may_move = !self.cx.spec.may_write() && self.cx.work().may_leave_worker();
        let longest = if may_move { LARGE } else { usize::MAX };
        let snapshot = self.cx.access.snapshot.clone();
        let waiting = self.cx.access.attempt.waiting();
        StoredElements { keyspace: self.cx.data().databases.elements(), snapshot, waiting, longest }
    }

    /// The queue with the uncommitted changes. `None` on a follower.
    fn queue(&mut self) -> Option<&mut State> {
        if self.cx.sees_uncommitted() { Some(self.cx.queue()) } else { None }
    }

    /// The range of the keys of a part. The second key is excluded.
    fn bounds(&self, part: Part) -> (Vec<u8>, Vec<u8>) {
        (self.id.key(part, &[]), self.id.end(part))
    }

    /// The key of an element.
    pub fn key(&self, part: Part, suffix: &[u8]) -> Vec<u8> {
        self.id.key(part, suffix)
    }

    /// The value of an element.
    pub fn get(&mut self, part: Part, suffix: &[u8]) -> Result<Option<Vec<u8>>, CommandError> {
        let key = self.id.key(part, suffix);
        self.value(&key)
    }

    /// The value of the element with this key.
    fn value(&mut self, key: &[u8]) -> Result<Option<Vec<u8>>, CommandError> {
        let value = self.read(key, <[u8]>::to_vec)?;
        self.cx.check_memory().map(|()| value)
    }

    /// Calls `take` with the value of the element with this key. `None` if it does not exist. `take`
    /// may be called twice; the last result counts.
    pub fn read<R>(
        &mut self,
        key: &[u8],
        take: impl FnMut(&[u8]) -> R,
    ) -> Result<Option<R>, CommandError> {
        let uncommitted = self.queue().and_then(|state| state.find_element(key));
        if let Some(ElementChange { value, batch }) = uncommitted {
            let taken = value.map(take);
            self.cx.depend_on(batch);
            return Ok(taken);
        }
        let found = self.stored().read(key, take);
        found.map_err(|error| self.cx.unreadable(error))
    }

    /// Number of elements, without expired ones.
    pub fn len(&mut self) -> Result<u64, CommandError> {
        Ok(self.main_len()? + self.expiring_len()?)
    }

    pub fn is_empty(&mut self) -> Result<bool, CommandError> {
        Ok(self.main_len()? == 0 && self.expiring_len()? == 0)
    }

    /// The length of the main part, and the ends of the collection if they are cached.
    pub fn summary(&mut self) -> Result<Summary, CommandError> {
        let (summary, batch) = self.read_summary(|summary| *summary)?;
        Ok(Summary { batch, ..summary })
    }

    /// Number of elements of the main part.
    pub fn main_len(&mut self) -> Result<u64, CommandError> {
        Ok(self.read_summary(|summary| summary.count)?.0)
    }

    /// The ends of the collection if they are known, see [`Summary::ends`].
    pub fn ends(&mut self) -> Result<Option<(u64, u64)>, CommandError> {
        Ok(self.read_summary(|summary| summary.ends)?.0)
    }

    /// A part of the summary, and the uncommitted batch for which the reply then waits.
    #[inline]
    fn read_summary<R>(
        &mut self,
        read: impl Fn(&Summary) -> R,
    ) -> Result<(R, Option<BatchId>), CommandError> {
        let id = self.id;
        let (part, batch) = match self.queue().and_then(|state| state.read_summary(id, &read)) {
            Some(cached) => cached,
            None => self.summarize().map(|summary| (read(&summary), summary.batch))?,
        };
        if let Some(batch) = batch {
            self.cx.depend_on(batch);
        }
        Ok((part, batch))
    }

    /// Computes the summary, and caches it.
    #[cold]
    fn summarize(&mut self) -> Result<Summary, CommandError> {
        let (id, (from, to)) = (self.id, self.bounds(self.parts.main));
        let count = self.count((&from, &to))?;
        let has_expiring = self.finds_expiring()?;
        let mut summary = Summary { count, has_expiring, ..Summary::default() };
        if let Some(state) = self.queue() {
            // Later commands that use the number must wait for the same changes.
            summary.batch = state.newest_uncommitted();
            state.cache_summary(id, summary);
        }
        Ok(summary)
    }

    /// Adds what a command has found out to the cached summary.
    pub fn update_summary(
        &mut self,
        update: impl FnOnce(&mut Summary),
    ) -> Result<(), CommandError> {
        let (id, mut summary) = (self.id, self.summary()?);
        update(&mut summary);
        if let Some(state) = self.queue() {
            state.cache_summary(id, summary);
        }
        Ok(())
    }

    /// The ends of the collection if they are cached, see [`Summary::ends`].
    pub fn cached_ends(&mut self) -> Option<(u64, u64)> {
        let id = self.id;
        self.queue().and_then(|state| state.read_summary(id, |summary| summary.ends))?.0
    }

    /// Caches the ends of a list or a sorted set, see [`Summary::ends`]. `None` if items were added or
    /// removed anywhere in a list.
    pub fn cache_ends(&mut self, ends: Option<(u64, u64)>) -> Result<(), CommandError> {
        self.update_summary(|summary| summary.ends = ends)
    }

    /// The value of the element with this key. `None` if it is missing, or if a committed element is
    /// between `key` and `limit`, which is further towards `end`. The caller must know that no
    /// uncommitted element is between them. So this needs no order of the uncommitted changes.
    pub fn value_at_end(
        &mut self,
        key: &[u8],
        limit: &[u8],
        end: End,
    ) -> Result<Option<Vec<u8>>, CommandError> {
        self.cx.work().count_element()?;
        let (range, from) = match end {
            End::Left => ((Bound::Included(limit), Bound::Included(key)), RangeEnd::Start),
            End::Right => ((Bound::Included(key), Bound::Included(limit)), RangeEnd::End),
        };
        let value_of = |entry: EntryRef<'_>| (entry.key == key).then(|| entry.value.to_vec());
        let outermost = self.stored().in_order(|view| view.outermost(range, from, value_of));
        let committed = match outermost.map_err(|error| self.cx.unreadable(error))? {
            Some(None) => return Ok(None),
            outermost => outermost.flatten(),
        };
        let Some(change) = self.queue().and_then(|state| state.find_element(key)) else {
            return Ok(committed);
        };
        let (value, batch) = (change.value.map(<[u8]>::to_vec), change.batch);
        self.cx.depend_on(batch);
        Ok(value)
    }

    /// Whether there may be uncommitted changes of items that `LINSERT` has added.
    pub fn may_have_inserted_items(&mut self) -> bool {
        self.queue().is_none_or(|state| state.has_inserted_items())
    }

    /// The first or last element in a range of keys.
    fn next(
        &mut self,
        (from, to): (Bound<&[u8]>, Bound<&[u8]>),
        end: End,
    ) -> Result<Option<Element>, CommandError> {
        let keys = (from.map(<[u8]>::to_vec), to.map(<[u8]>::to_vec));
        Walk::new(self, keys, end).expecting(1).first(self)
    }

    /// The element of a part that follows the one with `suffix`, which need not exist. With
    /// [`End::Right`], the one before it.
    pub fn neighbor(
        &mut self,
        part: Part,
        suffix: &[u8],
        end: End,
    ) -> Result<Option<Element>, CommandError> {
        let (from, to) = self.bounds(part);
        let key = self.id.key(part, suffix);
        match end {
            End::Left => self.next((Bound::Excluded(&key), Bound::Excluded(&to)), end),
            End::Right => self.next((Bound::Included(&from), Bound::Excluded(&key)), end),
        }
    }

    /// The first element of a part, or the last one.
    pub fn outermost(&mut self, part: Part, end: End) -> Result<Option<Element>, CommandError> {
        let (from, to) = self.bounds(part);
        self.next((Bound::Included(&from), Bound::Excluded(&to)), end)
    }

    /// Iterates over the elements of a part whose suffixes are in `from..to`. With [`End::Right`], in
    /// reverse order.
    pub fn walk(&mut self, part: Part, from: &[u8], to: Option<&[u8]>, end: End) -> Walk {
        let to = to.map_or_else(|| self.id.end(part), |to| self.id.key(part, to));
        let from = self.id.key(part, from);
        Walk::new(self, (Bound::Included(from), Bound::Excluded(to)), end)
    }

    /// The elements of a part whose suffixes are in `from..to`.
    pub fn between(
        &mut self,
        part: Part,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> Result<Vec<Element>, CommandError> {
        let walk = self.walk(part, from, to, End::Left);
        self.collect(walk)
    }

    fn collect(&mut self, mut walk: Walk) -> Result<Vec<Element>, CommandError> {
        let mut found = Vec::new();
        while let Some(element) = walk.next(self)? {
            found.push(element.to_element());
        }
        Ok(found)
    }

    /// Iterates over the main parts, which contain each element once.
    pub fn walk_all(&mut self) -> Walk {
        let range = self.id.range(self.parts);
        Walk::new(self, (Bound::Included(range.start), Bound::Excluded(range.end)), End::Left)
    }

    /// The elements of the main parts.
    pub fn all(&mut self) -> Result<Vec<Element>, CommandError> {
        let length = self.len()?;
        self.cx.work().expect_elements(length)?;
        let walk = self.walk_all().expecting(length as usize);
        self.collect(walk)
    }

    /// The whole collection.
    pub fn gather<C: Collection>(&mut self) -> Result<C, CommandError> {
        C::gather(&mut self.all()?.into_iter()).ok_or(MALFORMED)
    }

    /// The elements of the main parts with these suffixes, in their order.
    pub fn with_suffixes<C: Collection>(
        &mut self,
        suffixes: impl IntoIterator<Item = Vec<u8>>,
    ) -> Result<C, CommandError> {
        let mut suffixes: Vec<Vec<u8>> = suffixes.into_iter().collect();
        suffixes.sort_unstable();
        suffixes.dedup();
        let mut found = Vec::with_capacity(suffixes.len());
        for suffix in suffixes {
            found.extend(self.with_suffix(&suffix)?);
        }
        C::gather(&mut found.into_iter()).ok_or(MALFORMED)
    }

    /// Adds an element that does not exist.
    pub fn add(&mut self, part: Part, suffix: &[u8], value: &[u8]) -> Result<(), CommandError> {
        self.change(part, suffix, Some(value), false)
    }

    /// Replaces the value of an element that exists.
    pub fn replace(&mut self, part: Part, suffix: &[u8], value: &[u8]) -> Result<(), CommandError> {
        self.change(part, suffix, Some(value), true)
    }

    /// Removes an element that exists.
    pub fn remove(&mut self, part: Part, suffix: &[u8]) -> Result<(), CommandError> {
        self.change(part, suffix, None, true)
    }

    /// `existed` is whether the element exists before the change.
    fn change(
        &mut self,
        part: Part,
        suffix: &[u8],
        value: Option<&[u8]>,
        existed: bool,
    ) -> Result<(), CommandError> {
        // Caches the summary, which the change then updates.
        self.read_summary(|_| ())?;
        self.cx.work().stay_on_thread();
        let key = self.id.key(part, suffix);
        if self.cx.access.attempt.is_running() {
            // The store will compare the key with these records when it applies the change.
            self.stored().keyspace.reader().request(&key);
        }
        let state = self.cx.queue();
        state.change_element(&key, value, Some(existed));
        let batch = state.open_batch();
        if let Some(summary) = state.summary_mut(self.id) {
            if part == self.parts.main {
                let difference = i64::from(value.is_some()) - i64::from(existed);
                summary.count = summary.count.saturating_add_signed(difference);
            }
            if let (Some((first, last)), Some(at)) = (&mut summary.ends, suffix.first_chunk())
                && value.is_some()
                && matches!(part, Part::Items | Part::Scores)
            {
                // The element may be beyond the ends.
                let at = u64::from_be_bytes(*at);
                (*first, *last) = (at.min(*first), at.max(*last));
            }
            summary.has_expiring |= part == Part::Expiring;
            summary.batch = Some(batch);
        }
        self.cx.depend_on(batch);
        Ok(())
    }
}
