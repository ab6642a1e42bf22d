//! A long text, such as a snapshot, on its way to a client.

use std::sync::mpsc::{Receiver, TryRecvError};

/// Pieces that another thread prepares. If it is dropped, the thread ends.
pub struct Transfer(Receiver<Vec<u8>>);

/// The next piece of a transfer.
pub enum Next {
    Piece(Vec<u8>),
    /// The worker gets a message when there is one.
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
