//! The binary encoding of the topology, used in the meta group's log, in its snapshots and on the
//! wire.
//!
//! ```text
//!  +---------+------+----------------------------------------------+
//!  | version | kind | fields, one after the other                  |   integers little-endian
//!  |   u8    |  u8  | text: length u32, bytes   set: count u32, …  |
//!  +---------+------+----------------------------------------------+
//! ```
//!
//! The encoding has no checksum, because the log, snapshots and connections provide their own.
//!
//! # Invariants
//! - Decoding an encoded topology returns the same topology.
//! - The decoder never panics, and allocates at most a small multiple of the input length.
//! - The decoder accepts only valid topologies without trailing bytes. The encoding is canonical,
//!   because sets and maps must be sorted.

mod bytes;
#[cfg(test)]
mod tests;
mod topology;

use crate::encoding::bytes::{Reader, Writer};
use crate::error::{Error, Result};
use crate::topology::Topology;

/// The highest topology encoding version that this release can read. Newer versions are rejected.
pub const VERSION: u8 = 2;

const KIND: u8 = b'T';

impl Topology {
    pub fn encode(&self) -> Vec<u8> {
        let mut writer = Writer::new([topology::encoding_version(self), KIND]);
        topology::write(&mut writer, self);
        writer.finish()
    }

    /// Decodes and validates a topology.
    ///
    /// # Errors
    /// Returns [`Error::NewerVersion`] if a newer release wrote it, [`Error::Malformed`] if it
    /// cannot be parsed, and [`Error::Invalid`] if it violates an invariant.
    pub fn decode(bytes: &[u8]) -> Result<Topology> {
        let what = "a topology";
        let mut reader = Reader::new(bytes, what);
        let version = reader.read_u8()?;
        let kind = reader.read_u8()?;
        if version == 0 || kind != KIND {
            return Err(reader.malformed_error("not a topology"));
        }
        if version > VERSION {
            return Err(Error::NewerVersion { what, found: version });
        }
        let topology = topology::read(&mut reader, version)?;
        reader.expect_end()?;
        topology.validate()?;
        Ok(topology)
    }
}
