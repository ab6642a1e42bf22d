//! What an index keeps of one field.

use aryavarth_values::geo::Point;
use aryavarth_vectors::VectorIndex;
use roaring::RoaringBitmap;

use super::documents::Lists;
use super::sorted::Sorted;
use super::terms::Terms;
use crate::document::Values;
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
pub(super) fn stemming(field: &Field, language: Language) -> Option<Language> {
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

    pub fn set(
        &mut self,
        document: u32,
        key_hash: u64,
        values: Values,
        language: Option<Language>,
    ) {
        match values {
            Values::Missing => self.present.remove(document),
            _ => self.present.insert(document),
        };
        match (&mut self.postings, values) {
            (Postings::Terms(all), Values::Terms(texts)) => all.set(document, texts, language),
            (Postings::Terms(all), _) => all.set(document, Vec::new(), language),
            (Postings::Numbers(all), Values::Numbers(numbers)) => all.set(document, numbers),
            (Postings::Numbers(all), _) => all.set(document, Vec::new()),
            (Postings::Points(all), Values::Points(points)) => all.set(document, points),
            (Postings::Points(all), _) => all.set(document, Vec::new()),
            (Postings::Vectors(all), Values::Vectors(new)) => all.set(document, key_hash, &new),
            (Postings::Vectors(all), _) => all.set(document, key_hash, &[]),
        }
    }

    pub fn set_sort_key(&mut self, document: u32, text: Option<Vec<u8>>) {
        self.sort_keys.replace(document, text.unwrap_or_default());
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

    pub fn memory(&self) -> usize {
        self.sort_keys.memory()
            + match &self.postings {
                Postings::Terms(terms) => terms.memory(),
                Postings::Numbers(numbers) => numbers.memory(),
                Postings::Points(points) => points.memory(),
                Postings::Vectors(vectors) => vectors.memory(),
            }
    }
}
