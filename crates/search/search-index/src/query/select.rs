//! Finds the documents that match a query.

use aryavarth_postings::Postings;
use aryavarth_query::budget::BYTES_PER_WORK_UNIT;
use aryavarth_query::query::{Node, Pattern, ProximityConstraint};
use aryavarth_query::schema::{Field, FieldNumber};
use roaring::{MultiOps, RoaringBitmap};

use super::collector::Collector;
use super::{ITEMS_PER_WORK_UNIT, Reader, nearest};
use crate::error::Result;
use crate::terms::{TermKind, TermNamespace};

/// The documents that match a subquery, and how that subquery contributes to their scores.
pub(super) struct Matches<'r> {
    pub documents: RoaringBitmap,
    pub scoring: Scoring<'r>,
}

pub(super) enum Scoring<'r> {
    Nothing,
    /// A non-text condition, such as a tag or a range, which gives every match the same score.
    Constant,
    Words(ExpandedWord<'r>),
    And(Vec<Matches<'r>>),
    Or(Vec<Matches<'r>>),
    Optional(Box<Matches<'r>>),
    Weighted(f64, Box<Matches<'r>>),
}

/// The index terms that one word of the query expands to.
pub(super) struct ExpandedWord<'r> {
    pub pattern: &'r Pattern,
    /// The postings of the terms in each layer, together with the weight of each term's field.
    pub terms: Vec<Vec<(Postings<'r>, f64)>>,
    /// The number of documents in the whole index that contain at least one of the terms.
    pub documents: u64,
}

impl<'r> Reader<'r> {
    /// Returns the terms that `words` expands to, omitting those that cannot occur in any of
    /// `documents`. All the documents must belong to the same index layer.
    pub fn candidate_terms<'w>(
        self,
        words: &'w ExpandedWord<'r>,
        documents: &[u32],
    ) -> Result<impl Iterator<Item = &'w (Postings<'r>, f64)>> {
        let terms = documents
            .first()
            .map_or(&[][..], |it| &words.terms[self.index.layers().layer_index_for_document(*it)]);
        self.host.spend(terms.len() / ITEMS_PER_WORK_UNIT)?;
        Ok(terms.iter().filter(|(postings, _)| postings.may_contain_any(documents)))
    }

    /// Returns the documents in `candidates` that match `node`.
    pub fn find_matches(self, node: &'r Node, candidates: &RoaringBitmap) -> Result<Matches<'r>> {
        let constant = |documents| Matches { documents, scoring: Scoring::Constant };
        let matches = match node {
            Node::All => constant(candidates.clone()),
            Node::And(nodes, proximity) => self.intersection(nodes, *proximity, candidates)?,
            Node::Or(nodes) => {
                let parts: Vec<_> = nodes
                    .iter()
                    .map(|it| self.find_matches(it, candidates))
                    .collect::<Result<_>>()?;
                let documents = parts.iter().map(|part| &part.documents).union();
                // Give a union of constant-score conditions one constant score, because a long list
                // of tags would otherwise make scoring expensive.
                match parts.iter().all(|part| matches!(part.scoring, Scoring::Constant)) {
                    true => constant(documents),
                    false => Matches { documents, scoring: Scoring::Or(parts) },
                }
            }
            Node::Not(node) => {
                let documents = candidates - self.find_matches(node, candidates)?.documents;
                Matches { documents, scoring: Scoring::Nothing }
            }
            Node::Optional(node) => {
                let scoring = Scoring::Optional(self.find_matches(node, candidates)?.into());
                Matches { documents: candidates.clone(), scoring }
            }
            Node::Weighted(weight, node) => {
                let part = self.find_matches(node, candidates)?;
                let documents = part.documents.clone();
                Matches { documents, scoring: Scoring::Weighted(*weight, part.into()) }
            }
            Node::Term(fields, pattern) => self.term(fields, pattern, candidates)?,
            Node::Range(field, range) => {
                constant(self.match_numeric_range(*field, *range, candidates)?)
            }
            Node::Circle(field, center, radius) => {
                constant(self.match_geo_radius(*field, *center, *radius, candidates)?)
            }
            Node::Missing(field) => constant(self.lacking(*field)? & candidates),
            Node::Similar(to) => Matches {
                documents: nearest::find_within_radius(
                    self,
                    to,
                    &self.index.filter_by_slots(candidates.clone(), self.part)?,
                )?,
                scoring: Scoring::Nothing,
            },
        };
        let bytes = matches.documents.serialized_size();
        self.host.spend(1 + candidates.len() as usize / 4096 + bytes / BYTES_PER_WORK_UNIT)?;
        Ok(matches)
    }

    fn intersection(
        self,
        nodes: &'r [Node],
        proximity: ProximityConstraint,
        among: &RoaringBitmap,
    ) -> Result<Matches<'r>> {
        // Conditions whose cost grows with the number of candidates come last.
        let mut nodes = Vec::from_iter(nodes.iter().enumerate());
        nodes.sort_by_key(|(_, node)| match node {
            Node::Similar(_) => 2,
            Node::Range(..) | Node::Circle(..) => 1,
            _ => 0,
        });
        let mut parts: Vec<(usize, Matches<'_>)> = Vec::new();
        for (place, node) in nodes {
            parts.push((
                place,
                self.find_matches(node, parts.last().map_or(among, |it| &it.1.documents))?,
            ));
        }
        let mut documents = parts.last().map_or(among, |(_, part)| &part.documents).clone();
        parts.sort_by_key(|(place, _)| *place);
        let parts = Vec::from_iter(parts.into_iter().map(|(_, part)| part));
        if proximity != ProximityConstraint::ANY {
            documents = self.filter_by_proximity(documents, &parts, proximity)?;
        }
        Ok(Matches { documents, scoring: Scoring::And(parts) })
    }

    fn term(
        self,
        fields: &[FieldNumber],
        pattern: &'r Pattern,
        among: &RoaringBitmap,
    ) -> Result<Matches<'r>> {
        // A word without a field name may cover text fields that `FT.ALTER` is still adding.
        let known = &self.index.schema().fields;
        let is_text = fields.iter().any(|field| known.get(*field).is_none_or(Field::is_text));
        let mut found = Vec::from_iter(self.index.layers().iter_oldest_first().map(Collector::new));
        let mut terms = vec![Vec::new(); found.len()];
        self.expand_pattern(fields, pattern, |layer, postings, weight| {
            found[layer].add(&postings, self.host)?;
            terms[layer].extend(is_text.then_some((postings, weight)));
            Ok(())
        })?;
        let documents = found.into_iter().fold(RoaringBitmap::new(), |all, it| all | it.finish());
        let scoring = match is_text {
            true => Scoring::Words(ExpandedWord {
                pattern,
                terms,
                documents: documents.intersection_len(self.index.indexed_documents()),
            }),
            false => Scoring::Constant,
        };
        Ok(Matches { documents: documents & among, scoring })
    }

    fn lacking(self, field: FieldNumber) -> Result<RoaringBitmap> {
        let mut documents = RoaringBitmap::new();
        for layer in self.index.layers().iter_oldest_first() {
            let Some(postings) =
                layer.find_postings(&TermNamespace::new(TermKind::Missing, field).0)?
            else {
                continue;
            };
            let mut found = Collector::new(layer);
            found.add(&postings, self.host)?;
            documents |= found.finish();
        }
        Ok(documents)
    }
}
