//! The binary encoding of write batches that are sent between nodes.
//!
//! ```text
//!  each effect:  kind u8 · key length u32 · key                                        0 remove
//!                kind u8 · key length u32 · value length u32 · key · value               1 set
//!                kind u8 · key length u32 · value length u32 · until u64 · key · value   2 set, expires
//! ```
//!
//! For any keyspace other than the default, bit 7 of `kind` is set and is followed by the keyspace
//! number as a `u16`. Bits 2 to 5 of `kind` hold the value's tag.
//!
//! Integers are little-endian, and `until` is a Unix timestamp in milliseconds.

use aryavarth::limits::{MAX_KEY_LENGTH, MAX_VALUE_LENGTH};
use aryavarth::{KeyspaceNumber, Operation, UnixMillis, ValueTag, WriteBatch, WriteEffect};
use bytes::{Buf, BufMut, Bytes, BytesMut, TryGetError};

const REMOVE: u8 = 0;
const SET: u8 = 1;
const SET_EXPIRING: u8 = 2;
const IN_KEYSPACE: u8 = 0x80;
const TAG_SHIFT: u32 = 2;
const TAG_BITS: u8 = ValueTag::MAX << TAG_SHIFT;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed effects")]
pub struct MalformedWriteBatch;

impl From<TryGetError> for MalformedWriteBatch {
    fn from(_: TryGetError) -> MalformedWriteBatch {
        MalformedWriteBatch
    }
}

pub fn encode(batch: &WriteBatch) -> Bytes {
    let length = usize::try_from(batch.bytes()).unwrap_or(0) + batch.len() * 19;
    let mut bytes = BytesMut::with_capacity(length);
    encode_operations(batch.operations(), &mut bytes);
    bytes.freeze()
}

/// Appends the encoded operations to `bytes`.
pub fn encode_operations<'o>(
    operations: impl Iterator<Item = Operation<'o>>,
    bytes: &mut impl BufMut,
) {
    for Operation { keyspace, key, effect } in operations {
        let kind = match effect {
            WriteEffect::Remove => REMOVE,
            WriteEffect::Set { expires_at: None, tag, .. } => SET | tag.number() << TAG_SHIFT,
            WriteEffect::Set { tag, .. } => SET_EXPIRING | tag.number() << TAG_SHIFT,
        };
        if keyspace == KeyspaceNumber::DEFAULT {
            bytes.put_u8(kind);
        } else {
            bytes.put_u8(kind | IN_KEYSPACE);
            bytes.put_u16_le(keyspace.0);
        }
        match effect {
            WriteEffect::Remove => {
                bytes.put_u32_le(length32(key));
                bytes.put_slice(key);
            }
            WriteEffect::Set { value, expires_at, .. } => {
                bytes.put_u32_le(length32(key));
                bytes.put_u32_le(length32(value));
                if let Some(UnixMillis(until)) = expires_at {
                    bytes.put_u64_le(until);
                }
                bytes.put_slice(key);
                bytes.put_slice(value);
            }
        }
    }
}

fn length32(bytes: &[u8]) -> u32 {
    u32::try_from(bytes.len()).expect("the engine's limits are below 4 GiB")
}

/// Decodes a batch of writes.
///
/// # Errors
/// Returns [`MalformedWriteBatch`] if the input is truncated or is not a valid encoding.
pub fn decode(bytes: &[u8]) -> Result<WriteBatch, MalformedWriteBatch> {
    let mut batch = WriteBatch::new();
    let mut rest = bytes;
    while !rest.is_empty() {
        let first = rest.try_get_u8()?;
        let kind = first & !(IN_KEYSPACE | TAG_BITS);
        let tag = ValueTag::new((first & TAG_BITS) >> TAG_SHIFT);
        let mut keyspace = KeyspaceNumber::DEFAULT;
        if first & IN_KEYSPACE != 0 {
            keyspace = KeyspaceNumber(rest.try_get_u16_le()?);
            if keyspace == KeyspaceNumber::DEFAULT {
                return Err(MalformedWriteBatch);
            }
        }
        batch.in_keyspace(keyspace);
        let key_length = rest.try_get_u32_le()? as usize;
        if key_length > MAX_KEY_LENGTH {
            return Err(MalformedWriteBatch);
        }
        if kind == REMOVE {
            if tag != ValueTag::PLAIN {
                return Err(MalformedWriteBatch);
            }
            let key = rest.split_off(..key_length).ok_or(MalformedWriteBatch)?;
            batch.push(key, WriteEffect::Remove);
            continue;
        }
        let value_length = rest.try_get_u32_le()? as usize;
        if value_length > MAX_VALUE_LENGTH {
            return Err(MalformedWriteBatch);
        }
        let expires_at = match kind {
            SET => None,
            SET_EXPIRING => Some(UnixMillis(rest.try_get_u64_le()?)),
            _ => return Err(MalformedWriteBatch),
        };
        let key = rest.split_off(..key_length).ok_or(MalformedWriteBatch)?;
        let value = rest.split_off(..value_length).ok_or(MalformedWriteBatch)?;
        batch.push(key, WriteEffect::Set { value, tag, expires_at });
    }
    Ok(batch)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    type Plain = (u16, Vec<u8>, Option<(Vec<u8>, u8, Option<u64>)>);

    fn plain(batch: &WriteBatch) -> Vec<Plain> {
        batch
            .operations()
            .map(|operation| {
                let effect = match operation.effect {
                    WriteEffect::Remove => None,
                    WriteEffect::Set { value, tag, expires_at } => {
                        Some((value.to_vec(), tag.number(), expires_at.map(|until| until.0)))
                    }
                };
                (operation.keyspace.0, operation.key.to_vec(), effect)
            })
            .collect()
    }

    proptest! {
        #[test]
        fn batches_survive_their_encoding(effects in proptest::collection::vec(
            (
                0_u16..3,
                proptest::collection::vec(any::<u8>(), 0..9),
                proptest::option::of((
                    proptest::collection::vec(any::<u8>(), 0..9),
                    0..=ValueTag::MAX,
                    proptest::option::of(any::<u64>()),
                )),
            ),
            0..9,
        )) {
            let mut batch = WriteBatch::new();
            for (keyspace, key, effect) in &effects {
                batch.in_keyspace(KeyspaceNumber(*keyspace));
                match effect {
                    None => batch.push(key, WriteEffect::Remove),
                    Some((value, tag, until)) => {
                        let tag = ValueTag::new(*tag);
                        let expires_at = until.map(UnixMillis);
                        batch.push(key, WriteEffect::Set { value, tag, expires_at })
                    }
                };
            }
            let bytes = encode(&batch);
            prop_assert_eq!(plain(&decode(&bytes).unwrap()), effects);
            if !bytes.is_empty() {
                let cut = &bytes[..bytes.len() - 1];
                prop_assert!(decode(cut).map_or(true, |batch| encode(&batch).len() < bytes.len()));
            }
        }

        #[test]
        fn no_bytes_make_it_panic(bytes in proptest::collection::vec(0_u8..7, 0..60)) {
            if let Ok(batch) = decode(&bytes) {
                prop_assert_eq!(&encode(&batch)[..], &bytes[..]);
            }
        }
    }
}
