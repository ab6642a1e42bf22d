//! An index: the documents of a schema, and a column for each field.
//!
//! # Invariants
//! - A column has values only of documents that are in `indexed`.
//! - Each change runs in [`Index::measured`], and neither keeps nor frees memory of its caller. So the sum of
//!   the measurements is the memory of the index.

mod column;
mod documents;
mod nearest;
mod rows;
mod score;
mod select;
mod sorted;
mod terms;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use aryavarth_heap::{exempt, measure};
use aryavarth_vectors::VectorIndex;
use roaring::RoaringBitmap;
use xxhash_rust::xxh3::xxh3_64;

use self::column::{Column, Postings};
use self::documents::{Documents, Entry};
pub(crate) use self::score::Scorer;
use crate::budget::Memory;
use crate::document::{Content, Document, Stored, Values};
use crate::error::{Result, invalid};
use crate::request::Part;
use crate::schema::{Field, FieldKind, Schema};
use crate::term_list::TermList;

/// The edges of the graphs of an index, by the name of their field. They may be outdated.
pub type SavedGraphs = BTreeMap<Vec<u8>, Vec<u8>>;

pub struct Index {
    schema: Arc<Schema>,
    documents: Documents,
    /// The documents that searches can find.
    indexed: RoaringBitmap,
    /// Those with a value that does not fit its field.
    failed: RoaringBitmap,
    /// The key and the reason of the last failure.
    last_failure: Option<(Vec<u8>, String)>,
    columns: Vec<Column>,
    /// The sum of the lengths of the indexed documents.
    total_length: f64,
    /// The measured heap memory, in bytes.
    memory: isize,
    /// The part of it that `documents` has.
    document_bytes: isize,
}

/// Numbers of documents.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub indexed: u64,
    pub failed: u64,
}

/// What `FT.INFO` shows.
pub(crate) struct Statistics<'i> {
    pub documents: u64,
    pub last_failure: Option<&'i (Vec<u8>, String)>,
    pub terms: usize,
    pub records: usize,
    pub vector_bytes: usize,
    pub unlinked_vectors: usize,
    pub document_bytes: usize,
}

impl Index {
    /// An empty index. Call [`end_loading`](Index::end_loading) once it has all keys.
    pub fn new(schema: Arc<Schema>, graphs: &SavedGraphs) -> Index {
        let column = |field: &Field| Column::new(field, graphs.get(&field.name).map(Vec::as_slice));
        let (columns, memory) = measure(|| schema.fields.iter().map(column).collect());
        Index {
            columns,
            memory,
            document_bytes: 0,
            schema,
            documents: Documents::default(),
            indexed: RoaringBitmap::new(),
            failed: RoaringBitmap::new(),
            last_failure: None,
            total_length: 0.0,
        }
    }

    pub fn schema(&self) -> &Arc<Schema> {
        &self.schema
    }

    /// Replaces the document of a key that the schema covers. `None` removes it. A key that `memory`
    /// refuses counts as failed.
    pub fn set(&mut self, key: &[u8], stored: Option<Stored>, memory: &dyn Memory) {
        let fits = |content: &Content| content.source() == self.schema.source;
        let stored = stored.filter(|stored| stored.content.as_ref().is_none_or(fits));
        let Some(Stored { content, order, deadline, slot }) = stored else {
            if let Some(number) = self.documents.find(key) {
                self.clear(number, key, memory);
                self.change_documents(|documents| documents.remove(number));
            }
            return;
        };
        let document = Document::of_content(&self.schema, key, content, memory);
        // Another key stays known, so that it is read again when one of its fields expires.
        if matches!(document, Ok(None)) && deadline.is_none() {
            return self.set(key, None, memory);
        }
        let number =
            self.change_documents(|documents| documents.insert(key, order, deadline, slot));
        let outcome = document.and_then(|document| {
            // Only `memory` can refuse, and it repeats its error.
            let is_filled =
                self.measured(|it| it.fill(number, key, document.as_ref(), memory).is_ok());
            if is_filled { Ok(()) } else { memory.reserve(0).map_err(String::from) }
        });
        if let Err(why) = outcome {
            self.clear(number, key, memory);
            self.measured(|index| index.failed.insert(number));
            self.note_failure(key, &why);
        }
    }

