//! The compression dictionary of a segment, stored as two identical records at its start.
//!
//! The value of each record is the dictionary, and its key is zero padding that makes the second
//! copy begin on a different page. A single corrupt page therefore cannot make the segment's other
//! values unreadable.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use super::codec::{Decoder, Encoder};
use crate::error::Result;
use crate::ids::{KeyspaceNumber, Sequence, ShardId, ValueTag};
use crate::log::Segment;
use crate::log::scan::{Scanner, ScannerStep};
use crate::log::segment::HEADER_LENGTH;
use crate::record::{
    self, BatchPosition, ChecksumSalt, Record, RecordDecodeError, RecordKind, encoded_length,
};

/// Page size in bytes, which is the unit in which a disk loses data.
const PAGE: usize = 4 << 10;
/// Both copies of the dictionary end before this offset in the segment.
const END: u64 = 64 << 10;
/// Minimum segment size at which padding is added to put the two copies of the dictionary on
/// separate pages. In smaller segments, the padding would outweigh the savings from compression.
const PADDED_FROM: u64 = 64 << 10;

pub struct Dictionary {
    key_length: usize,
    bytes: Box<[u8]>,
    decoder: Decoder,
}

impl fmt::Debug for Dictionary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Dictionary").field("length", &self.bytes.len()).finish_non_exhaustive()
    }
}

impl Dictionary {
    /// Maximum length of a dictionary in bytes.
    pub const LONGEST: usize = 16 << 10;

    /// Creates a dictionary for segments of `segment_size` bytes. Returns `None` if zstd rejects
    /// it.
    pub fn new(bytes: &[u8], segment_size: u64) -> Option<Dictionary> {
        let end = HEADER_LENGTH as usize + record::HEADER_LENGTH + 1 + bytes.len();
        let padding = if segment_size < PADDED_FROM { 0 } else { end.next_multiple_of(PAGE) - end };
        Dictionary::with_key(1 + padding, bytes)
    }

    fn with_key(key_length: usize, bytes: &[u8]) -> Option<Dictionary> {
        let decoder = (bytes.len() <= Self::LONGEST).then(|| Decoder::new(bytes))??;
        Some(Dictionary { key_length, bytes: bytes.into(), decoder })
    }

    /// Loads the segment's dictionary, if it contains an intact copy. Identical dictionaries are
    /// deduplicated through `loaded_dictionaries`.
    ///
    /// # Errors
    /// Returns [`Error::Io`](crate::Error::Io) if a read fails and neither copy could be loaded.
    pub fn load(
        segment: &Segment,
        loaded_dictionaries: &mut HashMap<u64, Arc<Dictionary>>,
    ) -> Result<()> {
        let file = segment.file();
        let mut scanner = Scanner::new(segment, &*file, HEADER_LENGTH, file.length().min(END));
        scanner.skip_unreadable_pages();
        scanner.skip_decompression();
        let mut is_first_too_long = false;
        loop {
            match scanner.step()? {
                ScannerStep::Record {
                    record: Record { kind: RecordKind::Dictionary, key, value, .. },
                    ..
                } => {
                    let is_equal =
                        |it: &&Arc<Dictionary>| it.key_length == key.len() && *it.bytes == *value;
                    let hash = xxh3_64(value);
                    let equal = loaded_dictionaries.get(&hash).filter(is_equal).cloned();
                    if let Some(it) =
                        equal.or_else(|| Self::with_key(key.len(), value).map(Arc::new))
                    {
                        loaded_dictionaries.insert(hash, Arc::clone(&it));
                        segment.dictionary.get_or_init(|| it);
                    }
                    return Ok(());
                }
                ScannerStep::Record { offset: HEADER_LENGTH, .. } => return Ok(()),
                ScannerStep::Record { .. } | ScannerStep::End => {
                    let error = scanner.take_read_error().filter(|_| !is_first_too_long);
                    return error.map_or(Ok(()), Err);
                }
                ScannerStep::Bad(why) => {
                    is_first_too_long |=
                        why == RecordDecodeError::Short && scanner.offset() == HEADER_LENGTH;
                    let next = scanner.next_valid_offset()?;
                    scanner.seek(next);
                }
            }
        }
    }

    /// Returns the on-disk size in bytes of both copies of the dictionary.
    pub fn stored_length(&self) -> u64 {
        2 * encoded_length(self.key_length, self.bytes.len(), None)
    }

    /// Encodes both copies of the dictionary, to be written at the start of the segment that uses
    /// `salt`.
    pub fn encode(&self, salt: ChecksumSalt) -> Vec<u8> {
        let record = Record {
            kind: RecordKind::Dictionary,
            batch: BatchPosition::Ends,
            shard: ShardId(0),
            keyspace: KeyspaceNumber::DEFAULT,
            sequence: Sequence(0),
            expires_at: None,
            tag: ValueTag::PLAIN,
            key: &vec![0; self.key_length],
            value: &self.bytes,
        };
        let mut out = Vec::new();
        for offset in [HEADER_LENGTH, HEADER_LENGTH + self.stored_length() / 2] {
            record::encode(&mut out, &record, salt, offset, HEADER_LENGTH);
        }
        out
    }

    pub fn encoder(&self) -> Option<Encoder> {
        Encoder::new(&self.bytes)
    }

    /// Decompresses a value. Returns `None` unless the result is exactly `length` bytes long.
    pub fn decompress(&self, compressed: &[u8], length: usize) -> Option<Vec<u8>> {
        self.decoder.decompress(compressed, length)
    }
}
