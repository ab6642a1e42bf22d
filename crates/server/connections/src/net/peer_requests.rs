//! Requests forwarded by another node. A worker treats them as a connection whose client sends the
//! requests and then closes its write side.
//!
//! ```text
//!  another node ─ requests ─▶ PeerRequests ─ as a connection ─▶ worker ─▶ replies
//!               ◀──────── sent together once every request is answered ◀─────┘
//! ```
//!
//! If the worker drops the requests before answering all of them, the other node only learns that
//! the outcome is unknown. If no worker ever read them, because the server is shutting down, they
//! are safe to retry.

use std::io;

use tokio::sync::oneshot;

/// The replies to the requests of another node.
#[derive(Debug, PartialEq, Eq)]
pub struct PeerReplies {
    pub bytes: Vec<u8>,
    /// Whether the requests had no effect and are safe to retry.
    pub may_retry: bool,
}

impl PeerReplies {
    /// Returns the retryable error reply for requests that no worker has read.
    pub fn retryable_error() -> PeerReplies {
        PeerReplies { bytes: b"-TRYAGAIN The node is stopping\r\n".to_vec(), may_retry: true }
    }
}

#[derive(Debug)]
pub struct PeerRequests {
    requests: Vec<u8>,
    read: usize,
    replies: Vec<u8>,
    answer: Option<oneshot::Sender<PeerReplies>>,
}

impl PeerRequests {
    /// Wraps the encoded `requests`, and returns them with a channel that will receive all their
    /// replies together.
    pub fn new(requests: Vec<u8>) -> (PeerRequests, oneshot::Receiver<PeerReplies>) {
        let (answer, replies) = oneshot::channel();
        (PeerRequests { requests, read: 0, replies: Vec::new(), answer: Some(answer) }, replies)
    }

    /// Replies with `error` instead of running the requests.
    pub fn reject_with_error(mut self, error: &[u8]) {
        self.replies = error.to_vec();
        self.finish(false);
    }

    /// Copies request bytes into `buffer` and returns their count, which is 0 once all have been
    /// read.
    pub(super) fn read(&mut self, buffer: &mut [u8]) -> usize {
        let rest = &self.requests[self.read..];
        let count = rest.len().min(buffer.len());
        buffer[..count].copy_from_slice(&rest[..count]);
        self.read += count;
        count
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.replies.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    /// Returns the memory used by the request and reply buffers, in bytes.
    pub(super) fn memory_usage(&self) -> usize {
        self.requests.capacity() + self.replies.capacity()
    }

    /// Returns whether the forwarding node has stopped waiting for the replies because its client
    /// disconnected.
    pub(super) fn is_abandoned(&self) -> bool {
        self.answer.as_ref().is_some_and(oneshot::Sender::is_closed)
    }

    /// Sends the collected replies back to the requester. Call this once the last request has been
    /// answered.
    pub(super) fn finish(&mut self, may_retry: bool) {
        if let Some(answer) = self.answer.take() {
            let bytes = std::mem::take(&mut self.replies);
            // The receiver may have stopped waiting.
            let _ = answer.send(PeerReplies { bytes, may_retry });
        }
    }
}

impl Drop for PeerRequests {
    fn drop(&mut self) {
        if self.read == 0
            && let Some(answer) = self.answer.take()
        {
            // The receiver may have stopped waiting.
            let _ = answer.send(PeerReplies::retryable_error());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_handed_over_whole_or_not_at_all() {
        let (mut peer_requests, mut replies) = PeerRequests::new(b"PING".to_vec());
        let mut bytes = [0; 3];
        assert_eq!((peer_requests.read(&mut bytes), &bytes), (3, b"PIN"));
        assert_eq!((peer_requests.read(&mut bytes), bytes[0]), (1, b'G'));
        assert_eq!(peer_requests.read(&mut bytes), 0);
        peer_requests.write(b"+PO").unwrap();
        assert!(replies.try_recv().is_err());
        peer_requests.write(b"NG").unwrap();
        peer_requests.finish(false);
        let expected = PeerReplies { bytes: b"+PONG".to_vec(), may_retry: false };
        assert_eq!(replies.try_recv(), Ok(expected));
        let (mut peer_requests, mut replies) = PeerRequests::new(b"PING".to_vec());
        assert!(!peer_requests.is_abandoned());
        assert_eq!(peer_requests.read(&mut bytes), 3);
        drop(peer_requests);
        assert_eq!(replies.try_recv(), Err(oneshot::error::TryRecvError::Closed));
    }

    #[test]
    fn requests_that_no_worker_has_read_may_be_sent_again() {
        let (peer_requests, mut replies) = PeerRequests::new(b"PING".to_vec());
        drop(peer_requests);
        assert!(replies.try_recv().is_ok_and(|replies| replies.may_retry));
    }
}
