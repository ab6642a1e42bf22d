//! Expands a query word or pattern into the matching terms of the index.

use std::collections::{BTreeMap, BTreeSet};

use aryavarth_postings::{FuzzyAutomaton, Layer, Postings};
use aryavarth_query::error::invalid_request;
use aryavarth_query::query::Pattern;
use aryavarth_query::schema::{FieldKind, FieldNumber};
use aryavarth_query::spelling::{SpellCheck, SpellingCounts, WordUsage};
use aryavarth_query::{SearchHost, SlotCoverage};
use roaring::RoaringBitmap;

use super::collector::Collector;
use super::{ITEMS_PER_WORK_UNIT, Reader};
use crate::columns::{LONG_TERMS, decode_long_terms};
use crate::error::Result;
use crate::index::Index;
use crate::terms::{
    HEADER, MAX_TERM_TEXT_LENGTH, STEM_END, TermKind, TermNamespace, stem_link_target,
};

/// The default limit on the number of terms that a pattern expands to. A limit this high or higher
/// is treated as unlimited, and the terms are then not counted.
pub(super) const UNLIMITED: usize = i32::MAX as usize;

/// A callback that receives the text and postings of a term.
type TermVisitor<'s, 'r> = &'s mut dyn FnMut(&[u8], Postings<'r>) -> Result<()>;

/// The words that one index layer contains for a given field and language.
#[derive(Clone, Copy)]
struct Vocabulary<'r> {
    layer: Layer<'r>,
    /// The position of `layer` in the index's list of layers.
    place: usize,
    words: TermNamespace,
    /// The namespace of the links from stems to words, or `None` if the field does not use
    /// stemming.
    forms: Option<TermNamespace>,
    host: &'r dyn SearchHost,
}

impl Index {
    fn vocabularies<'r>(
        &'r self,
        field: FieldNumber,
        host: &'r dyn SearchHost,
    ) -> impl Iterator<Item = Vocabulary<'r>> {
        let has_stems = self.schema().fields[field].uses_stemming();
        let languages = if has_stems { self.summary().languages } else { 1 };
        (0..32).filter(move |it| languages >> it & 1 == 1).flat_map(move |language| {
            let space = |kind| TermNamespace::new(kind, field).with_language(language);
            let words = space(TermKind::Word);
            let forms = has_stems.then(|| space(TermKind::Form));
            self.layers().iter_oldest_first().enumerate().map(move |(place, layer)| Vocabulary {
                layer,
                place,
                words,
                forms,
                host,
            })
        })
    }

    /// Returns the distinct tags of a field in sorted order.
    ///
    /// # Errors
    /// Fails if the schema has no tag field with this name, or if `host` aborts the work.
    pub fn distinct_tags(
        &self,
        name: &[u8],
        part: SlotCoverage<'_>,
        host: &dyn SearchHost,
    ) -> Result<Vec<Vec<u8>>> {
        let field =
            self.schema().find_field(name).ok_or_else(|| invalid_request("No such field"))?;
        if !matches!(self.schema().fields[field].kind, FieldKind::Tag { .. }) {
            return Err(invalid_request("Not a tag field").into());
        }
        let among = self.filter_by_slots(self.indexed_documents().clone(), part)?;
        let mut tags = BTreeSet::new();
        for vocabulary in self.vocabularies(field, host) {
            vocabulary.each_with_prefix(b"", &mut |tag, postings| {
                if !tags.contains(tag) && has_any(&postings, &among, host)? {
                    tags.insert(tag.to_vec());
                }
                Ok(host.spend(1)?)
            })?;
        }
        Ok(tags.into_iter().collect())
    }

    /// Finds the indexed words that equal or resemble each word of `check`.
    ///
    /// # Errors
    /// Fails if `host` aborts the work.
    pub fn count_spellings(
        &self,
        check: &SpellCheck,
        part: SlotCoverage<'_>,
        host: &dyn SearchHost,
    ) -> Result<SpellingCounts> {
        let among = self.filter_by_slots(self.indexed_documents().clone(), part)?;
        // The index from before an `FT.ALTER` lacks the added fields.
        let present = check.text_fields.partition_point(|it| *it < self.schema().fields.len());
        let fields = &check.text_fields[..present];
        let mut candidates = Vec::new();
        for word in &check.words {
            let exact = Pattern::Exact(word.text.clone());
            let mut found = self.count_words(&exact, fields, &word.scope, &among, host)?;
            if found.is_empty() {
                found = self.count_words(&word.similar, fields, &word.scope, &among, host)?;
            }
            candidates.push(found);
        }
        Ok(SpellingCounts { documents: among.len(), candidates })
    }

    /// Returns the words in `fields` that match `pattern` and occur in a document of `among`.
    fn count_words(
        &self,
        pattern: &Pattern,
        fields: &[FieldNumber],
        scope: &[FieldNumber],
        among: &RoaringBitmap,
        host: &dyn SearchHost,
    ) -> Result<BTreeMap<Vec<u8>, WordUsage>> {
        let fuzzy = build_automaton(pattern, host)?;
        let matches = pattern.matcher();
        let mut found = BTreeMap::<Vec<u8>, (RoaringBitmap, bool)>::new();
        for &field in fields {
            for vocabulary in self.vocabularies(field, host) {
                vocabulary.each_candidate(pattern, fuzzy.as_ref(), &mut |text, postings| {
                    // An exact lookup reports a long word in its truncated form.
                    let text = if let Pattern::Exact(word) = pattern { &word[..] } else { text };
                    host.spend(pattern.match_cost(text))?;
                    if text.is_empty() || !matches(text) {
                        return Ok(());
                    }
                    let mut collector = Collector::new(vocabulary.layer);
                    collector.add(&postings, host)?;
                    let live = collector.finish() & among;
                    if !live.is_empty() {
                        let (documents, is_in_scope) = found.entry(text.to_vec()).or_default();
                        *documents |= live;
                        *is_in_scope |= scope.contains(&field);
                    }
                    Ok(())
                })?;
            }
        }
        let usages = found.into_iter().map(|(word, (documents, is_in_scope))| {
            (word, WordUsage { documents: documents.len(), is_in_scope })
        });
        Ok(usages.collect())
    }
}

