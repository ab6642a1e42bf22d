//! Finds values of module types in the stream for a replica.
//!
//! A Redis without the module would only log that a command is unknown, and go on without the key. It does
//! not announce its modules, so the operator must: `replicas-have-modules`.

use std::io::{self, Write};

use aryavarth_connections::session::Announced;
use aryavarth_settings::{Config, Switch};
use aryavarth_values::{integer, rdb};

/// Number of bytes that are kept of the start of a word or a line.
const KEPT: usize = 32;
/// The place of the payload in `RESTORE`.
const PAYLOAD: usize = 3;

/// Whether a replica may get values of module types. A file may always have them: a Redis without the
/// module refuses to load it.
pub(super) fn are_accepted(config: &Config, announced: Announced) -> bool {
    announced.has_module_types
        || announced.only_snapshot
        || config.replicas_have_modules == Switch::Yes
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
    /// Whether the piece completes the name of a module's command, or the payload of a module type.
    pub fn finds_module(&mut self, mut piece: &[u8]) -> bool {
        let mut is_found = false;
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
                is_found |= self.left == 0 && self.end_word();
            } else if part.ends_with(b"\n") {
                self.end_line();
            }
        }
        is_found
    }

    fn end_line(&mut self) {
        let length = self.start.trim_ascii_end().strip_prefix(b"$").and_then(integer::parse_i64);
        match length.and_then(|length| usize::try_from(length).ok()) {
            Some(length) => self.left = length.saturating_add(2),
            None => self.place = 0,
        }
        self.start.clear();
    }

    fn end_word(&mut self) -> bool {
        let is_found = match self.place {
            0 => {
                self.is_restore = self.start == b"RESTORE\r\n";
                self.start.contains(&b'.')
            }
            place => place == PAYLOAD && self.is_restore && rdb::is_of_module(&self.start),
        };
        self.place += 1;
        self.start.clear();
        is_found
    }
}

/// Passes commands on to `to`, and fails at the first one that `scanner` finds.
pub(super) struct Checked<W> {
    /// `None` if the replica may get values of module types.
    pub scanner: Option<Scanner>,
    pub to: W,
}

impl<W: Write> Write for Checked<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.scanner.as_mut().is_some_and(|scanner| scanner.finds_module(bytes)) {
            return Err(io::Error::other("it may lack a module: see `replicas-have-modules`"));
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
                let is_found = stream.chunks(length).any(|piece| scanner.finds_module(piece));
                assert_eq!(is_found, expected, "{last:?} in pieces of {length}");
            }
        }
    }
}
