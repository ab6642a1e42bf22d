//! A `RESTORE` payload that carries a collection in its native storage encoding, so that `import`
//! does not have to convert it to the Redis format. The payload consists of magic bytes followed by
//! a checksummed block:
//!
//! ```text
//!  ┌ length u32 ┐┌ CRC-32C u32 ┐┌ effects, of this length ┐      little-endian
//!  effect:  0 · key length u32 · key                                                remove
//!           1 · key length u32 · value length u32 · key · value                     set
//!           2 · key length u32 · value length u32 · until u64 · key · value         set, expires
//! ```

use aryavarth::{KeyspaceNumber, Operation, ValueTag, WriteBatch, WriteEffect};

use crate::effects;

/// Size in bytes of the block header, which holds the length and the checksum.
const HEADER: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MalformedPayload {
    #[error("the block is truncated")]
    Length,
    #[error("the checksum of the block does not match")]
    Checksum,
    #[error("the block contains malformed effects")]
    Effects,
}

fn encode<'o>(operations: impl Iterator<Item = Operation<'o>>) -> Vec<u8> {
    let mut block = vec![0; HEADER];
    effects::encode_operations(operations, &mut block);
    let length = u32::try_from(block.len() - HEADER).expect("a batch is far below 4 GiB");
    let checksum = crc32c::crc32c(&block[HEADER..]);
    block[..4].copy_from_slice(&length.to_le_bytes());
    block[4..HEADER].copy_from_slice(&checksum.to_le_bytes());
    block
}

/// Magic prefix that identifies a native `RESTORE` payload. No Redis payload starts with these
/// bytes.
const VALUE_MAGIC: &[u8] = b"aryavarth\0";

/// Wraps a stored value in a native `RESTORE` payload. The key's expiry is not included.
pub fn encode_restore_payload(key: &[u8], value: &[u8], tag: ValueTag) -> Vec<u8> {
    let effect = WriteEffect::Set { value, tag, expires_at: None };
    let operation = Operation { keyspace: KeyspaceNumber::DEFAULT, key, effect };
    [VALUE_MAGIC, &encode(std::iter::once(operation))].concat()
}

/// Extracts the tag and value from a payload. Returns `None` if the payload was not produced by
/// [`encode_restore_payload`].
///
/// # Errors
/// Returns [`MalformedPayload`] if the payload has the magic prefix but is truncated or corrupt.
pub fn decode_restore_payload(
    payload: &[u8],
) -> Option<Result<(ValueTag, Vec<u8>), MalformedPayload>> {
    let batch = decode(payload.strip_prefix(VALUE_MAGIC)?);
    Some(batch.and_then(|batch| {
        let first = batch.operations().next().map(|operation| operation.effect);
        match first {
            Some(WriteEffect::Set { value, tag, .. }) if batch.len() == 1 => {
                Ok((tag, value.to_vec()))
            }
            _ => Err(MalformedPayload::Effects),
        }
    }))
}

/// Reads the length of a block's body from its header.
fn length(header: [u8; HEADER]) -> u32 {
    u32::from_le_bytes([header[0], header[1], header[2], header[3]])
}

/// Verifies and decodes a block, which must include its header.
///
/// # Errors
/// Returns [`MalformedPayload`] if the length, checksum or contents are invalid.
fn decode(block: &[u8]) -> Result<WriteBatch, MalformedPayload> {
    let (header, effects) = block.split_first_chunk::<HEADER>().ok_or(MalformedPayload::Length)?;
    if usize::try_from(length(*header)) != Ok(effects.len()) {
        return Err(MalformedPayload::Length);
    }
    if header[4..] != crc32c::crc32c(effects).to_le_bytes() {
        return Err(MalformedPayload::Checksum);
    }
    effects::decode(effects).map_err(|effects::MalformedWriteBatch| MalformedPayload::Effects)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sealed_value_is_opened() {
        let tag = ValueTag::new(4);
        let payload = encode_restore_payload(b"key", b"value", tag);
        assert_eq!(decode_restore_payload(&payload), Some(Ok((tag, b"value".to_vec()))));
        assert_eq!(decode_restore_payload(b"\0\x01a"), None);
        let cut = decode_restore_payload(&payload[..payload.len() - 1]);
        assert_eq!(cut, Some(Err(MalformedPayload::Length)));
    }

    #[test]
    fn any_flipped_bit_and_any_cut_is_found() {
        let mut batch = WriteBatch::new();
        batch.set("key", "value").remove("gone");
        let block = encode(batch.operations());
        assert_eq!(encode(decode(&block).unwrap().operations()), block);
        for bit in 0..block.len() * 8 {
            let mut flipped = block.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(decode(&flipped).is_err(), "bit {bit}");
        }
        (0..block.len()).for_each(|end| assert!(decode(&block[..end]).is_err(), "{end} bytes"));
    }
}
