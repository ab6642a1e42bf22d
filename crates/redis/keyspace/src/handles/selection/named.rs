//! Modifies the elements that a command specifies by name.
//!
//! ```text
//!  SADD key a        large set    the member a            without a selection
//!  SADD key a b      large set    a set with a and b      a selection
//!  SADD key …        small set    the whole set           a selection
//! ```
//!
//! Most commands name only one element. Building an in-memory collection for it and comparing that
//! afterwards would cost more than the lookup itself, so this case has a fast path.

use aryavarth::UnixMillis;
use aryavarth_types::elements::{
    CollectionPart, Element, MAX_ELEMENT_NAME_LENGTH, decode_name_suffix, pack_score, suffix,
    unpack_score,
};
use aryavarth_types::hash::Hash;
use aryavarth_types::set::Set;
use aryavarth_types::sorted_set::{NotANumber, ScoreChangeCounts, SortedSet, ZaddCondition};
use aryavarth_types::types::{NamedCollection, StoredCollection};

use super::{ElementSelector, PartialCollection, PartialCollections};
use crate::error::{CommandError, CommandResult};
use crate::handles::changes::ChangeCommands;
use crate::handles::collections::{CollectionLookup, MALFORMED};
use crate::handles::difference::ElementDiff;
use crate::handles::elements::{CollectionRoot, Elements};
use crate::handles::write::Event;

/// The elements loaded by [`select_named`](PartialCollections::select_named). Methods must be called only
/// with names that were selected.
pub enum ElementsByName<C: NamedCollection> {
    /// The fast path for a single element of a large collection. It is used only if the element had
    /// no expiration time before the command.
    One(SingleElement<C::Content>),
    /// The general case, in which the elements are loaded into an in-memory collection.
    Selected(PartialCollection<C>),
}

/// An element of a large collection, which may be missing.
pub struct SingleElement<V> {
    root: CollectionRoot,
    /// The element's storage key in the collection's main part.
    key: Vec<u8>,
    /// The element's content before the command, or `None` if it did not exist.
    old: Option<V>,
    /// The element's new content, or `None` if it was removed. Valid only if `is_changed` is set.
    new: Option<V>,
    is_changed: bool,
    /// The expiration time that the command has set, if the element is a hash field.
    deadline: Option<UnixMillis>,
}

impl<V: AsRef<[u8]>> SingleElement<V> {
    /// Converts this single-element change into an equivalent selection, ignoring the deadline.
    fn to_selection<C: NamedCollection>(&self) -> Result<PartialCollection<C>, CommandError> {
        let gather = |content: Option<&V>| {
            let content = content.map(|content| content.as_ref().to_vec());
            let element = content.map(|value| Element { key: self.key.clone(), value });
            C::gather(&mut element.into_iter()).ok_or(MALFORMED)
        };
        let before = PartialCollection::of_large(self.root, gather(self.old.as_ref())?)?;
        Ok(PartialCollection { value: gather(self.content())?, ..before })
    }

    /// Returns the element's current content, or `None` if it does not exist.
    fn content(&self) -> Option<&V> {
        if self.is_changed { self.new.as_ref() } else { self.old.as_ref() }
    }

    /// Sets the content, or removes the element. Returns whether the element existed.
    fn replace(&mut self, content: Option<V>) -> bool {
        let existed = self.content().is_some();
        (self.new, self.is_changed) = (content, true);
        existed
    }
}

impl<C: NamedCollection> ElementsByName<C> {
    /// Removes the named elements, and returns how many of them existed.
    pub fn remove<'n>(&mut self, names: impl Iterator<Item = &'n [u8]>) -> usize {
        match self {
            ElementsByName::One(element) => names.filter(|_| element.replace(None)).count(),
            ElementsByName::Selected(elements) => {
                let names: Vec<&[u8]> = names.collect();
                elements.value.remove_named(&names)
            }
        }
    }
}

impl ElementsByName<Set> {
    /// Adds `member` to the set, and returns whether it is new.
    pub fn add(&mut self, member: &[u8]) -> bool {
        match self {
            ElementsByName::One(element) => !element.replace(Some([])),
            ElementsByName::Selected(members) => members.value.add(member),
        }
    }
}

impl ElementsByName<Hash> {
    /// Returns the value and expiration time of a field.
    pub fn get(&mut self, name: &[u8]) -> Option<(&[u8], Option<UnixMillis>)> {
        match self {
            ElementsByName::One(field) => field.content().map(|value| (&value[..], field.deadline)),
            ElementsByName::Selected(fields) => {
                fields.value.get(name).map(|field| (field.value, field.deadline))
            }
        }
    }

