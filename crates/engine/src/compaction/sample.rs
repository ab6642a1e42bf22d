//! Samples the live values of a segment, in order to train a compression dictionary and estimate
//! its savings.
//!
//! ```text
//!  segment  │███      ███      ███      ███      │     a few large reads
//! ```

mod secrets;

use crate::compression::{self, Dictionary, Encoder};
use crate::error::Result;
use crate::keyspaces::catalog::KeyspaceKind;
use crate::log::Segment;
use crate::log::scan::{Scanner, ScannerStep};
use crate::reclaim::pin;
use crate::record::{MAX_COMPRESSED_VALUE, Record, RecordKind, encoded_length};
use crate::store::contents::StoreContents;

/// Number of positions at which a segment is sampled.
const SAMPLE_POSITIONS: u64 = 6;
/// Number of bytes read at each sample position. This is enough for the largest compressible value,
/// wherever it begins.
const WINDOW: u64 = 160 << 10;
/// Sampling at a position stops once this many bytes of values have been collected.
const VALUE_BYTES_PER_POSITION: usize = 80 << 10;
/// Values shorter than this many bytes are never compressed.
const MIN_COMPRESSED_VALUE: usize = 64;
/// A value is stored compressed only if that shrinks it by at least `1 / LEAST_SAVING` of its
/// length.
const LEAST_SAVING: usize = 8;
/// Limits the size of a compression dictionary to `1 / PART_OF_SEGMENT` of the segment size.
const PART_OF_SEGMENT: u64 = 64;
/// Limits the size of a compression dictionary to `1 / PART_OF_TRAINING` of the size of its
/// training data.
const PART_OF_TRAINING: usize = 16;
/// Minimum size in bytes of a trained dictionary. Below this size, the beginning of a value serves
/// as the dictionary instead.
const SHORTEST_TRAINED: usize = 512;
/// Values are split into pieces of this many bytes, because dictionary training needs a large
/// number of samples.
const PIECE: usize = 4 << 10;

/// Returns whether compaction should try to compress a record's value. Ordered keyspaces are
/// excluded, because range scans read many records and would become several times slower.
pub(super) fn is_compressible(contents: &StoreContents, record: &Record<'_>) -> bool {
    let kind = || contents.keyspaces.get(record.keyspace, &pin()).map(|keyspace| keyspace.kind);
    record.kind == RecordKind::Set
        && (MIN_COMPRESSED_VALUE..=MAX_COMPRESSED_VALUE).contains(&record.value.len())
        && kind() == Some(KeyspaceKind::Hashed)
}

/// Compresses `value`, or returns `None` if that saves too little.
pub(super) fn compress<'e>(encoder: &'e mut Encoder, value: &[u8]) -> Option<&'e [u8]> {
    encoder.compress(value).filter(|it| it.len() <= value.len() - value.len() / LEAST_SAVING)
}

#[derive(Default)]
pub(super) struct CompressionSample {
    /// The sampled values that are eligible for compression.
    values: Vec<Vec<u8>>,
    /// Uncompressed size in bytes of all live records that were read.
    live: u64,
    /// Number of segment bytes that were scanned for the sample.
    read: u64,
}

impl CompressionSample {
    /// Samples the live values of `segment`, skipping corrupt records.
    ///
    /// # Errors
    /// Returns [`Error::Io`](crate::Error::Io) if the segment cannot be read.
    pub fn from_segment(contents: &StoreContents, segment: &Segment) -> Result<CompressionSample> {
        let file = segment.file();
        let first = segment.data_start();
        let end = segment.end_offset();
        let distance = ((end - first) / SAMPLE_POSITIONS).max(WINDOW).next_multiple_of(8);
        let mut sample = CompressionSample::default();
        for start in (first..end).step_by(distance as usize) {
            let mut scanner = Scanner::new(segment, &*file, start, end.min(start + WINDOW));
            let mut taken = 0;
            while taken < VALUE_BYTES_PER_POSITION {
                match scanner.step()? {
                    ScannerStep::Record { offset, record, .. } => {
                        let hash = contents.hash(record.key);
                        let guard = pin();
                        let keyspace = contents.keyspaces.get(record.keyspace, &guard);
                        let place = segment.location(offset);
                        if keyspace
                            .is_some_and(|it| it.index.contains(&guard, hash, record.key, place))
                        {
                            taken += sample.add(contents, &record);
                        }
                    }
                    ScannerStep::Bad(_) => {
                        let next = scanner.next_valid_offset()?;
                        // The skipped bytes are most likely part of a value that is too large to
                        // compress, so count them as live.
                        sample.live += next - scanner.offset();
                        scanner.seek(next);
                    }
                    ScannerStep::End => break,
                }
            }
            sample.read += scanner.offset() - start;
        }
        Ok(sample)
    }

    /// Adds a live record to the sample. Returns the number of value bytes collected from it.
    fn add(&mut self, contents: &StoreContents, record: &Record<'_>) -> usize {
        self.live += encoded_length(record.key.len(), record.value.len(), record.expires_at);
        if !is_compressible(contents, record) {
            return 0;
        }
        self.values.push(record.value.to_vec());
        record.value.len()
    }

    /// Returns the fraction of the live bytes that consists of compressible values, from 0 to 1.
    pub fn compressible_fraction(&self) -> f64 {
        self.values.iter().map(Vec::len).sum::<usize>() as f64 / self.live.max(1) as f64
    }

    /// Estimates the uncompressed size in bytes of the segment's live records.
    pub fn estimate_live_bytes(&self, segment: &Segment) -> f64 {
        segment.total_record_bytes() as f64 * self.live as f64 / self.read.max(1) as f64
    }

    /// Trains a dictionary on every second sampled value. The dictionary only contains text that
    /// several values share.
    pub fn train_dictionary(&self, segment_size: u64) -> Option<Dictionary> {
        let values: Vec<_> = self.values.iter().step_by(2).map(Vec::as_slice).collect();
        let text = secrets::scramble_rare_sequences(&values);
        let pieces = || {
            let mut rest = &text[..];
            let originals = values.iter().flat_map(|value| value.chunks(PIECE));
            originals.filter_map(move |piece| rest.split_off(..piece.len()))
        };
        let longest = Dictionary::LONGEST.min((segment_size / PART_OF_SEGMENT) as usize);
        let size = longest.min(text.len() / PART_OF_TRAINING);
        let trained = (size >= SHORTEST_TRAINED).then(|| compression::train(pieces(), size));
        let bytes = trained.flatten().or_else(|| {
            // The leading zero prevents zstd from mistaking a user's value for a trained
            // dictionary.
            let first = pieces().next()?.iter().take(longest.min(SHORTEST_TRAINED) - 1);
            Some([0].iter().chain(first).copied().collect())
        })?;
        Dictionary::new(&bytes, segment_size)
    }

    /// Returns the ratio of compressed to original size, from 0 to 1. It is measured on the values
    /// held out from training, because the dictionary contains fragments of the others.
    pub fn compression_ratio(&self, dictionary: &Dictionary) -> f64 {
        let Some(mut encoder) = dictionary.encoder() else { return 1.0 };
        let mut plain = 0;
        let mut stored = 0;
        for value in self.values.iter().skip(usize::from(self.values.len() > 1)).step_by(2) {
            plain += value.len();
            stored += compress(&mut encoder, value).unwrap_or(value).len();
        }
        if plain == 0 { 1.0 } else { stored as f64 / plain as f64 }
    }
}
