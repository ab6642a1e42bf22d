//! Reads and changes large collections element by element.
//!
//! ```text
//!  root ─▶ Elements ─▶ blocks ─┬─ uncommitted records     write_path::elements
//!                              └─ committed records       the ordered keyspace `elements`
//! ```
//!
//! The queue of the key remains locked, so no other command changes the collection. The store may
//! apply uncommitted changes at the same time; a command then sees the same elements as before.
//! A [`Walk`] also sees the same elements if its own command commits these changes.
//!
//! A follower in a cluster has only committed elements. It applies no entry while a command reads.

mod change;
mod copy;
mod each;
mod expiring;
pub(super) mod random;
mod ranks;

mod walk;

use aryavarth::UnixMillis;
use aryavarth_base::containment::uncontained_read;
use aryavarth_types::elements::{CollectionId, Compact, Element, MainParts, Part, root};
use aryavarth_types::list::End;
use aryavarth_types::stream::Stream;
use aryavarth_types::types::{Collection, ValueType};
use aryavarth_write_path::{BatchId, ChangedRecords, State, Summary};

use self::walk::Walk;
use super::collections::MALFORMED;
use super::context::{LARGE, Value};
use crate::Context;
use crate::blocks::{self, Blocks, Committed, Unreadable};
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
    pub compact: Option<Compact>,
}

impl Root {
    /// The root with these bytes. `None` if they are malformed, or a later release wrote them.
    pub fn read(
        value_type: ValueType,
        bytes: &[u8],
        expires_at: Option<UnixMillis>,
    ) -> Option<Root> {
        let id = CollectionId::of_root(bytes)?;
        Some(Root {
            value_type,
            id,
            expires_at,
            end: root::end(bytes),
            compact: root::compact(bytes),
        })
    }

    /// As [`read`](Root::read), for a value with the tag of a root.
    pub(super) fn of(value: &Value) -> Option<Root> {
        Root::read(ValueType::of(value.tag, &value.bytes)?, &value.bytes, value.expires_at)
    }
}

/// The elements of a large collection, as a command sees them.
///
/// All functions fail if the store cannot be read; a write then undoes its command. Before a write, the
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
    fn stored(&mut self) -> Committed<'s> {
        // A range reads ahead. So its error could reach a writer after the first write, which is too late.
        let may_move = !self.cx.spec.may_write() && self.cx.work().may_leave_worker();
        let longest = if may_move { LARGE } else { usize::MAX };
        let snapshot = self.cx.access.snapshot.clone();
        let waiting = self.cx.access.attempt.waiting();
        Committed { keyspace: self.cx.data().databases.elements(), snapshot, waiting, longest }
    }

    /// Calls `read`, perhaps more than once. The reply waits for the uncommitted changes that it may have seen.
    #[inline]
    fn in_blocks<T>(
        &mut self,
        read: impl FnMut(&Blocks<'_>) -> blocks::Result<T>,
    ) -> Result<T, CommandError> {
        let id = self.id;
        let stored = self.stored();
        let mut changed = None;
        let mut editor = None;
        if self.cx.sees_uncommitted() {
            let (state, own) = self.cx.access.queue_and_editor(self.cx.call.queue_id);
            (changed, editor) =
                (state.changed_records(id), self.cx.spec.may_write().then_some(&*own));
        }
        let (result, batch) =
            stored.read_for(editor, changed, read).map_err(|error| self.unreadable(error))?;
        batch.inspect(|batch| self.cx.depend_on(*batch));
        Ok(result)
    }

    #[cold]
    fn unreadable(&mut self, error: Unreadable) -> CommandError {
        let error = match error {
            Unreadable::Store(error) => self.cx.unreadable(*error),
            Unreadable::Malformed => MALFORMED,
        };
        if self.cx.access.has_written { self.tear(error) } else { error }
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
        mut take: impl FnMut(&[u8]) -> R,
    ) -> Result<Option<R>, CommandError> {
        let mut taken = None;
        let exists = uncontained_read(|caller| {
            let take = &mut |value: &[u8]| taken = Some(caller.resume(|| take(value)));
            self.in_blocks(|blocks| blocks.get(key, take))
        })?;
        Ok(taken.filter(|_| exists))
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
        let id = self.id;
        let (from, to) = self.bounds(self.parts.main);
        let count = self.count((&from, &to))?;
        let has_expiring = self.finds_expiring()?;
        let mut summary = Summary { count, has_expiring, ..Summary::default() };
        if let Some(state) = self.queue() {
            // Later commands that use the number must wait for the same changes.
            summary.batch = state.changed_records(id).and_then(ChangedRecords::newest);
            state.cache_summary(id, summary);
        }
        Ok(summary)
    }

    /// Adds what a command has found out to the cached summary.
    pub fn update_summary(
        &mut self,
        update: impl FnOnce(&mut Summary),
    ) -> Result<(), CommandError> {
        let id = self.id;
        let mut summary = self.summary()?;
        update(&mut summary);
        if let Some(state) = self.queue() {
            state.cache_summary(id, summary);
        }
        Ok(())
    }

    /// The ends of the collection if they are cached, see [`Summary::ends`].
    pub fn cached_ends(&mut self) -> Option<(u64, u64)> {
        let id = self.id;
        let (ends, batch) = self.queue()?.read_summary(id, |summary| summary.ends)?;
        batch.inspect(|batch| self.cx.depend_on(*batch));
        ends
    }

    /// Caches the ends of a list or a sorted set, see [`Summary::ends`]. `None` if items were added or
    /// removed anywhere in a list.
    pub fn cache_ends(&mut self, ends: Option<(u64, u64)>) -> Result<(), CommandError> {
        self.update_summary(|summary| summary.ends = ends)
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
        let keys = if end == End::Left { [&key[..], &[0]].concat()..to } else { from..key };
        Walk::new(keys, end).first(self)
    }

    /// The first element of a part, or the last one.
    pub fn outermost(&mut self, part: Part, end: End) -> Result<Option<Element>, CommandError> {
        let (from, to) = self.bounds(part);
        Walk::new(from..to, end).first(self)
    }

    /// Iterates over the elements of a part whose suffixes are in `from..to`. With [`End::Right`], in
    /// reverse order.
    pub fn walk(&self, part: Part, from: &[u8], to: Option<&[u8]>, end: End) -> Walk {
        let to = to.map_or_else(|| self.id.end(part), |to| self.id.key(part, to));
        let from = self.id.key(part, from);
        Walk::new(from..to, end)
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
        while let Some(element) = walk.take(self)? {
            found.push(element);
        }
        Ok(found)
    }

    /// Iterates over the main parts, which contain each element once.
    pub fn walk_all(&self) -> Walk {
        Walk::new(self.id.range(self.parts), End::Left)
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
}
