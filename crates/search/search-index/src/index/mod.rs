//! An index: layers of documents, and the sets of those that are current.
//!
//! ```text
//!  number   0              5,000     5,600     5,612
//!           │ segment ░░   │ segment │ buffer ░ │        ░ replaced or removed
//! ```
//!
//! A changed key becomes a new document at the end. A merge drops the old one, and renumbers all behind it.
//!
//! # Invariants
//! - Of the documents of a key, only the last can be current.
//! - `indexed` and `failed` are disjoint parts of `current`. Only indexed documents have vectors.

mod expiry;
mod graphs;
mod insert;
mod layers;
mod merge;
mod merge_policy;
mod saved;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use aryavarth_postings::{PostingsError, Segment};
use aryavarth_query::schema::{FieldKind, FieldNumber};
use aryavarth_query::{Memory, Part, Schema};
use aryavarth_vectors::VectorIndex;
use roaring::RoaringBitmap;

pub use self::graphs::SavedGraphs;
pub use self::insert::Outcome;
use self::layers::Layers;
pub use self::merge::PlannedMerge;
pub use self::merge_policy::Effort;
pub use self::saved::SavedIndex;
use crate::columns::{ENTRIES, Entry, KEYS};
use crate::error::Result;
use crate::terms::Space;

pub struct Index {
    schema: Arc<Schema>,
    layers: Layers,
    /// Also has keys that the filter of the schema leaves out until one of their fields expires.
    current: RoaringBitmap,
    /// The documents that searches can find.
    indexed: RoaringBitmap,
    /// Those with a value that does not fit its field.
    failed: RoaringBitmap,
    summary: Summary,
    vectors: BTreeMap<FieldNumber, VectorIndex>,
    /// The documents whose vectors are only in the files yet.
    unloaded: Range<u32>,
    /// No current document has an earlier deadline.
    first_deadline: u64,
    /// Whether the layers get the codes of vectors, which only a restart needs.
    is_savable: bool,
}

/// Facts about all documents.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Summary {
    /// The sum of [`Entry::length`] of the indexed documents.
    #[prost(double, tag = 1)]
    pub length: f64,
    /// The same of [`Entry::records`].
    #[prost(uint64, tag = 2)]
    pub records: u64,
    /// A bit for each language that a term may have.
    #[prost(uint32, tag = 3)]
    pub languages: u32,
    #[prost(bytes = "vec", optional, tag = 4)]
    pub failed_key: Option<Vec<u8>>,
    /// Why that key has failed.
    #[prost(string, optional, tag = 5)]
    pub failure: Option<String>,
    /// The fields whose sort key has differed from their value in some document, in order.
    #[prost(uint32, repeated, tag = 6)]
    pub inexact: Vec<u32>,
}

/// Numbers of documents.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub indexed: u64,
    pub failed: u64,
}

impl Index {
    /// An empty index. Call [`end_loading`](Index::end_loading) once it has all keys.
    pub fn new(schema: Arc<Schema>, graphs: &SavedGraphs) -> Index {
        let vectors = schema.fields.iter().enumerate().filter_map(|(number, field)| {
            let FieldKind::Vector(vector) = field.kind else { return None };
            let resumed = graphs.get(&field.name).map(|it| VectorIndex::resume(vector.shape, it));
            Some((number, resumed.unwrap_or_else(|| VectorIndex::new(vector.shape))))
        });
        Index {
            vectors: vectors.collect(),
            schema,
            layers: Layers::default(),
            current: RoaringBitmap::new(),
            indexed: RoaringBitmap::new(),
            failed: RoaringBitmap::new(),
            summary: Summary::default(),
            unloaded: 0..0,
            first_deadline: u64::MAX,
            is_savable: true,
        }
    }

    /// For an index that is never saved. It needs less memory for vectors.
    pub fn transient(self) -> Index {
        Index { is_savable: false, ..self }
    }

    pub fn schema(&self) -> &Arc<Schema> {
        &self.schema
    }

    pub(crate) fn layers(&self) -> &Layers {
        &self.layers
    }

