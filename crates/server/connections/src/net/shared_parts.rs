//! Long messages in the output of a connection. All receivers of a message share its bytes.
//!
//! ```text
//!  bytes of the output:  …*3 $7 message│*3 $7 message│…
//!  shared parts:                    "$4 news …"   "$4 news …"
//! ```
//!
//! # Invariants
//! - Each part follows a byte of the same message. So a part at the beginning of a region belongs to
//!   the region before.

use std::collections::VecDeque;
use std::sync::Arc;

#[derive(Debug)]
struct Part {
    /// The position in the bytes of the output that it is in front of.
    at: usize,
    bytes: Arc<[u8]>,
    /// How many of them were sent.
    sent: usize,
    /// The part of its memory that this connection accounts for.
    memory: usize,
}

#[derive(Debug, Default)]
pub(super) struct SharedParts {
    parts: VecDeque<Part>,
    /// Bytes that are not sent yet.
    unsent: usize,
    memory: usize,
}

impl SharedParts {
    /// Adds a part behind all others. `receivers` is how many connections share its memory.
    pub fn push(&mut self, at: usize, bytes: &Arc<[u8]>, receivers: usize) {
        let memory = bytes.len() / receivers.max(1);
        self.unsent += bytes.len();
        self.memory += memory;
        self.parts.push_back(Part { at, bytes: Arc::clone(bytes), sent: 0, memory });
    }

    /// The position of the first part.
    #[inline]
    pub fn first(&self) -> Option<usize> {
        self.parts.front().map(|part| part.at)
    }

    /// The unsent bytes of the first part.
    #[inline]
    pub fn front(&self) -> &[u8] {
        self.parts.front().map_or(&[][..], |part| &part.bytes[part.sent..])
    }

    /// Records that so many bytes of the first part were sent.
    pub fn sent(&mut self, bytes: usize) {
        let Some(part) = self.parts.front_mut() else { return };
        part.sent += bytes;
        self.unsent -= bytes;
        if part.sent == part.bytes.len() {
            self.memory -= part.memory;
            self.parts.pop_front();
        }
    }

    /// Drops the parts behind a position.
    pub fn truncate(&mut self, start: usize) {
        while let Some(part) = self.parts.back().filter(|part| part.at > start) {
            self.unsent -= part.bytes.len() - part.sent;
            self.memory -= part.memory;
            self.parts.pop_back();
        }
    }

    /// Moves the parts behind a position.
    pub fn shift(&mut self, behind: usize, new: impl Fn(usize) -> usize) {
        for part in self.parts.iter_mut().filter(|part| part.at > behind) {
            part.at = new(part.at);
        }
    }

    /// Moves all parts, as so many bytes before them were dropped.
    pub fn drop_front(&mut self, bytes: usize) {
        self.parts.iter_mut().for_each(|part| part.at -= bytes);
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    /// Bytes that are not sent yet.
    pub fn unsent(&self) -> usize {
        self.unsent
    }

    #[inline]
    pub fn memory(&self) -> usize {
        self.memory + self.parts.capacity() * size_of::<Part>()
    }
}
