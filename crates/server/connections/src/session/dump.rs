//! The state of a connection that reads shards with `DUMPDATA`. The data is produced by the
//! server's `backup` module.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::time::Duration;

use aryavarth_topology::Database;
use parking_lot::Mutex;

use super::Session;

/// A shared handle to the shard dump that a session is running. It holds `None` before the dump
/// starts and after it finishes.
pub type SharedDump = Arc<Mutex<Option<ShardDump>>>;

/// A dump of one or more shards in progress. Dropping it stops the dump and resumes any writes that
/// it has paused.
pub struct ShardDump {
    release: Option<Sender<()>>,
    parts: Receiver<io::Result<ShardDumpPart>>,
    shards_left: usize,
}

pub enum ShardDumpPart {
    Commands(Vec<(Database, Vec<u8>)>),
    /// Marks the end of one shard's dump.
    End {
        keys: u64,
    },
}

impl ShardDump {
    pub fn new(
        shards: usize,
        release: Sender<()>,
        parts: Receiver<io::Result<ShardDumpPart>>,
    ) -> ShardDump {
        ShardDump { release: Some(release), parts, shards_left: shards }
    }

    /// Resumes the writes that the dump has paused. If the pause had already ended before this
    /// call, [`next_part`](Self::next_part) will fail.
    pub fn resume_writes(&mut self) {
        if let Some(release) = self.release.take() {
            let _ = release.send(());
        }
    }

    /// Blocks until the next part of the dump is ready, or returns an empty command list after
    /// `timeout`. After an error, all earlier parts must be discarded.
    pub fn next_part(&mut self, timeout: Duration) -> io::Result<ShardDumpPart> {
        let next = match self.parts.recv_timeout(timeout) {
            Err(RecvTimeoutError::Timeout) => ShardDumpPart::Commands(Vec::new()),
            received => received.map_err(io::Error::other)??,
        };
        self.shards_left -= usize::from(matches!(next, ShardDumpPart::End { .. }));
        Ok(next)
    }

    pub fn has_ended(&self) -> bool {
        self.shards_left == 0
    }
}

impl Session {
    /// Discards any previous dump and returns an empty slot for a new one.
    pub fn begin_dump(&mut self) -> SharedDump {
        Arc::clone(self.dump.insert(SharedDump::default()))
    }

    pub fn dump(&self) -> Option<&SharedDump> {
        self.dump.as_ref()
    }
}
