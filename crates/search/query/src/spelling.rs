//! Parses `FT.SPELLCHECK`, and turns the words that an index finds into ranked corrections.
//!
//! A word of the query is misspelled if no document contains it in a text field. Its corrections
//! are the indexed words within a Levenshtein distance, each scored by the fraction of documents
//! that contain it. An index reports [counts](SpellingCounts) rather than scores, so that the
//! results of several shards can be added up. Dictionaries are applied last, on the node that
//! received the command.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use aryavarth_resp::{Args, Protocol, Reply, Value};

use crate::budget::{SearchBudget, sort_within_budget};
use crate::error::{Result, SearchError, check_limit, invalid_request, sanitize_for_error};
use crate::query::{LONGEST_PATTERN, Node, Pattern, Query, QueryOptions};
use crate::schema::{FieldNumber, Schema};
use crate::text::lower_case;
use crate::word_lists::Dictionary;
use crate::words::{ArgumentReader, parse};

const MISSING_DISTANCE: &str = "DISTANCE arg is given but no DISTANCE comes after";
const BAD_DISTANCE: &str = "bad distance given, distance must be a natural number between 1 to 4";
const MISSING_DIALECT: &str = "Need an argument for DIALECT";
const BAD_DIALECT: &str = "DIALECT requires a non negative integer >=1 and <= 4";
const MISSING_TERMS: &str = "TERM arg is given but no TERM params comes after";
/// The misspelling in this message is intentional, because it matches the reply of Redis.
const BAD_TERMS: &str = "bad format, exlude/include operation was not given";

/// A parsed `FT.SPELLCHECK` request.
pub struct SpellCheck {
    pub words: Vec<CheckedWord>,
    pub distance: u32,
    pub dialect: u32,
    /// All text fields of the schema, in ascending order.
    pub text_fields: Arc<[FieldNumber]>,
    /// How many of the schema's fields, counted from the first, an index must contain to answer
    /// this request. Words without a field name are looked up in whichever text fields it has.
    pub needed_field_count: usize,
    /// The dictionaries that supply additional corrections.
    pub included: Vec<Arc<Dictionary>>,
    /// The dictionaries whose terms count as correctly spelled.
    pub excluded: Vec<Arc<Dictionary>>,
}

/// One word of a query whose spelling is checked.
pub struct CheckedWord {
    pub text: Vec<u8>,
    /// The pattern that matches the word's possible corrections.
    pub similar: Pattern,
    /// The fields that the query searches for this word. A correction must occur in one of them.
    pub scope: Arc<[FieldNumber]>,
}

/// How an indexed word is used.
#[derive(Clone, Copy, Default)]
pub struct WordUsage {
    /// The number of documents that contain the word in any text field.
    pub documents: u64,
    /// Whether the word occurs in the [scope](CheckedWord::scope) of the word that it resembles.
    pub is_in_scope: bool,
}

/// What an index, or a part of its slots, knows about the words of a [`SpellCheck`].
pub struct SpellingCounts {
    pub documents: u64,
    /// The indexed words that resemble each checked word. If the checked word itself is among them,
    /// it is spelled correctly and the others may be omitted.
    pub candidates: Vec<BTreeMap<Vec<u8>, WordUsage>>,
}

/// A misspelled word, with its corrections and their scores in descending order.
pub struct Misspelling {
    word: Vec<u8>,
    corrections: Vec<(Vec<u8>, f64)>,
}