    /// Sets a field's value and deadline, where `None` means that it never expires. Returns whether
    /// the field is new.
    pub fn set(&mut self, name: &[u8], value: &[u8], deadline: Option<UnixMillis>) -> bool {
        match self {
            ElementsByName::One(field) => {
                field.deadline = deadline;
                !field.replace(Some(value.to_vec()))
            }
            ElementsByName::Selected(fields) => fields.value.set(name, value, deadline),
        }
    }

    /// Changes the deadline of a field, if there is such a field.
    pub fn set_deadline(&mut self, name: &[u8], deadline: Option<UnixMillis>) {
        match self {
            ElementsByName::One(field) => field.deadline = deadline,
            ElementsByName::Selected(fields) => fields.value.set_deadline(name, deadline),
        }
    }

    /// Converts `One` into `Selected` if the field has been given a deadline, because expiring
    /// fields are stored in different records.
    #[inline]
    pub(in crate::handles) fn convert_to_selection_if_expiring(&mut self) -> CommandResult {
        if let ElementsByName::One(field) = self
            && field.deadline.is_some()
        {
            let mut fields = field.to_selection::<Hash>()?;
            fields.value.set_deadline(decode_name_suffix(suffix(&field.key)), field.deadline);
            *self = ElementsByName::Selected(fields);
        }
        Ok(())
    }

    pub(in crate::handles) fn key_deadline(&self) -> Option<UnixMillis> {
        match self {
            ElementsByName::One(field) => field.root.expires_at,
            ElementsByName::Selected(fields) => fields.expires_at,
        }
    }

    /// Returns the names of the fields that [`remove_expired`](ElementsByName::remove_expired) would
    /// remove.
    pub(in crate::handles) fn expired_field_names(&self, now: UnixMillis) -> Vec<Vec<u8>> {
        let ElementsByName::Selected(fields) = self else { return Vec::new() };
        let expired = fields.value.fields().filter(|it| it.deadline.is_some_and(|at| at <= now));
        expired.map(|field| field.name.to_vec()).collect()
    }

    pub(in crate::handles) fn remove_expired(&mut self, now: UnixMillis) {
        if let ElementsByName::Selected(fields) = self {
            fields.value.remove_expired(now);
        }
    }
}

impl ElementsByName<SortedSet> {
    /// Returns each of `members` that exists, together with its score.
    pub fn scores<'m>(&self, members: &[&'m [u8]]) -> Vec<(&'m [u8], f64)> {
        match self {
            ElementsByName::One(element) => {
                let score = element.content().map(|score| unpack_score(*score));
                members.iter().copied().zip(score).collect()
            }
            ElementsByName::Selected(PartialCollection { value, .. }) => {
                let places = members.iter().zip(value.find_ranks(members));
                places.filter_map(|(name, place)| Some((*name, value.score_at(place?)))).collect()
            }
        }
    }

    /// Adds members or updates their scores, like [`SortedSet::add`].
    pub fn add(&mut self, pairs: &[(&[u8], f64)], condition: ZaddCondition) -> ScoreChangeCounts {
        let member = match self {
            ElementsByName::One(member) => member,
            ElementsByName::Selected(members) => return members.value.add(pairs, condition),
        };
        let mut changes = ScoreChangeCounts::default();
        for (_, score) in pairs {
            let old = member.content().map(|score| unpack_score(*score));
            if condition.would_change(old, *score) {
                let existed = member.replace(Some(pack_score(*score)));
                changes.added += usize::from(!existed);
                changes.updated += usize::from(existed);
            }
        }
        changes
    }

    /// Increments a member's score, like [`SortedSet::increment`].
    ///
    /// # Errors
    /// Returns [`NotANumber`] and changes nothing if the new score would be NaN.
    pub fn increment(
        &mut self,
        member: &[u8],
        by: f64,
        condition: ZaddCondition,
    ) -> Result<Option<(f64, ScoreChangeCounts)>, NotANumber> {
        let old = match self {
            ElementsByName::One(element) => element.content().map(|score| unpack_score(*score)),
            ElementsByName::Selected(members) => {
                return members.value.increment(member, by, condition);
            }
        };
        let Some(score) = condition.increment(old, by)? else { return Ok(None) };
        Ok(Some((score, self.add(&[(member, score)], ZaddCondition::default()))))
    }
}

