//! The topology as bytes, for the log of the meta group, its snapshots and the wire.
//!
//! ```text
//!  +---------+------+----------------------------------------------+
//!  | version | kind | fields, one after the other                  |   integers little-endian
//!  |   u8    |  u8  | text: length u32, bytes   set: count u32, …  |
//!  +---------+------+----------------------------------------------+
//! ```
//!
//! There is no checksum: the log, snapshots and connections have their own.
//!
//! # Invariants
//! - Decoding an encoded topology returns the same topology.
//! - The decoder never panics, and uses at most a small multiple of the input length as memory.
//! - The decoder accepts only valid topologies without trailing bytes. Each topology has one
//!   encoding: sets and maps are sorted.

mod bytes;
#[cfg(test)]
mod tests;
mod topology;

use crate::encoding::bytes::{Reader, Writer};
use crate::error::{Error, Result};
use crate::topology::Topology;

/// The highest first byte of this release. A topology with a higher one is refused.
pub const VERSION: u8 = 2;

const KIND: u8 = b'T';

impl Topology {
    pub fn encode(&self) -> Vec<u8> {
        let mut writer = Writer::new([topology::version(self), KIND]);
        topology::write(&mut writer, self);
        writer.finish()
    }

    /// # Errors
    /// [`Error::NewerVersion`], [`Error::Malformed`], and [`Error::Invalid`] if an invariant is
    /// broken.
    pub fn decode(bytes: &[u8]) -> Result<Topology> {
        let what = "a topology";
        let mut reader = Reader::new(bytes, what);
        let version = reader.u8()?;
        let kind = reader.u8()?;
        if version == 0 || kind != KIND {
            return Err(reader.malformed("not a topology"));
        }
        if version > VERSION {
            return Err(Error::NewerVersion { what, found: version });
        }
        let topology = topology::read(&mut reader, version)?;
        reader.end()?;
        topology.validate()?;
        Ok(topology)
    }
}
