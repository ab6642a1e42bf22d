//! The last bytes of the feed, which all replicas share.
//!
//! ```text
//!  freed … │ piece │ piece │ pie      each piece but the last is full
//!          start                end   offsets count all bytes that were ever added
//! ```

use std::collections::VecDeque;

/// Length of a piece in bytes.
const PIECE: usize = 64 << 10;

#[derive(Default)]
pub struct Backlog {
    pieces: VecDeque<Vec<u8>>,
    start: u64,
    end: u64,
}

impl Backlog {
    /// An empty backlog whose first byte follows `offset`.
    pub fn after(offset: u64) -> Backlog {
        Backlog { pieces: VecDeque::new(), start: offset, end: offset }
    }

    pub fn end(&self) -> u64 {
        self.end
    }

    pub fn len(&self) -> u64 {
        self.end - self.start
    }

    /// Returns the bytes of memory that its pieces occupy.
    pub fn memory(&self) -> u64 {
        (self.pieces.len() * PIECE) as u64
    }

    /// Whether all bytes after `offset` are kept.
    pub fn has(&self, offset: u64) -> bool {
        (self.start..=self.end).contains(&offset)
    }

    pub fn append(&mut self, mut bytes: &[u8]) {
        self.end += bytes.len() as u64;
        while !bytes.is_empty() {
            match self.pieces.back_mut().filter(|last| last.len() < PIECE) {
                Some(last) => {
                    let (fitting, rest) = bytes.split_at(bytes.len().min(PIECE - last.len()));
                    last.extend_from_slice(fitting);
                    bytes = rest;
                }
                None => self.pieces.push_back(Vec::with_capacity(PIECE)),
            }
        }
    }

    /// The bytes from `offset`, which must be [kept](Backlog::has), to the end of their piece.
    pub fn piece_at(&self, offset: u64) -> &[u8] {
        let at = (offset - self.start) as usize;
        self.pieces.get(at / PIECE).map_or(&[], |piece| &piece[at % PIECE..])
    }

    /// Frees the full pieces before `offset`.
    pub fn free_before(&mut self, offset: u64) {
        while self.start + PIECE as u64 <= offset.min(self.end) {
            self.pieces.pop_front();
            self.start += PIECE as u64;
        }
    }

    pub fn clear(&mut self) {
        (self.pieces, self.start) = (VecDeque::new(), self.end);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_keep_their_offsets_when_pieces_are_freed() {
        let bytes: Vec<u8> = (0..3 * PIECE).map(|at| (at % 251) as u8).collect();
        let mut backlog = Backlog::default();
        bytes.chunks(50_000).for_each(|chunk| backlog.append(chunk));
        backlog.free_before(2 * PIECE as u64 - 1);
        assert!(!backlog.has(PIECE as u64 - 1) && !backlog.has(backlog.end() + 1));
        assert_eq!(backlog.piece_at(PIECE as u64 + 7), &bytes[PIECE + 7..2 * PIECE]);
        assert_eq!(backlog.piece_at(backlog.end()), b"");
        backlog.append(b"x");
        backlog.clear();
        backlog.append(b"yz");
        assert_eq!(backlog.piece_at(3 * PIECE as u64 + 2), b"z");
    }
}