impl PartialCollections<'_, '_, '_> {
    /// Loads the named elements of the collection at `key` for modification.
    pub(in crate::handles) fn select_named<'n, C: NamedCollection>(
        &mut self,
        key: &[u8],
        mut names: impl ExactSizeIterator<Item = &'n [u8]>,
    ) -> Result<ElementsByName<C>, CommandError> {
        let root = match self.cx.collections().find_decoded::<C>(key)? {
            CollectionLookup::Missing => {
                return Ok(ElementsByName::Selected(PartialCollection::default()));
            }
            CollectionLookup::Small(StoredCollection { value, expires_at }) => {
                let whole = PartialCollection { value, expires_at, large: None };
                return Ok(ElementsByName::Selected(whole));
            }
            CollectionLookup::Large(root) => root,
        };
        let only = if names.len() == 1 { names.next() } else { None };
        // A name longer than `MAX_ELEMENT_NAME_LENGTH` cannot exist in a large collection.
        let Some(only) = only.filter(|name| name.len() <= MAX_ELEMENT_NAME_LENGTH) else {
            let names: Vec<&[u8]> = names.collect();
            let value = self.load_needed(root, ElementSelector::Named(&names))?;
            return Ok(ElementsByName::Selected(PartialCollection::of_large(root, value)?));
        };
        let record = root.id.named_element_key(C::MAIN, only);
        let mut elements = Elements::open::<C>(self.cx, root.id);
        let old = elements.read(&record, C::content)?;
        if old.is_none()
            && let Some(field) = elements.expiring_field(suffix(&record))?
        {
            let value = C::gather(&mut std::iter::once(field)).ok_or(MALFORMED)?;
            return Ok(ElementsByName::Selected(PartialCollection::of_large(root, value)?));
        }
        let old = old.map(|content| content.ok_or(MALFORMED)).transpose()?;
        let element =
            SingleElement { root, key: record, old, new: None, is_changed: false, deadline: None };
        Ok(ElementsByName::One(element))
    }

    /// Writes the modified elements and publishes `event`, like [`save`](PartialCollections::save).
    pub(in crate::handles) fn save_named<C: NamedCollection>(
        &mut self,
        key: &[u8],
        elements: &ElementsByName<C>,
        change: ChangeCommands,
        event: Event,
    ) -> CommandResult {
        change
            .record_writes(self.cx, |cx| cx.partial_collections().write_named(key, elements, event))
    }

    fn write_named<C: NamedCollection>(
        &mut self,
        key: &[u8],
        elements: &ElementsByName<C>,
        event: Event,
    ) -> CommandResult {
        let element = match elements {
            ElementsByName::One(element) => element,
            ElementsByName::Selected(elements) => {
                return self.write_selection(key, elements, event);
            }
        };
        let root = element.root;
        let main_suffix = suffix(&element.key);
        let old: Option<&[u8]> = element.old.as_ref().map(AsRef::as_ref);
        let new: Option<&[u8]> = element.content().map(AsRef::as_ref);
        let suffix_by_content = |content: Option<&[u8]>| {
            let content = C::BY_CONTENT.and(content);
            content.map(|content| [content, decode_name_suffix(main_suffix)].concat())
        };
        let old_suffix = suffix_by_content(old);
        let new_suffix = suffix_by_content(new);
        let difference = ElementDiff::between(
            records::<C>(main_suffix, old, old_suffix.as_deref()),
            records::<C>(main_suffix, new, new_suffix.as_deref()),
        );
        if self.can_save(key, root, &difference)? {
            return self.save_difference::<C>(key, root, difference, event);
        }
        // Fall back to rewriting the whole collection, which may still fit as a single record.
        self.write_selection(key, &element.to_selection::<C>()?, event)
    }
}

/// Returns the records that store one element, in key order: one in the main part, and one in
/// [`NamedCollection::BY_CONTENT`] if the collection type has that part.
fn records<'e, C: NamedCollection>(
    main_suffix: &'e [u8],
    content: Option<&'e [u8]>,
    suffix_by_content: Option<&'e [u8]>,
) -> impl Iterator<Item = ((CollectionPart, &'e [u8]), &'e [u8])> {
    let main = content.map(|content| ((C::MAIN, main_suffix), content));
    let by_content = C::BY_CONTENT.zip(suffix_by_content).map(|place| (place, b"".as_slice()));
    main.into_iter().chain(by_content)
}
