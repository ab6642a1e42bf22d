//! The on-disk format of a log record.
//!
//! ```text
//!  0        4          8                16         20       22      24     25      26       28
//!  +--------+----------+----------------+----------+--------+-------+------+-------+--------+
//!  | crc    | unsynced | sequence       | value    | key    | shard | kind | flags | key-   |
//!  | u32    | u32      | u64            | length   | length |  u16  |  u8  |  u8   | space  |
//!  |        |          |                |  u32     | -1 u16 |       |      |       | u16    |
//!  +--------+----------+----------------+----------+--------+-------+------+-------+--------+
//!  | expiry u64, milliseconds of the expiry clock (only with flag EXPIRES)                  |
//!  +-----------------+------------------+---------------------------------------------------+
//!  | key             | value            | zeros up to a multiple of 8                       |
//!  +-----------------+------------------+---------------------------------------------------+
//! ```
//!
//! All integers are little-endian. `crc` is the CRC-32C (Castagnoli, as in RFC 3720) of all the
//! bytes that follow it, including the padding. Its seed depends on the store, the segment and the
//! offset, so an otherwise valid record at the wrong position is rejected.
//!
//! `unsynced` is the distance, in units of 8 bytes, from the end of the synced data to this record
//! at the time it was written. Recovery uses it to distinguish a torn tail from corruption.
//!
//! The upper four bits of `flags` hold the value's tag. The MORE flag means that the next record
//! belongs to the same batch. The COMPRESSED flag is described in [`stored`]. The EMPTY_KEY flag
//! marks a zero-length key, in which case the key length field is 0.
//!
//! # Invariants
//! - A record's offset and length are both multiples of 8.
//! - Kind 0 is never written, so zeroed space cannot be mistaken for a record.
//! - The records of a batch are contiguous within one segment, and all but the last have the MORE
//!   flag.

pub(crate) mod checksum;
#[cfg(feature = "server")]
pub(crate) mod correction;
mod plain;
mod stored;

pub use self::plain::PlainSetRecord;
pub use self::stored::{MAX_COMPRESSED_VALUE, StoredRecord};
use crate::ids::{KeyspaceNumber, SegmentId, Sequence, ShardId, UnixMillis, ValueTag, align};
use crate::limits::{MAX_KEY_LENGTH, MAX_VALUE_LENGTH};

/// Length of the fixed-size record header in bytes.
pub const HEADER_LENGTH: usize = 28;
const EXPIRY_LENGTH: usize = 8;
const FLAG_MORE: u8 = 1;
const FLAG_EXPIRES: u8 = 2;
const FLAG_COMPRESSED: u8 = 4;
const FLAG_EMPTY_KEY: u8 = 8;
/// Bit offset of the value tag within the flags byte.
const TAG_SHIFT: u32 = 4;
const TAG_BITS: u8 = ValueTag::MAX << TAG_SHIFT;

/// The type of a log record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordKind {
    /// Sets the value of the key.
    Set = 1,
    /// A tombstone, which removes the key.
    Remove = 2,
    /// Starts an entry of a replicated log. The remaining records of the batch are the entry's
    /// writes. This record's key holds metadata rather than a user key.
    Entry = 3,
    /// Stores the state of a replicated log: the vote, and which entries were purged or truncated.
    /// The record's key is internal.
    State = 4,
    /// Changes the key's expiry time without rewriting its value, which remains in the older record
    /// identified by a [`ValuePointer`].
    Deadline = 5,
    /// Stores the compression dictionary for its segment. The record's key is internal.
    Dictionary = 6,
}

impl RecordKind {
    /// Returns whether the key has a value after a record of this kind is applied.
    pub fn has_value(self) -> bool {
        matches!(self, RecordKind::Set | RecordKind::Deadline)
    }
}

/// A pointer from a [`Deadline`](RecordKind::Deadline) record to the older record that holds the
/// key's value.
///
/// ```text
///  0             8            16           24            32
///  +-------------+------------+------------+-------------+
///  | segment u64 | offset u64 | length u64 | sequence u64|   of the whole record
///  +-------------+------------+------------+-------------+
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ValuePointer {
    pub segment: SegmentId,
    /// Byte offset of the record within the segment file.
    pub offset: u64,
    /// Length of the record in bytes.
    pub length: u64,
    pub sequence: Sequence,
}

impl ValuePointer {
    pub const LENGTH: usize = 32;

