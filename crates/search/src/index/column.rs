//! What an index keeps of one field.

use aryavarth_values::geo::Point;
use aryavarth_vectors::VectorIndex;
use roaring::RoaringBitmap;

use super::documents::Lists;
use super::sorted::Sorted;
use super::terms::Terms;
use crate::budget::Memory;
use crate::document::Values;
use crate::error::Result;
use crate::row::Value;
use crate::schema::{Field, FieldKind, Flag};
use crate::text::Language;

pub(super) struct Column {
    /// The documents that have the field.
    pub present: RoaringBitmap,
    pub postings: Postings,
    /// The texts by which a `SORTABLE` field is sorted.
    sort_keys: Lists<u8>,
}

pub(super) enum Postings {
    Terms(Terms),
    Numbers(Sorted<f64>),
    Points(Sorted<Point>),
    Vectors(Box<VectorIndex>),
}

/// The language in which the words of a field have stems, if they do.
fn stemming(field: &Field, language: Language) -> Option<Language> {
    (field.is_text() && !field.has(Flag::NoStem)).then_some(language)
}

impl Column {
    pub fn new(field: &Field, graph: Option<&[u8]>) -> Column {
        let postings = match field.kind {
            FieldKind::Text { .. } | FieldKind::Tag { .. } => Postings::Terms(Terms::default()),
            FieldKind::Numeric => Postings::Numbers(Sorted::new()),
            FieldKind::Geo => Postings::Points(Sorted::new()),
            FieldKind::Vector(vector) => Postings::Vectors(Box::new(match graph {
                Some(graph) => VectorIndex::resume(vector.shape, graph),
                None => VectorIndex::new(vector.shape),
            })),
        };
        Column { present: RoaringBitmap::new(), postings, sort_keys: Lists::default() }
    }

    /// After an error, the document may have some of the values. Setting [`Values::Missing`] never fails.
    pub fn set(
        &mut self,
        field: &Field,
        (document, key_hash): (u32, u64),
        values: &Values,
        language: Language,
        memory: &dyn Memory,
    ) -> Result<()> {
        match values {
            Values::Missing => self.present.remove(document),
            _ => self.present.insert(document),
        };
        let language = stemming(field, language);
        match (&mut self.postings, values) {
            (Postings::Terms(all), Values::Terms(texts)) => {
                all.set(document, texts, language, memory)
            }
            (Postings::Terms(all), _) => all.set(document, &[], language, memory),
            (Postings::Numbers(all), Values::Numbers(numbers)) => {
                all.set(document, numbers, memory)
            }
            (Postings::Numbers(all), _) => all.set(document, &[], memory),
            (Postings::Points(all), Values::Points(points)) => all.set(document, points, memory),
            (Postings::Points(all), _) => all.set(document, &[], memory),
            (Postings::Vectors(all), Values::Vectors(new)) => {
                // The vectors of a document are added in one call.
                memory.reserve(new.len() * vector_size(field))?;
                all.set(document, key_hash, new);
                Ok(())
            }
            (Postings::Vectors(all), _) => {
                all.set(document, key_hash, &[]);
                Ok(())
            }
        }
    }

    pub fn set_sort_key(&mut self, document: u32, text: &[u8]) {
        self.sort_keys.replace(document, text.to_vec());
    }

    /// The first number of a document, or its text if the field is `SORTABLE`.
    pub fn sort_key(&self, document: u32) -> Value {
        match &self.postings {
            Postings::Numbers(numbers) => numbers
                .of_document
                .get(document)
                .first()
                .map_or(Value::Null, |it| Value::Number(*it)),
            _ if self.present.contains(document) => {
                Value::Text(self.sort_keys.get(document).to_vec())
            }
            _ => Value::Null,
        }
    }

    pub fn terms(&self) -> Option<&Terms> {
        if let Postings::Terms(terms) = &self.postings { Some(terms) } else { None }
    }

    pub fn vectors(&self) -> Option<&VectorIndex> {
        if let Postings::Vectors(vectors) = &self.postings { Some(vectors) } else { None }
    }
}

/// An upper estimate for the memory of a vector of a field, in bytes: its code, and its edges.
fn vector_size(field: &Field) -> usize {
    let FieldKind::Vector(vector) = field.kind else { return 0 };
    let edges = vector.shape.graph.map_or(0, |graph| 10 * graph.m.clamp(8, 64));
    128 + vector.shape.dimensions + edges
}
