//! Loads only the elements of a collection that a command needs, and writes back those that it
//! changed.
//!
//! ```text
//!  HSET key a 1 b 2
//!    small collection   all fields          ─▶ change ─▶ one record
//!    large collection   fields a and b      ─▶ change ─▶ the blocks of the fields that differ
//! ```
//!
//! The loaded subset, called a selection, behaves like an ordinary in-memory collection, so one
//! implementation of a command serves both small and large values. The most frequent commands, such
//! as `SADD`, use [`NamedElements`], which avoids building a selection for a single name.

mod named;

use std::ops::Range;

use aryavarth::{EntryRef, UnixMillis};
use aryavarth_types::elements::{
    Compact, ElementList, MAX_NAME, name, name_suffix, split_deadline, suffix,
};
use aryavarth_types::sorted_set::SortedSet;
use aryavarth_types::types::{Named, Stored};

pub use self::named::NamedElements;
use super::changes::Change;
use super::collections::{Found, MALFORMED};
use super::difference::{Difference, scatter};
use super::elements::{Elements, Root, random};
use super::page::{Extent, PageRequest};
use super::ranked::{LargeSortedSet, Ranked};
use super::remainder::{self, MANY_REMOVALS};
use super::write::{DEL, Event};
use crate::Context;
use crate::error::{CommandError, CommandResult};

/// Specifies which elements a command needs loaded. It may receive others as well.
#[derive(Clone, Copy, Debug)]
pub enum Needed<'n> {
    All,
    /// The elements with these names.
    Named(&'n [&'n [u8]]),
    /// The given number of distinct elements, chosen at random.
    Random(usize),
}

/// The loaded subset of a collection, which a command can modify and then save.
#[derive(Debug, Default)]
pub struct Selection<C> {
    pub value: C,
    /// The deadline of the key.
    pub expires_at: Option<UnixMillis>,
    /// The original state of the selected elements, or `None` if the collection is small or
    /// missing.
    large: Option<Before>,
}

/// The selected elements of a large collection before the command changes them.
#[derive(Debug)]
struct Before {
    root: Root,
    elements: ElementList,
}

impl Before {
    /// Returns the names of the selected elements.
    fn names<C: Named>(&self) -> Vec<&[u8]> {
        let main = self.elements.iter().filter(|((part, _), _)| [C::MAIN, C::LAST].contains(part));
        main.map(|((_, suffix), _)| name(suffix)).collect()
    }
}

impl<C: Named> Selection<C> {
    /// Wraps elements loaded from a large collection, remembering their original state.
    fn of_large(root: Root, value: C) -> Result<Selection<C>, CommandError> {
        let elements = scatter(&value).ok_or(MALFORMED)?;
        let large = Some(Before { root, elements });
        Ok(Selection { value, expires_at: root.expires_at, large })
    }

    /// Returns whether the collection's key does not exist.
    pub fn is_missing(&self) -> bool {
        self.large.is_none() && self.value.is_empty()
    }

    /// Returns the length of a single value that would take as much room in a batch as the pending
    /// changes.
    pub fn written_length(&self) -> usize {
        if let Some(before) = &self.large
            && let Some(new) = scatter(&self.value)
        {
            return Difference::between(before.elements.iter(), new.iter()).length();
        }
        let mut bytes = Vec::new();
        self.value.encode(&mut bytes);
        bytes.len()
    }
}

/// Reads the elements that a command needs, and writes those that it has changed.
///
/// Reads fail with `WRONGTYPE` if the key has a value of another type, or if the store cannot be read.
/// Writes fail as [`Context::put`] does.
pub(crate) struct Selections<'h, 'c, 's> {
    pub(super) cx: &'h mut Context<'c, 's>,
}