    pub fn encode(&self) -> [u8; Self::LENGTH] {
        let mut bytes = [0; Self::LENGTH];
        let fields = [self.segment.0, self.offset, self.length, self.sequence.0];
        for (place, field) in bytes.chunks_exact_mut(8).zip(fields) {
            place.copy_from_slice(&field.to_le_bytes());
        }
        bytes
    }

    /// Extracts the value pointer from a deadline record. Returns `None` if `record` holds its own
    /// value.
    pub fn from_record(record: &Record<'_>) -> Option<ValuePointer> {
        let is_elsewhere =
            record.kind == RecordKind::Deadline && record.value.len() == Self::LENGTH;
        is_elsewhere.then(|| ValuePointer::decode(record.value))
    }

    /// Decodes the value of a [`Deadline`](RecordKind::Deadline) record.
    pub fn decode(value: &[u8]) -> ValuePointer {
        ValuePointer {
            segment: SegmentId(u64_at(value, 0)),
            offset: u64_at(value, 8),
            length: u64_at(value, 16),
            sequence: Sequence(u64_at(value, 24)),
        }
    }

    pub fn points_to(&self, segment: SegmentId, offset: u64) -> bool {
        (self.segment, self.offset) == (segment, offset)
    }
}

/// Whether the next record belongs to the same batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchPosition {
    Continues,
    /// This record is the last one of its batch.
    Ends,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    pub kind: RecordKind,
    pub batch: BatchPosition,
    pub shard: ShardId,
    pub keyspace: KeyspaceNumber,
    pub sequence: Sequence,
    pub expires_at: Option<UnixMillis>,
    /// The value's type tag, or [`ValueTag::PLAIN`] if the record leaves the key without a value.
    pub tag: ValueTag,
    pub key: &'a [u8],
    /// The value bytes, which are empty for a tombstone.
    pub value: &'a [u8],
}

/// The reason why a record could not be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordDecodeError {
    /// The header is all zeros: nothing was written here.
    Empty,
    /// The data ends partway through the record.
    Short,
    /// A field has an invalid value.
    Field(&'static str),
    /// The checksum does not match. Either the bytes are corrupt, or the record belongs at a
    /// different position in the log.
    Checksum,
    /// The checksum matches, but the value cannot be decompressed.
    Compressed,
}

impl RecordDecodeError {
    /// Returns a user-facing description of the error.
    pub fn describe(self) -> String {
        match self {
            RecordDecodeError::Empty => "nothing is written where a record should be".to_owned(),
            RecordDecodeError::Short => "the record reaches past the end of the data".to_owned(),
            RecordDecodeError::Field(field) => format!("the record's {field} is not valid"),
            RecordDecodeError::Checksum => "the record's checksum does not match".to_owned(),
            RecordDecodeError::Compressed => {
                "the value cannot be decompressed with the segment's dictionary".to_owned()
            }
        }
    }
}

/// The seed for a segment's checksums, which makes records valid only in that segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChecksumSalt(u32);

impl ChecksumSalt {
    pub fn new(store_id: u64, segment: SegmentId) -> ChecksumSalt {
        ChecksumSalt(crc32c::crc32c_append(
            crc32c::crc32c(&store_id.to_le_bytes()),
            &segment.0.to_le_bytes(),
        ))
    }

    #[inline]
    fn checksum(self, offset: u64, body: &[u8]) -> u32 {
        // Mix the offset into the seed, so that the same bytes have a different checksum at each
        // position.
        checksum::append(self.0 ^ (offset / 8) as u32, body)
    }
}

/// Returns the encoded size in bytes, including padding, of a record with the given key and value
/// lengths.
pub fn encoded_length(
    key_length: usize,
    value_length: usize,
    expires_at: Option<UnixMillis>,
) -> u64 {
    let expiry = if expires_at.is_some() { EXPIRY_LENGTH } else { 0 };
    align((HEADER_LENGTH + expiry + key_length + value_length) as u64)
}

/// Encodes `record` and appends it to `out`. The encoding is valid only at `offset` in the segment
/// with the given `salt`. `synced_to` is the offset up to which that segment is known to be synced.
pub fn encode(
    out: &mut Vec<u8>,
    record: &Record<'_>,
    salt: ChecksumSalt,
    offset: u64,
    synced_to: u64,
) {
    encode_with_compression(out, (record, None), salt, offset, synced_to);
}

