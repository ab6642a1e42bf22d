//! The syntax tree of a search query, with field names resolved to schema field numbers and
//! parameters substituted.

mod brackets;
mod parse;
mod scanner;
mod terms;
mod vectors;

use std::collections::{BTreeSet, HashMap};
use std::ops::Bound;
use std::sync::Arc;

use aryavarth_types::geo::Point;

pub(crate) use self::brackets::{parse_bound, parse_geo_radius};
pub(crate) use self::terms::LONGEST_PATTERN;
use crate::budget::SearchHost;
use crate::error::Result;
use crate::schema::FieldNumber;
use crate::text::Language;

#[derive(Debug)]
pub struct Query {
    pub filter: Node,
    /// The highest number of any field that the query text or `INFIELDS` refers to by name.
    pub(crate) last_named_field: Option<FieldNumber>,
    pub nearest: Option<KnnQuery>,
    /// The `VECTOR_RANGE` conditions whose distance is included in the results, each with its
    /// property name.
    pub ranges: Vec<(Vec<u8>, Arc<SimilarityQuery>)>,
    /// The ids of the synonym groups that the query has expanded.
    pub synonym_groups: BTreeSet<Vec<u8>>,
}

#[derive(Debug)]
pub enum Node {
    All,
    And(Vec<Node>, ProximityConstraint),
    /// Matches documents that match any child. An empty union matches nothing.
    Or(Vec<Node>),
    Not(Box<Node>),
    /// Matches all documents, but gives a higher score to those that match the child.
    Optional(Box<Node>),
    Weighted(f64, Box<Node>),
    /// Matches a word in any of the given text fields, or a tag in a tag field.
    Term(Arc<[FieldNumber]>, Pattern),
    Range(FieldNumber, (Bound<f64>, Bound<f64>)),
    /// Matches points within a circle, given by its center and its radius in meters.
    Circle(FieldNumber, Point, f64),
    Missing(FieldNumber),
    Similar(Arc<SimilarityQuery>),
}

/// How close to each other the words of an intersection must be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProximityConstraint {
    /// Maximum number of unrelated words between the matched words, or `None` for no limit.
    pub slop: Option<usize>,
    pub is_ordered: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Pattern {
    Exact(Vec<u8>),
    /// Matches the word itself and, in fields with stemming enabled, all words with the same stem.
    Stemmed {
        word: Vec<u8>,
        stem: Vec<u8>,
    },
    /// Matches any word of a synonym group. The words are sorted, and are scored as a single term.
    AnyOf(Vec<Vec<u8>>),
    Prefix(Vec<u8>),
    /// A glob pattern with the same syntax as in `KEYS`.
    Glob(Vec<u8>),
    /// Matches terms within the given Levenshtein distance of a word.
    Fuzzy(String, usize),
}

/// The query vector and parameters of a vector similarity search.
#[derive(Debug)]
pub struct SimilarityQuery {
    pub field: FieldNumber,
    pub vector: Vec<f32>,
    /// The maximum distance of a match, which is infinite for `KNN` queries.
    pub radius: f32,
    pub effort: Option<usize>,
    pub epsilon: f32,
}

#[derive(Debug)]
pub struct KnnQuery {
    pub count: usize,
    pub to: SimilarityQuery,
    /// The property name under which results report their distance.
    pub name: Vec<u8>,
}

/// The options of a request that change the meaning of its query.
#[derive(Debug, Default)]
pub(crate) struct QueryOptions<'a> {
    pub dialect: u32,
    /// Minimum length in bytes of a prefix, suffix or infix pattern. Shorter patterns match
    /// nothing.
    pub min_prefix: usize,
    pub parameters: HashMap<&'a [u8], &'a [u8]>,
    pub language: Language,
    pub is_verbatim: bool,
    pub keeps_stop_words: bool,
    pub proximity: ProximityConstraint,
    /// The text fields to which `INFIELDS` restricts the search.
    pub fields: Option<Vec<FieldNumber>>,
}

impl Query {
    pub fn has_no_filter(&self) -> bool {
        matches!(self.filter, Node::All)
    }
}

impl Node {
    pub const NOTHING: Node = Node::Or(Vec::new());

    /// Returns the highest number of any field that this condition searches. Words and tags count
    /// only if `includes_terms` is set.
    pub(crate) fn last_field(&self, includes_terms: bool) -> Option<FieldNumber> {
        match self {
            Node::All => None,
            Node::And(nodes, _) | Node::Or(nodes) => {
                nodes.iter().filter_map(|node| node.last_field(includes_terms)).max()
            }
            Node::Not(node) | Node::Optional(node) | Node::Weighted(_, node) => {
                node.last_field(includes_terms)
            }
            Node::Term(fields, _) => fields.iter().copied().max().filter(|_| includes_terms),
            Node::Range(field, _) | Node::Circle(field, ..) | Node::Missing(field) => Some(*field),
            Node::Similar(to) => Some(to.field),
        }
    }
}

impl ProximityConstraint {
    pub const ANY: ProximityConstraint = ProximityConstraint { slop: None, is_ordered: false };
    pub const PHRASE: ProximityConstraint = ProximityConstraint { slop: Some(0), is_ordered: true };

    /// Returns whether one position can be chosen from each sorted list such that the slop and
    /// ordering constraints are satisfied.
    #[inline]
    pub fn is_satisfied_by(self, lists: &[&[u32]], host: &dyn SearchHost) -> Result<bool> {
        let longest = self.slop.map_or(usize::MAX, |slop| slop.saturating_add(lists.len() - 1));
        let from = |list: &[u32], at: u32| list.get(list.partition_point(|it| *it < at)).copied();
        let may_be_first = if self.is_ordered { &lists[..1] } else { lists };
        let mut searches = 0;
        for &first in may_be_first.iter().copied().flatten() {
            searches += lists.len();
            if searches >= 256 {
                host.spend(std::mem::take(&mut searches) / 16)?;
            }
            let is_near = |at: Option<u32>| at.is_some_and(|at| (at - first) as usize <= longest);
            let is_met = match self.is_ordered {
                true => is_near(lists[1..].iter().try_fold(first, |at, list| from(list, at + 1))),
                false => lists.iter().all(|list| is_near(from(list, first))),
            };
            if is_met {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl Pattern {
    /// Returns the cost to charge to the search budget for matching this pattern against `term`.
    pub fn match_cost(&self, term: &[u8]) -> usize {
        match self {
            Pattern::Fuzzy(word, _) => 1 + term.len().min(word.len()).pow(2) / 256,
            _ => 1 + term.len() / 8,
        }
    }

    /// Returns a predicate that matches terms against this pattern, without applying stemming.
    pub fn matcher(&self) -> impl Fn(&[u8]) -> bool {
        let glob = match self {
            Pattern::Glob(text) => Some(aryavarth_types::glob::Pattern::new(text)),
            _ => None,
        };
        move |term| match self {
            Pattern::Exact(word) | Pattern::Stemmed { word, .. } => term == word,
            Pattern::AnyOf(words) => words.binary_search_by(|it| it.as_slice().cmp(term)).is_ok(),
            Pattern::Prefix(prefix) => term.starts_with(prefix),
            Pattern::Glob(_) => glob.as_ref().is_some_and(|glob| glob.matches(term)),
            // Rule out terms by length first. One edit changes the length by at most 4 bytes of
            // UTF-8.
            Pattern::Fuzzy(word, most) => {
                term.len().abs_diff(word.len()) <= 4 * most
                    && str::from_utf8(term).is_ok_and(|it| strsim::levenshtein(it, word) <= *most)
            }
        }
    }
}
