//! Reads a record's header, its key and part of its value. The rest of a large record is read only
//! the first time, to verify its checksum (see [`checked_parts`](crate::log::checked_parts)).

use std::ops::Range;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Segment;
use super::read::SHORT_RECORD;
use crate::error::Result;
use crate::ids::ValueTag;
use crate::reclaim::Guard;
use crate::record::{HEADER_LENGTH, Header, Record};

/// Number of leading value bytes that are read together with the header and key.
const VALUE_START: usize = 32;
/// Values are fingerprinted in at most `MAX_PIECES` pieces of at least this many bytes.
const SHORTEST_PIECE: usize = 2 << 10;
const MAX_PIECES: usize = 256;

/// The part of a value that a reader needs. The reader receives either exactly that part or the
/// whole value.
#[derive(Clone, Copy)]
pub enum ValuePart<'p> {
    /// The first 32 bytes of the value.
    Start,
    /// A byte range of the value. The closure receives the value's length and returns the range to
    /// read. A tagged value is always read in full.
    #[cfg_attr(not(feature = "server"), expect(dead_code, reason = "only servers read ranges"))]
    Range(&'p dyn Fn(usize) -> Range<usize>),
}

impl ValuePart<'_> {
    /// Returns the requested byte range, and the size of the pieces into which the value is divided
    /// for verification. Returns `None` if it is not worthwhile to verify the value piece by piece.
    fn pieces(self, header: &Header) -> Option<(Range<usize>, usize)> {
        let (ValuePart::Range(wanted), length) = (self, header.value_length()) else { return None };
        let wanted = wanted(length);
        let piece = length.div_ceil(MAX_PIECES).max(SHORTEST_PIECE);
        let is_short = wanted.len() <= piece && wanted.end <= length && 4 * piece <= length;
        (is_short && header.tag() == ValueTag::PLAIN).then_some((wanted, piece))
    }
}

impl Segment {
    /// Reads a record like [`with_record`](Segment::with_record), except that `take` may receive only the
    /// requested part of the value.
    pub fn read_partial_record<R>(
        &self,
        guard: &Guard,
        (offset, part): (u64, ValuePart<'_>),
        mut take: impl FnMut(&Header, &Record<'_>) -> R,
    ) -> Result<R> {
        if let Some(taken) = self.checked_part(guard, (offset, part), &mut take) {
            return Ok(taken);
        }
        let (taken, mut fingerprints) = self.with_record(guard, offset, |header, record| {
            let mut fingerprints = Vec::new();
            if is_long(header) {
                let start = self.fingerprint(offset, header, record);
                let pieces = part
                    .pieces(header)
                    .into_iter()
                    .flat_map(|(_, piece)| record.value.chunks(piece));
                fingerprints.extend(
                    (0..).zip(pieces).map(|piece| piece_fingerprint(start, piece)).chain([start]),
                );
            }
            (take(header, record), fingerprints)
        })?;
        fingerprints.pop().inspect(|start| self.memory.checked_starts.add(*start));
        fingerprints.into_iter().for_each(|piece| self.memory.checked_pieces.add(piece));
        Ok(taken)
    }

    #[inline]
    fn checked_part<R>(
        &self,
        guard: &Guard,
        (offset, part): (u64, ValuePart<'_>),
        take: impl FnOnce(&Header, &Record<'_>) -> R,
    ) -> Option<R> {
        let file = self.open_file(guard);
        let memory = &self.memory;
        let is_cold = self.needs_cache_lookup();
        let read = |from: usize, length: usize| {
            let at = offset + from as u64;
            let is_there = at + length as u64 <= self.end_offset()
                && (!is_cold || file.is_resident(at, length));
            is_there.then(|| file.read(at, length).ok())?
        };
        if is_cold && self.is_cached(offset) {
            return None;
        }
        let header = Header::decode(&read(0, HEADER_LENGTH)?).ok().filter(is_long)?;
        let bytes = read(0, header.key_range().end + VALUE_START)?;
        let record = header.view_partial_record(&bytes);
        let start = Some(self.fingerprint(offset, &header, &record))
            .filter(|it| memory.checked_starts.contains(*it))?;
        if matches!(part, ValuePart::Start) {
            return Some(take(&header, &record)).filter(|_| !file.has_faulted());
        }
        let (wanted, piece) = part.pieces(&header)?;
        let from = wanted.start / piece * piece;
        let to = wanted.end.next_multiple_of(piece);
        let pieces =
            read(header.key_range().end + from, to.min(header.value_length()).checked_sub(from)?)?;
        let value = pieces.get(wanted.start - from..wanted.end.checked_sub(from)?)?;
        let mut numbered = (from / piece..).zip(pieces.chunks(piece));
        let are_checked =
            numbered.all(|piece| memory.checked_pieces.contains(piece_fingerprint(start, piece)));
        are_checked
            .then(|| take(&header, &Record { value, ..record }))
            .filter(|_| !file.has_faulted())
    }

    /// Computes a fingerprint of a record's position, header, key and first value bytes.
    fn fingerprint(&self, offset: u64, header: &Header, record: &Record<'_>) -> u64 {
        let small =
            [record.kind as u16, record.tag.number().into(), record.keyspace.0, record.shard.0];
        let numbers = [
            self.id.0,
            offset,
            header.value_length() as u64,
            record.sequence.0,
            record.expires_at.map_or(u64::MAX, |at| at.0),
            small.into_iter().fold(0, |word, field| word << 16 | u64::from(field)),
        ];
        let numbers = numbers.map(u64::to_le_bytes);
        let parts = [numbers.as_flattened(), record.key, &record.value[..VALUE_START]];
        parts.into_iter().fold(0, |seed, part| xxh3_64_with_seed(part, seed))
    }
}

fn is_long(header: &Header) -> bool {
    header.value_length() as u64 > SHORT_RECORD && !header.is_compressed()
}

fn piece_fingerprint(start: u64, (number, bytes): (usize, &[u8])) -> u64 {
    xxh3_64_with_seed(
        [start, number as u64].map(u64::to_le_bytes).as_flattened(),
        xxhash_rust::xxh3::xxh3_64(bytes),
    )
}
