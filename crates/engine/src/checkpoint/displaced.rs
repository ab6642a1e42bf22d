//! The displaced entries of a checkpoint. They are stored with the keys that displaced them, so
//! that a checkpoint reads no record.
//!
//! ```text
//!  | keyspace u16 | length of the key u32 | entry u64 | key |  … for each, then: | crc u32 |
//! ```

use super::load::{Places, located};
use crate::ids::KeyspaceNumber;
use crate::index::Displaced;
use crate::record::{u32_at, u64_at};

/// Bytes of an entry before its key.
const FIXED_LENGTH: usize = 14;

pub(super) fn encode(out: &mut Vec<u8>, keyspace: KeyspaceNumber, displaced: &Displaced) {
    out.extend_from_slice(&keyspace.0.to_le_bytes());
    out.extend_from_slice(&(displaced.by.len() as u32).to_le_bytes());
    out.extend_from_slice(&displaced.entry.to_bits().to_le_bytes());
    out.extend_from_slice(&displaced.by);
}

/// The entries of `keyspace` whose records are in `places`. `None` if `bytes` are not valid.
pub(super) fn decode(
    mut bytes: &[u8],
    keyspace: KeyspaceNumber,
    places: &Places,
) -> Option<Vec<Displaced>> {
    let mut all = Vec::new();
    while !bytes.is_empty() {
        let (fixed, rest) = bytes.split_at_checked(FIXED_LENGTH)?;
        let (key, rest) = rest.split_at_checked(u32_at(fixed, 2) as usize)?;
        if fixed[..2] == keyspace.0.to_le_bytes() {
            let entry = located(u64_at(fixed, 6), places)?;
            all.extend(entry.map(|entry| Displaced { entry, by: key.into() }));
        }
        bytes = rest;
    }
    Some(all)
}
