//! Parses several requests of a pipeline in advance, so that the data for all of them can be
//! fetched together.
//!
//! # Invariants
//! - While requests are stored here, the decoder's position is after the last of them.

use super::args::{Args, OwnedRequest, Range};
use super::request::{Decoded, Decoder, Limits, ProtocolError};

/// The complete requests at the beginning of a buffer.
#[derive(Default)]
pub struct Ahead {
    ranges: Vec<Range>,
    requests: Vec<Request>,
    /// The words of inline requests. They are copied, as they may contain escapes.
    lines: Vec<OwnedRequest>,
}

struct Request {
    start: usize,
    length: usize,
    first: usize,
    count: usize,
    /// The index in `lines`, for an inline request.
    line: Option<usize>,
}

impl Ahead {
    /// Parses up to `most` requests at the beginning of `bytes`. If an invalid request follows, the
    /// requests before it are available despite the error.
    pub fn fill(
        &mut self,
        decoder: &mut Decoder,
        bytes: &[u8],
        limits: &Limits,
        most: usize,
    ) -> Result<(), ProtocolError> {
        self.ranges.clear();
        self.requests.clear();
        self.lines.clear();
        let mut start = 0;
        while self.requests.len() < most {
            let rest = &bytes[start..];
            let Decoded::Request(length) = decoder.decode(rest, limits)? else { break };
            let first = self.ranges.len();
            self.ranges.extend_from_slice(decoder.ranges());
            let count = self.ranges.len() - first;
            let line = decoder.is_line().then_some(self.lines.len());
            if line.is_some() {
                self.lines.push(OwnedRequest::copy(decoder.args(rest)));
            }
            self.requests.push(Request { start, length, first, count, line });
            start += length;
        }
        Ok(())
    }

    pub fn len(&self) -> usize {
        self.requests.len()
    }

    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Length of request `number` in bytes.
    #[inline]
    pub fn length(&self, number: usize) -> usize {
        self.requests[number].length
    }

    /// The words of request `number`. `bytes` must be the same as in [`fill`](Ahead::fill).
    #[inline(always)]
    pub fn args<'a>(&'a self, number: usize, bytes: &'a [u8]) -> Args<'a> {
        let request = &self.requests[number];
        match request.line {
            Some(line) => self.lines[line].args(),
            None => Args::new(
                &bytes[request.start..request.start + request.length],
                &self.ranges[request.first..request.first + request.count],
            ),
        }
    }
}
