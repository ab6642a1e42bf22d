//! Session state for a client that is a replica: its `REPLCONF` options, and the snapshot or stream
//! that it is receiving.

use super::{ReplyMode, Session};
use crate::net::{ChunkPollResult, ChunkReceiver};

/// The options that a replica announces with `REPLCONF` before requesting a snapshot.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReplconfOptions {
    /// Whether the replica wants only a snapshot, without the subsequent stream of writes.
    pub only_snapshot: bool,
    /// Whether the replica wants only the function libraries.
    pub only_functions: bool,
    /// Whether the replica can detect the end of a snapshot whose length is not known in advance.
    pub finds_end: bool,
    /// Whether the replica is an Aryavarth server. Such a replica preserves values of module types,
    /// and stops if it encounters a type that it does not know.
    pub has_module_types: bool,
    /// The RDB format in which to send hash field expiration times to the replica, or `None` if the
    /// replica is not known to support them.
    pub format: Option<aryavarth_types::rdb::Format>,
    /// The port on which the replica listens.
    pub port: u16,
}

impl Session {
    pub fn replconf_options(&self) -> ReplconfOptions {
        self.announced
    }

    /// Records the options that the replica sent with `REPLCONF`.
    pub fn set_replconf_options(&mut self, announced: ReplconfOptions) {
        self.announced = announced;
    }

    /// Records the host at which Sentinels can reach the replica.
    pub fn set_announced_host(&mut self, host: Box<str>) {
        self.announced_host = Some(host);
    }

    pub fn take_announced_host(&mut self) -> Option<Box<str>> {
        self.announced_host.take()
    }

    /// Starts sending a snapshot, after which the connection is closed.
    pub fn send_snapshot(&mut self, snapshot: ChunkReceiver) {
        self.transfer = Some(snapshot);
        self.close();
    }

    /// Starts sending the replication stream. Replies are turned off because they would corrupt the
    /// stream.
    pub fn send_stream(&mut self, stream: ChunkReceiver) {
        self.transfer = Some(stream);
        self.replies = ReplyMode::Off;
    }

    /// Returns whether the client is receiving a snapshot or the replication stream.
    #[inline]
    pub fn has_transfer(&self) -> bool {
        self.transfer.is_some()
    }

    /// Returns the next chunk of the snapshot or replication stream, if one is ready.
    pub fn next_transfer_chunk(&mut self) -> Option<Vec<u8>> {
        match self.transfer.as_ref()?.next() {
            ChunkPollResult::Piece(piece) => Some(piece),
            ChunkPollResult::Later => None,
            ChunkPollResult::End => {
                self.end_transfer();
                None
            }
        }
    }

    pub fn end_transfer(&mut self) {
        self.transfer = None;
    }
}
