//! Changes elements that a command names.
//!
//! ```text
//!  SADD key a        large set    the member a            without a selection
//!  SADD key a b      large set    a set with a and b      a selection
//!  SADD key …        small set    the whole set           a selection
//! ```
//!
//! Most commands name one element. A selection of one element takes longer than the search for it:
//! it builds a collection, and later compares it with the changed one.

use aryavarth::UnixMillis;
use aryavarth_types::elements::{Element, MAX_NAME, Part, name, pack_score, suffix, unpack_score};
use aryavarth_types::hash::Hash;
use aryavarth_types::set::Set;
use aryavarth_types::sorted_set::{Changes, Condition, NotANumber, SortedSet};
use aryavarth_types::types::{Named, Stored};

use super::{Needed, Selection, Selections};
use crate::error::{CommandError, CommandResult};
use crate::handles::changes::Change;
use crate::handles::collections::{Found, MALFORMED};
use crate::handles::difference::Difference;
use crate::handles::elements::{Elements, Root};
use crate::handles::write::Event;

/// The elements whose names a command has passed to [`select_named`](Selections::select_named). Its
/// functions accept no other names.
pub enum NamedElements<C: Named> {
    /// The only named element of a large collection, if it had no deadline before the command.
    One(OneElement<C::Content>),
    /// All other cases.
    Selected(Selection<C>),
}

/// An element of a large collection, which may be missing.
pub struct OneElement<V> {
    root: Root,
    /// The key of its record in the main part.
    key: Vec<u8>,
    /// The content before the command. `None` if the element was missing.
    old: Option<V>,
    /// The content after the command, if `is_changed`. `None` if the element was removed.
    new: Option<V>,
    is_changed: bool,
    /// The deadline that the command gives a field of a hash.
    deadline: Option<UnixMillis>,
}

impl<V: AsRef<[u8]>> OneElement<V> {
    /// The same change as a selection, without the deadline.
    fn to_selection<C: Named>(&self) -> Result<Selection<C>, CommandError> {
        let gather = |content: Option<&V>| {
            let content = content.map(|content| content.as_ref().to_vec());
            let element = content.map(|value| Element { key: self.key.clone(), value });
            C::gather(&mut element.into_iter()).ok_or(MALFORMED)
        };
        let before = Selection::of_large(self.root, gather(self.old.as_ref())?)?;
        Ok(Selection { value: gather(self.content())?, ..before })
    }

    /// The current content. `None` if the element is missing.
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

impl<C: Named> NamedElements<C> {
    /// Removes elements. Returns how many there were.
    pub fn remove<'n>(&mut self, names: impl Iterator<Item = &'n [u8]>) -> usize {
        match self {
            NamedElements::One(element) => names.filter(|_| element.replace(None)).count(),
            NamedElements::Selected(elements) => {
                let names: Vec<&[u8]> = names.collect();
                elements.value.remove_named(&names)
            }
        }
    }
}

impl NamedElements<Set> {
    /// Returns whether the member is new.
    pub fn add(&mut self, member: &[u8]) -> bool {
        match self {
            NamedElements::One(element) => !element.replace(Some([])),
            NamedElements::Selected(members) => members.value.add(member),
        }
    }
}

impl NamedElements<Hash> {
    /// The value and the deadline of a field.
    pub fn get(&mut self, name: &[u8]) -> Option<(&[u8], Option<UnixMillis>)> {
        match self {
            NamedElements::One(field) => field.content().map(|value| (&value[..], field.deadline)),
            NamedElements::Selected(fields) => {
                fields.value.get(name).map(|field| (field.value, field.deadline))
            }
        }
    }

    /// Sets a field and its deadline, which `None` removes. Returns whether the field is new.
    pub fn set(&mut self, name: &[u8], value: &[u8], deadline: Option<UnixMillis>) -> bool {
        match self {
            NamedElements::One(field) => {
                field.deadline = deadline;
                !field.replace(Some(value.to_vec()))
            }
            NamedElements::Selected(fields) => fields.value.set(name, value, deadline),
        }
    }

    /// Changes the deadline of a field, if there is such a field.
    pub fn set_deadline(&mut self, name: &[u8], deadline: Option<UnixMillis>) {
        match self {
            NamedElements::One(field) => field.deadline = deadline,
            NamedElements::Selected(fields) => fields.value.set_deadline(name, deadline),
        }
    }

    /// Turns `One` into `Selected` if its field has got a deadline: such a field has other records.
    #[inline]
    pub(in crate::handles) fn select_if_expiring(&mut self) -> CommandResult {
        if let NamedElements::One(field) = self
            && field.deadline.is_some()
        {
            let mut fields = field.to_selection::<Hash>()?;
            fields.value.set_deadline(name(suffix(&field.key)), field.deadline);
            *self = NamedElements::Selected(fields);
        }
        Ok(())
    }

    pub(in crate::handles) fn key_deadline(&self) -> Option<UnixMillis> {
        match self {
            NamedElements::One(field) => field.root.expires_at,
            NamedElements::Selected(fields) => fields.expires_at,
        }
    }

    /// The names of the fields that [`remove_expired`](NamedElements::remove_expired) removes.
    pub(in crate::handles) fn expired(&self, now: UnixMillis) -> Vec<Vec<u8>> {
        let NamedElements::Selected(fields) = self else { return Vec::new() };
        let expired = fields.value.fields().filter(|it| it.deadline.is_some_and(|at| at <= now));
        expired.map(|field| field.name.to_vec()).collect()
    }

    pub(in crate::handles) fn remove_expired(&mut self, now: UnixMillis) {
        if let NamedElements::Selected(fields) = self {
            fields.value.remove_expired(now);
        }
    }
}

