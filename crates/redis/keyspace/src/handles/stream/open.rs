//! A stream in memory: remembers which elements were loaded, and writes those that have changed.

use std::borrow::Cow;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use aryavarth::UnixMillis;
use aryavarth_settings::KeyEvents;
use aryavarth_types::elements::{CollectionId, Element, Part, suffix};
use aryavarth_types::stream::{Block, DeletionPolicy, ElementKey, Groups, LoadedElement, Stream};
use aryavarth_types::types::Stored;

use super::stored_pieces::{cache_last, cached_last};
use crate::Context;
use crate::error::{CommandError, CommandResult};
use crate::handles::changes::{self, Change};
use crate::handles::collections::{Found, MALFORMED};
use crate::handles::difference::Difference;
use crate::handles::elements::{Elements, Root};
use crate::handles::remainder::{self, MANY_REMOVALS, TOMBSTONE};

/// A stream that a command changes: [`load`](OpenStream::load), change `value`, then
/// [`save`](OpenStream::save). The default is a new, empty stream.
#[derive(Debug, Default)]
pub(super) struct OpenStream {
    /// May lack all that was not loaded: see [`Needed`](super::Needed).
    pub value: Stream<'static>,
    expires_at: Option<UnixMillis>,
    /// `None` if the stream is small or new.
    pub(super) large: Option<Large>,
    /// Whether the key had the stream before.
    exists: bool,
    /// `None` if the stream is new, or changes are not described.
    pub(super) unchanged: Option<Box<Loaded>>,
}

/// What a command has loaded of a stream, without its changes.
#[derive(Debug, Default)]
pub(in crate::handles) struct Loaded {
    pub stream: Stream<'static>,
    /// How the command trims it. It need not load the entries that it removes, unless there may be gaps.
    pub trimming: Option<DeletionPolicy>,
}

#[derive(Debug)]
pub(super) struct Large {
    pub id: CollectionId,
    /// The loaded elements by suffix, as they are stored. Blocks have no value here: the stream
    /// contains it, and knows whether it has changed.
    pub loaded: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The suffixes of other elements that the command adds. They have no value.
    pub added: BTreeSet<Vec<u8>>,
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
        let old = self.loaded.iter();
        let new = new.iter();
        let old = old.map(|(suffix, value)| ((Part::Stream, &suffix[..]), &value[..]));
        let new = new.map(|(suffix, value)| ((Part::Stream, &suffix[..]), &value[..]));
        Difference::between(old, new)
    }

    /// Whether the rest of the stream should be written instead of the tombstones for `removals`
    /// elements, because disk space is short.
    fn prefers_remainder(
        &self,
        cx: &mut Context<'_, '_>,
        removals: usize,
    ) -> Result<bool, CommandError> {
        if !remainder::is_space_short(cx.data()) {
            return Ok(false);
        }
        let mut elements = Elements::of_stream(cx, self.id);
        let mut walk = elements.walk_all();
        let mut bytes = 0;
        while bytes < removals * TOMBSTONE {
            let Some(element) = walk.step(&mut elements)? else { return Ok(true) };
            let key = element.key();
            if !self.loaded.contains_key(suffix(&key)) {
                bytes += suffix(&key).len() + element.value().len();
            }
        }
        Ok(false)
    }
}

/// A large stream of which only the state is loaded.
pub(super) fn read_state(
    cx: &mut Context<'_, '_>,
    id: CollectionId,
) -> Result<Stream<'static>, CommandError> {
    let key = ElementKey::State.key_in(id);
    Elements::of_stream(cx, id).read(&key, Stream::of_state)?.flatten().ok_or(MALFORMED)
}