/// Encodes a record like [`encode`], but stores the `compressed` form of the value if one is given.
#[inline(always)]
pub fn encode_with_compression(
    out: &mut Vec<u8>,
    (record, compressed): (&Record<'_>, Option<&[u8]>),
    salt: ChecksumSalt,
    offset: u64,
    synced_to: u64,
) {
    assert!(record.key.len() <= MAX_KEY_LENGTH);
    assert!(record.value.len() <= MAX_VALUE_LENGTH);
    let value = compressed.unwrap_or(record.value);
    let mut lengths = record.value.len() as u32;
    let length = encoded_length(record.key.len(), value.len(), record.expires_at) as usize;
    let start = out.len();
    out.reserve(length);
    let unsynced = u32::try_from((offset - synced_to) / 8).unwrap_or(u32::MAX);
    let mut flags = record.tag.number() << TAG_SHIFT;
    if record.batch == BatchPosition::Continues {
        flags |= FLAG_MORE;
    }
    if record.expires_at.is_some() {
        flags |= FLAG_EXPIRES;
    }
    if record.key.is_empty() {
        flags |= FLAG_EMPTY_KEY;
    }
    if compressed.is_some() {
        assert!(record.kind == RecordKind::Set && record.value.len() <= MAX_COMPRESSED_VALUE);
        assert!(value.len() < record.value.len());
        flags |= FLAG_COMPRESSED;
        lengths = lengths << 16 | value.len() as u32;
    }
    let mut header = [0; HEADER_LENGTH];
    header[4..8].copy_from_slice(&unsynced.to_le_bytes());
    header[8..16].copy_from_slice(&record.sequence.0.to_le_bytes());
    header[16..20].copy_from_slice(&lengths.to_le_bytes());
    header[20..22].copy_from_slice(&(record.key.len().saturating_sub(1) as u16).to_le_bytes());
    header[22..24].copy_from_slice(&record.shard.0.to_le_bytes());
    header[24] = record.kind as u8;
    header[25] = flags;
    header[26..28].copy_from_slice(&record.keyspace.0.to_le_bytes());
    out.extend_from_slice(&header);
    if let Some(at) = record.expires_at {
        out.extend_from_slice(&at.0.to_le_bytes());
    }
    out.extend_from_slice(record.key);
    out.extend_from_slice(value);
    out.resize(start + length, 0);
    let checksum = salt.checksum(offset, &out[start + 4..]);
    out[start..start + 4].copy_from_slice(&checksum.to_le_bytes());
}

/// A decoded record header. Its fields have passed sanity checks, but the checksum has not been
/// verified yet.
#[derive(Clone, Copy, Debug)]
pub struct Header {
    checksum: u32,
    unsynced: u32,
    sequence: Sequence,
    value_length: u32,
    /// The value's length on disk in bytes, which is less than `value_length` if the value is
    /// compressed.
    stored_length: u32,
    key_length: usize,
    shard: ShardId,
    keyspace: KeyspaceNumber,
    kind: RecordKind,
    flags: u8,
}

fn u16_at(bytes: &[u8], at: usize) -> u16 {
    u16::from_le_bytes([bytes[at], bytes[at + 1]])
}

/// Reads a little-endian `u32` at `offset`.
#[inline]
pub(crate) fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    u32::from_le_bytes(bytes[offset..offset + 4].try_into().expect("the slice has four bytes"))
}

/// Reads a little-endian `u64` at `offset`.
#[inline]
pub(crate) fn u64_at(bytes: &[u8], offset: usize) -> u64 {
    u64::from_le_bytes(bytes[offset..offset + 8].try_into().expect("the slice has eight bytes"))
}

