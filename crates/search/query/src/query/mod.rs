//! A parsed query. Its fields are numbers of the schema, and its parameters are replaced.

mod brackets;
mod parse;
mod scanner;
mod terms;
mod vectors;

use std::collections::HashMap;
use std::ops::Bound;
use std::sync::Arc;

use aryavarth_types::geo::Point;

pub(crate) use self::brackets::{bound, circle};
use crate::budget::Host;
use crate::error::Result;
use crate::schema::FieldNumber;
use crate::text::Language;

#[derive(Debug)]
pub struct Query {
    pub filter: Node,
    pub nearest: Option<Nearest>,
    /// The distances of range queries that have a name.
    pub ranges: Vec<(Vec<u8>, Arc<Similarity>)>,
}

#[derive(Debug)]
pub enum Node {
    All,
    And(Vec<Node>, Proximity),
    /// Without children it matches nothing.
    Or(Vec<Node>),
    Not(Box<Node>),
    /// Matches all documents. Those that match its child get a higher score.
    Optional(Box<Node>),
    Weighted(f64, Box<Node>),
    /// A word in one of some text fields, or a tag.
    Term(Arc<[FieldNumber]>, Pattern),
    Range(FieldNumber, (Bound<f64>, Bound<f64>)),
    /// The center, and the radius in meters.
    Circle(FieldNumber, Point, f64),
    Missing(FieldNumber),
    Similar(Arc<Similarity>),
}

/// How close to each other the words of an intersection must be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Proximity {
    /// Maximum number of other words between them.
    pub slop: Option<usize>,
    pub is_ordered: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Pattern {
    Exact(Vec<u8>),
    /// The word itself, and in fields with stems all words with this stem.
    Stemmed {
        word: Vec<u8>,
        stem: Vec<u8>,
    },
    Prefix(Vec<u8>),
    /// A pattern as `KEYS` takes it.
    Glob(Vec<u8>),
    /// Words within this Levenshtein distance.
    Fuzzy(String, usize),
}

/// A vector to compare with.
#[derive(Debug)]
pub struct Similarity {
    pub field: FieldNumber,
    pub vector: Vec<f32>,
    /// Infinite for `KNN`.
    pub radius: f32,
    pub effort: Option<usize>,
    pub epsilon: f32,
}

#[derive(Debug)]
pub struct Nearest {
    pub count: usize,
    pub to: Similarity,
    /// The name of the distance in results.
    pub name: Vec<u8>,
}

/// The options of a request that change the meaning of its query.
#[derive(Debug, Default)]
pub(crate) struct QueryOptions<'a> {
    pub dialect: u32,
    /// A prefix, suffix or infix with fewer bytes matches nothing.
    pub min_prefix: usize,
    pub parameters: HashMap<&'a [u8], &'a [u8]>,
    pub language: Language,
    pub is_verbatim: bool,
    pub keeps_stop_words: bool,
    pub proximity: Proximity,
    /// The text fields of `INFIELDS`.
    pub fields: Option<Vec<FieldNumber>>,
}

impl Query {
    pub fn has_no_filter(&self) -> bool {
        matches!(self.filter, Node::All)
    }
}

impl Node {
    pub const NOTHING: Node = Node::Or(Vec::new());
}

impl Proximity {
    pub const ANY: Proximity = Proximity { slop: None, is_ordered: false };
    pub const PHRASE: Proximity = Proximity { slop: Some(0), is_ordered: true };

    /// Whether one position can be chosen from each list, so that they are close enough. The lists
    /// are sorted.
    #[inline]
    pub fn is_met(self, lists: &[&[u32]], host: &dyn Host) -> Result<bool> {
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
    /// The units of work of a comparison with a term.
    pub fn cost(&self, term: &[u8]) -> usize {
        match self {
            Pattern::Fuzzy(word, _) => 1 + term.len().min(word.len()).pow(2) / 256,
            _ => 1 + term.len() / 8,
        }
    }

    /// A test for terms as they are written. It knows nothing of stems.
    pub fn matcher(&self) -> impl Fn(&[u8]) -> bool {
        let glob = match self {
            Pattern::Glob(text) => Some(aryavarth_types::glob::Pattern::new(text)),
            _ => None,
        };
        move |term| match self {
            Pattern::Exact(word) | Pattern::Stemmed { word, .. } => term == word,
            Pattern::Prefix(prefix) => term.starts_with(prefix),
            Pattern::Glob(_) => glob.as_ref().is_some_and(|glob| glob.matches(term)),
            // A letter has up to 4 bytes.
            Pattern::Fuzzy(word, most) => {
                term.len().abs_diff(word.len()) <= 4 * most
                    && str::from_utf8(term).is_ok_and(|it| strsim::levenshtein(it, word) <= *most)
            }
        }
    }
}
