//! The elements of a large collection that a command has changed.
//!
//! ```text
//!  loaded   a=1  b=2       d=4
//!  new      a=1  b=7  c=3          ─▶ replace b, add c, remove d
//! ```

use aryavarth_values::elements::{CollectionId, Part, Scattered};
use aryavarth_values::types::Collection;

use super::batch_limits::ELEMENT_OVERHEAD;
use super::elements::Elements;
use super::selection::Selections;
use crate::error::{CommandError, CommandResult};

/// The part and the suffix of an element.
type Place<'e> = (Part, &'e [u8]);

/// Elements in the order of their places. They are in one buffer: most commands change only one, so
/// an allocation for each would take most of the time.
#[derive(Debug, Default)]
pub(crate) struct ElementList {
    /// Suffixes and values in turn.
    bytes: Vec<u8>,
    spans: Vec<Span>,
}

/// Where an element is in the bytes of a list: its suffix from `start` to `middle`, and its value
/// from there to `end`.
#[derive(Clone, Copy, Debug)]
struct Span {
    part: Part,
    start: usize,
    middle: usize,
    end: usize,
}

impl ElementList {
    /// Adds an element. Afterwards, the list must be [sorted](ElementList::sort).
    pub fn push(&mut self, part: Part, suffix: &[u8], value: &[u8]) {
        let start = self.bytes.len();
        self.bytes.reserve(suffix.len() + value.len());
        self.bytes.extend_from_slice(suffix);
        let middle = self.bytes.len();
        self.bytes.extend_from_slice(value);
        self.spans.push(Span { part, start, middle, end: self.bytes.len() });
    }

    pub fn sort(&mut self) {
        let bytes = &self.bytes;
        self.spans.sort_unstable_by_key(|span| (span.part, &bytes[span.start..span.middle]));
    }

    pub fn len(&self) -> usize {
        self.spans.len()
    }

    pub fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// The places and the values of the elements.
    pub fn iter(&self) -> impl Iterator<Item = (Place<'_>, &[u8])> {
        self.spans.iter().map(move |span| {
            let (suffix, value) = (span.start..span.middle, span.middle..span.end);
            ((span.part, &self.bytes[suffix]), &self.bytes[value])
        })
    }
}

/// The elements of a collection. `None` if it must be one record.
pub fn scatter<C: Collection>(value: &C) -> Option<ElementList> {
    let mut elements = ElementList::default();
    let scattered = value.scatter(&mut |part, suffix, value| elements.push(part, suffix, value));
    elements.sort();
    (scattered == Scattered::Yes).then_some(elements)
}

/// A changed element. It has no old value if it is added, and no new one if it is removed.
struct Change<'e> {
    place: Place<'e>,
    old: Option<&'e [u8]>,
    new: Option<&'e [u8]>,
}

/// The elements that differ between two states of a collection.
pub struct Difference<'e> {
    changes: Vec<Change<'e>>,
}

impl<'e> Difference<'e> {
    /// Compares elements, which must be in the order of their places.
    pub fn between(
        old: impl Iterator<Item = (Place<'e>, &'e [u8])>,
        new: impl Iterator<Item = (Place<'e>, &'e [u8])>,
    ) -> Difference<'e> {
        let removal = |(place, value)| Change { place, old: Some(value), new: None };
        let (mut old, mut changes) = (old.peekable(), Vec::new());
        for (place, value) in new {
            while let Some(removed) = old.next_if(|(other, _)| *other < place) {
                changes.push(removal(removed));
            }
            let known = old.next_if(|(other, _)| *other == place).map(|(_, value)| value);
            if known != Some(value) {
                changes.push(Change { place, old: known, new: Some(value) });
            }
        }
        changes.extend(old.map(removal));
        Difference { changes }
    }

    /// Number of elements that are removed from a part.
    pub fn removed_from(&self, part: Part) -> u64 {
        let removed = self.changes.iter().filter(|it| it.new.is_none() && it.place.0 == part);
        removed.count() as u64
    }

    /// Number of changes, and bytes of their keys and values.
    fn size(&self) -> (usize, usize) {
        let bytes = |it: &Change<'_>| it.place.1.len() + it.new.map_or(0, <[u8]>::len);
        (self.changes.len(), self.changes.iter().map(bytes).sum())
    }

    /// Length of a value whose record needs as much room in a batch.
    pub fn length(&self) -> usize {
        let (changes, bytes) = self.size();
        bytes + (changes + 2) * ELEMENT_OVERHEAD as usize
    }
}

impl Selections<'_, '_, '_> {
    /// Whether one batch can contain the difference.
    pub(in crate::handles) fn has_room_for_difference(
        &mut self,
        key: &[u8],
        difference: &Difference<'_>,
    ) -> Result<bool, CommandError> {
        let (changes, bytes) = difference.size();
        // The root and the owner, which contains the key, may also be written.
        Ok(changes == 0
            || self.cx.limits().has_room_for_elements(changes + 2, bytes + 2 * key.len())?)
    }

    /// Writes the changed elements of the large collection at `key`.
    /// If it fails, nothing was written.
    pub(in crate::handles) fn write_difference<C: Collection>(
        &mut self,
        key: &[u8],
        id: CollectionId,
        difference: &Difference<'_>,
    ) -> CommandResult {
        let (changes, bytes) = difference.size();
        if changes == 0 {
            return Ok(());
        }
        self.cx.limits().check_elements(changes + 2, bytes + key.len())?;
        let mut elements = Elements::of::<C>(self.cx, id);
        for Change { place: (part, suffix), old, new } in &difference.changes {
            match (old, new) {
                (_, None) => elements.remove(*part, suffix)?,
                (None, Some(value)) => elements.add(*part, suffix, value)?,
                (Some(_), Some(value)) => elements.replace(*part, suffix, value)?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(elements: &[(Part, &str, &str)]) -> ElementList {
        let mut list = ElementList::default();
        for (part, suffix, value) in elements {
            list.push(*part, suffix.as_bytes(), value.as_bytes());
        }
        list.sort();
        list
    }

    #[test]
    fn a_difference_contains_only_changed_elements() {
        use Part::{Names, Scores};
        let old = [(Scores, "2b", ""), (Names, "b", "2"), (Names, "a", "1"), (Names, "d", "4")];
        let new = [(Names, "c", "3"), (Names, "a", "1"), (Names, "b", "7"), (Scores, "7b", "")];
        let (old, new) = (list(&old), list(&new));
        let difference = Difference::between(old.iter(), new.iter());
        let shown = difference.changes.iter().map(|Change { place: (part, suffix), old, new }| {
            let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
            (*part, text(suffix), old.map(text), new.map(text))
        });
        let change = |part, suffix: &str, old: Option<&str>, new: Option<&str>| {
            (part, suffix.to_owned(), old.map(str::to_owned), new.map(str::to_owned))
        };
        let expected = [
            change(Names, "b", Some("2"), Some("7")),
            change(Names, "c", None, Some("3")),
            change(Names, "d", Some("4"), None),
            change(Scores, "2b", Some(""), None),
            change(Scores, "7b", None, Some("")),
        ];
        assert_eq!(shown.collect::<Vec<_>>(), expected);
        assert_eq!(difference.size(), (5, "b7c3d2b7b".len()));
        assert_eq!((difference.removed_from(Names), difference.removed_from(Scores)), (1, 1));
        assert!(Difference::between(old.iter(), old.iter()).changes.is_empty());
    }
}
