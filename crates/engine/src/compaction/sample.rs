//! A sample of the live values of a segment. It trains a dictionary, and shows what one would save.
//!
//! ```text
//!  segment  │███      ███      ███      ███      │     a few large reads
//! ```

mod secrets;

use crate::compression::{self, Dictionary, Encoder};
use crate::error::Result;
use crate::keyspaces::catalog::KeyspaceKind;
use crate::log::Segment;
use crate::log::scan::{Scanner, Step};
use crate::reclaim::pin;
use crate::record::{Kind, MAX_COMPRESSED_VALUE, Record, encoded_length};
use crate::store::contents::Contents;

/// Number of places at which a segment is read.
const PLACES: u64 = 6;
/// Bytes read at each place. The longest value that is compressed fits, wherever it begins.
const WINDOW: u64 = 160 << 10;
/// Bytes of values that are taken from each place, and at most one value more.
const TAKEN: usize = 80 << 10;
/// Shorter values are never compressed.
const SHORTEST: usize = 64;
/// A value is stored compressed if that saves one in this many of its bytes.
const LEAST_SAVING: usize = 8;
/// A dictionary has at most one in this many bytes of a segment.
const PART_OF_SEGMENT: u64 = 64;
/// A dictionary has at most one in this many bytes of the values that train it.
const PART_OF_TRAINING: usize = 16;
/// Shorter dictionaries are not trained. They are the start of a value.
const SHORTEST_TRAINED: usize = 512;
/// Values are split into pieces of this length for training, which needs many samples.
const PIECE: usize = 4 << 10;

/// Whether compaction tries to compress the value of a record. Ranges of ordered keyspaces read many
/// records at once, and would become several times slower.
pub(super) fn is_compressible(contents: &Contents, record: &Record<'_>) -> bool {
    let kind = || contents.keyspaces.get(record.keyspace, &pin()).map(|keyspace| keyspace.kind);
    record.kind == Kind::Set
        && (SHORTEST..=MAX_COMPRESSED_VALUE).contains(&record.value.len())
        && kind() == Some(KeyspaceKind::Hashed)
}

/// The compressed value, if it saves enough.
pub(super) fn compress<'e>(encoder: &'e mut Encoder, value: &[u8]) -> Option<&'e [u8]> {
    encoder.compress(value).filter(|it| it.len() <= value.len() - value.len() / LEAST_SAVING)
}

#[derive(Default)]
pub(super) struct Sample {
    /// The compressible values.
    values: Vec<Vec<u8>>,
    /// Bytes of all live records that were read, before compression.
    live: u64,
    /// Bytes of the places that were read.
    read: u64,
}

impl Sample {
    /// Skips corrupt records.
    ///
    /// # Errors
    /// [`Error::Io`](crate::Error::Io).
    pub fn of(contents: &Contents, segment: &Segment) -> Result<Sample> {
        let file = segment.file();
        let first = segment.data_start();
        let end = segment.end();
        let distance = ((end - first) / PLACES).max(WINDOW).next_multiple_of(8);
        let mut sample = Sample::default();
        for start in (first..end).step_by(distance as usize) {
            let mut scanner = Scanner::new(segment, &*file, start, end.min(start + WINDOW));
            let mut taken = 0;
            while taken < TAKEN {
                match scanner.step()? {
                    Step::Record { offset, record, .. } => {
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
                    Step::Bad(_) => {
                        let next = scanner.next_valid()?;
                        // Most likely a part of a value that is too long.
                        sample.live += next - scanner.offset();
                        scanner.seek(next);
                    }
                    Step::End => break,
                }
            }
            sample.read += scanner.offset() - start;
        }
        Ok(sample)
    }

    /// Returns the number of bytes that were taken.
    fn add(&mut self, contents: &Contents, record: &Record<'_>) -> usize {
        self.live += encoded_length(record.key.len(), record.value.len(), record.expires_at);
        if !is_compressible(contents, record) {
            return 0;
        }
        self.values.push(record.value.to_vec());
        record.value.len()
    }

    /// The part of the live records that is compressible values, from 0 to 1.
    pub fn compressible_share(&self) -> f64 {
        self.values.iter().map(Vec::len).sum::<usize>() as f64 / self.live.max(1) as f64
    }

    /// An estimate of the live bytes of the segment, before compression.
    pub fn live_bytes(&self, segment: &Segment) -> f64 {
        segment.records_length() as f64 * self.live as f64 / self.read.max(1) as f64
    }

    /// A dictionary from every second value. It has only text that several of them share.
    pub fn train(&self, segment_size: u64) -> Option<Dictionary> {
        let values: Vec<_> = self.values.iter().step_by(2).map(Vec::as_slice).collect();
        let text = secrets::scrambled(&values);
        let pieces = || {
            let mut rest = &text[..];
            let originals = values.iter().flat_map(|value| value.chunks(PIECE));
            originals.filter_map(move |piece| rest.split_off(..piece.len()))
        };
        let longest = Dictionary::LONGEST.min((segment_size / PART_OF_SEGMENT) as usize);
        let size = longest.min(text.len() / PART_OF_TRAINING);
        let trained = (size >= SHORTEST_TRAINED).then(|| compression::train(pieces(), size));
        let bytes = trained.flatten().or_else(|| {
            // The zero keeps zstd from taking a user's value for a trained dictionary.
            let first = pieces().next()?.iter().take(longest.min(SHORTEST_TRAINED) - 1);
            Some([0].iter().chain(first).copied().collect())
        })?;
        Dictionary::new(&bytes, segment_size)
    }

    /// The part of their length that compressible values keep, from 0 to 1. It is measured on the
    /// values that train nothing: a dictionary contains parts of the others.
    pub fn ratio(&self, dictionary: &Dictionary) -> f64 {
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