    /// Sets the last failure that `FT.INFO` shows.
    pub fn note_failure(&mut self, key: &[u8], why: &str) {
        self.measured(|index| index.last_failure = Some((key.to_vec(), why.to_owned())));
    }

    /// Whether the key has a value that the index cannot take.
    pub fn has_failed(&self, key: &[u8]) -> bool {
        !self.failed.is_empty()
            && self.documents.find(key).is_some_and(|number| self.failed.contains(number))
    }

    /// Adds what `change` allocates and frees to the memory of the index.
    fn measured<R>(&mut self, change: impl FnOnce(&mut Index) -> R) -> R {
        let (result, growth) = measure(|| change(self));
        self.memory += growth;
        result
    }

    /// The table of keys grows in large steps, so it does not count for the limit of one key.
    fn change_documents<R>(&mut self, change: impl FnOnce(&mut Documents) -> R) -> R {
        let (result, growth) = exempt(|| measure(|| change(&mut self.documents)));
        self.memory += growth;
        self.document_bytes += growth;
        result
    }

    /// Removes the values of a document from all columns.
    fn clear(&mut self, number: u32, key: &[u8], memory: &dyn Memory) {
        self.measured(|index| index.fill(number, key, None, memory))
            .expect("a removal needs no memory");
    }

    /// Replaces the values of a document in all columns. After an error, they must be cleared.
    fn fill(
        &mut self,
        number: u32,
        key: &[u8],
        document: Option<&Document>,
        memory: &dyn Memory,
    ) -> Result<()> {
        self.failed.remove(number);
        let entry = self.documents.get_mut(number);
        if self.indexed.remove(number) {
            self.total_length -= f64::from(entry.length);
        }
        if let Some(document) = document {
            weigh(&self.schema, document, entry, memory)?;
            self.indexed.insert(number);
            self.total_length += f64::from(entry.length);
        }
        let language = document.map(|it| it.language).unwrap_or_default();
        let mut fields = document.into_iter().flat_map(|document| &document.fields);
        for (column, field) in self.columns.iter_mut().zip(&self.schema.fields) {
            let (values, sort_key) = fields.next().unwrap_or(&(Values::Missing, None));
            column.set_sort_key(number, sort_key.as_deref().unwrap_or_default());
            column.set(field, (number, xxh3_64(key)), values, language, memory)?;
            document.map_or(Ok(()), |_| memory.reserve(0))?;
        }
        Ok(())
    }

    /// The keys that must be read again at the time `now`, as they or their fields have expired.
    pub fn expired(&self, now: u64) -> impl Iterator<Item = &[u8]> {
        self.documents.expired(now)
    }

    pub fn end_loading(&mut self) {
        self.measured(|index| index.vectors_mut().for_each(VectorIndex::end_loading));
    }

    /// Whether a graph lacks vectors, or has removed ones. Searches are slower then, but complete.
    pub fn has_work(&self) -> bool {
        self.vectors().any(|(_, vectors)| vectors.has_work())
    }

    /// Works on a graph for about a millisecond.
    pub fn work(&mut self) {
        self.measured(|index| index.vectors_mut().find(|it| it.has_work()).map(VectorIndex::work));
    }

    /// Works for about a millisecond on a graph whose removed vectors take much memory. Returns whether
    /// there was one.
    pub fn make_room(&mut self) -> bool {
        self.measured(|index| index.vectors_mut().find(|it| it.is_crowded()).map(VectorIndex::work))
            .is_some()
    }

    /// Rises with each change of a graph.
    pub fn graph_changes(&self) -> u64 {
        self.vectors().map(|(_, vectors)| vectors.changes()).sum()
    }

