//! Streams a large payload, such as a snapshot, to a client in chunks.

use std::sync::mpsc::{Receiver, TryRecvError};

/// Receives the chunks that a background thread produces. Dropping the transfer makes that thread
/// exit.
pub struct Transfer(Receiver<Vec<u8>>);

/// The result of polling a transfer for its next chunk.
pub enum Next {
    Piece(Vec<u8>),
    /// No chunk is ready yet. The worker is notified when one is.
    Later,
    End,
}

impl Transfer {
    pub fn new(pieces: Receiver<Vec<u8>>) -> Transfer {
        Transfer(pieces)
    }

    pub fn next(&self) -> Next {
        match self.0.try_recv() {
            Ok(piece) => Next::Piece(piece),
            Err(TryRecvError::Empty) => Next::Later,
            Err(TryRecvError::Disconnected) => Next::End,
        }
    }
}