impl SpellCheck {
    /// Parses the arguments of `FT.SPELLCHECK`, starting with the query. As in Redis, unknown
    /// arguments are ignored and the first value of a repeated option applies.
    ///
    /// # Errors
    /// Fails if an argument is malformed, a dictionary does not exist, or the budget is exhausted.
    /// Also fails if `check_access` rejects the name of a dictionary, whether or not it exists.
    pub fn parse(
        schema: &Schema,
        args: Args<'_>,
        default_dialect: u32,
        dictionaries: &BTreeMap<Vec<u8>, Arc<Dictionary>>,
        check_access: &dyn Fn(&[u8]) -> Result<()>,
        budget: &dyn SearchBudget,
    ) -> Result<SpellCheck> {
        let mut words = ArgumentReader(args);
        let text = words.next_value("the query")?;
        let mut distance = None;
        let mut dialect = None;
        let mut included = Vec::new();
        let mut excluded = Vec::new();
        let mut seen = BTreeSet::new();
        while let Some(option) = words.next_keyword() {
            budget.spend(1)?;
            match option.as_str() {
                "DISTANCE" if distance.is_none() => {
                    distance = Some(one_to_four(words.next(), MISSING_DISTANCE, BAD_DISTANCE)?);
                }
                "DIALECT" if dialect.is_none() => {
                    dialect = Some(one_to_four(words.next(), MISSING_DIALECT, BAD_DIALECT)?);
                }
                "TERMS" => {
                    let Some((mode, name)) = words.next_keyword().zip(words.next()) else {
                        return Err(invalid_request(MISSING_TERMS));
                    };
                    let list = match mode.as_str() {
                        "INCLUDE" => &mut included,
                        "EXCLUDE" => &mut excluded,
                        _ => return Err(invalid_request(BAD_TERMS)),
                    };
                    if !seen.insert((mode, name)) {
                        continue;
                    }
                    check_access(name)?;
                    let Some(dictionary) = dictionaries.get(name) else {
                        let name = sanitize_for_error(name);
                        return Err(invalid_request(format!("Dict does not exist: {name}")));
                    };
                    list.push(Arc::clone(dictionary));
                }
                "FULLSCOREINFO" => return Err(SearchError::Unsupported(option)),
                _ => {}
            }
        }
        let mut check = SpellCheck {
            words: Vec::new(),
            distance: distance.unwrap_or(1),
            dialect: dialect.unwrap_or(default_dialect),
            text_fields: (0..schema.fields.len())
                .filter(|it| schema.fields[*it].is_text())
                .collect(),
            needed_field_count: 0,
            included,
            excluded,
        };
        let options = QueryOptions {
            dialect: check.dialect,
            language: schema.language,
            is_verbatim: true,
            keeps_stop_words: true,
            ..QueryOptions::default()
        };
        let query = Query::parse(text, schema, &options, budget)?;
        check.needed_field_count = query.last_named_field.map_or(0, |last| last + 1);
        check.collect_words(&query.filter, schema)?;
        Ok(check)
    }