/// Corrects the cached last piece after a write, which may have split that piece.
fn follow_split(
    elements: &mut Elements<'_, '_, '_>,
    written: &[LoadedElement<'_>],
) -> CommandResult {
    let last = written.iter().rev().find_map(|(suffix, _)| match ElementKey::parse(suffix) {
        Some(ElementKey::Block(first_id)) => Some(first_id),
        _ => None,
    });
    match last.zip(cached_last(elements)) {
        Some((last, cached)) if last > cached => cache_last(elements, last),
        _ => Ok(()),
    }
}

impl OpenStream {
    pub(super) fn of_found(
        cx: &mut Context<'_, '_>,
        found: Found<Stored<Stream<'static>>>,
    ) -> Result<Option<OpenStream>, CommandError> {
        let found = match found {
            Found::Missing => return Ok(None),
            Found::Small(Stored { value, expires_at }) => {
                OpenStream { value, expires_at, ..OpenStream::default() }
            }
            Found::Large(root) => OpenStream::of_state(root, read_state(cx, root.id)?),
        };
        Ok(Some(found.for_change(cx)))
    }

    /// A large stream with its [state](read_state), only for reading.
    pub(super) fn of_state(root: Root, value: Stream<'static>) -> OpenStream {
        let Root { id, expires_at, .. } = root;
        let large = Some(Large { id, loaded: BTreeMap::new(), added: BTreeSet::new() });
        OpenStream { value, expires_at, large, ..OpenStream::default() }
    }

    /// Remembers a stored stream as it is, so that it can be changed and saved.
    pub(super) fn for_change(mut self, cx: &Context<'_, '_>) -> OpenStream {
        self.exists = true;
        if let Some(large) = &mut self.large {
            large.loaded.insert(ElementKey::State.suffix(), self.value.state());
        }
        if changes::are_wanted(cx) {
            self.unchanged = Some(Box::new(Loaded { stream: self.value.clone(), trimming: None }));
        }
        self
    }

    /// Whether each element of the stream is a record.
    pub(super) fn is_large(&self) -> bool {
        self.large.is_some()
    }

    pub(super) fn id(&self) -> Option<CollectionId> {
        self.large.as_ref().map(|large| large.id)
    }

    /// Loads an element, if it exists.
    pub(super) fn load_element(
        &mut self,
        cx: &mut Context<'_, '_>,
        key: ElementKey<'_>,
    ) -> CommandResult {
        let Some(Large { id, loaded, .. }) = &self.large else { return Ok(()) };
        let suffix = key.suffix();
        if loaded.contains_key(&suffix) {
            return Ok(());
        }
        match Elements::of_stream(cx, *id).get(Part::Stream, &suffix)? {
            Some(value) => self.insert_value(suffix, value),
            None => Ok(()),
        }
    }

    /// Adds an element that was read. Ignores it if it was loaded before, as the command may have
    /// changed it.
    pub(super) fn insert(&mut self, element: Element) -> CommandResult {
        self.insert_value(element.suffix().to_vec(), element.value)
    }

    /// As [`insert`](OpenStream::insert), with the suffix and the value of the element.
    pub(super) fn insert_value(&mut self, suffix: Vec<u8>, mut value: Vec<u8>) -> CommandResult {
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

    /// As [`insert`](OpenStream::insert), for a piece of a block.
    pub(super) fn insert_piece(&mut self, piece: Block<'_>) {
        let Some(large) = &mut self.large else { return };
        if large.loaded.insert(ElementKey::Block(piece.first_id).suffix(), Vec::new()).is_none() {
            let piece = piece.into_owned();
            if let Some(unchanged) = &mut self.unchanged {
                unchanged.stream.insert_piece(piece.clone());
            }
            self.value.insert_piece(piece);
        }
    }

    /// Moves the loaded groups out. [`Stream::put_groups`] must move them back before the stream is
    /// saved, or more of them is loaded.
    pub fn take_groups(&mut self) -> Result<Groups, CommandError> {
        self.value.take_groups().ok_or(MALFORMED)
    }

    /// A copy of the loaded groups. [`Stream::set_groups`] takes the changed copy back.
    pub fn groups(&self) -> Result<Groups, CommandError> {
        super::decode_groups(&self.value)
    }

    /// Writes what has changed, and publishes the keyspace event. Some changes of groups have none.
    /// If it fails, nothing was written.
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
            if let Some(new) = large.new_elements(&self.value)
                && let difference = large.difference(&new)
            {
                // Only after many removals is the whole stream less than its changes.
                let removals = usize::try_from(-difference.growth(&[Part::Stream])).unwrap_or(0);
                if removals < MANY_REMOVALS
                    || (!large.prefers_remainder(cx, removals)?
                        && cx.selections().has_room_for_difference(key, id, &difference)?)
                {
                    cx.selections().write_difference::<Stream<'static>>(key, id, &difference)?;
                    cx.note_change(key, id, event);
                    return follow_split(&mut Elements::of_stream(cx, id), &new);
                }
            }
            // A name is too long for the key of an element, or the removals need too much space.
            let mut elements = Elements::of_stream(cx, id);
            let mut walk = elements.walk_all();
            while let Some(element) = walk.step(&mut elements)? {
                self.insert(element.to_element())?;
            }
            self.value.join_pieces().ok_or(MALFORMED)?;
        }
        cx.collections().store_even_empty(key, &self.value, self.expires_at, event.as_slice())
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