impl Header {
    /// Decodes the first [`HEADER_LENGTH`] bytes of a record.
    ///
    /// # Errors
    /// Fails if the header is truncated, zeroed or has an invalid field. Never returns
    /// [`RecordDecodeError::Checksum`], because verifying the checksum requires the whole record.
    #[inline]
    pub fn decode(bytes: &[u8]) -> Result<Header, RecordDecodeError> {
        let bytes = bytes.get(..HEADER_LENGTH).ok_or(RecordDecodeError::Short)?;
        let kind = match bytes[24] {
            1 => RecordKind::Set,
            2 => RecordKind::Remove,
            3 => RecordKind::Entry,
            4 => RecordKind::State,
            5 => RecordKind::Deadline,
            6 => RecordKind::Dictionary,
            0 if bytes.iter().all(|b| *b == 0) => return Err(RecordDecodeError::Empty),
            _ => return Err(RecordDecodeError::Field("kind")),
        };
        let flags = bytes[25];
        let allowed = match kind {
            RecordKind::Set => TAG_BITS | FLAG_COMPRESSED | FLAG_EMPTY_KEY,
            RecordKind::Deadline => TAG_BITS | FLAG_EMPTY_KEY,
            RecordKind::Remove => FLAG_EMPTY_KEY,
            _ => 0,
        };
        if flags & !(FLAG_MORE | FLAG_EXPIRES | allowed) != 0 {
            return Err(RecordDecodeError::Field("flags"));
        }
        let keyspace = KeyspaceNumber(u16_at(bytes, 26));
        if matches!(kind, RecordKind::Entry | RecordKind::State | RecordKind::Dictionary)
            && keyspace != KeyspaceNumber::DEFAULT
        {
            return Err(RecordDecodeError::Field("keyspace"));
        }
        let mut value_length = u32_at(bytes, 16);
        let mut stored_length = u32_at(bytes, 16);
        let is_valid = match kind {
            RecordKind::Remove => value_length == 0,
            RecordKind::Deadline => value_length as usize == ValuePointer::LENGTH,
            RecordKind::Set if flags & FLAG_COMPRESSED != 0 => {
                (value_length, stored_length) = (value_length >> 16, stored_length & 0xffff);
                stored_length < value_length
            }
            _ => value_length as usize <= MAX_VALUE_LENGTH,
        };
        if !is_valid {
            return Err(RecordDecodeError::Field("value length"));
        }
        let key_length = match (flags & FLAG_EMPTY_KEY, u16_at(bytes, 20)) {
            (0, stored) => usize::from(stored) + 1,
            (_, 0) => 0,
            _ => return Err(RecordDecodeError::Field("key length")),
        };
        Ok(Header {
            checksum: u32_at(bytes, 0),
            unsynced: u32_at(bytes, 4),
            sequence: Sequence(u64_at(bytes, 8)),
            value_length,
            stored_length,
            key_length,
            shard: ShardId(u16_at(bytes, 22)),
            keyspace,
            kind,
            flags,
        })
    }

    /// Returns the length of the whole record in bytes, including padding.
    pub fn record_length(&self) -> u64 {
        align((self.key_start() + self.key_length + self.stored_length as usize) as u64)
    }

    pub fn kind(&self) -> RecordKind {
        self.kind
    }

    /// Returns the record's keyspace number, without verifying the checksum.
    pub fn keyspace(&self) -> KeyspaceNumber {
        self.keyspace
    }

    /// Returns the uncompressed length of the value in bytes.
    pub fn value_length(&self) -> usize {
        self.value_length as usize
    }

    pub fn is_compressed(&self) -> bool {
        self.flags & FLAG_COMPRESSED != 0
    }

    /// Returns the value's type tag, without verifying the checksum.
    pub fn tag(&self) -> ValueTag {
        ValueTag::new(self.flags >> TAG_SHIFT)
    }

    pub fn has_expiry(&self) -> bool {
        self.flags & FLAG_EXPIRES != 0
    }

    /// Returns the byte range of the key within the record.
    pub fn key_range(&self) -> std::ops::Range<usize> {
        self.key_start()..self.key_start() + self.key_length
    }

    /// Returns the offset up to which the segment was known to be synced when this record was
    /// written at `record_offset`.
    pub fn synced_offset(&self, record_offset: u64) -> u64 {
        record_offset.saturating_sub(u64::from(self.unsynced) * 8)
    }

    fn key_start(&self) -> usize {
        HEADER_LENGTH + if self.flags & FLAG_EXPIRES != 0 { EXPIRY_LENGTH } else { 0 }
    }

    /// Returns the record's sequence number, without verifying the checksum.
    pub fn sequence(&self) -> Sequence {
        self.sequence
    }

    /// Returns the sequence number and expiry time of the record at the start of `bytes`, without
    /// verifying the checksum.
    pub fn sequence_and_expiry(&self, bytes: &[u8]) -> (Sequence, Option<UnixMillis>) {
        let expires = self.flags & FLAG_EXPIRES != 0;
        (self.sequence, expires.then(|| UnixMillis(u64_at(bytes, HEADER_LENGTH))))
    }