    pub(crate) fn indexed(&self) -> &RoaringBitmap {
        &self.indexed
    }

    pub(crate) fn summary(&self) -> &Summary {
        &self.summary
    }

    pub fn segments(&self) -> &[Arc<Segment>] {
        self.layers.segments()
    }

    /// Why the index must be rebuilt. A result of a search is valid only if this is `None` afterwards.
    pub fn corruption(&self) -> Option<PostingsError> {
        self.segments().iter().find_map(|segment| segment.corruption())
    }

    /// Reads all files, to find bytes that have changed since their first check.
    pub fn verify(&self) -> Result<()> {
        Ok(self.segments().iter().try_for_each(|segment| segment.verify(0..usize::MAX))?)
    }

    /// The current document of a key.
    pub(crate) fn find(&self, key: &[u8]) -> Result<Option<u32>> {
        let term = Space::KEYS.term(key);
        for layer in self.layers.all().rev() {
            if let Some(postings) = layer.find(&term)? {
                return Ok(postings.last()?.filter(|document| self.current.contains(*document)));
            }
        }
        Ok(None)
    }

    pub(crate) fn entry(&self, document: u32) -> Result<Entry> {
        self.layers.value(ENTRIES, document).map(Entry::decode)
    }

    pub(crate) fn key(&self, document: u32) -> Result<&[u8]> {
        self.layers.value(KEYS, document)
    }

    /// Sets the last failure that `FT.INFO` shows.
    pub fn note_failure(&mut self, key: &[u8], why: &str) {
        (self.summary.failed_key, self.summary.failure) =
            (Some(key.to_vec()), Some(why.to_owned()));
    }

    /// The heap memory, in bytes.
    pub fn memory(&self) -> usize {
        let segments = self.segments().iter().map(|segment| segment.memory());
        let vectors = self.vectors.values().map(VectorIndex::memory);
        self.buffer_memory() + self.set_memory() + segments.chain(vectors).sum::<usize>()
    }

    /// The part of the memory that a [flush](Index::flush) frees.
    pub fn buffer_memory(&self) -> usize {
        self.layers.buffer_memory()
    }

    /// The part for the sets of documents.
    pub(crate) fn set_memory(&self) -> usize {
        [&self.current, &self.indexed, &self.failed]
            .map(RoaringBitmap::serialized_size)
            .iter()
            .sum()
    }

    /// The length of the files, in bytes.
    pub fn file_bytes(&self) -> usize {
        self.segments().iter().filter(|it| it.name().is_some()).map(|it| it.bytes()).sum()
    }

    /// Number of documents that searches can find.
    pub fn documents(&self) -> u64 {
        self.indexed.len()
    }

    /// The keys of the documents that searches can find.
    pub fn keys(&self, part: Part<'_>, memory: &dyn Memory) -> Result<Vec<Vec<u8>>> {
        // The caller may delete them.
        self.verify()?;
        let copy = |document| {
            let key = self.key(document)?;
            memory.reserve(key.len())?;
            Ok(key.to_vec())
        };
        self.restrict(self.indexed.clone(), part)?.iter().map(copy).collect()
    }

    pub fn counts(&self, part: Part<'_>) -> Result<Counts> {
        let [indexed, failed] =
            [&self.indexed, &self.failed].map(|it| self.restrict(it.clone(), part));
        Ok(Counts { indexed: indexed?.len(), failed: failed?.len() })
    }

    /// Those of `documents` that belong to the part.
    pub(crate) fn restrict(
        &self,
        documents: RoaringBitmap,
        part: Part<'_>,
    ) -> Result<RoaringBitmap> {
        let Part::Slots(accepts) = part else { return Ok(documents) };
        let mut accepted = RoaringBitmap::new();
        for (layer, batch) in self.layers.batches(&documents) {
            let entries = layer.column(ENTRIES)?;
            accepted
                .extend(batch.iter().filter(|it| accepts(Entry::decode(entries.get(**it)).slot)));
        }
        Ok(accepted)
    }
}
