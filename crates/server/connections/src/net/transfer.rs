//! Streams a large payload, such as a snapshot, to a client in chunks.

use std::sync::mpsc::{Receiver, TryRecvError};

/// Receives the chunks that a background thread produces. Dropping the transfer makes that thread
/// exit.
pub struct ChunkReceiver(Receiver<Vec<u8>>);

/// The result of polling a transfer for its next chunk.
pub enum ChunkPollResult {
    Piece(Vec<u8>),
    /// No chunk is ready yet. The worker is notified when one is.
    Later,
    End,
}

impl ChunkReceiver {
    pub fn new(receiver: Receiver<Vec<u8>>) -> ChunkReceiver {
        ChunkReceiver(receiver)
    }

    pub fn next(&self) -> ChunkPollResult {
        match self.0.try_recv() {
            Ok(piece) => ChunkPollResult::Piece(piece),
            Err(TryRecvError::Empty) => ChunkPollResult::Later,
            Err(TryRecvError::Disconnected) => ChunkPollResult::End,
        }
    }
}
