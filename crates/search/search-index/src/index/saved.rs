//! Saves and restores the index state that a restart needs in addition to the segment files. The
//! buffer is not saved, so the caller must reindex the keys that it contained.

use std::sync::Arc;

use aryavarth_postings::{PostingsError, Segment, SegmentDirectory, SegmentName};
use roaring::RoaringBitmap;

use super::unchanged::MetadataOverride;
use super::{Index, IndexSummary};
use crate::columns;
use crate::error::Result;

/// Number of documents whose vectors are loaded in one step.
const VECTOR_LOAD_BATCH: u32 = 1024;

#[derive(Clone, PartialEq, prost::Message)]
pub struct SavedIndex {
    #[prost(fixed64, repeated, tag = 1)]
    segments: Vec<u64>,
    /// The serialized bitmaps of the current, indexed and failed documents, in that order.
    #[prost(bytes = "vec", tag = 2)]
    sets: Vec<u8>,
    #[prost(message, required, tag = 3)]
    summary: IndexSummary,
    #[prost(uint64, tag = 4)]
    first_deadline: u64,
    #[prost(message, repeated, tag = 5)]
    overrides: Vec<MetadataOverride>,
}

impl Index {
    /// Returns the state to save, along with the keys that are still in the buffer. Those keys must
    /// be reindexed when the state is restored. Returns `None` if the index is transient or has an
    /// in-memory segment.
    pub fn save(&self) -> Result<Option<(SavedIndex, Vec<Vec<u8>>)>> {
        let names = self.segments().iter().map(|segment| Some(segment.name()?.0));
        let Some(segments) = names.collect::<Option<_>>().filter(|_| self.is_savable) else {
            return Ok(None);
        };
        let buffered = self.layers.unflushed_documents();
        let mut summary = self.summary.clone();
        let mut sets = Vec::new();
        for document in self.indexed.range(buffered.clone()) {
            let entry = self.document_metadata(document)?;
            summary.length -= f64::from(entry.length);
            summary.records -= u64::from(entry.records);
        }
        for mut set in [&self.current, &self.indexed, &self.failed].map(Clone::clone) {
            set.remove_range(buffered.clone());
            set.optimize();
            set.serialize_into(&mut sets).expect("writing to a Vec cannot fail");
        }
        let overrides = self.overrides.in_range(..buffered.start);
        let keys = self.current.range(buffered).map(|it| Ok(self.document_key(it)?.to_vec()));
        let saved =
            SavedIndex { segments, sets, summary, first_deadline: self.first_deadline, overrides };
        Ok(Some((saved, keys.collect::<Result<_>>()?)))
    }

    /// Restores a saved index into this empty one, which must have the same schema. Call
    /// [`load_vectors`](Index::load_vectors) afterwards.
    pub fn restore(mut self, saved: SavedIndex, folder: &Arc<SegmentDirectory>) -> Result<Index> {
        let segments = saved.segments.iter().map(|name| Segment::open(folder, SegmentName(*name)));
        self.layers
            .replace_segments(0..0, segments.collect::<aryavarth_postings::Result<Vec<_>>>()?);
        let mut sets = &saved.sets[..];
        let end = self.layers.buffer().document_range().start;
        for set in [&mut self.current, &mut self.indexed, &mut self.failed] {
            let read = RoaringBitmap::deserialize_from(&mut sets).ok();
            *set =
                read.filter(|it| it.max() < Some(end)).ok_or_else(|| PostingsError::Corrupt {
                    path: folder.path().to_owned(),
                    detail: "the segments lack documents".to_owned(),
                })?;
            set.remove_run_compression();
        }
        saved.overrides.iter().for_each(|entry| self.overrides.insert(*entry));
        let unloaded = if self.vectors.is_empty() { 0..0 } else { 0..end };
        Ok(Index { summary: saved.summary, first_deadline: saved.first_deadline, unloaded, ..self })
    }

    /// Loads the next batch of quantized vectors from the segment files. Returns false if all were
    /// already loaded.
    pub fn load_vectors(&mut self) -> Result<bool> {
        let step =
            self.unloaded.start..self.unloaded.end.min(self.unloaded.start + VECTOR_LOAD_BATCH);
        for document in self.indexed.range(step.clone()) {
            for (field, vectors) in &mut self.vectors {
                vectors.import_quantized_vectors(
                    document,
                    self.layers.column_value(columns::value_column(*field), document)?,
                );
            }
        }
        self.unloaded.start = step.end;
        Ok(!step.is_empty())
    }
}
