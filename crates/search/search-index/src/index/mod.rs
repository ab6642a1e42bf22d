//! A search index, consisting of append-only layers of documents and bitmaps of those that are
//! still current.
//!
//! ```text
//!  number   0              5,000     5,600     5,612
//!           │ segment ░░   │ segment │ buffer ░ │        ░ replaced or removed
//! ```
//!
//! Documents are never updated in place. When a key changes, it is appended as a new document, and
//! the old one is removed from the bitmaps. A later merge drops the old document and renumbers all
//! documents after it. A key whose indexed content is [`unchanged`] keeps its document.
//!
//! # Invariants
//! - Only the newest document of a key can be current.
//! - `indexed` and `failed` are disjoint subsets of `current`. Only indexed documents have vectors.

mod expiry;
mod graphs;
mod insert;
mod layers;
mod merge;
mod merge_policy;
mod saved;
mod unchanged;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use aryavarth_postings::{PostingsError, Segment};
use aryavarth_query::schema::{FieldKind, FieldNumber};
use aryavarth_query::{Schema, SearchBudget, SlotCoverage};
use aryavarth_vectors::VectorIndex;
use roaring::RoaringBitmap;

pub use self::graphs::SavedGraphs;
pub use self::insert::IndexingOutcome;
use self::layers::Layers;
pub use self::merge::{PlannedFlush, PlannedMerge};
pub use self::merge_policy::MergeMode;
pub use self::saved::SavedIndex;
use self::unchanged::{MetadataOverrides, generate_digest_key};
use crate::columns::{DocumentMetadata, KEYS, METADATA_COLUMN};
use crate::error::Result;
use crate::terms::TermNamespace;

pub struct Index {
    schema: Arc<Schema>,
    layers: Layers,
    /// The documents that have not been replaced or removed. This includes keys that the schema's
    /// filter rejects for now, but that must be checked again when one of their fields expires.
    current: RoaringBitmap,
    /// The documents that searches can find.
    indexed: RoaringBitmap,
    /// The documents that could not be indexed, for example because a value does not match its
    /// field's type.
    failed: RoaringBitmap,
    overrides: MetadataOverrides,
    summary: IndexSummary,
    vectors: BTreeMap<FieldNumber, VectorIndex>,
    /// The documents whose vectors have not been loaded from the segment files yet.
    unloaded: Range<u32>,
    /// A lower bound on the expiry times of all current documents.
    first_deadline: u64,
    /// Whether quantized vectors are also written to the segments, which is needed only to restore
    /// the index after a restart.
    is_savable: bool,
}

/// Aggregate statistics and metadata about all documents in an index.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct IndexSummary {
    /// The sum of [`DocumentMetadata::length`] over all indexed documents.
    #[prost(double, tag = 1)]
    pub length: f64,
    /// The sum of [`DocumentMetadata::records`] over all indexed documents.
    #[prost(uint64, tag = 2)]
    pub records: u64,
    /// A bitmask of the languages in which terms may have been indexed.
    #[prost(uint32, tag = 3)]
    pub languages: u32,
    #[prost(bytes = "vec", optional, tag = 4)]
    pub failed_key: Option<Vec<u8>>,
    /// The reason why `failed_key` could not be indexed.
    #[prost(string, optional, tag = 5)]
    pub failure: Option<String>,
    /// The fields whose sort key has differed from the original value in at least one document, as
    /// a sorted list of field numbers.
    #[prost(uint32, repeated, tag = 6)]
    pub inexact: Vec<u32>,
    /// The secret with which the content digests of all documents are keyed.
    #[prost(bytes = "vec", tag = 7)]
    pub digest_key: Vec<u8>,
}

/// The numbers of documents that were indexed and that failed to be indexed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DocumentCounts {
    pub indexed: u64,
    pub failed: u64,
}

impl Index {
    /// Creates an empty index. Call [`finish_loading`](Index::finish_loading) once all existing
    /// keys have been added.
    pub fn new(schema: Arc<Schema>, graphs: &SavedGraphs) -> Index {
        let vectors = schema.fields.iter().enumerate().filter_map(|(number, field)| {
            let FieldKind::Vector(vector) = field.kind else { return None };
            let resumed =
                graphs.get(&field.name).map(|it| VectorIndex::from_saved_graph(vector.shape, it));
            Some((number, resumed.unwrap_or_else(|| VectorIndex::new(vector.shape))))
        });
        Index {
            vectors: vectors.collect(),
            schema,
            layers: Layers::default(),
            current: RoaringBitmap::new(),
            indexed: RoaringBitmap::new(),
            failed: RoaringBitmap::new(),
            overrides: MetadataOverrides::new(),
            summary: IndexSummary { digest_key: generate_digest_key(), ..IndexSummary::default() },
            unloaded: 0..0,
            first_deadline: u64::MAX,
            is_savable: true,
        }
    }

    /// Marks the index as one that will never be saved, which reduces the memory needed for
    /// vectors.
    pub fn without_persistence(self) -> Index {
        Index { is_savable: false, ..self }
    }

    pub fn schema(&self) -> &Arc<Schema> {
        &self.schema
    }

