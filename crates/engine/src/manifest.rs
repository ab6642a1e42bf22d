//! The manifest, which is the authoritative list of a store's segments. A file that it does not
//! list is not part of the store, and a listed file that is missing counts as corruption.
//!
//! ```text
//!  0       8         12      16         24          32             40         48       49          56
//!  +-------+---------+-------+----------+-----------+--------------+----------+--------+-----------+
//!  | magic | version | count | store id | hash seed | next segment | next     | origin | deviation |
//!  |       | + flags |  u32  |   u64    |   u64     |     u64      | sequence |   u8   |    i56    |
//!  +-------+---------+-------+----------+-----------+--------------+----------+--------+-----------+
//!  | clock u64                                                                                     |
//!  +-----------------------------------------------------------------------------------------------+
//!  | count times: id u64 | synced u64 | born u64 | role u8 | state u8 | zeros, 6 bytes              |
//!  +-----------------------------------------------------------------------------------------------+
//!  | the list of keyspaces, and removed ranges                                                     |
//!  +-----------------------------------------------------------------------------------------------+
//!  | crc u32 of all before it                                                                      |
//!  +-----------------------------------------------------------------------------------------------+
//! ```
//!
//! `clock` is the expiry clock in milliseconds since 1970, and `deviation` is how many milliseconds
//! it was ahead of the wall clock. `version` and `flags` are each a u16. The only flag, 1, means
//! that the log may contain compressed values.
//!
//! The manifest is replaced atomically by writing a temporary file, syncing and renaming it, and
//! syncing the directory. After a crash, the file is therefore either the old version or the new
//! one.
//!
//! # Invariants
//! - A segment is added to the manifest before its first record is acknowledged, and removed from
//!   it before its file is deleted.
//! - `synced` never exceeds what had been synced when the manifest was written, so invalid data
//!   below it is always corruption.
//! - `next segment` is greater than every ID ever used, and `next sequence` is a lower bound on the
//!   sequence number of the next write.

use std::path::Path;

use crate::clock::ClockRecord;
use crate::disk::{Disk, UpdateFailure, read_file, try_replace_file};
use crate::error::{Error, Result};
use crate::ids::{SegmentId, Sequence, UnixMillis};
use crate::keyspaces::catalog::Catalog;
use crate::names::{COMPRESSED_MANIFEST_VERSION, MANIFEST_MAGIC, MANIFEST_VERSION, StorePaths};

const HEADER_LENGTH: usize = 64;
const ENTRY_LENGTH: usize = 32;
const CHECKSUM_LENGTH: usize = 4;
const HAS_COMPRESSION: u16 = 1;

/// Whether a segment holds new writes or the output of compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SegmentRole {
    /// The segment holds new writes, in the order in which they were made.
    Log = 1,
    /// Records that compaction copied from other segments.
    Survivors = 2,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SegmentState {
    /// More records may be appended.
    Open = 0,
    /// The segment is immutable, and `synced` is its length.
    Sealed = 1,
}

/// Whether the store is native or is being converted from the legacy KVS1 format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreOrigin {
    /// The store is in the current format, with no conversion in progress.
    Native = 0,
    /// A KVS1 store is being converted. The data is incomplete.
    Kvs1Converting = 1,
    /// A KVS1 store has been converted, but its original files may not have been archived yet.
    Kvs1Converted = 2,
}

/// The manifest's description of one segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentEntry {
    pub id: SegmentId,
    /// The offset up to which the file is known to be synced.
    pub synced: u64,
    /// A lower bound on the sequence number of any record that overwrites or removes a value in
    /// this segment. A tombstone with a lower sequence number therefore cannot apply to any value
    /// in this segment.
    pub born: Sequence,
    pub role: SegmentRole,
    pub state: SegmentState,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// Whether the log may contain [compressed](crate::compression) values.
    pub has_compression: bool,
    /// The store's ID, which is used to detect files that belong to another store.
    pub store: u64,
    /// Seed of the key hash.
    pub hash_seed: u64,
    pub next_segment: SegmentId,
    /// A lower bound on the sequence number of the next write.
    pub next_sequence: Sequence,
    pub origin: StoreOrigin,
    /// The state from which the expiry clock resumes after a restart, so that expired keys stay
    /// expired.
    pub clock: ClockRecord,
    /// The segments, sorted by id.
    pub segments: Vec<SegmentEntry>,
    pub keyspaces: Catalog,
}

