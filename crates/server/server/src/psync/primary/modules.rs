//! Finds values of module types, and idempotent producers, in the stream for a replica.
//!
//! A Redis without the module would only log that a command is unknown, and go on without the key. It does
//! not announce its modules, so the operator must: `replicas-have-modules`. Nor does it announce its
//! release, and producers need `replica-format redis-8.6`.

use std::io::{self, Write};

use aryavarth_connections::session::Announced;
use aryavarth_settings::{Config, ReplicaFormat, Switch};
use aryavarth_types::{integer, rdb};

/// Number of bytes that are kept of the start of a word or a line.
const KEPT: usize = 32;
/// The place of the payload in `RESTORE`.
pub(super) const PAYLOAD: usize = 3;

/// Whether a replica may get values of module types. A file may always have them: a Redis without the
/// module refuses to load it.
pub(super) fn are_accepted(config: &Config, announced: Announced) -> bool {
    announced.has_module_types
        || announced.only_snapshot
        || config.replicas_have_modules == Switch::Yes
}

/// Whether this command needs idempotent producers.
pub(super) fn is_about_producers(name: &[u8]) -> bool {
    matches!(name, b"XIDMPRECORD" | b"XCFGSET")
}

/// What not every replica can keep.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Features {
    pub modules: bool,
    pub producers: bool,
}

impl Features {
    pub fn of_replica(config: &Config, announced: Announced) -> Features {
        let is_chosen = config.replica_format == ReplicaFormat::Redis8_6;
        let producers = announced.has_module_types || announced.only_snapshot || is_chosen;
        Features { modules: are_accepted(config, announced), producers }
    }

    /// Why a replica with the features `offered` must not get these.
    pub fn refusal(self, offered: Features) -> Option<&'static str> {
        if self.modules && !offered.modules {
            return Some("a replica may lack a module: see `replicas-have-modules`");
        }
        (self.producers && !offered.producers)
            .then_some("a replica may lose idempotent producers: see `replica-format`")
    }
}

/// Reads commands in pieces, which may end anywhere.
#[derive(Default)]
pub(super) struct Scanner {
    /// The start of the current word or line.
    start: Vec<u8>,
    /// Remaining bytes of the current word, with the end of its line. 0 in a line with a length.
    left: usize,
    /// The place of the current word in its command.
    place: usize,
    is_restore: bool,
}

impl Scanner {
    /// The features of the names and payloads that the piece completes.
    pub fn scan(&mut self, mut piece: &[u8]) -> Features {
        let mut found = Features::default();
        while !piece.is_empty() {
            let length = match self.left {
                0 => piece.iter().position(|byte| *byte == b'\n').map_or(piece.len(), |at| at + 1),
                left => left.min(piece.len()),
            };
            let (part, rest) = piece.split_at(length);
            self.start.extend_from_slice(&part[..length.min(KEPT - self.start.len())]);
            piece = rest;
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

    fn end_word(&mut self, found: &mut Features) {
        if self.place == 0 {
            self.is_restore = self.start == b"RESTORE\r\n";
            found.modules |= self.start.contains(&b'.');
            found.producers |= is_about_producers(self.start.trim_ascii_end());
        } else if self.place == PAYLOAD && self.is_restore {
            found.modules |= rdb::is_of_module(&self.start);
            found.producers |= rdb::has_producers(&self.start);
        }
        self.place += 1;
        self.start.clear();
    }
}

/// Passes commands on to `to`, and fails at the first one that needs more than is `offered`.
pub(super) struct Checked<W> {
    pub scanner: Scanner,
    pub offered: Features,
    pub to: W,
}

impl<W: Write> Write for Checked<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(why) = self.scanner.scan(bytes).refusal(self.offered) {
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
    fn only_names_and_payloads_count_wherever_a_piece_ends() {
        let others =
            ["SET a.b *1\r\n$3\r\nA.B\r\n", "RPUSH RESTORE  \x07", "RESTORE \x07 0 \x01\x07"];
        for (last, expected) in [("PING", false), ("A.ADD k", true), ("RESTORE k 0 \x07x", true)] {
            let pack = |line: &str| line.split(' ').collect::<Command>().packed();
            let stream = [others.map(pack).concat(), pack(last)].concat();
            for length in 1..=stream.len() {
                let mut scanner = Scanner::default();
                let is_found = stream.chunks(length).any(|piece| scanner.scan(piece).modules);
                assert_eq!(is_found, expected, "{last:?} in pieces of {length}");
            }
        }
    }
}
