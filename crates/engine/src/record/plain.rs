//! A fast path for verifying the most common kind of record: a short `Set` without an expiry time.

use super::{
    ChecksumSalt, FLAG_MORE, HEADER_LENGTH, RecordKind, TAG_BITS, TAG_SHIFT, u16_at, u32_at, u64_at,
};
use crate::ids::{Sequence, ValueTag, align};

/// Maximum record length in bytes for the fast path. Longer records take the general path, which
/// issues read-ahead for the whole record.
const LONGEST: u64 = 4096;

/// A short `Set` record without an expiry time, whose checksum has been verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlainSetRecord<'a> {
    /// The key, followed by the value.
    pub content: &'a [u8],
    pub key_length: usize,
    pub tag: ValueTag,
    pub sequence: Sequence,
}

impl<'a> PlainSetRecord<'a> {
    /// Decodes and verifies the record at the start of `bytes`, which were read from `offset` in a
    /// segment. Returns `None` if it is corrupt or does not qualify for the fast path.
    #[inline]
    pub fn decode_and_verify(
        bytes: &'a [u8],
        salt: ChecksumSalt,
        offset: u64,
    ) -> Option<PlainSetRecord<'a>> {
        let header: &[u8; HEADER_LENGTH] = bytes.first_chunk()?;
        let kind = header[24];
        let flags = header[25];
        let key_length = usize::from(u16_at(header, 20)) + 1;
        let end = (HEADER_LENGTH + key_length) as u64 + u64::from(u32_at(header, 16));
        if kind != RecordKind::Set as u8 || flags & !(FLAG_MORE | TAG_BITS) != 0 || end > LONGEST {
            return None;
        }
        let record = bytes.get(..align(end) as usize)?;
        (salt.checksum(offset, &record[4..]) == u32_at(header, 0)).then(|| PlainSetRecord {
            content: &record[HEADER_LENGTH..end as usize],
            key_length,
            tag: ValueTag::new(flags >> TAG_SHIFT),
            sequence: Sequence(u64_at(header, 8)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{KeyspaceNumber, ShardId, UnixMillis};
    use crate::record::{BatchPosition, Record, encode};

    const SALT: ChecksumSalt = ChecksumSalt(0x1234_5678);
    const SET: Record<'static> = Record {
        kind: RecordKind::Set,
        batch: BatchPosition::Continues,
        shard: ShardId(3),
        keyspace: KeyspaceNumber(2),
        sequence: Sequence(7),
        expires_at: None,
        tag: ValueTag::new(9),
        key: b"username",
        value: b"johnny",
    };

    fn encoded(record: &Record<'_>) -> Vec<u8> {
        let mut bytes = Vec::new();
        encode(&mut bytes, record, SALT, 64, 64);
        bytes
    }

    #[test]
    fn only_short_sets_without_an_expiry_time_are_plain() {
        let tag = SET.tag;
        let sequence = SET.sequence;
        let expected = PlainSetRecord { content: b"usernamejohnny", key_length: 8, tag, sequence };
        assert_eq!(PlainSetRecord::decode_and_verify(&encoded(&SET), SALT, 64), Some(expected));
        for other in [
            Record { expires_at: Some(UnixMillis(1)), ..SET },
            Record { key: b"", ..SET },
            Record { value: &[0; LONGEST as usize], ..SET },
            Record { kind: RecordKind::Deadline, value: &[0; 32], ..SET },
        ] {
            assert_eq!(PlainSetRecord::decode_and_verify(&encoded(&other), SALT, 64), None);
        }
    }

    #[test]
    fn bit_flips_wrong_offsets_and_truncation_are_detected() {
        let bytes = encoded(&SET);
        for bit in 0..8 * bytes.len() {
            let mut changed = bytes.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(PlainSetRecord::decode_and_verify(&changed, SALT, 64), None, "bit {bit}");
        }
        assert_eq!(PlainSetRecord::decode_and_verify(&bytes, SALT, 72), None);
        assert_eq!(PlainSetRecord::decode_and_verify(&bytes[..bytes.len() - 1], SALT, 64), None);
    }
}
