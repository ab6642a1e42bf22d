//! The replication backlog, which holds the most recent bytes of the replication stream and is
//! shared by all replicas.
//!
//! ```text
//!  freed … │ chunk │ chunk │ chu      every chunk except the last is full
//!          start                end   offsets count all bytes that were ever added
//! ```

use std::collections::VecDeque;

/// Size of each chunk of the backlog, in bytes.
const CHUNK_BYTES: usize = 64 << 10;

#[derive(Default)]
pub struct Backlog {
    pieces: VecDeque<Vec<u8>>,
    start: u64,
    end: u64,
}

impl Backlog {
    /// Creates an empty backlog that starts after the replication offset `offset`.
    pub fn starting_after(offset: u64) -> Backlog {
        Backlog { pieces: VecDeque::new(), start: offset, end: offset }
    }

    pub fn end_offset(&self) -> u64 {
        self.end
    }

    pub fn len(&self) -> u64 {
        self.end - self.start
    }

    /// Returns the memory allocated for the backlog, in bytes.
    pub fn memory_usage(&self) -> u64 {
        (self.pieces.len() * CHUNK_BYTES) as u64
    }

    /// Returns whether the backlog still holds all bytes after `offset`.
    pub fn contains_offset(&self, offset: u64) -> bool {
        (self.start..=self.end).contains(&offset)
    }

    pub fn append(&mut self, mut bytes: &[u8]) {
        self.end += bytes.len() as u64;
        while !bytes.is_empty() {
            match self.pieces.back_mut().filter(|last| last.len() < CHUNK_BYTES) {
                Some(last) => {
                    let (fitting, rest) = bytes.split_at(bytes.len().min(CHUNK_BYTES - last.len()));
                    last.extend_from_slice(fitting);
                    bytes = rest;
                }
                None => self.pieces.push_back(Vec::with_capacity(CHUNK_BYTES)),
            }
        }
    }

    /// Returns the bytes from `offset` to the end of the chunk that contains it. The offset must
    /// still be [in the backlog](Backlog::contains_offset).
    pub fn chunk_at(&self, offset: u64) -> &[u8] {
        let at = (offset - self.start) as usize;
        self.pieces.get(at / CHUNK_BYTES).map_or(&[], |piece| &piece[at % CHUNK_BYTES..])
    }

    /// Frees the chunks that end at or before `offset`.
    pub fn free_before(&mut self, offset: u64) {
        while self.start + CHUNK_BYTES as u64 <= offset.min(self.end) {
            self.pieces.pop_front();
            self.start += CHUNK_BYTES as u64;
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
        let bytes: Vec<u8> = (0..3 * CHUNK_BYTES).map(|at| (at % 251) as u8).collect();
        let mut backlog = Backlog::default();
        bytes.chunks(50_000).for_each(|chunk| backlog.append(chunk));
        backlog.free_before(2 * CHUNK_BYTES as u64 - 1);
        assert!(
            !backlog.contains_offset(CHUNK_BYTES as u64 - 1)
                && !backlog.contains_offset(backlog.end_offset() + 1)
        );
        assert_eq!(
            backlog.chunk_at(CHUNK_BYTES as u64 + 7),
            &bytes[CHUNK_BYTES + 7..2 * CHUNK_BYTES]
        );
        assert_eq!(backlog.chunk_at(backlog.end_offset()), b"");
        backlog.append(b"x");
        backlog.clear();
        backlog.append(b"yz");
        assert_eq!(backlog.chunk_at(3 * CHUNK_BYTES as u64 + 2), b"z");
    }
}
