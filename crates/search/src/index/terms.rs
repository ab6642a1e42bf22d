//! The words or tags of one field.
//!
//! ```text
//!  term ─▶ its number ─▶ the documents that have it
//!  document ─▶ the numbers of its terms, in the order of the text
//! ```
//!
//! The second list gives frequencies and positions, and allows a removal without the old text.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use roaring::RoaringBitmap;

use super::documents::{Lists, make_room};
use crate::budget::Memory;
use crate::error::Result;
use crate::term_list::TermList;
use crate::text::{Language, SHORTEST_STEMMED};

/// Separates the texts of a field with several.
pub(super) const GAP: u32 = u32::MAX;

/// A term, and the language of its stem.
type Key = (Arc<[u8]>, Option<Language>);

#[derive(Default)]
pub(super) struct Terms {
    numbers: BTreeMap<Key, u32>,
    terms: Vec<(Key, RoaringBitmap)>,
    free: Vec<u32>,
    /// The terms that differ from their stem.
    by_stem: HashMap<Vec<u8>, Vec<u32>>,
    pub of_document: Lists<u32>,
}

impl Terms {
    /// After an error, the document has only some of its terms.
    pub fn set(
        &mut self,
        document: u32,
        texts: &[TermList],
        language: Option<Language>,
        memory: &dyn Memory,
    ) -> Result<()> {
        let mut numbers = Vec::new();
        let outcome = texts.iter().try_for_each(|text| {
            numbers.extend((!numbers.is_empty()).then_some(GAP));
            text.iter().try_for_each(|term| {
                numbers.push(self.number((term.into(), language), document));
                memory.reserve(0)
            })
        });
        self.replace(document, numbers);
        outcome
    }

    fn replace(&mut self, document: u32, numbers: Vec<u32>) {
        if numbers == self.of_document.get(document) {
            return;
        }
        let old = self.of_document.replace(document, numbers);
        let old = old.iter().filter(|term| **term != GAP);
        let old: Vec<_> = old.filter(|it| self.terms[**it as usize].1.remove(document)).collect();
        for term in self.of_document.get(document).iter().filter(|term| **term != GAP) {
            self.terms[*term as usize].1.insert(document);
        }
        for term in old {
            if self.documents(*term).is_empty() {
                self.remove(*term);
            }
        }
    }

    /// The number of a term, which may be new in this document.
    fn number(&mut self, key: Key, document: u32) -> u32 {
        if let Some(number) = self.numbers.get(&key) {
            return *number;
        }
        let number = self.free.pop().unwrap_or_else(|| {
            make_room(&mut self.terms, 1);
            self.terms.push(Default::default());
            self.terms.len() as u32 - 1
        });
        if let Some(stem) = stem(&key) {
            self.by_stem.entry(stem).or_default().push(number);
        }
        // The bitmap is most of the memory of a rare term, so the next check must see it.
        self.terms[number as usize] = (key.clone(), RoaringBitmap::from([document]));
        self.numbers.insert(key, number);
        number
    }

    fn remove(&mut self, number: u32) {
        let (key, _) = std::mem::take(&mut self.terms[number as usize]);
        if let Some(stem) = stem(&key)
            && let Some(forms) = self.by_stem.get_mut(&stem)
        {
            forms.retain(|form| *form != number);
            if forms.is_empty() {
                self.by_stem.remove(&stem);
            }
        }
        self.numbers.remove(&key);
        self.free.push(number);
        if self.numbers.is_empty() {
            (self.terms, self.free, self.by_stem) = Default::default();
        }
    }

    /// The terms with a prefix and their numbers, in order. A term can have a number for each language.
    pub fn starting_with<'t>(
        &'t self,
        prefix: &[u8],
    ) -> impl Iterator<Item = (&'t [u8], u32)> + use<'t> {
        let prefix: Arc<[u8]> = prefix.into();
        let terms = self.numbers.range((Arc::clone(&prefix), None)..);
        let terms = terms.map(|((term, _), number)| (&**term, *number));
        terms.take_while(move |(term, _)| term.starts_with(&prefix))
    }

    pub fn exactly(&self, wanted: &[u8]) -> impl Iterator<Item = u32> {
        self.starting_with(wanted).take_while(move |(term, _)| *term == wanted).map(|it| it.1)
    }

    /// The stem itself, and the terms that have it.
    pub fn forms(&self, stem: &[u8]) -> impl Iterator<Item = u32> {
        self.exactly(stem).chain(self.by_stem.get(stem).into_iter().flatten().copied())
    }

    pub fn documents(&self, term: u32) -> &RoaringBitmap {
        &self.terms[term as usize].1
    }

    pub fn len(&self) -> usize {
        self.numbers.len()
    }

    /// Number of occurrences of all terms.
    pub fn records(&self) -> usize {
        self.of_document.values()
    }
}

/// `None` unless a term has a stem that differs from it.
fn stem((term, language): &Key) -> Option<Vec<u8>> {
    let language = language.filter(|_| term.len() >= SHORTEST_STEMMED)?;
    Some(language.stem(term)).filter(|stem| **stem != **term)
}
