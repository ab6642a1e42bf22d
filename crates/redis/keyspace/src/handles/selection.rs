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
//! as `SADD`, use [`ElementsByName`], which avoids building a selection for a single name.

mod named;

use std::ops::Range;

use aryavarth::{EntryRef, UnixMillis};
use aryavarth_types::elements::{
    CompactState, ElementList, MAX_ELEMENT_NAME_LENGTH, decode_name_suffix, encode_name_suffix,
    split_deadline, suffix,
};
use aryavarth_types::sorted_set::SortedSet;
use aryavarth_types::types::{NamedCollection, StoredCollection};

pub use self::named::ElementsByName;
use super::changes::ChangeCommands;
use super::collections::{CollectionLookup, MALFORMED};
use super::difference::{ElementDiff, split_into_elements};
use super::elements::{CollectionRoot, Elements, random};
use super::page::{PageRequest, ScanPaging};
use super::ranked::{LargeSortedSet, RankLookup};
use super::remainder::{self, MIN_REMOVALS_FOR_REWRITE};
use super::write::{DEL, Event};
use crate::Context;
use crate::error::{CommandError, CommandResult};

/// Specifies which elements a command needs loaded. It may receive others as well.
#[derive(Clone, Copy, Debug)]
pub enum ElementSelector<'n> {
    All,
    /// The elements with these names.
    Named(&'n [&'n [u8]]),
    /// The given number of distinct elements, chosen at random.
    Random(usize),
}

/// The loaded subset of a collection, which a command can modify and then save.
#[derive(Debug, Default)]
pub struct PartialCollection<C> {
    pub value: C,
    /// The deadline of the key.
    pub expires_at: Option<UnixMillis>,
    /// The original state of the selected elements, or `None` if the collection is small or
    /// missing.
    large: Option<OriginalElements>,
}

/// The selected elements of a large collection before the command changes them.
#[derive(Debug)]
struct OriginalElements {
    root: CollectionRoot,
    elements: ElementList,
}

impl OriginalElements {
    /// Returns the names of the selected elements.
    fn names<C: NamedCollection>(&self) -> Vec<&[u8]> {
        let main = self.elements.iter().filter(|((part, _), _)| [C::MAIN, C::LAST].contains(part));
        main.map(|((_, suffix), _)| decode_name_suffix(suffix)).collect()
    }
}

impl<C: NamedCollection> PartialCollection<C> {
    /// Wraps elements loaded from a large collection, remembering their original state.
    fn of_large(root: CollectionRoot, value: C) -> Result<PartialCollection<C>, CommandError> {
        let elements = split_into_elements(&value).ok_or(MALFORMED)?;
        let large = Some(OriginalElements { root, elements });
        Ok(PartialCollection { value, expires_at: root.expires_at, large })
    }

    /// Returns whether the collection's key does not exist.
    pub fn is_missing(&self) -> bool {
        self.large.is_none() && self.value.is_empty()
    }

    /// Returns the length of a single value that would take as much room in a batch as the pending
    /// changes.
    pub fn pending_write_bytes(&self) -> usize {
        if let Some(before) = &self.large
            && let Some(new) = split_into_elements(&self.value)
        {
            return ElementDiff::between(before.elements.iter(), new.iter())
                .estimated_write_bytes();
        }
        let mut bytes = Vec::new();
        self.value.encode(&mut bytes);
        bytes.len()
    }
}

/// Reads the elements that a command needs, and writes those that it has changed.
///
/// Reads fail with `WRONGTYPE` if the key has a value of another type, or if the store cannot be
/// read. Writes fail as [`Context::put`] does.
pub(crate) struct PartialCollections<'h, 'c, 's> {
    pub(super) cx: &'h mut Context<'c, 's>,
}

