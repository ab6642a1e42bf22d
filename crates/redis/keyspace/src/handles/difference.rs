//! Computes which elements of a large collection a command has changed, so that only those are
//! written.
//!
//! ```text
//!  loaded   a=1  b=2       d=4
//!  new      a=1  b=7  c=3          ─▶ replace b, add c, remove d
//! ```

use aryavarth_types::blocks::InsertionOrder;
use aryavarth_types::elements::{CollectionId, CollectionPart, ElementList, ElementSplitStatus};
use aryavarth_types::types::Collection;

use super::batch_limits::ELEMENT_OVERHEAD;
use super::elements::Elements;
use super::selection::PartialCollections;
use crate::blocks::ElementUpdate as ElementChange;
use crate::error::{CommandError, CommandResult};

/// Identifies an element within its collection by its part and key suffix.
type ElementAddress<'e> = (CollectionPart, &'e [u8]);

/// Splits a collection into its elements, or returns `None` if it must be stored as one record.
pub fn split_into_elements<C: Collection>(value: &C) -> Option<ElementList> {
    let mut elements = ElementList::default();
    let scattered = value.scatter(&mut |part, suffix, value| elements.push(part, suffix, value));
    elements.sort();
    (scattered == ElementSplitStatus::Yes).then_some(elements)
}

/// A changed element. It has no old value if it is added, and no new one if it is removed.
struct Change<'e> {
    place: ElementAddress<'e>,
    old: Option<&'e [u8]>,
    new: Option<&'e [u8]>,
    /// The element's 1-based position among the new elements, in the order the command supplied
    /// them.
    number: InsertionOrder,
}

/// The elements that differ between two states of a collection.
pub struct ElementDiff<'e> {
    changes: Vec<Change<'e>>,
    /// The insertion number after which new elements are numbered, or `None` if insertion order is
    /// not tracked.
    after: Option<InsertionOrder>,
}

impl<'e> ElementDiff<'e> {
    /// Compares two sequences of elements, both of which must be sorted by part and suffix.
    pub fn between(
        old: impl Iterator<Item = (ElementAddress<'e>, &'e [u8])>,
        new: impl Iterator<Item = (ElementAddress<'e>, &'e [u8])>,
    ) -> ElementDiff<'e> {
        ElementDiff::numbered(old, new.map(|(place, value)| (place, value, InsertionOrder(1))))
    }

    /// Like [`between`](ElementDiff::between), but also preserves the order in which elements were
    /// added.
    pub fn between_lists(old: &'e ElementList, new: &'e ElementList) -> ElementDiff<'e> {
        ElementDiff::numbered(
            old.iter(),
            new.items().map(|(part, it)| ((part, it.suffix), it.value, it.arrival)),
        )
    }

    fn numbered(
        old: impl Iterator<Item = (ElementAddress<'e>, &'e [u8])>,
        new: impl Iterator<Item = (ElementAddress<'e>, &'e [u8], InsertionOrder)>,
    ) -> ElementDiff<'e> {
        let removal = |(place, value)| Change {
            place,
            old: Some(value),
            new: None,
            number: InsertionOrder::NONE,
        };
        let mut old = old.peekable();
        let mut changes = Vec::new();
        for (place, value, number) in new {
            while let Some(removed) = old.next_if(|(other, _)| *other < place) {
                changes.push(removal(removed));
            }
            let known = old.next_if(|(other, _)| *other == place).map(|(_, value)| value);
            if known != Some(value) {
                changes.push(Change { place, old: known, new: Some(value), number });
            }
        }
        changes.extend(old.map(removal));
        ElementDiff { changes, after: None }
    }

    /// Iterates over the added and replaced elements, with their new values.
    pub fn upserts(&self) -> impl Iterator<Item = (ElementAddress<'e>, &'e [u8])> {
        self.changes.iter().filter_map(|it| Some((it.place, it.new?)))
    }

    /// Returns the net change in the number of elements in `parts`.
    pub fn element_count_delta(&self, parts: &[CollectionPart]) -> i64 {
        let changes = self.changes.iter().filter(|it| parts.contains(&it.place.0));
        changes.map(|it| i64::from(it.new.is_some()) - i64::from(it.old.is_some())).sum()
    }

    /// Assigns insertion numbers after `last` to the added elements, and returns the highest one.
    pub fn assign_insertion_order(&mut self, last: InsertionOrder) -> InsertionOrder {
        self.after = Some(last);
        let added = self
            .changes
            .iter()
            .filter(|it| it.old.is_none() && it.place.0 == CollectionPart::Names);
        InsertionOrder(last.0.saturating_add(added.map(|it| it.number.0).max().unwrap_or(0)))
    }

    /// Returns the number of changes and the total bytes of their keys and values.
    fn size(&self) -> (usize, usize) {
        let bytes = |it: &Change<'_>| it.place.1.len() + it.new.map_or(0, <[u8]>::len);
        (self.changes.len(), self.changes.iter().map(bytes).sum())
    }

    /// Returns the length of a single value that would take as much room in a batch as these
    /// changes.
    pub fn estimated_write_bytes(&self) -> usize {
        let (changes, bytes) = self.size();
        bytes + (changes + 2) * ELEMENT_OVERHEAD as usize
    }
}