    /// Interprets `bytes` as this header's complete record, without verifying the checksum.
    pub fn view_record<'a>(&self, bytes: &'a [u8]) -> StoredRecord<'a> {
        let (sequence, expires_at) = self.sequence_and_expiry(bytes);
        let value_start = self.key_range().end;
        StoredRecord(Record {
            kind: self.kind,
            batch: if self.flags & FLAG_MORE != 0 {
                BatchPosition::Continues
            } else {
                BatchPosition::Ends
            },
            shard: self.shard,
            keyspace: self.keyspace,
            sequence,
            expires_at,
            tag: self.tag(),
            key: &bytes[self.key_range()],
            value: &bytes[value_start..value_start + self.stored_length as usize],
        })
    }

    /// Interprets a partial record like [`view_record`](Header::view_record). `bytes` may end partway through the
    /// value, which must be uncompressed.
    pub fn view_partial_record<'a>(&self, bytes: &'a [u8]) -> Record<'a> {
        let stored_length = (bytes.len() - self.key_range().end) as u32;
        Header { stored_length, ..*self }.view_record(bytes).into_raw_record()
    }

    /// Tries to repair a corrupt record by substituting the given key and stored value. Returns the
    /// repaired bytes only if the checksum then matches, which confirms that they are the original
    /// contents.
    pub fn try_repair(
        &self,
        mut bytes: Vec<u8>,
        (key, value): (&[u8], &[u8]),
        salt: ChecksumSalt,
        offset: u64,
    ) -> Option<Vec<u8>> {
        if (self.key_length, self.stored_length as usize) != (key.len(), value.len()) {
            return None;
        }
        let key_range = self.key_range();
        let value_start = self.key_range().end;
        bytes.get_mut(key_range)?.copy_from_slice(key);
        let (value_bytes, padding) =
            bytes.get_mut(value_start..)?.split_at_mut_checked(value.len())?;
        value_bytes.copy_from_slice(value);
        padding.fill(0);
        self.verify_record(&bytes, salt, offset).is_ok().then_some(bytes)
    }

    /// Verifies the checksum and returns the record at the start of `bytes`.
    ///
    /// # Errors
    /// Returns [`RecordDecodeError::Short`] if the record is truncated, or
    /// [`RecordDecodeError::Checksum`] if the checksum does not match.
    #[inline]
    pub fn verify_record<'a>(
        &self,
        bytes: &'a [u8],
        salt: ChecksumSalt,
        offset: u64,
    ) -> Result<StoredRecord<'a>, RecordDecodeError> {
        let bytes = bytes.get(..self.record_length() as usize).ok_or(RecordDecodeError::Short)?;
        if salt.checksum(offset, &bytes[4..]) != self.checksum {
            return Err(RecordDecodeError::Checksum);
        }
        Ok(self.view_record(bytes))
    }
}