impl NamedElements<SortedSet> {
    /// Those of `members` that exist, with their scores.
    pub fn scores<'m>(&self, members: &[&'m [u8]]) -> Vec<(&'m [u8], f64)> {
        match self {
            NamedElements::One(element) => {
                let score = element.content().map(|score| unpack_score(*score));
                members.iter().copied().zip(score).collect()
            }
            NamedElements::Selected(Selection { value, .. }) => {
                let places = members.iter().zip(value.find(members));
                places.filter_map(|(name, place)| Some((*name, value.score_at(place?)))).collect()
            }
        }
    }

    /// As [`SortedSet::add`].
    pub fn add(&mut self, pairs: &[(&[u8], f64)], condition: Condition) -> Changes {
        let member = match self {
            NamedElements::One(member) => member,
            NamedElements::Selected(members) => return members.value.add(pairs, condition),
        };
        let mut changes = Changes::default();
        for (_, score) in pairs {
            let old = member.content().map(|score| unpack_score(*score));
            if condition.changes(old, *score) {
                let existed = member.replace(Some(pack_score(*score)));
                changes.added += usize::from(!existed);
                changes.updated += usize::from(existed);
            }
        }
        changes
    }

    /// As [`SortedSet::increment`].
    ///
    /// # Errors
    /// [`NotANumber`]; nothing is changed.
    pub fn increment(
        &mut self,
        member: &[u8],
        by: f64,
        condition: Condition,
    ) -> Result<Option<(f64, Changes)>, NotANumber> {
        let old = match self {
            NamedElements::One(element) => element.content().map(|score| unpack_score(*score)),
            NamedElements::Selected(members) => {
                return members.value.increment(member, by, condition);
            }
        };
        let Some(score) = condition.increment(old, by)? else { return Ok(None) };
        Ok(Some((score, self.add(&[(member, score)], Condition::default()))))
    }
}

impl Selections<'_, '_, '_> {
    /// The elements with these names of the collection at `key`, for a command that changes them.
    pub(in crate::handles) fn select_named<'n, C: Named>(
        &mut self,
        key: &[u8],
        mut names: impl ExactSizeIterator<Item = &'n [u8]>,
    ) -> Result<NamedElements<C>, CommandError> {
        let root = match self.cx.collections().find_decoded::<C>(key)? {
            Found::Missing => return Ok(NamedElements::Selected(Selection::default())),
            Found::Small(Stored { value, expires_at }) => {
                let whole = Selection { value, expires_at, large: None };
                return Ok(NamedElements::Selected(whole));
            }
            Found::Large(root) => root,
        };
        let only = if names.len() == 1 { names.next() } else { None };
        // No element has a longer name.
        let Some(only) = only.filter(|name| name.len() <= MAX_NAME) else {
            let names: Vec<&[u8]> = names.collect();
            let value = self.gather(root, Needed::Named(&names))?;
            return Ok(NamedElements::Selected(Selection::of_large(root, value)?));
        };
        let record = root.id.named_key(C::MAIN, only);
        let mut elements = Elements::of::<C>(self.cx, root.id);
        let old = elements.read(&record, C::content)?;
        if old.is_none()
            && let Some(field) = elements.expiring_field(suffix(&record))?
        {
            let value = C::gather(&mut std::iter::once(field)).ok_or(MALFORMED)?;
            return Ok(NamedElements::Selected(Selection::of_large(root, value)?));
        }
        let old = old.map(|content| content.ok_or(MALFORMED)).transpose()?;
        let element =
            OneElement { root, key: record, old, new: None, is_changed: false, deadline: None };
        Ok(NamedElements::One(element))
    }

    /// Writes the changes of named elements, as [`save`](Selections::save) does.
    pub(in crate::handles) fn save_named<C: Named>(
        &mut self,
        key: &[u8],
        elements: &NamedElements<C>,
        change: Change,
        event: Event,
    ) -> CommandResult {
        change.write(self.cx, |cx| cx.selections().write_named(key, elements, event))
    }

    fn write_named<C: Named>(
        &mut self,
        key: &[u8],
        elements: &NamedElements<C>,
        event: Event,
    ) -> CommandResult {
        let element = match elements {
            NamedElements::One(element) => element,
            NamedElements::Selected(elements) => return self.write_selection(key, elements, event),
        };
        let root = element.root;
        let main_suffix = suffix(&element.key);
        let old: Option<&[u8]> = element.old.as_ref().map(AsRef::as_ref);
        let new: Option<&[u8]> = element.content().map(AsRef::as_ref);
        let suffix_by_content = |content: Option<&[u8]>| {
            let content = C::BY_CONTENT.and(content);
            content.map(|content| [content, name(main_suffix)].concat())
        };
        let old_suffix = suffix_by_content(old);
        let new_suffix = suffix_by_content(new);
        let difference = Difference::between(
            records::<C>(main_suffix, old, old_suffix.as_deref()),
            records::<C>(main_suffix, new, new_suffix.as_deref()),
        );
        if self.can_save(key, root, &difference)? {
            return self.save_difference::<C>(key, root, difference, event);
        }
        // This writes the whole collection, which may still fit as one record.
        self.write_selection(key, &element.to_selection::<C>()?, event)
    }
}

/// The records of an element of a large collection, in the order of their keys: one in the main
/// part, and one in [`Named::BY_CONTENT`] if the collection has this part.
fn records<'e, C: Named>(
    main_suffix: &'e [u8],
    content: Option<&'e [u8]>,
    suffix_by_content: Option<&'e [u8]>,
) -> impl Iterator<Item = ((Part, &'e [u8]), &'e [u8])> {
    let main = content.map(|content| ((C::MAIN, main_suffix), content));
    let by_content = C::BY_CONTENT.zip(suffix_by_content).map(|place| (place, b"".as_slice()));
    main.into_iter().chain(by_content)
}
