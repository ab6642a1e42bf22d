//! A client that is a replica: what it announces, and the snapshot or stream that it receives.

use super::{ReplyMode, Session};
use crate::net::{Next, Transfer};

/// What a client has announced by `REPLCONF`, before it asks for a snapshot.
#[derive(Clone, Copy, Debug, Default)]
pub struct Announced {
    /// It wants a snapshot, and no writes after it.
    pub only_snapshot: bool,
    /// It wants only the libraries of functions.
    pub only_functions: bool,
    /// It recognizes the end of a snapshot of unknown length.
    pub finds_end: bool,
    /// It is a server of ours, which keeps values of module types, or stops at an unknown one.
    pub has_module_types: bool,
    /// The format in which it reads deadlines of hash fields, if it is known to keep them.
    pub format: Option<aryavarth_types::rdb::Format>,
    /// The port on which the replica listens.
    pub port: u16,
}

impl Session {
    pub fn announced(&self) -> Announced {
        self.announced
    }

    /// Records options of `REPLCONF`.
    pub fn announce(&mut self, announced: Announced) {
        self.announced = announced;
    }

    /// Records the host under which Sentinels reach the replica.
    pub fn announce_host(&mut self, host: Box<str>) {
        self.announced_host = Some(host);
    }

    pub fn take_announced_host(&mut self) -> Option<Box<str>> {
        self.announced_host.take()
    }

    /// Sends a snapshot as the last reply.
    pub fn send_snapshot(&mut self, snapshot: Transfer) {
        self.transfer = Some(snapshot);
        self.close();
    }

    /// Sends the stream of changes, and no more replies: they would become a part of it.
    pub fn send_stream(&mut self, stream: Transfer) {
        self.transfer = Some(stream);
        self.replies = ReplyMode::Off;
    }

    /// Whether the client receives a snapshot or the stream of changes.
    #[inline]
    pub fn has_transfer(&self) -> bool {
        self.transfer.is_some()
    }

    /// More of the snapshot or stream, if any is ready.
    pub fn next_of_transfer(&mut self) -> Option<Vec<u8>> {
        match self.transfer.as_ref()?.next() {
            Next::Piece(piece) => Some(piece),
            Next::Later => None,
            Next::End => {
                self.end_transfer();
                None
            }
        }
    }

    pub fn end_transfer(&mut self) {
        self.transfer = None;
    }
}
