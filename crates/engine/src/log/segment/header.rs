//! The header of a segment, which identifies the segment and its store.
//!
//! ```text
//!  0       8         12     16         24           32     40          60    64
//!  +-------+---------+------+----------+------------+------+-----------+-----+---------+----
//!  | magic | version | role | store id | segment id | born | zeros     | crc | record  | …
//!  |       |   u32   | u32  |   u64    |    u64     | u64  | 20 bytes  | u32 |         |
//!  +-------+---------+------+----------+------------+------+-----------+-----+---------+----
//! ```

use std::path::Path;

use crate::error::{Error, Result};
use crate::ids::{SegmentId, Sequence};
use crate::manifest::{SegmentEntry, SegmentRole};
use crate::names::{SEGMENT_MAGIC, SEGMENT_VERSION};

/// Length of the header in bytes.
pub const HEADER_LENGTH: u64 = 64;

/// Encodes the header of a segment.
pub fn encode_header(store_id: u64, id: SegmentId, born: Sequence, role: SegmentRole) -> [u8; 64] {
    let mut out = [0; HEADER_LENGTH as usize];
    out[..8].copy_from_slice(&SEGMENT_MAGIC);
    out[8..12].copy_from_slice(&SEGMENT_VERSION.to_le_bytes());
    out[12..16].copy_from_slice(&(role as u32).to_le_bytes());
    out[16..24].copy_from_slice(&store_id.to_le_bytes());
    out[24..32].copy_from_slice(&id.0.to_le_bytes());
    out[32..40].copy_from_slice(&born.0.to_le_bytes());
    let checksum = crc32c::crc32c(&out[..60]);
    out[60..].copy_from_slice(&checksum.to_le_bytes());
    out
}

/// Checks that `bytes`, read from the start of the file at `path`, are the header of the segment
/// that `entry` describes.
///
/// # Errors
/// Returns [`Error::NewerFormat`] for a valid header of a later version, and [`Error::Corrupt`] for
/// any other mismatch.
pub fn check_header(bytes: &[u8], path: &Path, store_id: u64, entry: &SegmentEntry) -> Result<()> {
    if bytes.get(..8) == Some(&SEGMENT_MAGIC) && bytes.len() >= 12 {
        let version = u32::from_le_bytes([bytes[8], bytes[9], bytes[10], bytes[11]]);
        if version > SEGMENT_VERSION && bytes.len() == 64 {
            let checksum = crc32c::crc32c(&bytes[..60]).to_le_bytes();
            if checksum == bytes[60..] {
                return Err(Error::NewerFormat { path: path.to_owned(), version });
            }
        }
    }
    if bytes != encode_header(store_id, entry.id, entry.born, entry.role) {
        let detail = "the header is not that of this segment of this store";
        return Err(Error::corrupt(path, 0, detail));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest::SegmentState;

    /// Checks that the example in `docs/format.md` matches the actual encoding.
    #[test]
    fn the_documented_example_matches_the_encoding() {
        let bytes = encode_header(1, SegmentId(1), Sequence(1), SegmentRole::Log);
        let text = bytes.map(|byte| format!("{byte:02x}")).join(" ");
        let page = include_str!("../../../../../docs/format.md").split_whitespace();
        let page = page.collect::<Vec<_>>().join(" ");
        assert!(page.contains(&text), "docs/format.md should show\n{text}");
    }

    #[test]
    fn a_header_names_its_segment_and_every_flip_is_noticed() {
        let entry = SegmentEntry {
            id: SegmentId(7),
            synced: 64,
            born: Sequence(9),
            role: SegmentRole::Log,
            state: SegmentState::Open,
        };
        let path = Path::new("x");
        let good = encode_header(5, entry.id, entry.born, entry.role);
        assert!(check_header(&good, path, 5, &entry).is_ok());
        assert!(check_header(&good, path, 6, &entry).is_err());
        assert!(check_header(&[], path, 5, &entry).is_err());
        for bit in 0..good.len() * 8 {
            let mut bad = good;
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(check_header(&bad, path, 5, &entry).is_err(), "bit {bit}");
        }
    }
}
