//! The marker in an RDB file that records which store wrote the file, and at which sequence number.
//!
//! ```text
//!  field name       Redis or Valkey lineage;sequence number of the last write;store ID;
//!  aryavarth-saved  redis;1234;5f3a9c0e71b2d846;
//! ```
//!
//! The marker is an auxiliary field near the start of the file, which Redis ignores.
#![allow(clippy::disallowed_methods, reason = "the engine does not know these files")]

use std::fs::File;
use std::io::Read;
use std::path::Path;

use aryavarth::Sequence;

const MARK: &str = "aryavarth-saved";
/// Number of bytes at the start of an RDB file that are searched for the marker.
const HEADER_LENGTH: u64 = 256;

/// Whether the files in the data directory came from Redis or Valkey. The two encode hash field
/// expiration times differently.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ServerFamily {
    #[default]
    Redis,
    Valkey,
}

/// The origin of an RDB file, as recorded near the start of the file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RdbOriginHeader {
    /// Sequence number of the last write included in the file, or `None` if another program wrote
    /// the file.
    pub sequence: Option<Sequence>,
    /// The ID of the store that wrote the file. Early builds did not record it.
    pub store: Option<u64>,
    pub lineage: ServerFamily,
}

impl RdbOriginHeader {
    pub fn new(store_id: u64, sequence: Sequence) -> RdbOriginHeader {
        RdbOriginHeader {
            sequence: Some(sequence),
            store: Some(store_id),
            lineage: ServerFamily::Redis,
        }
    }

    /// Reads the header of the RDB file at `path`. Returns the default header if the file is
    /// unreadable.
    pub fn from_file(path: &Path) -> RdbOriginHeader {
        let mut start = Vec::new();
        let _ = File::open(path).and_then(|it| it.take(HEADER_LENGTH).read_to_end(&mut start));
        RdbOriginHeader::parse(&String::from_utf8_lossy(&start))
    }

    fn parse(start: &str) -> RdbOriginHeader {
        let mut words = start.split_once(MARK).map_or("", |(_, rest)| rest).split(';');
        let is_valkey = words.next().is_some_and(|it| it.ends_with("valkey"));
        let is_valkey = is_valkey || start.starts_with("VALKEY");
        RdbOriginHeader {
            sequence: words.next().and_then(|number| number.parse().ok()).map(Sequence),
            store: words.next().and_then(|id| u64::from_str_radix(id, 16).ok()),
            lineage: if is_valkey { ServerFamily::Valkey } else { ServerFamily::Redis },
        }
    }

    /// Returns the name and value of the RDB auxiliary field that encodes this header.
    pub fn aux_field(self) -> (&'static str, String) {
        let lineage = if self.lineage == ServerFamily::Valkey { "valkey" } else { "redis" };
        let sequence = self.sequence.map_or(0, |it| it.0);
        let store = self.store.unwrap_or(0);
        (MARK, format!("{lineage};{sequence};{store:016x};"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_with_and_without_a_store_are_read() {
        let header = RdbOriginHeader {
            lineage: ServerFamily::Valkey,
            ..RdbOriginHeader::new(0xab, Sequence(7))
        };
        let (name, value) = header.aux_field();
        assert_eq!(RdbOriginHeader::parse(&format!("REDIS0010{name}\x1a{value}\u{fffd}")), header);
        let early = RdbOriginHeader::parse("REDIS0010aryavarth-saved\x08redis;7;\u{fffd}\0ab;");
        assert_eq!((early.sequence, early.store), (Some(Sequence(7)), None));
        assert_eq!(RdbOriginHeader::parse("REDIS0010redis-ver"), RdbOriginHeader::default());
    }
}
