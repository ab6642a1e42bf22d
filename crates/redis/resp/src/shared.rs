//! Hands a request to another thread, sharing the receive buffer instead of copying it where
//! possible.

use std::sync::Arc;

use super::args::{Args, ArgumentRange, OwnedRequest};

/// A request's arguments in a form that can be sent to another thread.
pub struct SharedRequest {
    buffer: Arc<Vec<u8>>,
    /// The offset in `buffer` to which `ranges` are relative.
    start: usize,
    ranges: Vec<ArgumentRange>,
}

impl SharedRequest {
    /// Shares `receive_buffer` if the arguments fill more than half of it, and copies them
    /// otherwise, so that a small request never pins a large buffer.
    pub fn new(args: Args<'_>, receive_buffer: Option<&Arc<Vec<u8>>>) -> SharedRequest {
        let (bytes, ranges) = args.parts();
        if let Some(buffer) = receive_buffer
            && args.total_bytes() > buffer.len() / 2
            && buffer.as_ptr_range().contains(&bytes.as_ptr())
        {
            let start = bytes.as_ptr().addr() - buffer.as_ptr().addr();
            return SharedRequest { buffer: Arc::clone(buffer), start, ranges: ranges.to_vec() };
        }
        let (bytes, ranges) = OwnedRequest::from_args(args).into_parts();
        SharedRequest { buffer: Arc::new(bytes), start: 0, ranges }
    }

    pub fn args(&self) -> Args<'_> {
        Args::new(&self.buffer[self.start..], &self.ranges)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_request_that_fills_most_of_its_buffer_shares_it() {
        let received = Arc::new(b"PING ECHO a-long-argument".to_vec());
        let other = received.to_vec();
        for (bytes, ranges, words, owners) in [
            (&received[5..], &[(0, 4), (5, 15)][..], r#"["ECHO", "a-long-argument"]"#, 2),
            (&received[..], &[(0, 4)], r#"["PING"]"#, 1),
            (&other[5..], &[(0, 4), (5, 15)], r#"["ECHO", "a-long-argument"]"#, 1),
        ] {
            let request = SharedRequest::new(Args::new(bytes, ranges), Some(&received));
            assert_eq!(format!("{:?}", request.args()), words);
            assert_eq!(Arc::strong_count(&received), owners);
        }
    }
}
