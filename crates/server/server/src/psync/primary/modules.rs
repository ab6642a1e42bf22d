//! Detects module-type values and idempotent stream producers in the data sent to a replica.
//!
//! A Redis that lacks a module would merely log an unknown command and continue without the key.
//! Replicas do not announce their modules, so the operator must set `replicas-have-modules` to
//! confirm that they are installed. Replicas do not announce their version either, so sending
//! idempotent producers requires `replica-format redis-8.6`.

use std::io::{self, Write};

use aryavarth_connections::session::ReplconfOptions;
use aryavarth_settings::{Config, ReplicaFormat, Switch};
use aryavarth_types::{integer, rdb};

/// Number of leading bytes that the scanner keeps from each argument or header line.
const KEPT: usize = 32;
/// Index of the payload argument in a `RESTORE` command.
pub(super) const RESTORE_PAYLOAD_INDEX: usize = 3;

/// Returns whether a replica may be sent module-type values. This is always safe for a client that
/// only requests a snapshot file, because a Redis without the module refuses to load the file
/// instead of losing the values.
pub(super) fn accepts_module_types(config: &Config, announced: ReplconfOptions) -> bool {
    announced.has_module_types
        || announced.only_snapshot
        || config.replicas_have_modules == Switch::Yes
}

/// Returns whether the named command requires support for idempotent producers.
pub(super) fn requires_producer_support(name: &[u8]) -> bool {
    matches!(name, b"XIDMPRECORD" | b"XCFGSET")
}

/// Data features that not every replica supports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ReplicaFeatures {
    pub modules: bool,
    pub producers: bool,
}

impl ReplicaFeatures {
    pub fn for_replica(config: &Config, announced: ReplconfOptions) -> ReplicaFeatures {
        let is_chosen = config.replica_format == ReplicaFormat::Redis8_6;
        let producers = announced.has_module_types || announced.only_snapshot || is_chosen;
        ReplicaFeatures { modules: accepts_module_types(config, announced), producers }
    }

    /// Returns the reason why data with these features cannot be sent to a replica, or `None` if it
    /// can. `offered` holds the features that the replica supports.
    pub fn incompatibility_reason(self, offered: ReplicaFeatures) -> Option<&'static str> {
        if self.modules && !offered.modules {
            return Some("a replica may lack a module: see `replicas-have-modules`");
        }
        (self.producers && !offered.producers)
            .then_some("a replica may lose idempotent producers: see `replica-format`")
    }
}

/// An incremental RESP scanner that accepts commands split into chunks at arbitrary points.
#[derive(Default)]
pub(super) struct FeatureScanner {
    /// The first bytes of the current argument or header line.
    start: Vec<u8>,
    /// Bytes remaining in the current argument, including its CRLF, or 0 while reading a length
    /// header.
    left: usize,
    /// Index of the current argument within its command.
    place: usize,
    is_restore: bool,
}

impl FeatureScanner {
    /// Scans the next chunk of the stream. Returns the features that a replica needs in order to
    /// accept the command names and payloads that this chunk completes.
    pub fn scan(&mut self, mut chunk: &[u8]) -> ReplicaFeatures {
        let mut found = ReplicaFeatures::default();
        while !chunk.is_empty() {
            let length = match self.left {
                0 => chunk.iter().position(|byte| *byte == b'\n').map_or(chunk.len(), |at| at + 1),
                left => left.min(chunk.len()),
            };
            let (part, rest) = chunk.split_at(length);
            self.start.extend_from_slice(&part[..length.min(KEPT - self.start.len())]);
            chunk = rest;
            if self.left > 0 {
                self.left -= length;
                if self.left == 0 {
                    self.end_word(&mut found);
                }
            } else if part.ends_with(b"\n") {
                self.end_line();
            }
        }
        found
    }

    fn end_line(&mut self) {
        let length = self.start.trim_ascii_end().strip_prefix(b"$").and_then(integer::parse_i64);
        match length.and_then(|length| usize::try_from(length).ok()) {
            Some(length) => self.left = length.saturating_add(2),
            None => self.place = 0,
        }
        self.start.clear();
    }

    fn end_word(&mut self, found: &mut ReplicaFeatures) {
        if self.place == 0 {
            self.is_restore = self.start == b"RESTORE\r\n";
            found.modules |= self.start.contains(&b'.');
            found.producers |= requires_producer_support(self.start.trim_ascii_end());
        } else if self.place == RESTORE_PAYLOAD_INDEX && self.is_restore {
            found.modules |= rdb::is_module_payload(&self.start);
            found.producers |= rdb::has_idempotent_producers(&self.start);
        }
        self.place += 1;
        self.start.clear();
    }
}

/// A writer that forwards commands to a replica, and fails at the first command that needs a
/// feature which the replica does not support.
pub(super) struct FeatureCheckingWriter<W> {
    pub scanner: FeatureScanner,
    pub offered: ReplicaFeatures,
    pub to: W,
}

impl<W: Write> Write for FeatureCheckingWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(why) = self.scanner.scan(bytes).incompatibility_reason(self.offered) {
            return Err(io::Error::other(why));
        }
        self.to.write_all(bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}

#[cfg(test)]
mod tests {
    use aryavarth_resp::Command;

    use super::*;

    #[test]
    fn only_names_and_payloads_are_detected_for_any_chunk_size() {
        let others =
            ["SET a.b *1\r\n$3\r\nA.B\r\n", "RPUSH RESTORE  \x07", "RESTORE \x07 0 \x01\x07"];
        for (last, expected) in [("PING", false), ("A.ADD k", true), ("RESTORE k 0 \x07x", true)] {
            let pack = |line: &str| line.split(' ').collect::<Command>().to_resp_bytes();
            let stream = [others.map(pack).concat(), pack(last)].concat();
            for length in 1..=stream.len() {
                let mut scanner = FeatureScanner::default();
                let is_found = stream.chunks(length).any(|piece| scanner.scan(piece).modules);
                assert_eq!(is_found, expected, "{last:?} in pieces of {length}");
            }
        }
    }
}