impl PartialCollections<'_, '_, '_> {
    /// Loads the needed elements of a large collection.
    pub(in crate::handles) fn load_needed<C: NamedCollection>(
        &mut self,
        root: CollectionRoot,
        needed: ElementSelector<'_>,
    ) -> Result<C, CommandError> {
        let mut elements = Elements::open::<C>(self.cx, root.id);
        match needed {
            ElementSelector::All => self.cx.collections().load_all(root),
            ElementSelector::Random(count) if count as u64 >= elements.len()? => {
                self.cx.collections().load_all(root)
            }
            ElementSelector::Named(names) => {
                let possible = names.iter().filter(|name| name.len() <= MAX_ELEMENT_NAME_LENGTH);
                elements.load_by_suffixes(possible.map(|name| encode_name_suffix(name)))
            }
            ElementSelector::Random(count) => {
                C::gather(&mut random::sample(&mut elements, count)?.into_iter()).ok_or(MALFORMED)
            }
        }
    }

    /// Loads the needed elements of the collection at `key`. The selection is empty if the key does
    /// not exist.
    pub(in crate::handles) fn select<C: NamedCollection>(
        &mut self,
        key: &[u8],
        needed: ElementSelector<'_>,
    ) -> Result<PartialCollection<C>, CommandError> {
        match self.cx.collections().find_decoded::<C>(key)? {
            CollectionLookup::Missing => Ok(PartialCollection::default()),
            CollectionLookup::Small(StoredCollection { value, expires_at }) => {
                Ok(PartialCollection { value, expires_at, large: None })
            }
            CollectionLookup::Large(root) => {
                PartialCollection::of_large(root, self.load_needed(root, needed)?)
            }
        }
    }

    /// Like [`select`](PartialCollections::select), but for read-only commands.
    pub(in crate::handles) fn read_selection<C: NamedCollection>(
        &mut self,
        key: &[u8],
        needed: ElementSelector<'_>,
    ) -> Result<C, CommandError> {
        match self.cx.collections().find_decoded::<C>(key)? {
            CollectionLookup::Missing => Ok(C::default()),
            CollectionLookup::Small(stored) => Ok(stored.value),
            CollectionLookup::Large(root) => self.load_needed(root, needed),
        }
    }

    /// Calls `take` with the content of the element `name`, or with `None` if it does not exist
    /// (see [`NamedCollection::find_packed`]). If `take` is called twice, its last result is
    /// returned.
    pub(in crate::handles) fn with_element<C: NamedCollection, R>(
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
            CollectionLookup::Small(taken) => return Ok(taken),
            CollectionLookup::Large(root) if name.len() <= MAX_ELEMENT_NAME_LENGTH => root,
            CollectionLookup::Large(_) | CollectionLookup::Missing => return Ok(take(None)),
        };
        let mut elements = Elements::open::<C>(self.cx, root.id);
        let key = root.id.named_element_key(C::MAIN, name);
        if let Some(taken) = elements.read(&key, |content| take(Some(content)))? {
            return Ok(taken);
        }
        let Some(field) = elements.expiring_field(suffix(&key))? else { return Ok(take(None)) };
        let (deadline, content) = split_deadline(&field.value).ok_or(MALFORMED)?;
        Ok(take(Some(content).filter(|_| deadline > now)))
    }

    /// Calls `take` with the needed elements in packed form, or returns `None` if `key` does not
    /// exist. If `take` is called twice, its last result is returned.
    pub(in crate::handles) fn with_packed_selection<C: NamedCollection, R>(
        &mut self,
        key: &[u8],
        needed: ElementSelector<'_>,
        mut take: impl FnMut(&[u8]) -> R,
    ) -> Result<Option<R>, CommandError> {
        match self.cx.collections().find_collection(key, C::TYPE, |entry| take(entry.value))? {
            CollectionLookup::Missing => Ok(None),
            CollectionLookup::Small(taken) => Ok(Some(taken)),
            CollectionLookup::Large(root) => {
                let mut bytes = Vec::new();
                self.load_needed::<C>(root, needed)?.encode(&mut bytes);
                Ok(Some(take(&bytes)))
            }
        }
    }

    /// Calls `take` with the packed elements for one page of `HSCAN`, `SSCAN` or `ZSCAN`. Only the
    /// elements that the page needs are loaded from a large collection.
    pub(in crate::handles) fn with_packed_scan_page<C: NamedCollection, R>(
        &mut self,
        key: &[u8],
        request: PageRequest,
        mut take: impl FnMut(&[u8], ScanPaging) -> R,
    ) -> Result<Option<R>, CommandError> {
        let whole = |entry: EntryRef<'_>| take(entry.value, ScanPaging::Whole);
        match self.cx.collections().find_collection(key, C::TYPE, whole)? {
            CollectionLookup::Missing => Ok(None),
            CollectionLookup::Small(taken) => Ok(Some(taken)),
            CollectionLookup::Large(root) if root.compact.is_some() => Ok(Some(take(
                &self.cx.collections().packed_by_root(root)?.bytes,
                ScanPaging::Whole,
            ))),
            CollectionLookup::Large(CollectionRoot { id, .. }) => {
                let found = Elements::open::<C>(self.cx, id).scan_page(request)?;
                let found = C::gather(&mut found.into_iter()).ok_or(MALFORMED)?;
                let mut bytes = Vec::new();
                found.encode(&mut bytes);
                Ok(Some(take(&bytes, ScanPaging::Pages)))
            }
        }
    }

    /// Loads the members of a sorted set in the rank range that the closure computes. Also returns
    /// their index range within the selection.
    pub(in crate::handles) fn select_rank_range(
        &mut self,
        key: &[u8],
        places: impl FnOnce(&mut dyn RankLookup) -> Result<Range<usize>, CommandError>,
    ) -> Result<(PartialCollection<SortedSet>, Range<usize>), CommandError> {
        let (found, places) = self.find_rank_range(key, places)?;
        self.load_rank_range(found, places)
    }

    /// Looks up a sorted set and computes a rank range, without loading the members of a large set.
    /// This is the first half of [`select_rank_range`](PartialCollections::select_rank_range).
    pub(in crate::handles) fn find_rank_range(
        &mut self,
        key: &[u8],
        places: impl FnOnce(&mut dyn RankLookup) -> Result<Range<usize>, CommandError>,
    ) -> Result<(CollectionLookup<StoredCollection<SortedSet>>, Range<usize>), CommandError> {
        let mut found = self.cx.collections().find_decoded::<SortedSet>(key)?;
        let places = match &mut found {
            CollectionLookup::Missing => places(&mut SortedSet::default()),
            CollectionLookup::Small(stored) => places(&mut stored.value),
            CollectionLookup::Large(root) => places(&mut LargeSortedSet::open(self.cx, *root)),
        };
        Ok((found, places?))
    }

    /// Loads a rank range from a sorted set that has already been looked up. Also returns the
    /// range's indexes within the selection.
    pub(in crate::handles) fn load_rank_range(
        &mut self,
        found: CollectionLookup<StoredCollection<SortedSet>>,
        places: Range<usize>,
    ) -> Result<(PartialCollection<SortedSet>, Range<usize>), CommandError> {
        Ok(match found {
            CollectionLookup::Missing => (PartialCollection::default(), places),
            CollectionLookup::Small(StoredCollection { value, expires_at }) => {
                (PartialCollection { value, expires_at, large: None }, places)
            }
            CollectionLookup::Large(root) => {
                let value =
                    LargeSortedSet::open(self.cx, root).members_in_rank_range(places.clone())?;
                (PartialCollection::of_large(root, value)?, 0..places.len())
            }
        })
    }

    /// Writes a modified selection, replicates it as `change`, and publishes `event`. If the
    /// collection becomes empty, the key is removed and `del` is published as well.
    pub(in crate::handles) fn save<C: NamedCollection>(
        &mut self,
        key: &[u8],
        selection: &PartialCollection<C>,
        change: ChangeCommands,
        event: Event,
    ) -> CommandResult {
        change.record_writes(self.cx, |cx| {
            cx.partial_collections().write_selection(key, selection, event)
        })
    }

    fn write_selection<C: NamedCollection>(
        &mut self,
        key: &[u8],
        selection: &PartialCollection<C>,
        event: Event,
    ) -> CommandResult {
        let PartialCollection { value, expires_at, large } = selection;
        let Some(before) = large else {
            return self.cx.collections().store(key, value, *expires_at, event);
        };
        let root = before.root;
        let old = &before.elements;
        let id = root.id;
        let rewrite = |cx: &mut Context<'_, '_>| {
            let mut whole: C = cx.collections().load_all(root)?;
            whole.replace(&before.names::<C>(), value);
            cx.collections().store(key, &whole, *expires_at, event)
        };
        let Some(new) = split_into_elements(value) else {
            // The collection must now be stored as a single record, for example because a name is
            // too long.
            return rewrite(self.cx);
        };
        let difference = ElementDiff::between_lists(old, &new);
        if new.is_empty() && old.len() > MIN_REMOVALS_FOR_REWRITE {
            let selected = before.names::<C>().len() as u64;
            if selected == Elements::open::<C>(self.cx, id).stored_len()? {
                // Remove only the key, and leave its elements to the background sweep.
                self.cx.remove_with_events(key, &[event, DEL]);
                return Ok(());
            }
        }
        if !self.can_save(key, root, &difference)?
            || self.should_rewrite_remainder::<C>(before, &difference)?
        {
            return rewrite(self.cx);
        }
        self.save_difference::<C>(key, root, difference, event)
    }

    /// Returns whether to rewrite the remaining elements instead of writing tombstones for the
    /// removals in `difference`. This is done if disk space is low and the rewrite is smaller.
    fn should_rewrite_remainder<C: NamedCollection>(
        &mut self,
        OriginalElements { root, elements }: &OriginalElements,
        difference: &ElementDiff<'_>,
    ) -> Result<bool, CommandError> {
        if elements.len() < MIN_REMOVALS_FOR_REWRITE {
            return Ok(false);
        }
        let removed = usize::try_from(-difference.element_count_delta(&[C::MAIN])).unwrap_or(0);
        if removed < MIN_REMOVALS_FOR_REWRITE || !remainder::is_disk_space_low(self.cx.data()) {
            return Ok(false);
        }
        let length = Elements::open::<C>(self.cx, root.id).stored_len()? as usize;
        let bytes: usize = elements.iter().map(|((_, suffix), it)| suffix.len() + it.len()).sum();
        Ok(remainder::is_rewrite_cheaper_than_delete(
            length.saturating_sub(removed),
            removed,
            bytes / elements.len(),
        ))
    }

    /// Returns whether `difference` can be written incrementally, instead of rewriting the whole
    /// collection.
    fn can_save(
        &mut self,
        key: &[u8],
        root: CollectionRoot,
        difference: &ElementDiff<'_>,
    ) -> Result<bool, CommandError> {
        Ok(!root.compact.is_some_and(CompactState::needs_renumbering)
            && self.has_room_for_difference(key, root.id, difference)?)
    }

    /// Writes the changed elements, updates the collection's metadata if necessary, and publishes
    /// `event`.
    fn save_difference<C: NamedCollection>(
        &mut self,
        key: &[u8],
        root: CollectionRoot,
        mut difference: ElementDiff<'_>,
        event: Event,
    ) -> CommandResult {
        let compact =
            self.cx.collections().next_compact_encoding_state::<C>(root, &mut difference)?;
        self.write_difference::<C>(key, root.id, &difference)?;
        let mut elements = Elements::open::<C>(self.cx, root.id);
        let has_lasting = difference.upserts().any(|((part, _), _)| part == C::MAIN);
        if !has_lasting && elements.is_empty()? {
            return self.cx.collections().finish_update::<C>(key, root.id, event);
        }
        let changed = CollectionRoot {
            end: if has_lasting { None } else { elements.latest_expiry()? },
            compact,
            ..root
        };
        if changed == root {
            self.cx.publish_element_change(key, root.id, event);
        } else {
            self.cx.replace_root(key, C::TYPE, changed, event);
        }
        Ok(())
    }
}