    fn collect_words(&mut self, node: &Node, schema: &Schema) -> Result<()> {
        match node {
            Node::And(nodes, _) | Node::Or(nodes) => {
                nodes.iter().try_for_each(|node| self.collect_words(node, schema))?;
            }
            Node::Not(node) | Node::Optional(node) | Node::Weighted(_, node) => {
                self.collect_words(node, schema)?;
            }
            Node::Term(fields, Pattern::Exact(word)) if !word.is_empty() => {
                check_limit(word.len(), LONGEST_PATTERN, "bytes in a pattern")?;
                // Redis checks a tag as if it were a word in any text field.
                let is_tag = fields.first().is_some_and(|it| !schema.fields[*it].is_text());
                let scope = Arc::clone(if is_tag { &self.text_fields } else { fields });
                let text = lower_case(word.clone());
                let similar = Pattern::Fuzzy(
                    String::from_utf8_lossy(&text).into_owned(),
                    self.distance as usize,
                );
                self.words.push(CheckedWord { text, similar, scope });
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns how many of the schema's fields, counted from the first, this request searches in an
    /// index that has them all.
    pub fn searched_field_count(&self) -> usize {
        self.text_fields.last().map_or(0, |last| last + 1)
    }

    /// Adds up the [encoded](SpellingCounts::encode) counts of all shards. Returns `None` if any of
    /// them is malformed.
    pub fn merge_counts(&self, parts: &[Value]) -> Option<SpellingCounts> {
        let mut sum =
            SpellingCounts { documents: 0, candidates: vec![BTreeMap::new(); self.words.len()] };
        for part in parts {
            let [Value::Integer(documents), lists @ ..] = part.elements() else { return None };
            if lists.len() != self.words.len() {
                return None;
            }
            sum.documents = sum.documents.checked_add_signed(*documents)?;
            for (candidates, list) in sum.candidates.iter_mut().zip(lists) {
                for item in list.elements().chunks(3) {
                    let [word, Value::Integer(count), Value::Integer(is_in_scope)] = item else {
                        return None;
                    };
                    let usage = candidates.entry(word.bytes()?.to_vec()).or_default();
                    usage.documents = usage.documents.checked_add_signed(*count)?;
                    usage.is_in_scope |= *is_in_scope != 0;
                }
            }
        }
        Some(sum)
    }

    /// Applies the dictionaries to the counts of a whole index, and ranks the corrections.
    ///
    /// # Errors
    /// Fails if the budget is exhausted.
    pub fn find_misspellings(
        &self,
        counts: SpellingCounts,
        budget: &dyn SearchBudget,
    ) -> Result<Vec<Misspelling>> {
        let total = counts.documents.max(1) as f64;
        let unknown = self.words.iter().zip(&counts.candidates).filter_map(|(word, candidates)| {
            (!candidates.contains_key(&word.text)).then_some(word.text.as_slice())
        });
        let misspelled = without_terms(unknown.collect(), &self.excluded, budget)?;
        let mut misspellings = Vec::new();
        for (word, mut candidates) in self.words.iter().zip(counts.candidates) {
            budget.spend(1)?;
            if !misspelled.contains(word.text.as_slice()) {
                continue;
            }
            for term in matching_terms(&self.included, &word.similar, budget)? {
                candidates.entry(term).or_insert(WordUsage { documents: 0, is_in_scope: true });
            }
            let mut corrections: Vec<(Vec<u8>, f64)> = candidates
                .into_iter()
                .filter(|(_, usage)| usage.is_in_scope)
                .map(|(term, usage)| (term, usage.documents as f64 / total))
                .collect();
            sort_within_budget(&mut corrections, 1, budget, &|one, other| {
                other.1.total_cmp(&one.1)
            })?;
            misspellings.push(Misspelling { word: word.text.clone(), corrections });
        }
        Ok(misspellings)
    }
}

impl SpellingCounts {
    /// Writes the counts as a reply to the node that merges them.
    pub fn encode(&self, reply: &mut Reply<'_>) {
        reply.array_header(1 + self.candidates.len());
        reply.integer(self.documents as i64);
        for candidates in &self.candidates {
            reply.array_header(3 * candidates.len());
            for (word, usage) in candidates {
                reply.bulk(word);
                reply.integer(usage.documents as i64);
                reply.integer(i64::from(usage.is_in_scope));
            }
        }
    }
}

/// Writes the reply of `FT.SPELLCHECK`.
pub fn write_misspellings(misspellings: &[Misspelling], reply: &mut Reply<'_>) {
    let has_maps = reply.protocol() == Protocol::Three;
    if has_maps {
        reply.map_header(1);
        reply.simple_string("results");
        reply.map_header(misspellings.len());
    } else {
        reply.array_header(misspellings.len());
    }
    for Misspelling { word, corrections } in misspellings {
        if !has_maps {
            reply.array_header(3);
            reply.simple_string("TERM");
        }
        reply.bulk(word);
        reply.array_header(corrections.len());
        for (correction, score) in corrections {
            if has_maps {
                reply.map_header(1);
                reply.bulk(correction);
                reply.double(*score);
            } else {
                reply.array_header(2);
                reply.double(*score);
                reply.bulk(correction);
            }
        }
    }
}

fn one_to_four(value: Option<&[u8]>, if_missing: &str, if_invalid: &str) -> Result<u32> {
    let number = parse::<u32>(value.ok_or_else(|| invalid_request(if_missing))?);
    number.filter(|it| (1..=4).contains(it)).ok_or_else(|| invalid_request(if_invalid))
}

/// Removes the lowercase form of each term of `dictionaries` from `words`, in a single pass.
fn without_terms<'w>(
    mut words: BTreeSet<&'w [u8]>,
    dictionaries: &[Arc<Dictionary>],
    budget: &dyn SearchBudget,
) -> Result<BTreeSet<&'w [u8]>> {
    for term in dictionaries.iter().flat_map(|it| &it.entry().terms) {
        if words.is_empty() {
            break;
        }
        budget.spend(1 + term.len() / 8)?;
        let lowercase = lower_case(term.clone());
        words.remove::<[u8]>(&lowercase);
    }
    Ok(words)
}

/// Returns the terms of `dictionaries` whose lowercase form matches `pattern`.
fn matching_terms(
    dictionaries: &[Arc<Dictionary>],
    pattern: &Pattern,
    budget: &dyn SearchBudget,
) -> Result<BTreeSet<Vec<u8>>> {
    let matches = pattern.matcher();
    let mut found = BTreeSet::new();
    budget.spend(dictionaries.len())?;
    for term in dictionaries.iter().flat_map(|it| &it.entry().terms) {
        budget.spend(pattern.match_cost(term) + term.len() / 32)?;
        if matches(&lower_case(term.clone())) {
            found.insert(term.clone());
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use aryavarth_types::catalog::DictionaryEntry;

    use super::*;

    /// Counts how often the budget is consulted.
    struct Steps(Cell<usize>);

    impl SearchBudget for Steps {
        fn reserve(&self, _: usize) -> Result<()> {
            self.0.set(self.0.get() + 1);
            Ok(())
        }
    }

    #[test]
    fn an_excluded_dictionary_is_read_once_for_all_words() {
        let terms = (1..100).map(|number| format!("W{number}").into_bytes()).collect();
        let dictionary = Dictionary::new(DictionaryEntry { name: b"d".to_vec(), terms }).unwrap();
        let word = |number: usize| CheckedWord {
            text: format!("w{number}").into_bytes(),
            similar: Pattern::Fuzzy(format!("w{number}"), 1),
            scope: Arc::default(),
        };
        let check = SpellCheck {
            words: (0..100).map(word).collect(),
            distance: 1,
            dialect: 1,
            text_fields: Arc::default(),
            needed_field_count: 0,
            included: Vec::new(),
            excluded: vec![Arc::new(dictionary)],
        };
        let steps = Steps(Cell::new(0));
        let found = check.find_misspellings(check.merge_counts(&[]).unwrap(), &steps).unwrap();
        assert_eq!(found.len(), 1);
        assert_eq!(found[0].word, b"w0");
        assert!(steps.0.get() < 400, "{}", steps.0.get());
    }
}
