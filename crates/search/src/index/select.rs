//! Finds the documents that match a query.

use std::ops::Bound::Included;

use aryavarth_values::geo::Point;
use roaring::{MultiOps, RoaringBitmap};

use super::column::Postings;
use super::terms::{GAP, Terms};
use super::{Index, nearest};
use crate::budget::{BYTES_OF_UNIT, Host};
use crate::error::Result;
use crate::query::{Node, Pattern, Proximity};
use crate::request::Part;
use crate::schema::{FieldNumber, Flag};

/// A little less than the length of a degree of latitude.
const METERS_IN_A_DEGREE: f64 = 111_000.0;
/// The distance between two texts of one field, so that no phrase spans them.
const WORDS_IN_A_GAP: usize = 100;

/// The documents that match a part of a query, and what it adds to their scores.
pub(super) struct Matches {
    pub documents: RoaringBitmap,
    pub scoring: Scoring,
}

pub(super) enum Scoring {
    Nothing,
    /// A condition without words.
    Constant,
    Words(Words),
    And(Vec<Matches>),
    Or(Vec<Matches>),
    Optional(Box<Matches>),
    Weighted(f64, Box<Matches>),
}

/// The terms that a word of the query stands for.
pub(super) struct Words {
    /// The sorted numbers of the terms in each field.
    pub terms: Vec<(FieldNumber, Vec<u32>)>,
    /// Number of documents in the whole index that have one.
    pub documents: u64,
}

/// An index, and the host of one search in it.
#[derive(Clone, Copy)]
pub(super) struct Reader<'r> {
    pub index: &'r Index,
    pub host: &'r dyn Host,
    /// Other documents may match, but must not be read.
    pub part: Part<'r>,
}

