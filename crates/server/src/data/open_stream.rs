//! A stream that a command reads or changes. Of a large stream, it contains only the elements that the
//! command has loaded.
//!
//! ```text
//!            loaded                                     written
//!  XADD      state, last block                          both
//!  XTRIM     state, first block that remains            both; removes the blocks before it
//!  XDELEX    state, blocks, groups, pending entries     what has changed
//!  XRANGE    state, blocks with these entries
//!  XACK      state, group, these pending entries        group; removes the pending entries
//!  DESTROY   state, group                               a removed list; removes the group
//! ```
//!
//! A command loads the elements that it needs, and then uses the [`Stream`]. For a small stream, which
//! is always complete, the functions that load do nothing. [`Stream::groups`] returns a copy, so groups
//! and pending entries must be loaded before.

mod append;
mod groups;
mod pending_range;

pub(crate) use self::append::{Appending, NewEntry, try_append};
pub(crate) use self::pending_range::{PendingRange, is_idle};

use std::borrow::Cow;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use aryavarth::UnixMillis;

use super::changes::{self, Change};
use super::collections::{Found, MALFORMED};
use super::context::Context;
use super::difference::Difference;
use super::elements::{Elements, Root};
use crate::config::KeyEvents;
use crate::error::{CommandError, CommandResult};
use crate::value::elements::{CollectionId, Element, Part};
use crate::value::list::End;
use crate::value::stream::{
    Block, DeletionPolicy, ElementKey, EntryTrimming, LoadedElement, Stream, StreamId, Trim,
    Trimming,
};
use crate::value::types::{Stored, ValueType};

#[derive(Debug, Default)]
pub(crate) struct OpenStream {
    pub value: Stream<'static>,
    expires_at: Option<UnixMillis>,
    /// `None` if the stream is small or new.
    large: Option<Large>,
    /// Whether the key had the stream before.
    exists: bool,
    /// `None` if the stream is new, or changes are not described.
    unchanged: Option<Box<Loaded>>,
}

/// What a command has loaded of a stream, without its changes.
#[derive(Debug, Default)]
pub(super) struct Loaded {
    pub stream: Stream<'static>,
    /// How the command trims it. It need not load the entries that it removes, unless there may be gaps.
    pub trimming: Option<DeletionPolicy>,
}

#[derive(Debug)]
struct Large {
    id: CollectionId,
    /// The loaded elements by suffix, as they are stored. Blocks have no value here: the stream
    /// contains it, and knows whether it has changed.
    loaded: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The suffixes of other elements that the command adds. They have no value.
    added: BTreeSet<Vec<u8>>,
}

impl Large {
    /// What replaces the loaded elements, in the order of the suffixes. `None` if the stream must
    /// be one record.
    fn new_elements<'s>(&self, stream: &'s Stream<'static>) -> Option<Vec<LoadedElement<'s>>> {
        let mut elements = stream.loaded_elements()?;
        elements.extend(self.added.iter().map(|suffix| (suffix.clone(), Cow::default())));
        elements.sort_unstable();
        Some(elements)
    }

    fn difference<'e>(&'e self, new: &'e [LoadedElement<'_>]) -> Difference<'e> {
        let (old, new) = (self.loaded.iter(), new.iter());
        let old = old.map(|(suffix, value)| ((Part::Stream, &suffix[..]), &value[..]));
        let new = new.map(|(suffix, value)| ((Part::Stream, &suffix[..]), &value[..]));
        Difference::between(old, new)
    }
}