impl<'r> Reader<'r> {
    /// Calls `found` for each term that matches `pattern`, with its layer index, its postings and
    /// the weight of its field. Fields that the index does not have are skipped.
    pub(super) fn expand_pattern(
        self,
        fields: &[FieldNumber],
        pattern: &Pattern,
        mut found: impl FnMut(usize, Postings<'r>, f64) -> Result<()>,
    ) -> Result<()> {
        let Reader { index, host, .. } = self;

        let fuzzy = build_automaton(pattern, host)?;
        let is_word =
            matches!(pattern, Pattern::Exact(_) | Pattern::Stemmed { .. } | Pattern::AnyOf(_));
        let matches = pattern.matcher();
        for &field in fields.iter().filter(|field| **field < index.schema().fields.len()) {
            let weight = index.schema().fields[field].weight();
            // If the number of terms is limited, keep the lexicographically smallest terms that
            // occur in live documents. This makes the result independent of how documents are
            // spread across segments.
            let mut first = BTreeMap::<Vec<u8>, Vec<_>>::new();
            for vocabulary in index.vocabularies(field, host) {
                vocabulary.each_candidate(pattern, fuzzy.as_ref(), &mut |text, postings| {
                    host.spend(pattern.match_cost(text))?;
                    if !is_word && !matches(text) {
                        return Ok(());
                    }
                    if is_word || self.max_terms >= UNLIMITED {
                        found(vocabulary.place, postings, weight)?;
                    } else if has_any(&postings, index.indexed_documents(), host)? {
                        first.entry(text.to_vec()).or_default().push((vocabulary.place, postings));
                        (first.len() > self.max_terms).then(|| first.pop_last());
                    }
                    Ok(())
                })?;
            }
            first.into_values().flatten().try_for_each(|(place, it)| found(place, it, weight))?;
        }
        Ok(())
    }
}

impl<'r> Vocabulary<'r> {
    /// Calls `show` once for each term that matches `pattern`. Unless the pattern is a plain word,
    /// non-matching terms may be passed too.
    fn each_candidate(
        self,
        pattern: &Pattern,
        fuzzy: Option<&FuzzyAutomaton>,
        show: TermVisitor<'_, 'r>,
    ) -> Result<()> {
        self.host.spend(1)?;
        match (pattern, self.forms, fuzzy) {
            (Pattern::Stemmed { word, stem }, Some(forms), _) => {
                let mut terms =
                    BTreeSet::from([word, stem].map(|text| self.words.encode_term(text)));
                let prefix = [&forms.encode_prefix(stem)[..], &[STEM_END]].concat();
                let mut links = self.layer.terms_from(&prefix)?;
                while let Some((form, _)) = links.next_with_prefix(&prefix) {
                    self.host.spend(1)?;
                    terms.insert(stem_link_target(form));
                }
                terms.iter().try_for_each(|term| self.look_up(term, show))
            }
            (Pattern::Exact(word) | Pattern::Stemmed { word, .. }, ..) => {
                self.look_up(&self.words.encode_term(word), show)
            }
            (Pattern::AnyOf(words), ..) => words.iter().try_for_each(|word| {
                self.host.spend(pattern.match_cost(word))?;
                self.look_up(&self.words.encode_term(word), show)
            }),
            (Pattern::Prefix(prefix), ..) => self.each_with_prefix(prefix, show),
            (.., Some(fuzzy)) => {
                let mut outcome = Ok(self.host.check()?);
                self.layer.for_each_fuzzy_match(&self.words.0, fuzzy, &mut |term, postings| {
                    outcome = show(&term[HEADER..], postings);
                    outcome.is_ok()
                })?;
                outcome
            }
            (Pattern::Glob(_) | Pattern::Fuzzy(..), ..) => self.each_with_prefix(b"", show),
        }
    }

