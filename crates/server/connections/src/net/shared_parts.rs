//! Large message payloads that all recipients share, instead of each copying them into its output
//! buffer. Each part records the buffer offset at which it is to be sent.
//!
//! ```text
//!  output buffer:        …*3 $7 message│*3 $7 message│…
//!  shared parts:                    "$4 news …"   "$4 news …"
//! ```
//!
//! # Invariants
//! - Each part is preceded by at least one buffered byte of the same message. A part at the start
//!   offset of a reply region therefore belongs to the previous region.

use std::collections::VecDeque;
use std::sync::Arc;

#[derive(Debug)]
struct Part {
    /// The offset in the output buffer at which this part is inserted.
    at: usize,
    bytes: Arc<[u8]>,
    /// Number of bytes of this part that have been sent.
    sent: usize,
    /// Number of bytes charged to this connection for the chunk, whose memory is divided among all
    /// connections that receive it.
    memory: usize,
}

#[derive(Debug, Default)]
pub(super) struct SharedOutputChunks {
    parts: VecDeque<Part>,
    /// Total number of unsent bytes across all parts.
    unsent: usize,
    memory: usize,
}

impl SharedOutputChunks {
    /// Queues a shared chunk, to be sent when the output buffer reaches `offset`. `receiver_count`
    /// is the number of connections that share the chunk, each of which is charged an equal part of
    /// its memory.
    pub fn push(&mut self, offset: usize, bytes: &Arc<[u8]>, receiver_count: usize) {
        let memory = bytes.len() / receiver_count.max(1);
        self.unsent += bytes.len();
        self.memory += memory;
        self.parts.push_back(Part { at: offset, bytes: Arc::clone(bytes), sent: 0, memory });
    }

    /// Returns the offset in the output buffer at which the first shared chunk is to be sent.
    #[inline]
    pub fn first_offset(&self) -> Option<usize> {
        self.parts.front().map(|part| part.at)
    }

    /// Returns the unsent bytes of the first part.
    #[inline]
    pub fn front(&self) -> &[u8] {
        self.parts.front().map_or(&[][..], |part| &part.bytes[part.sent..])
    }

    /// Marks the given number of bytes of the first shared payload as sent, and removes the payload
    /// once it is fully sent.
    pub fn mark_sent(&mut self, bytes: usize) {
        let Some(part) = self.parts.front_mut() else { return };
        part.sent += bytes;
        self.unsent -= bytes;
        if part.sent == part.bytes.len() {
            self.memory -= part.memory;
            self.parts.pop_front();
        }
    }

    /// Drops the parts located after `offset` in the output buffer.
    pub fn truncate(&mut self, offset: usize) {
        while let Some(part) = self.parts.back().filter(|part| part.at > offset) {
            self.unsent -= part.bytes.len() - part.sent;
            self.memory -= part.memory;
            self.parts.pop_back();
        }
    }

    /// Applies the function `remap` to the offset of each part whose offset is greater than
    /// `after_offset`.
    pub fn remap_offsets(&mut self, after_offset: usize, remap: impl Fn(usize) -> usize) {
        for part in self.parts.iter_mut().filter(|part| part.at > after_offset) {
            part.at = remap(part.at);
        }
    }

    /// Adjusts all offsets after the given number of bytes were removed from the front of the
    /// output buffer.
    pub fn shift_offsets_back(&mut self, bytes: usize) {
        self.parts.iter_mut().for_each(|part| part.at -= bytes);
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    /// Returns the total number of unsent bytes across all parts.
    pub fn unsent_bytes(&self) -> usize {
        self.unsent
    }

    #[inline]
    pub fn memory_usage(&self) -> usize {
        self.memory + self.parts.capacity() * size_of::<Part>()
    }
}