impl Selections<'_, '_, '_> {
    /// Loads the needed elements of a large collection.
    pub(in crate::handles) fn gather<C: Named>(
        &mut self,
        root: Root,
        needed: Needed<'_>,
    ) -> Result<C, CommandError> {
        let mut elements = Elements::of::<C>(self.cx, root.id);
        match needed {
            Needed::All => self.cx.collections().gather(root),
            Needed::Random(count) if count as u64 >= elements.len()? => {
                self.cx.collections().gather(root)
            }
            Needed::Named(names) => {
                let possible = names.iter().filter(|name| name.len() <= MAX_NAME);
                elements.with_suffixes(possible.map(|name| name_suffix(name)))
            }
            Needed::Random(count) => {
                C::gather(&mut random::sample(&mut elements, count)?.into_iter()).ok_or(MALFORMED)
            }
        }
    }

    /// Loads the needed elements of the collection at `key`. The selection is empty if the key does
    /// not exist.
    pub(in crate::handles) fn select<C: Named>(
        &mut self,
        key: &[u8],
        needed: Needed<'_>,
    ) -> Result<Selection<C>, CommandError> {
        match self.cx.collections().find_decoded::<C>(key)? {
            Found::Missing => Ok(Selection::default()),
            Found::Small(Stored { value, expires_at }) => {
                Ok(Selection { value, expires_at, large: None })
            }
            Found::Large(root) => Selection::of_large(root, self.gather(root, needed)?),
        }
    }

    /// Like [`select`](Selections::select), but for read-only commands.
    pub(in crate::handles) fn read_selection<C: Named>(
        &mut self,
        key: &[u8],
        needed: Needed<'_>,
    ) -> Result<C, CommandError> {
        match self.cx.collections().find_decoded::<C>(key)? {
            Found::Missing => Ok(C::default()),
            Found::Small(stored) => Ok(stored.value),
            Found::Large(root) => self.gather(root, needed),
        }
    }

    /// Calls `take` with the content of the element `name`, or with `None` if it does not exist
    /// (see [`Named::find_packed`]). If `take` is called twice, its last result is returned.
    pub(in crate::handles) fn named_element<C: Named, R>(
        &mut self,
        key: &[u8],
        name: &[u8],
        mut take: impl FnMut(Option<&[u8]>) -> R,
    ) -> Result<R, CommandError> {
        let now = self.cx.now();
        let found = self.cx.collections().find_collection(key, C::TYPE, |entry| {
            C::find_packed(entry.value, name, now, &mut take)
        })?;
        let root = match found {
            Found::Small(taken) => return Ok(taken),
            Found::Large(root) if name.len() <= MAX_NAME => root,
            Found::Large(_) | Found::Missing => return Ok(take(None)),
        };
        let mut elements = Elements::of::<C>(self.cx, root.id);
        let key = root.id.named_key(C::MAIN, name);
        if let Some(taken) = elements.read(&key, |content| take(Some(content)))? {
            return Ok(taken);
        }
        let Some(field) = elements.expiring_field(suffix(&key))? else { return Ok(take(None)) };
        let (deadline, content) = split_deadline(&field.value).ok_or(MALFORMED)?;
        Ok(take(Some(content).filter(|_| deadline > now)))
    }

    /// Calls `take` with the needed elements in packed form, or returns `None` if `key` does not
    /// exist. If `take` is called twice, its last result is returned.
    pub(in crate::handles) fn packed_selection<C: Named, R>(
        &mut self,
        key: &[u8],
        needed: Needed<'_>,
        mut take: impl FnMut(&[u8]) -> R,
    ) -> Result<Option<R>, CommandError> {
        match self.cx.collections().find_collection(key, C::TYPE, |entry| take(entry.value))? {
            Found::Missing => Ok(None),
            Found::Small(taken) => Ok(Some(taken)),
            Found::Large(root) => {
                let mut bytes = Vec::new();
                self.gather::<C>(root, needed)?.encode(&mut bytes);
                Ok(Some(take(&bytes)))
            }
        }
    }

    /// Calls `take` with the packed elements for one page of `HSCAN`, `SSCAN` or `ZSCAN`. Only the
    /// elements that the page needs are loaded from a large collection.
    pub(in crate::handles) fn packed_page<C: Named, R>(
        &mut self,
        key: &[u8],
        request: PageRequest,
        mut take: impl FnMut(&[u8], Extent) -> R,
    ) -> Result<Option<R>, CommandError> {
        let whole = |entry: EntryRef<'_>| take(entry.value, Extent::Whole);
        match self.cx.collections().find_collection(key, C::TYPE, whole)? {
            Found::Missing => Ok(None),
            Found::Small(taken) => Ok(Some(taken)),
            Found::Large(root) if root.compact.is_some() => {
                Ok(Some(take(&self.cx.collections().packed_by_root(root)?.bytes, Extent::Whole)))
            }
            Found::Large(Root { id, .. }) => {
                let found = Elements::of::<C>(self.cx, id).page(request)?;
                let found = C::gather(&mut found.into_iter()).ok_or(MALFORMED)?;
                let mut bytes = Vec::new();
                found.encode(&mut bytes);
                Ok(Some(take(&bytes, Extent::Pages)))
            }
        }
    }

    /// Loads the members of a sorted set in the rank range that the closure computes. Also returns
    /// their index range within the selection.
    pub(in crate::handles) fn select_places(
        &mut self,
        key: &[u8],
        places: impl FnOnce(&mut dyn Ranked) -> Result<Range<usize>, CommandError>,
    ) -> Result<(Selection<SortedSet>, Range<usize>), CommandError> {
        let (found, places) = self.find_places(key, places)?;
        self.select_found(found, places)
    }

    /// Looks up a sorted set and computes a rank range, without loading the members of a large set.
    /// This is the first half of [`select_places`](Selections::select_places).
    pub(in crate::handles) fn find_places(
        &mut self,
        key: &[u8],
        places: impl FnOnce(&mut dyn Ranked) -> Result<Range<usize>, CommandError>,
    ) -> Result<(Found<Stored<SortedSet>>, Range<usize>), CommandError> {
        let mut found = self.cx.collections().find_decoded::<SortedSet>(key)?;
        let places = match &mut found {
            Found::Missing => places(&mut SortedSet::default()),
            Found::Small(stored) => places(&mut stored.value),
            Found::Large(root) => places(&mut LargeSortedSet::of(self.cx, *root)),
        };
        Ok((found, places?))
    }

    /// Loads a rank range from a sorted set that has already been looked up. Also returns the
    /// range's indexes within the selection.
    pub(in crate::handles) fn select_found(
        &mut self,
        found: Found<Stored<SortedSet>>,
        places: Range<usize>,
    ) -> Result<(Selection<SortedSet>, Range<usize>), CommandError> {
        Ok(match found {
            Found::Missing => (Selection::default(), places),
            Found::Small(Stored { value, expires_at }) => {
                (Selection { value, expires_at, large: None }, places)
            }
            Found::Large(root) => {
                let value = LargeSortedSet::of(self.cx, root).members_at(places.clone())?;
                (Selection::of_large(root, value)?, 0..places.len())
            }
        })
    }

    /// Writes a modified selection, replicates it as `change`, and publishes `event`. If the
    /// collection becomes empty, the key is removed and `del` is published as well.
    pub(in crate::handles) fn save<C: Named>(
        &mut self,
        key: &[u8],
        selection: &Selection<C>,
        change: Change,
        event: Event,
    ) -> CommandResult {
        change.write(self.cx, |cx| cx.selections().write_selection(key, selection, event))
    }

    fn write_selection<C: Named>(
        &mut self,
        key: &[u8],
        selection: &Selection<C>,
        event: Event,
    ) -> CommandResult {
        let Selection { value, expires_at, large } = selection;
        let Some(before) = large else {
            return self.cx.collections().store(key, value, *expires_at, event);
        };
        let root = before.root;
        let old = &before.elements;
        let id = root.id;
        let rewrite = |cx: &mut Context<'_, '_>| {
            let mut whole: C = cx.collections().gather(root)?;
            whole.replace(&before.names::<C>(), value);
            cx.collections().store(key, &whole, *expires_at, event)
        };
        let Some(new) = scatter(value) else {
            // The collection must now be stored as a single record, for example because a name is
            // too long.
            return rewrite(self.cx);
        };
        let difference = Difference::of_lists(old, &new);
        if new.is_empty() && old.len() > MANY_REMOVALS {
            let selected = before.names::<C>().len() as u64;
            if selected == Elements::of::<C>(self.cx, id).stored_len()? {
                // Remove only the key, and leave its elements to the background sweep.
                self.cx.remove_noting(key, &[event, DEL]);
                return Ok(());
            }
        }
        if !self.can_save(key, root, &difference)?
            || self.prefers_remainder::<C>(before, &difference)?
        {
            return rewrite(self.cx);
        }
        self.save_difference::<C>(key, root, difference, event)
    }

    /// Returns whether disk space is low and rewriting the remaining elements takes less of it than
    /// writing the many removals in `difference`.
    fn prefers_remainder<C: Named>(
        &mut self,
        Before { root, elements }: &Before,
        difference: &Difference<'_>,
    ) -> Result<bool, CommandError> {
        if elements.len() < MANY_REMOVALS {
            return Ok(false);
        }
        let removed = usize::try_from(-difference.growth(&[C::MAIN])).unwrap_or(0);
        if removed < MANY_REMOVALS || !remainder::is_space_short(self.cx.data()) {
            return Ok(false);
        }
        let length = Elements::of::<C>(self.cx, root.id).stored_len()? as usize;
        let bytes: usize = elements.iter().map(|((_, suffix), it)| suffix.len() + it.len()).sum();
        Ok(remainder::is_smaller(length.saturating_sub(removed), removed, bytes / elements.len()))
    }

    /// Returns whether `difference` can be written incrementally, instead of rewriting the whole
    /// collection.
    fn can_save(
        &mut self,
        key: &[u8],
        root: Root,
        difference: &Difference<'_>,
    ) -> Result<bool, CommandError> {
        Ok(!root.compact.is_some_and(Compact::lacks_arrivals)
            && self.has_room_for_difference(key, root.id, difference)?)
    }

    /// Writes the changed elements, updates the root record if necessary, and publishes `event`.
    fn save_difference<C: Named>(
        &mut self,
        key: &[u8],
        root: Root,
        mut difference: Difference<'_>,
        event: Event,
    ) -> CommandResult {
        let compact = self.cx.collections().compact_after::<C>(root, &mut difference)?;
        self.write_difference::<C>(key, root.id, &difference)?;
        let mut elements = Elements::of::<C>(self.cx, root.id);
        let has_lasting = difference.set().any(|((part, _), _)| part == C::MAIN);
        if !has_lasting && elements.is_empty()? {
            return self.cx.collections().changed::<C>(key, root.id, event);
        }
        let changed =
            Root { end: if has_lasting { None } else { elements.end()? }, compact, ..root };
        if changed == root {
            self.cx.note_change(key, root.id, event);
        } else {
            self.cx.replace_root(key, C::TYPE, changed, event);
        }
        Ok(())
    }
}