    pub fn save_graphs(&self) -> SavedGraphs {
        let graphs = self.vectors().map(|(field, vectors)| (field.to_vec(), vectors.save()));
        graphs.filter(|(_, edges)| !edges.is_empty()).collect()
    }

    /// The measured heap memory, in bytes.
    pub fn memory(&self) -> usize {
        self.memory.max(0) as usize
    }

    /// The keys of the documents that searches can find.
    pub fn keys(&self, part: Part<'_>) -> impl Iterator<Item = &[u8]> {
        self.select(&self.indexed, part).into_iter().map(|number| &*self.documents.get(number).key)
    }

    pub fn counts(&self, part: Part<'_>) -> Counts {
        let [indexed, failed] = [&self.indexed, &self.failed].map(|it| self.select(it, part).len());
        Counts { indexed, failed }
    }

    /// Those of `documents` that belong to the part.
    fn select(&self, documents: &RoaringBitmap, part: Part<'_>) -> RoaringBitmap {
        let Part::Slots(accepts) = part else { return documents.clone() };
        documents.iter().filter(|number| accepts(self.documents.get(*number).slot)).collect()
    }

    /// The distinct tags of a field, in order.
    ///
    /// # Errors
    /// If the schema has no such field of tags.
    pub fn tags(&self, name: &[u8], part: Part<'_>) -> Result<impl Iterator<Item = &[u8]>> {
        let number = self.schema.find(name).ok_or_else(|| invalid("No such field"))?;
        let (FieldKind::Tag { .. }, Postings::Terms(terms)) =
            (self.schema.fields[number].kind, &self.columns[number].postings)
        else {
            return Err(invalid("Not a tag field"));
        };
        let among = self.select(&self.indexed, part);
        let used =
            terms.starting_with(b"").filter(move |it| !terms.documents(it.1).is_disjoint(&among));
        Ok(used.map(|(tag, _)| tag))
    }

    pub(crate) fn statistics(&self) -> Statistics<'_> {
        let terms = || self.columns.iter().filter_map(Column::terms);
        Statistics {
            documents: self.indexed.len(),
            last_failure: self.last_failure.as_ref(),
            terms: terms().map(|terms| terms.len()).sum(),
            records: terms().map(|terms| terms.records()).sum(),
            vector_bytes: self.vectors().map(|(_, vectors)| vectors.memory()).sum(),
            unlinked_vectors: self.vectors().map(|(_, vectors)| vectors.unlinked()).sum(),
            document_bytes: self.document_bytes.max(0) as usize,
        }
    }

    /// The vector indexes, with the names of their fields.
    pub fn vectors(&self) -> impl Iterator<Item = (&[u8], &VectorIndex)> {
        let columns = self.schema.fields.iter().zip(&self.columns);
        columns.filter_map(|(field, column)| Some((&*field.name, column.vectors()?)))
    }

    fn vectors_mut(&mut self) -> impl Iterator<Item = &mut VectorIndex> {
        self.columns.iter_mut().filter_map(|column| match &mut column.postings {
            Postings::Vectors(vectors) => Some(&mut **vectors),
            _ => None,
        })
    }
}

/// Sets what the scorers need of a document. Each word counts with the weight of its field.
fn weigh(
    schema: &Schema,
    document: &Document,
    entry: &mut Entry,
    memory: &dyn Memory,
) -> Result<()> {
    let mut frequencies: HashMap<&[u8], f64> = HashMap::new();
    let mut length = 0.0;
    for (field, (values, _)) in schema.fields.iter().zip(&document.fields) {
        if let (true, Values::Terms(texts)) = (field.is_text(), values) {
            for word in texts.iter().flat_map(TermList::iter) {
                memory.reserve(0)?;
                *frequencies.entry(word).or_default() += field.weight();
                length += field.weight();
            }
        }
    }
    entry.score = document.score as f32;
    entry.length = length as f32;
    entry.top_frequency = frequencies.into_values().fold(0.0, f64::max) as f32;
    Ok(())
}