    pub(crate) fn layers(&self) -> &Layers {
        &self.layers
    }

    pub(crate) fn indexed_documents(&self) -> &RoaringBitmap {
        &self.indexed
    }

    pub(crate) fn summary(&self) -> &IndexSummary {
        &self.summary
    }

    pub fn segments(&self) -> &[Arc<Segment>] {
        self.layers.segments()
    }

    /// Returns any detected corruption, which requires rebuilding the index. A search result is
    /// valid only if this returns `None` afterwards.
    pub fn corruption_error(&self) -> Option<PostingsError> {
        self.segments().iter().find_map(|segment| segment.corruption_error())
    }

    /// Rereads all segment files to detect corruption that has occurred since they were first
    /// verified.
    pub fn verify(&self) -> Result<()> {
        Ok(self.segments().iter().try_for_each(|segment| segment.verify(0..usize::MAX))?)
    }

    /// Returns the number of the current document for `key`, if there is one.
    pub(crate) fn find_document(&self, key: &[u8]) -> Result<Option<u32>> {
        let term = TermNamespace::KEYS.encode_term(key);
        for layer in self.layers.iter_oldest_first().rev() {
            if let Some(postings) = layer.find_postings(&term)? {
                return Ok(postings
                    .last_document()?
                    .filter(|document| self.current.contains(*document)));
            }
        }
        Ok(None)
    }

    pub(crate) fn document_metadata(&self, document: u32) -> Result<DocumentMetadata> {
        self.layers.column_value(METADATA_COLUMN, document).map(DocumentMetadata::decode)
    }

    pub(crate) fn document_key(&self, document: u32) -> Result<&[u8]> {
        self.layers.column_value(KEYS, document)
    }

    /// Records the most recent indexing failure, which `FT.INFO` reports.
    pub fn record_failure(&mut self, key: &[u8], reason: &str) {
        (self.summary.failed_key, self.summary.failure) =
            (Some(key.to_vec()), Some(reason.to_owned()));
    }

    /// Returns the heap memory used by the index, in bytes.
    pub fn memory_usage(&self) -> usize {
        let segments = self.segments().iter().map(|segment| segment.memory_usage());
        let vectors = self.vectors.values().map(VectorIndex::memory_usage);
        let buffers = self.buffer_memory() + self.layers.sealed_memory();
        let metadata = self.bitmap_memory() + self.overrides.memory_usage();
        buffers + metadata + segments.chain(vectors).sum::<usize>()
    }

    /// Returns the memory used by the write buffer, in bytes. A [flush](Index::flush) releases this
    /// memory.
    pub fn buffer_memory(&self) -> usize {
        self.layers.buffer_memory()
    }

    /// Returns the memory used by the document bitmaps, in bytes.
    pub(crate) fn bitmap_memory(&self) -> usize {
        [&self.current, &self.indexed, &self.failed]
            .map(RoaringBitmap::serialized_size)
            .iter()
            .sum()
    }

    /// Returns the total size of the segment files on disk, in bytes.
    pub fn file_bytes(&self) -> usize {
        self.segments().iter().filter(|it| it.name().is_some()).map(|it| it.file_bytes()).sum()
    }

    /// Returns whether the index still stores documents that have been replaced or removed.
    pub fn has_obsolete_documents(&self) -> bool {
        self.current.len() < u64::from(self.layers.buffer().document_range().end)
    }

    /// Returns the number of searchable documents.
    pub fn document_count(&self) -> u64 {
        self.indexed.len()
    }

    /// Returns the keys of all searchable documents in `slots`.
    pub fn keys(&self, slots: SlotCoverage<'_>, budget: &dyn SearchBudget) -> Result<Vec<Vec<u8>>> {
        // Check the index files for corruption first. The caller may delete the returned keys, so
        // they must be correct.
        self.verify()?;
        let copy = |document| {
            let key = self.document_key(document)?;
            budget.reserve(key.len())?;
            Ok(key.to_vec())
        };
        self.filter_by_slots(self.indexed.clone(), slots)?.iter().map(copy).collect()
    }

    pub fn document_counts(&self, slots: SlotCoverage<'_>) -> Result<DocumentCounts> {
        let [indexed, failed] =
            [&self.indexed, &self.failed].map(|it| self.filter_by_slots(it.clone(), slots));
        Ok(DocumentCounts { indexed: indexed?.len(), failed: failed?.len() })
    }

    /// Returns the subset of `documents` whose hash slots belong to `part`.
    pub(crate) fn filter_by_slots(
        &self,
        documents: RoaringBitmap,
        part: SlotCoverage<'_>,
    ) -> Result<RoaringBitmap> {
        let SlotCoverage::Slots(accepts) = part else { return Ok(documents) };
        let mut accepted = RoaringBitmap::new();
        for (layer, batch) in self.layers.batch_by_layer(&documents) {
            let entries = layer.column(METADATA_COLUMN)?;
            accepted.extend(
                batch.iter().filter(|it| accepts(DocumentMetadata::decode(entries.get(**it)).slot)),
            );
        }
        Ok(accepted)
    }
}