/// Calls `take` with the stream at `key`. A small one is not copied; of a large one, `load` loads
/// what `take` needs. `take` may be called twice; the last result counts.
///
/// # Errors
/// As [`find_collection`](crate::data::collections::Collections::find_collection), also for the next functions.
pub(crate) fn view<R>(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    load: impl FnOnce(&mut OpenStream, &mut Context<'_, '_>) -> CommandResult,
    mut take: impl FnMut(&Stream<'_>) -> R,
) -> Result<Option<R>, CommandError> {
    let found = cx.collections().find_collection(key, ValueType::Stream, |entry| {
        Stream::parse(entry.value).map(|stream| take(&stream))
    })?;
    match found {
        Found::Missing => Ok(None),
        Found::Small(taken) => taken.map(Some).ok_or(MALFORMED),
        Found::Large(root) => {
            let mut stream = OpenStream::of_root(cx, root)?;
            load(&mut stream, cx)?;
            Ok(Some(take(&stream.value)))
        }
    }
}

impl OpenStream {
    /// The stream at `key`.
    pub fn find(cx: &mut Context<'_, '_>, key: &[u8]) -> Result<Option<OpenStream>, CommandError> {
        let found = cx.collections().find_decoded::<Stream<'static>>(key)?;
        OpenStream::of_found(cx, found)
    }

    fn of_found(
        cx: &mut Context<'_, '_>,
        found: Found<Stored<Stream<'static>>>,
    ) -> Result<Option<OpenStream>, CommandError> {
        let mut found = match found {
            Found::Missing => return Ok(None),
            Found::Small(Stored { value, expires_at }) => {
                OpenStream { value, expires_at, ..OpenStream::default() }
            }
            Found::Large(root) => OpenStream::of_root(cx, root)?,
        };
        found.exists = true;
        if changes::are_wanted(cx) {
            found.unchanged =
                Some(Box::new(Loaded { stream: found.value.clone(), trimming: None }));
        }
        Ok(Some(found))
    }

    fn of_root(cx: &mut Context<'_, '_>, root: Root) -> Result<OpenStream, CommandError> {
        let Root { id, expires_at, .. } = root;
        let large = Some(Large { id, loaded: BTreeMap::new(), added: BTreeSet::new() });
        let mut stream = OpenStream { expires_at, large, ..OpenStream::default() };
        stream.load(cx, ElementKey::State)?;
        let is_found = stream.large.as_ref().is_some_and(|large| !large.loaded.is_empty());
        if is_found { Ok(stream) } else { Err(MALFORMED) }
    }

    /// Whether each element of the stream is a record.
    pub fn is_large(&self) -> bool {
        self.large.is_some()
    }

    fn id(&self) -> Option<CollectionId> {
        self.large.as_ref().map(|large| large.id)
    }

    /// Loads an element, if it exists.
    fn load(&mut self, cx: &mut Context<'_, '_>, key: ElementKey<'_>) -> CommandResult {
        let Some(Large { id, loaded, .. }) = &self.large else { return Ok(()) };
        let suffix = key.suffix();
        if loaded.contains_key(&suffix) {
            return Ok(());
        }
        match Elements::of::<Stream<'static>>(cx, *id).get(Part::Stream, &suffix)? {
            Some(value) => self.insert_value(suffix, value),
            None => Ok(()),
        }
    }

    /// Adds an element that was read. Ignores it if it was loaded before, as the command may have
    /// changed it.
    fn insert(&mut self, element: Element) -> CommandResult {
        self.insert_value(element.suffix().to_vec(), element.value)
    }

    /// As [`insert`](OpenStream::insert), with the suffix and the value of the element.
    fn insert_value(&mut self, suffix: Vec<u8>, mut value: Vec<u8>) -> CommandResult {
        let Some(large) = &mut self.large else { return Ok(()) };
        if let Entry::Vacant(place) = large.loaded.entry(suffix) {
            if let Some(unchanged) = &mut self.unchanged {
                unchanged.stream.insert(place.key(), &mut value.clone()).ok_or(MALFORMED)?;
            }
            self.value.insert(place.key(), &mut value).ok_or(MALFORMED)?;
            let delivery = self.value.delivery_of(place.key(), &value);
            place.insert(value);
            // The element exists, unless this command adds it.
            if let Some(delivery) = delivery.filter(|delivery| !large.added.remove(delivery)) {
                large.loaded.insert(delivery, Vec::new());
            }
        }
        Ok(())
    }

    // --- entries ---

    /// Loads the block after a suffix, or the one before it with [`End::Right`]. Returns its first
    /// id.
    fn load_next(
        &mut self,
        cx: &mut Context<'_, '_>,
        suffix: &[u8],
        end: End,
    ) -> Result<Option<StreamId>, CommandError> {
        let Some(id) = self.id() else { return Ok(None) };
        let mut elements = Elements::of::<Stream<'static>>(cx, id);
        let Some(element) = elements.neighbor(Part::Stream, suffix, end)? else {
            return Ok(None);
        };
        let Some(ElementKey::Block(first_id)) = ElementKey::parse(element.suffix()) else {
            return Ok(None);
        };
        cx.charge(element.key.len() + element.value.len())?;
        self.insert(element)?;
        Ok(Some(first_id))
    }

    /// Loads the first blocks.
    pub fn load_first(&mut self, cx: &mut Context<'_, '_>, blocks: usize) -> CommandResult {
        let mut suffix = ElementKey::State.suffix();
        for _ in 0..blocks {
            let Some(first_id) = self.load_next(cx, &suffix, End::Left)? else { break };
            suffix = ElementKey::Block(first_id).suffix();
        }
        Ok(())
    }

    /// Loads the last block.
    pub fn load_last(&mut self, cx: &mut Context<'_, '_>) -> CommandResult {
        let Some(id) = self.id() else { return Ok(()) };
        if let Some((millis, sequence)) = Elements::of::<Stream<'static>>(cx, id).cached_ends() {
            let last = StreamId { millis, sequence };
            self.load(cx, ElementKey::Block(last))?;
            if self.value.block(last).is_some() {
                return Ok(());
            }
        }
        self.load_entry(cx, StreamId::MAX)
    }

    /// Caches which block is the last one. Call it after an entry was added to the loaded last
    /// block.
    pub fn cache_last(&self, cx: &mut Context<'_, '_>) -> CommandResult {
        let (Some(id), Some(last)) = (self.id(), self.value.last_block()) else { return Ok(()) };
        let ends = Some((last.millis, last.sequence));
        let mut elements = Elements::of::<Stream<'static>>(cx, id);
        if elements.cached_ends() == ends { Ok(()) } else { elements.cache_ends(ends) }
    }

    /// Loads the block that has the entry with this id, if there is one.
    pub fn load_entry(&mut self, cx: &mut Context<'_, '_>, id: StreamId) -> CommandResult {
        if self.is_large() && self.value.entry(id).is_none() {
            self.load_next(cx, &ElementKey::Block(id).behind(), End::Right)?;
        }
        Ok(())
    }

    /// Loads the first `count` entries from one id to another, or the last ones with
    /// [`End::Right`].
    pub fn load_range(
        &mut self,
        cx: &mut Context<'_, '_>,
        (from, to): (StreamId, StreamId),
        count: usize,
        end: End,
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
    pub fn trim(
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
            let mut elements = Elements::of::<Stream<'static>>(cx, *id);
            let Some(element) = elements.neighbor(Part::Stream, &suffix, End::Left)? else {
                return Ok(());
            };
            let Some(ElementKey::Block(first_id)) = ElementKey::parse(element.suffix()) else {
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
            self.load_pending_between(cx, first_id, last_id)?;
            if !self.value.trim_block(first_id, &mut trimming).ok_or(MALFORMED)? {
                break;
            }
            previous = first_id;
        }
        Ok(trimming.deleted())
    }

    // --- writing ---

    /// Writes what has changed. Some changes of groups have no event.
    ///
    /// # Errors
    /// As [`set_string`](Context::set_string); nothing is written then.
    pub fn save(
        mut self,
        cx: &mut Context<'_, '_>,
        key: &[u8],
        event: Option<&'static str>,
    ) -> CommandResult {
        let change = Change::partial(cx, key, |it| match self.unchanged.take() {
            Some(loaded) => it.change_stream(&loaded, &self.value),
            None if !self.exists && self.value.count() > 0 => {
                it.change_stream(&Loaded::default(), &self.value)
            }
            None => it.give_up(),
        });
        change.write(cx, |cx| self.store(cx, key, event))
    }

    fn store(
        mut self,
        cx: &mut Context<'_, '_>,
        key: &[u8],
        event: Option<&'static str>,
    ) -> CommandResult {
        let event = event.map(|event| (KeyEvents::STREAM, event));
        if let Some(large) = &self.large {
            let id = large.id;
            if let Some(new) = large.new_elements(&self.value) {
                cx.selections().write_difference::<Stream<'static>>(
                    key,
                    id,
                    &large.difference(&new),
                )?;
                cx.note_change(key, id, event);
                return Ok(());
            }
            // The name of a group is too long for the key of an element.
            let all = Elements::of::<Stream<'static>>(cx, id).between(Part::Stream, &[], None)?;
            all.into_iter().try_for_each(|element| self.insert(element))?;
        }
        cx.collections().store_even_empty(key, &self.value, self.expires_at, event)
    }

    /// Length of a value that needs as much room in a batch as [`save`](OpenStream::save).
    pub fn written_length(&self) -> usize {
        match &self.large {
            Some(large) => {
                let new = large.new_elements(&self.value).unwrap_or_default();
                large.difference(&new).length()
            }
            None => self.value.encoded_length(),
        }
    }
}