impl Reader<'_> {
    /// Those of the documents `among` that match.
    pub fn select(self, node: &Node, among: &RoaringBitmap) -> Result<Matches> {
        let constant = |documents| Matches { documents, scoring: Scoring::Constant };
        let matches = match node {
            Node::All => constant(among.clone()),
            Node::And(nodes, proximity) => self.intersection(nodes, *proximity, among)?,
            Node::Or(nodes) => {
                let parts: Vec<_> =
                    nodes.iter().map(|it| self.select(it, among)).collect::<Result<_>>()?;
                let documents = parts.iter().map(|part| &part.documents).union();
                // A long list of tags would make each score costly.
                match parts.iter().all(|part| matches!(part.scoring, Scoring::Constant)) {
                    true => constant(documents),
                    false => Matches { documents, scoring: Scoring::Or(parts) },
                }
            }
            Node::Not(node) => {
                let documents = among - self.select(node, among)?.documents;
                Matches { documents, scoring: Scoring::Nothing }
            }
            Node::Optional(node) => {
                let scoring = Scoring::Optional(self.select(node, among)?.into());
                Matches { documents: among.clone(), scoring }
            }
            Node::Weighted(weight, node) => {
                let part = self.select(node, among)?;
                let documents = part.documents.clone();
                Matches { documents, scoring: Scoring::Weighted(*weight, part.into()) }
            }
            Node::Term(fields, pattern) => self.term(fields, pattern, among)?,
            Node::Range(field, range) => match &self.index.columns[*field].postings {
                Postings::Numbers(numbers) => constant(self.gather(numbers.range(*range), among)?),
                _ => constant(RoaringBitmap::new()),
            },
            Node::Circle(field, center, radius) => {
                constant(self.circle(*field, *center, *radius, among)?)
            }
            Node::Missing(field) => constant(among - &self.index.columns[*field].present),
            Node::Similar(to) => Matches {
                documents: nearest::within(self, to, &self.index.select(among, self.part))?,
                scoring: Scoring::Nothing,
            },
        };
        let bytes = matches.documents.serialized_size();
        self.host.spend(1 + among.len() as usize / 4096 + bytes / BYTES_OF_UNIT)?;
        Ok(matches)
    }

    fn intersection(
        self,
        nodes: &[Node],
        proximity: Proximity,
        among: &RoaringBitmap,
    ) -> Result<Matches> {
        // Vectors come last, as the other conditions may leave only a few to compare.
        let (mut parts, mut last): (Vec<Matches>, _) = (Vec::new(), Vec::new());
        for node in nodes {
            match node {
                Node::Similar(_) => last.push(node),
                _ => parts.push(self.select(node, parts.last().map_or(among, |it| &it.documents))?),
            }
        }
        for node in last {
            parts.push(self.select(node, parts.last().map_or(among, |it| &it.documents))?);
        }
        let mut documents = parts.last().map_or(among, |part| &part.documents).clone();
        if proximity != Proximity::ANY
            && let words = Vec::from_iter(parts.iter().flat_map(sequence_of))
            && words.len() > 1
        {
            for document in documents.clone() {
                if !self.are_close(&words, proximity, document)? {
                    documents.remove(document);
                }
            }
        }
        Ok(Matches { documents, scoring: Scoring::And(parts) })
    }

    /// Whether a document has a word of each part, close enough to the others. As in Redis,
    /// positions continue from one text field to the next.
    fn are_close(self, parts: &[Vec<&Words>], proximity: Proximity, document: u32) -> Result<bool> {
        let (mut lists, mut start) = (vec![Vec::new(); parts.len()], 0);
        self.host.spend(1 + (self.index.columns.len() + parts.len()) / 64)?;
        for (field, column) in self.index.columns.iter().enumerate() {
            let is_text = self.index.schema.fields[field].is_text();
            let Some(terms) = column.terms().filter(|_| is_text) else { continue };
            for text in terms.of_document.get(document).split_inclusive(|term| *term == GAP) {
                for (part, list) in parts.iter().zip(&mut lists) {
                    let wanted = part.iter().flat_map(|it| &it.terms).filter(|it| it.0 == field);
                    let is_wanted =
                        |term| wanted.clone().any(|it| it.1.binary_search(term).is_ok());
                    for (at, term) in text.iter().enumerate() {
                        if at % 64 == 0 {
                            self.host.spend(part.iter().map(|it| 1 + it.terms.len()).sum())?;
                        }
                        list.extend(is_wanted(term).then_some(start + at));
                    }
                    self.host.spend(1)?;
                }
                start += text.len() + if text.ends_with(&[GAP]) { WORDS_IN_A_GAP } else { 0 };
            }
        }
        Ok(lists.iter().all(|list| !list.is_empty()) && proximity.is_met(&lists, self.host)?)
    }

    fn term(
        self,
        fields: &[FieldNumber],
        pattern: &Pattern,
        among: &RoaringBitmap,
    ) -> Result<Matches> {
        let (mut found, mut documents) = (Vec::new(), RoaringBitmap::new());
        for &field in fields {
            let Some(terms) = self.index.columns[field].terms() else { continue };
            let numbers = self.expand(field, terms, pattern)?;
            self.host.spend(1 + numbers.len())?;
            if !numbers.is_empty() {
                documents |= numbers.iter().map(|term| terms.documents(*term)).union();
                found.push((field, numbers));
            }
        }
        let scoring = match fields.iter().any(|field| self.index.schema.fields[*field].is_text()) {
            true => Scoring::Words(Words { terms: found, documents: documents.len() }),
            false => Scoring::Constant,
        };
        Ok(Matches { documents: documents & among, scoring })
    }

    /// The sorted numbers of all terms of a field that match.
    fn expand(self, field: FieldNumber, terms: &Terms, pattern: &Pattern) -> Result<Vec<u32>> {
        let mut numbers = Vec::new();
        match pattern {
            Pattern::Stemmed { word, stem }
                if !self.index.schema.fields[field].has(Flag::NoStem) =>
            {
                numbers.extend(terms.exactly(word).chain(terms.forms(stem)));
            }
            Pattern::Exact(word) | Pattern::Stemmed { word, .. } => {
                numbers.extend(terms.exactly(word))
            }
            Pattern::Prefix(_) | Pattern::Glob(_) | Pattern::Fuzzy(..) => {
                let prefix = if let Pattern::Prefix(prefix) = pattern { &prefix[..] } else { b"" };
                let matches = pattern.matcher();
                for (term, number) in terms.starting_with(prefix) {
                    self.host.spend(pattern.cost(term))?;
                    numbers.extend(matches(term).then_some(number));
                }
            }
        }
        numbers.sort_unstable();
        numbers.dedup();
        Ok(numbers)
    }

    fn circle(
        self,
        field: FieldNumber,
        center: Point,
        radius: f64,
        among: &RoaringBitmap,
    ) -> Result<RoaringBitmap> {
        let Postings::Points(points) = &self.index.columns[field].postings else {
            return Ok(RoaringBitmap::new());
        };
        let degrees = radius / METERS_IN_A_DEGREE;
        let band = (Included(center.latitude - degrees), Included(center.latitude + degrees));
        let in_band = self.gather(points.range(band), among)?;
        let is_inside = |point: &Point| center.distance(*point) <= radius;
        let mut inside = RoaringBitmap::new();
        for document in in_band {
            let own = points.of_document.get(document);
            self.host.spend(own.len())?;
            inside.extend(own.iter().any(is_inside).then_some(document));
        }
        Ok(inside)
    }

    /// Those of `documents` that are in `among`.
    fn gather(
        self,
        documents: impl Iterator<Item = u32>,
        among: &RoaringBitmap,
    ) -> Result<RoaringBitmap> {
        let mut gathered = RoaringBitmap::new();
        for document in documents {
            self.host.spend(1)?;
            if among.contains(document) {
                gathered.insert(document);
            }
        }
        Ok(gathered)
    }
}

/// The [words](words_of) of a part. For a phrase or another intersection, those of each of its parts.
fn sequence_of(part: &Matches) -> Vec<Vec<&Words>> {
    match &part.scoring {
        Scoring::And(parts) => parts.iter().flat_map(sequence_of).collect(),
        Scoring::Weighted(_, inner) => sequence_of(inner),
        _ => words_of(part).into_iter().collect(),
    }
}

/// The words of which a part needs one. `None` unless it is a word, or a union of words.
fn words_of(part: &Matches) -> Option<Vec<&Words>> {
    match &part.scoring {
        Scoring::Words(words) => Some(vec![words]),
        Scoring::Or(parts) => {
            parts.iter().map(words_of).collect::<Option<Vec<_>>>().map(|it| it.concat())
        }
        Scoring::Weighted(_, inner) => words_of(inner),
        _ => None,
    }
}
