//! Locates the words of a query in a text.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::budget::{BYTES_PER_WORK_UNIT, SearchBudget};
use crate::error::Result;
use crate::query::Pattern;
use crate::text::{Language, MIN_STEMMED_WORD_LENGTH, tokenize_with_ranges};

/// A word or pattern of the query that contributes to a document's match.
pub struct MatchedWord<'q> {
    pub pattern: &'q Pattern,
    /// The inverse document frequency, by which `SUMMARIZE` prefers fragments with rare words.
    pub rarity: f64,
}

/// A word in a text that matches the query.
pub(super) struct Occurrence {
    pub bytes: Range<usize>,
    /// Number of words that precede this one in the text, not counting stop words.
    pub position: usize,
    /// The index of the [`MatchedWord`] that matches.
    pub word: usize,
    pub rarity: f64,
}

type Predicate<'q> = Box<dyn Fn(&[u8]) -> bool + 'q>;

/// Finds the matched words of one document in its texts. Its tables hold indexes into `words`.
pub(super) struct WordFinder<'q> {
    words: &'q [MatchedWord<'q>],
    exact: BTreeMap<&'q [u8], usize>,
    stems: BTreeMap<&'q [u8], usize>,
    patterns: Vec<(usize, Predicate<'q>)>,
    language: Language,
    stop_words: &'q BTreeSet<Vec<u8>>,
    budget: &'q dyn SearchBudget,
}

impl<'q> WordFinder<'q> {
    pub fn new(
        words: &'q [MatchedWord<'q>],
        language: Language,
        stop_words: &'q BTreeSet<Vec<u8>>,
        budget: &'q dyn SearchBudget,
    ) -> Result<WordFinder<'q>> {
        let mut exact = BTreeMap::new();
        let mut stems = BTreeMap::new();
        let mut patterns: Vec<(usize, Predicate<'q>)> = Vec::new();
        for (index, matched) in words.iter().enumerate() {
            budget.spend(1)?;
            match matched.pattern {
                Pattern::Exact(word) => {
                    exact.insert(word.as_slice(), index);
                }
                Pattern::Stemmed { word, stem } => {
                    exact.insert(word.as_slice(), index);
                    stems.insert(stem.as_slice(), index);
                }
                Pattern::Prefix(_) | Pattern::Glob(_) | Pattern::Fuzzy(..) | Pattern::AnyOf(_) => {
                    patterns.push((index, Box::new(matched.pattern.matcher())));
                }
            }
        }
        Ok(WordFinder { words, exact, stems, patterns, language, stop_words, budget })
    }

    /// Returns the matching words of `text` in order.
    pub fn find(&self, text: &[u8], uses_stemming: bool) -> Result<Vec<Occurrence>> {
        let mut found = Vec::new();
        if self.words.is_empty() {
            return Ok(found);
        }
        self.budget.spend(text.len() / BYTES_PER_WORK_UNIT)?;
        let mut position = 0;
        for (bytes, token) in tokenize_with_ranges(text, self.language) {
            self.budget.spend(1)?;
            if self.stop_words.contains(&token) {
                continue;
            }
            if let Some(word) = self.matching_word(&token, uses_stemming)? {
                found.push(Occurrence { bytes, position, word, rarity: self.words[word].rarity });
            }
            position += 1;
        }
        Ok(found)
    }

    fn matching_word(&self, token: &[u8], uses_stemming: bool) -> Result<Option<usize>> {
        let mut found = self.exact.get(token);
        if found.is_none() && uses_stemming && !self.stems.is_empty() {
            found = self.stems.get(token);
            if found.is_none() && token.len() >= MIN_STEMMED_WORD_LENGTH {
                let stem = self.language.stem(token);
                found = self.stems.get::<[u8]>(&stem);
            }
        }
        if found.is_some() {
            return Ok(found.copied());
        }
        for (index, matches) in &self.patterns {
            self.budget.spend(self.words[*index].pattern.match_cost(token))?;
            if matches(token) {
                return Ok(Some(*index));
            }
        }
        Ok(None)
    }
}
