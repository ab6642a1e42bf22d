//! Serializes displaced index entries, which are entries that a write replaced without reading
//! their records. Each is stored with the key that displaced it, so that checkpointing never has to
//! read a record.
//!
//! ```text
//!  | keyspace u16 | length of the key u32 | entry u64 | key |  … for each, then: | crc u32 |
//! ```

use super::load::{SlotRemapping, remap_entry};
use crate::ids::KeyspaceNumber;
use crate::index::DisplacedEntry;
use crate::record::{u32_at, u64_at};

/// Length in bytes of the fixed-size fields that precede the key.
const FIXED_LENGTH: usize = 14;

pub(super) fn encode(out: &mut Vec<u8>, keyspace: KeyspaceNumber, displaced: &DisplacedEntry) {
    out.extend_from_slice(&keyspace.0.to_le_bytes());
    out.extend_from_slice(&(displaced.by.len() as u32).to_le_bytes());
    out.extend_from_slice(&displaced.entry.to_bits().to_le_bytes());
    out.extend_from_slice(&displaced.by);
}

/// Decodes the displaced entries of `keyspace`, which are index entries that writes replaced
/// without reading their records. Skips an entry if its record is outside the segments listed in
/// `places`. Returns `None` if `bytes` is malformed.
pub(super) fn decode(
    mut bytes: &[u8],
    keyspace: KeyspaceNumber,
    places: &SlotRemapping,
) -> Option<Vec<DisplacedEntry>> {
    let mut all = Vec::new();
    while !bytes.is_empty() {
        let (fixed, rest) = bytes.split_at_checked(FIXED_LENGTH)?;
        let (key, rest) = rest.split_at_checked(u32_at(fixed, 2) as usize)?;
        if fixed[..2] == keyspace.0.to_le_bytes() {
            let entry = remap_entry(u64_at(fixed, 6), places)?;
            all.extend(entry.map(|entry| DisplacedEntry { entry, by: key.into() }));
        }
        bytes = rest;
    }
    Some(all)
}