    fn look_up(self, term: &[u8], show: TermVisitor<'_, 'r>) -> Result<()> {
        self.layer.find_postings(term)?.map_or(Ok(()), |postings| show(&term[HEADER..], postings))
    }

    fn each_with_prefix(self, prefix: &[u8], show: TermVisitor<'_, 'r>) -> Result<()> {
        let prefix = self.words.encode_prefix(prefix);
        let mut terms = self.layer.terms_from(&prefix)?;
        while let Some((term, postings)) = terms.next_with_prefix(&prefix) {
            let mut text = &term[HEADER..];
            if text.len() > MAX_TERM_TEXT_LENGTH
                && let Some(document) = postings.last_document()?
            {
                let all = decode_long_terms(self.layer.column(LONG_TERMS)?.get(document));
                if let Some((passed, (_, whole))) =
                    all.enumerate().find(|(_, it)| term.ends_with(it.0))
                {
                    self.host.spend((passed + postings.document_count()) / ITEMS_PER_WORK_UNIT)?;
                    text = whole;
                }
            }
            show(text, postings)?;
        }
        Ok(())
    }
}

/// Returns the Levenshtein automaton for a fuzzy pattern, if it is worth building.
fn build_automaton(pattern: &Pattern, host: &dyn SearchHost) -> Result<Option<FuzzyAutomaton>> {
    let Pattern::Fuzzy(word, most) = pattern else { return Ok(None) };
    // Check the timeout, because building an automaton can take up to a millisecond.
    host.check()?;
    Ok(FuzzyAutomaton::new(word, *most))
}

fn has_any(
    postings: &Postings<'_>,
    documents: &RoaringBitmap,
    host: &dyn SearchHost,
) -> Result<bool> {
    host.spend(postings.document_count() / ITEMS_PER_WORK_UNIT)?;
    let mut is_found = false;
    postings.for_each_document(|document| is_found = is_found || documents.contains(document))?;
    Ok(is_found)
}