impl PartialCollections<'_, '_, '_> {
    /// Returns whether all changes in `difference` fit into one batch.
    pub(in crate::handles) fn has_room_for_difference(
        &mut self,
        key: &[u8],
        id: CollectionId,
        difference: &ElementDiff<'_>,
    ) -> Result<bool, CommandError> {
        let (changes, mut bytes) = difference.size();
        for part in difference.changes.chunk_by(|one, next| one.place.0 == next.place.0) {
            let changed = part.iter().map(|it| (it.place.1, it.old.or(it.new).unwrap_or_default()));
            bytes += Elements::open_all_parts(self.cx, id)
                .estimate_block_bytes(part[0].place.0, changed)?;
        }
        // Also allow for the collection's two metadata records (root and owner), both of which
        // contain the key.
        Ok(changes == 0
            || self.cx.batch_limits().has_room_for_elements(changes + 2, bytes + 2 * key.len())?)
    }

    /// Writes the changed elements of the large collection at `key`.
    pub(in crate::handles) fn write_difference<C: Collection>(
        &mut self,
        key: &[u8],
        id: CollectionId,
        difference: &ElementDiff<'_>,
    ) -> CommandResult {
        let (changes, bytes) = difference.size();
        if changes == 0 {
            return Ok(());
        }
        self.cx.batch_limits().check_elements(changes + 2, bytes + key.len())?;
        let mut elements = Elements::open::<C>(self.cx, id);
        for Change { place: (part, suffix), old, new, number } in &difference.changes {
            match (old, new) {
                (_, None) => elements.remove(*part, suffix)?,
                (None, Some(value)) => {
                    let after = difference.after.filter(|_| *part == CollectionPart::Names);
                    let arrival = after.map_or(InsertionOrder::NONE, |it| {
                        InsertionOrder(it.0.saturating_add(number.0))
                    });
                    elements.change(*part, suffix, ElementChange::Add(value, arrival))?;
                }
                (Some(_), Some(value)) => elements.replace(*part, suffix, value)?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(elements: &[(CollectionPart, &str, &str)]) -> ElementList {
        let mut list = ElementList::default();
        for (part, suffix, value) in elements {
            list.push(*part, suffix.as_bytes(), value.as_bytes());
        }
        list.sort();
        list
    }

    #[test]
    fn a_difference_contains_only_changed_elements() {
        use CollectionPart::{Names, Scores};
        let old = [(Scores, "2b", ""), (Names, "b", "2"), (Names, "a", "1"), (Names, "d", "4")];
        let new = [(Names, "c", "3"), (Names, "a", "1"), (Names, "b", "7"), (Scores, "7b", "")];
        let old = list(&old);
        let new = list(&new);
        let difference = ElementDiff::between(old.iter(), new.iter());
        let shown =
            difference.changes.iter().map(|Change { place: (part, suffix), old, new, .. }| {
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
        assert_eq!(
            difference.element_count_delta(&[Names, Scores]),
            new.len() as i64 - old.len() as i64
        );
        assert!(ElementDiff::between(old.iter(), old.iter()).changes.is_empty());
    }
}
