//! A reference model that decides whether one document matches a query, without using an index.
//! Tests compare the real index against it.

use std::ops::RangeBounds;

use aryavarth_query::document::{Document, FieldValues};
use aryavarth_query::query::{Node, Pattern, ProximityConstraint, SimilarityQuery};
use aryavarth_query::schema::{FieldKind, FieldNumber, Flag, Schema};
use aryavarth_query::text::MIN_STEMMED_WORD_LENGTH;

pub struct ReferenceModel<'m> {
    pub schema: &'m Schema,
    pub document: &'m Document,
}

impl ReferenceModel<'_> {
    pub fn matches(&self, node: &Node) -> bool {
        match node {
            Node::All | Node::Optional(_) => true,
            Node::And(nodes, proximity) => {
                nodes.iter().all(|node| self.matches(node)) && self.are_close(nodes, *proximity)
            }
            Node::Or(nodes) => nodes.iter().any(|node| self.matches(node)),
            Node::Not(node) => !self.matches(node),
            Node::Weighted(_, node) => self.matches(node),
            Node::Term(..) => self.terms().any(|(field, term)| self.is_term(node, field, term)),
            Node::Range(field, range) => {
                matches!(self.values(*field), FieldValues::Numbers(all) if all.iter().any(|it| range.contains(it)))
            }
            Node::Circle(field, center, radius) => {
                matches!(self.values(*field), FieldValues::Points(all) if all.iter().any(|it| center.distance(*it) <= *radius))
            }
            Node::Missing(field) => *self.values(*field) == FieldValues::Missing,
            Node::Similar(to) => self.distance(to).is_some_and(|distance| distance <= to.radius),
        }
    }

    pub fn distance(&self, query: &SimilarityQuery) -> Option<f32> {
        let (FieldKind::Vector(kind), FieldValues::Vectors(all)) =
            (self.schema.fields[query.field].kind, self.values(query.field))
        else {
            return None;
        };
        all.iter().map(|vector| kind.shape.metric.distance(vector, &query.vector)).reduce(f32::min)
    }

    fn values(&self, field: FieldNumber) -> &FieldValues {
        &self.document.fields[field].0
    }

    fn texts(&self) -> impl Iterator<Item = (FieldNumber, Vec<&[u8]>)> {
        (0..self.schema.fields.len()).flat_map(|field| {
            let texts =
                if let FieldValues::Terms(texts) = self.values(field) { &texts[..] } else { &[] };
            texts.iter().map(move |text| (field, text.iter().collect()))
        })
    }

    fn terms(&self) -> impl Iterator<Item = (FieldNumber, &[u8])> {
        self.texts().flat_map(|(field, text)| text.into_iter().map(move |term| (field, term)))
    }

    /// Returns whether a term of the document matches `node`, which is a word or a union of words.
    fn is_term(&self, node: &Node, field: FieldNumber, term: &[u8]) -> bool {
        match node {
            Node::Term(fields, _) if !fields.contains(&field) => false,
            Node::Term(_, Pattern::Stemmed { word, stem })
                if !self.schema.fields[field].has_flag(Flag::NoStem) =>
            {
                let has_stem = term.len() >= MIN_STEMMED_WORD_LENGTH
                    && self.document.language.stem(term) == *stem;
                term == word || term == stem || has_stem
            }
            Node::Term(_, pattern) => pattern.matcher()(term),
            Node::Or(nodes) => nodes.iter().any(|node| self.is_term(node, field, term)),
            Node::Weighted(_, node) => self.is_term(node, field, term),
            _ => false,
        }
    }

    fn is_word(&self, node: &Node) -> bool {
        match node {
            Node::Term(fields, _) => {
                fields.iter().any(|field| self.schema.fields[*field].is_text())
            }
            Node::Or(nodes) => !nodes.is_empty() && nodes.iter().all(|node| self.is_word(node)),
            Node::Weighted(_, node) => self.is_word(node),
            _ => false,
        }
    }

    fn words<'n>(&self, node: &'n Node) -> Vec<&'n Node> {
        match node {
            Node::And(nodes, _) => nodes.iter().flat_map(|node| self.words(node)).collect(),
            Node::Weighted(_, node) => self.words(node),
            _ => self.is_word(node).then_some(node).into_iter().collect(),
        }
    }

    /// Checks the proximity constraint by brute force, trying every combination of word positions.
    fn are_close(&self, nodes: &[Node], proximity: ProximityConstraint) -> bool {
        let words: Vec<&Node> = nodes.iter().flat_map(|node| self.words(node)).collect();
        if proximity == ProximityConstraint::ANY || words.len() < 2 {
            return true;
        }
        let mut all: Vec<Option<(FieldNumber, &[u8])>> = Vec::new();
        let mut choices = vec![Vec::new()];
        for (field, text) in self.texts().filter(|it| self.schema.fields[it.0].is_text()) {
            // Word positions continue from one field to the next, but multiple values of the same
            // field are separated by a large gap.
            if all.iter().flatten().any(|(earlier, _)| *earlier == field) {
                all.extend([None; 100]);
            }
            all.extend(text.into_iter().map(|term| Some((field, term))));
        }
        for word in &words {
            let is_word = |at: &usize| all[*at].is_some_and(|it| self.is_term(word, it.0, it.1));
            let places = || (0..all.len()).filter(is_word);
            let longer = |chosen: Vec<usize>| places().map(move |at| [&chosen[..], &[at]].concat());
            choices = choices.into_iter().flat_map(longer).collect();
        }
        choices.iter().any(|chosen| {
            let span = chosen.iter().max().unwrap() - chosen.iter().min().unwrap();
            proximity.slop.is_none_or(|slop| span < slop + words.len())
                && (!proximity.is_ordered || chosen.is_sorted_by(|one, next| one < next))
        })
    }
}