impl Manifest {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(HEADER_LENGTH + self.segments.len() * ENTRY_LENGTH + 4);
        out.extend_from_slice(&MANIFEST_MAGIC);
        let flags = if self.has_compression { HAS_COMPRESSION } else { 0 };
        out.extend_from_slice(&MANIFEST_VERSION.to_le_bytes());
        out.extend_from_slice(&flags.to_le_bytes());
        out.extend_from_slice(&(self.segments.len() as u32).to_le_bytes());
        for field in [
            self.store,
            self.hash_seed,
            self.next_segment.0,
            self.next_sequence.0,
            (self.clock.deviation as u64) << 8 | self.origin as u64,
        ] {
            out.extend_from_slice(&field.to_le_bytes());
        }
        out.extend_from_slice(&self.clock.time.0.to_le_bytes());
        for segment in &self.segments {
            out.extend_from_slice(&segment.id.0.to_le_bytes());
            out.extend_from_slice(&segment.synced.to_le_bytes());
            out.extend_from_slice(&segment.born.0.to_le_bytes());
            out.extend_from_slice(&[segment.role as u8, segment.state as u8, 0, 0, 0, 0, 0, 0]);
        }
        self.keyspaces.encode(&mut out);
        let checksum = crc32c::crc32c(&out);
        out.extend_from_slice(&checksum.to_le_bytes());
        out
    }

    /// Decodes a manifest that was read from `path`.
    ///
    /// # Errors
    /// Returns [`Error::NewerFormat`] for an unsupported version, and [`Error::Corrupt`] with the
    /// offending offset for invalid data.
    pub fn decode(bytes: &[u8], path: &Path) -> Result<Manifest> {
        let corrupt =
            |offset: usize, detail: &str| Err(Error::corrupt(path, offset as u64, detail));
        if bytes.len() < HEADER_LENGTH + CHECKSUM_LENGTH || bytes[..8] != MANIFEST_MAGIC {
            return corrupt(0, "this is not a manifest");
        }
        let field = |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().expect("8 bytes"));
        let body = bytes.len() - CHECKSUM_LENGTH;
        if crc32c::crc32c(&bytes[..body]).to_le_bytes() != bytes[body..] {
            return corrupt(body, "the manifest's checksum does not match");
        }
        let version = u16::from_le_bytes([bytes[8], bytes[9]]);
        if version > MANIFEST_VERSION {
            return Err(Error::NewerFormat { path: path.to_owned(), version: version.into() });
        }
        let has_compression = match u16::from_le_bytes([bytes[10], bytes[11]]) {
            0 => version == COMPRESSED_MANIFEST_VERSION,
            HAS_COMPRESSION => true,
            _ => return corrupt(10, "the manifest's flags are not known"),
        };
        let count = (field(8) >> 32) as usize;
        let segments_end = HEADER_LENGTH + count * ENTRY_LENGTH;
        if segments_end > body {
            return corrupt(12, "the manifest's length does not match its count of segments");
        }
        let keyspaces = match Catalog::decode(&bytes[segments_end..body]) {
            Ok(keyspaces) => keyspaces,
            Err(detail) => return corrupt(segments_end, detail),
        };
        let deviation = (field(48) as i64) >> 8;
        let origin = match bytes[48] {
            0 => StoreOrigin::Native,
            1 => StoreOrigin::Kvs1Converting,
            2 => StoreOrigin::Kvs1Converted,
            _ => return corrupt(48, "the manifest's origin is not known"),
        };
        let mut segments = Vec::with_capacity(count);
        for at in (HEADER_LENGTH..segments_end).step_by(ENTRY_LENGTH) {
            let role = match bytes[at + 24] {
                1 => SegmentRole::Log,
                2 => SegmentRole::Survivors,
                _ => return corrupt(at + 24, "a segment's role is not known"),
            };
            let state = if bytes[at + 25] == 0 { SegmentState::Open } else { SegmentState::Sealed };
            let id = SegmentId(field(at));
            let born = Sequence(field(at + 16));
            segments.push(SegmentEntry { id, synced: field(at + 8), born, role, state });
        }
        let ids = segments.iter().map(|segment| segment.id.0).chain([field(32)]);
        if !ids.is_sorted_by(|a, b| a < b) || field(40) == 0 {
            return corrupt(32, "the manifest's numbers contradict each other");
        }
        Ok(Manifest {
            has_compression,
            store: field(16),
            hash_seed: field(24),
            next_segment: SegmentId(field(32)),
            next_sequence: Sequence(field(40)),
            origin,
            clock: ClockRecord { time: UnixMillis(field(56)), deviation },
            segments,
            keyspaces,
        })
    }

    /// Reads the manifest, or returns `None` if the file does not exist.
    ///
    /// # Errors
    /// Returns [`Error::Io`] if the file cannot be read, or any error from
    /// [`decode`](Manifest::decode).
    pub fn load(disk: &dyn Disk, paths: &StorePaths) -> Result<Option<Manifest>> {
        Ok(Manifest::load_with_version(disk, paths)?.map(|(manifest, _)| manifest))
    }

    /// Reads the manifest like [`load`](Manifest::load), and also returns its format version.
    pub fn load_with_version(
        disk: &dyn Disk,
        names: &StorePaths,
    ) -> Result<Option<(Manifest, u16)>> {
        let path = names.manifest_path();
        let Some(bytes) = read_file(disk, &path)? else { return Ok(None) };
        Ok(Some((Manifest::decode(&bytes, &path)?, u16::from_le_bytes([bytes[8], bytes[9]]))))
    }

    /// Atomically and durably replaces the manifest on disk.
    ///
    /// # Errors
    /// Returns [`Error::Io`] on failure, in which case either the old or the new manifest may be on
    /// disk.
    pub fn save(&self, disk: &dyn Disk, paths: &StorePaths) -> Result<()> {
        self.try_save(disk, paths).map_err(UpdateFailure::into_error)
    }

    /// Saves the manifest like [`save`](Manifest::save), but also reports whether a failure may
    /// have changed the file.
    pub(crate) fn try_save(
        &self,
        disk: &dyn Disk,
        names: &StorePaths,
    ) -> std::result::Result<(), UpdateFailure> {
        try_replace_file(disk, &names.manifest_path(), &self.encode())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::KeyspaceNumber;
    use crate::keyspaces::catalog::KeyspaceKind;
    use crate::keyspaces::removed_ranges::KeySpan;

    fn sample() -> Manifest {
        let entry = |id, role, state| SegmentEntry {
            id: SegmentId(id),
            synced: 64 * id,
            born: Sequence(id),
            role,
            state,
        };
        Manifest {
            has_compression: false,
            store: 11,
            hash_seed: 12,
            next_segment: SegmentId(4),
            next_sequence: Sequence(1000),
            origin: StoreOrigin::Kvs1Converted,
            clock: ClockRecord { time: UnixMillis(5), deviation: -7 },
            segments: vec![
                entry(1, SegmentRole::Log, SegmentState::Sealed),
                entry(2, SegmentRole::Survivors, SegmentState::Open),
                entry(3, SegmentRole::Log, SegmentState::Open),
            ],
            keyspaces: Catalog::default(),
        }
    }

    /// Checks that the example in `docs/format.md` matches the actual encoding.
    #[test]
    fn the_documented_example_matches_the_encoding() {
        let segment = SegmentEntry {
            id: SegmentId(1),
            synced: 64,
            born: Sequence(1),
            role: SegmentRole::Log,
            state: SegmentState::Open,
        };
        let manifest = Manifest {
            has_compression: false,
            store: 1,
            hash_seed: 2,
            next_segment: SegmentId(2),
            next_sequence: Sequence(7),
            origin: StoreOrigin::Native,
            clock: ClockRecord { time: UnixMillis(1_700_000_000_000), deviation: 0 },
            segments: vec![segment],
            keyspaces: Catalog::default(),
        };
        let bytes = manifest.encode();
        let text = bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().join(" ");
        let page = include_str!("../../../docs/format.md").split_whitespace();
        let page = page.collect::<Vec<_>>().join(" ");
        assert!(page.contains(&text), "docs/format.md should show\n{text}");
    }

    #[test]
    fn a_manifest_round_trips() {
        let compressed = Manifest { has_compression: true, ..sample() };
        for manifest in [sample(), with_keyspace(), with_removed_range(), compressed] {
            assert_eq!(manifest.encode()[8..12], [11, 0, manifest.has_compression.into(), 0]);
            assert_eq!(Manifest::decode(&manifest.encode(), Path::new("m")).unwrap(), manifest);
        }
    }

    fn with_keyspace() -> Manifest {
        let mut manifest = sample();
        let kind = KeyspaceKind::Hashed;
        let number = Some(KeyspaceNumber(1));
        manifest.keyspaces.create("events", kind, number, Sequence(7)).unwrap();
        manifest
    }

    fn with_removed_range() -> Manifest {
        let mut manifest = with_keyspace();
        let span = KeySpan { start: b"a".to_vec(), end: Some(b"b".to_vec()) };
        manifest.keyspaces.remove_range(KeyspaceNumber(1), &span, Sequence(8));
        manifest
    }

    #[test]
    fn every_bit_flip_and_truncation_is_detected() {
        for good in [sample(), with_keyspace(), with_removed_range()].map(|it| it.encode()) {
            for bit in 0..good.len() * 8 {
                let mut bad = good.clone();
                bad[bit / 8] ^= 1 << (bit % 8);
                assert!(Manifest::decode(&bad, Path::new("m")).is_err(), "bit {bit}");
            }
            for length in 0..good.len() {
                let cut = Manifest::decode(&good[..length], Path::new("m"));
                assert!(cut.is_err(), "length {length}");
            }
        }
    }
}
