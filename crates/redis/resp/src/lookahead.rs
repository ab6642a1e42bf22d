//! Parses several pipelined requests in advance, so that their data can be prefetched together.
//!
//! # Invariants
//! - While the lookahead holds requests, the decoder is positioned after the last of them.

use super::args::{Args, ArgumentRange, OwnedRequest};
use super::request::{DecodeOutcome, Decoder, Limits, ProtocolError};

/// The complete requests at the start of a receive buffer, parsed ahead of their execution.
#[derive(Default)]
pub struct RequestLookahead {
    ranges: Vec<ArgumentRange>,
    requests: Vec<Request>,
    /// The arguments of inline requests, which are copied because they may need unescaping.
    lines: Vec<OwnedRequest>,
}

struct Request {
    start: usize,
    length: usize,
    first: usize,
    count: usize,
    /// If this is an inline request, the index of its arguments in `lines`.
    line: Option<usize>,
}

impl RequestLookahead {
    /// Parses requests from the start of `bytes`. `most` is the maximum number to parse. An invalid
    /// request causes an error, but the requests before it remain available.
    pub fn parse_requests(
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
            let DecodeOutcome::Request(length) = decoder.decode(rest, limits)? else { break };
            let first = self.ranges.len();
            self.ranges.extend_from_slice(decoder.argument_ranges());
            let count = self.ranges.len() - first;
            let line = decoder.is_inline().then_some(self.lines.len());
            if line.is_some() {
                self.lines.push(OwnedRequest::from_args(decoder.args(rest)));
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

    /// Returns the encoded length in bytes of the request at `index`.
    #[inline]
    pub fn request_length(&self, index: usize) -> usize {
        self.requests[index].length
    }

    /// Returns the arguments of the request at index `request_index`. `bytes` must be the buffer
    /// that was passed to [`parse_requests`](RequestLookahead::parse_requests).
    #[inline(always)]
    pub fn args<'a>(&'a self, request_index: usize, bytes: &'a [u8]) -> Args<'a> {
        let request = &self.requests[request_index];
        match request.line {
            Some(line) => self.lines[line].args(),
            None => Args::new(
                &bytes[request.start..request.start + request.length],
                &self.ranges[request.first..request.first + request.count],
            ),
        }
    }
}