/// Decodes and verifies the record at the start of `bytes`, which were read from `offset` in a
/// segment. Does not decompress the value.
///
/// # Errors
/// Fails if the bytes are not a valid record.
#[cfg(any(test, feature = "simulation"))]
pub fn decode(
    bytes: &[u8],
    salt: ChecksumSalt,
    offset: u64,
) -> Result<(Header, Record<'_>), RecordDecodeError> {
    let header = Header::decode(bytes)?;
    let record = header.verify_record(bytes, salt, offset)?.into_raw_record();
    Ok((header, record))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SALT: ChecksumSalt = ChecksumSalt(0x1234_5678);

    fn sample() -> Record<'static> {
        Record {
            kind: RecordKind::Set,
            batch: BatchPosition::Ends,
            shard: ShardId(0),
            keyspace: KeyspaceNumber::DEFAULT,
            sequence: Sequence(7),
            expires_at: None,
            tag: ValueTag::PLAIN,
            key: b"username",
            value: b"john",
        }
    }

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|b| format!("{b:02x}")).collect::<Vec<_>>().join(" ")
    }

    /// Checks that the example in `docs/format.md` matches the actual encoding.
    #[test]
    fn the_documented_example_matches_the_encoding() {
        let mut out = Vec::new();
        encode(&mut out, &sample(), ChecksumSalt::new(1, SegmentId(1)), 64, 64);
        let text = hex(&out);
        assert!(
            include_str!("../../../docs/format.md").contains(&text),
            "docs/format.md should show\n{text}"
        );
        assert_eq!(
            &text[12..],
            "00 00 00 00 07 00 00 00 00 00 00 00 04 00 00 00 07 00 00 00 01 00 00 00 \
             75 73 65 72 6e 61 6d 65 6a 6f 68 6e"
        );
    }

    #[test]
    fn every_flipped_bit_is_noticed() {
        let mut out = Vec::new();
        let record = Record { expires_at: Some(UnixMillis(99)), ..sample() };
        encode(&mut out, &record, SALT, 64, 64);
        for bit in 0..out.len() * 8 {
            let mut bad = out.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(decode(&bad, SALT, 64).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn a_record_at_the_wrong_position_is_rejected() {
        let mut out = Vec::new();
        encode(&mut out, &sample(), ChecksumSalt::new(1, SegmentId(1)), 64, 64);
        assert!(decode(&out, ChecksumSalt::new(1, SegmentId(1)), 64).is_ok());
        assert_eq!(
            decode(&out, ChecksumSalt::new(1, SegmentId(1)), 72).unwrap_err(),
            RecordDecodeError::Checksum
        );
        assert_eq!(
            decode(&out, ChecksumSalt::new(1, SegmentId(2)), 64).unwrap_err(),
            RecordDecodeError::Checksum
        );
        assert_eq!(
            decode(&out, ChecksumSalt::new(2, SegmentId(1)), 64).unwrap_err(),
            RecordDecodeError::Checksum
        );
    }

    #[test]
    fn a_deadline_record_points_to_its_value() {
        let place = ValuePointer {
            segment: SegmentId(3),
            offset: 64,
            length: 12 << 20,
            sequence: Sequence(5),
        };
        let value = place.encode();
        let record = Record { kind: RecordKind::Deadline, value: &value, ..sample() };
        let mut out = Vec::new();
        encode(&mut out, &record, SALT, 64, 64);
        let (_, read) = decode(&out, SALT, 64).unwrap();
        assert_eq!(ValuePointer::from_record(&read), Some(place));
        assert_eq!(ValuePointer::from_record(&sample()), None);
        out.clear();
        encode(&mut out, &Record { value: b"short", ..record }, SALT, 64, 64);
        assert_eq!(decode(&out, SALT, 64).unwrap_err(), RecordDecodeError::Field("value length"));
    }

    #[test]
    fn a_tombstone_has_no_tag() {
        let tag = ValueTag::new(4);
        let record = Record { kind: RecordKind::Remove, value: b"", tag, ..sample() };
        let mut out = Vec::new();
        encode(&mut out, &record, SALT, 64, 64);
        assert_eq!(decode(&out, SALT, 64).unwrap_err(), RecordDecodeError::Field("flags"));
    }

    #[test]
    fn zeros_are_empty() {
        assert_eq!(decode(&[0; 64], SALT, 64).unwrap_err(), RecordDecodeError::Empty);
        assert_eq!(decode(&[0; 5], SALT, 64).unwrap_err(), RecordDecodeError::Short);
    }

    proptest! {
        #[test]
        fn records_round_trip(
            key in prop::collection::vec(any::<u8>(), 0..300),
            value in prop::collection::vec(any::<u8>(), 0..3000),
            sequence in any::<u64>(), expiry in any::<Option<u64>>(),
            unsynced in 0u64..100, remove in any::<bool>(), more in any::<bool>(),
            keyspace in any::<u16>(), tag in 0..=ValueTag::MAX,
        ) {
            let record = Record {
                kind: if remove { RecordKind::Remove } else { RecordKind::Set },
                batch: if more { BatchPosition::Continues } else { BatchPosition::Ends },
                shard: ShardId(3),
                keyspace: KeyspaceNumber(keyspace),
                sequence: Sequence(sequence),
                expires_at: expiry.map(UnixMillis),
                tag: if remove { ValueTag::PLAIN } else { ValueTag::new(tag) },
                key: &key,
                value: if remove { &[] } else { &value },
            };
            let mut out = vec![9; 16];
            encode(&mut out, &record, SALT, 800, 800 - unsynced * 8);
            let bytes = &out[16..];
            let (header, read) = decode(bytes, SALT, 800).unwrap();
            prop_assert_eq!(read, record);
            prop_assert_eq!(header.record_length() as usize, bytes.len());
            let length = encoded_length(read.key.len(), read.value.len(), read.expires_at);
            prop_assert_eq!(length as usize, bytes.len());
            prop_assert_eq!(header.synced_offset(800), 800 - unsynced * 8);
        }

        #[test]
        fn decoding_arbitrary_bytes_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = decode(&bytes, SALT, 64);
        }
    }
}
