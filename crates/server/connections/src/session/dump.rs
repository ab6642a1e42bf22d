//! The state of a connection that reads shards with `DUMPDATA`. The server's `backup` fills it.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::time::Duration;

use aryavarth_topology::Database;
use parking_lot::Mutex;

use super::Session;

/// `None` before the dump has begun and once it has ended.
pub type SharedDump = Arc<Mutex<Option<ShardDump>>>;

/// Dropping it ends the dump, and releases the writes that it holds.
pub struct ShardDump {
    release: Option<Sender<()>>,
    parts: Receiver<io::Result<Next>>,
    shards_left: usize,
}

pub enum Next {
    Commands(Vec<(Database, Vec<u8>)>),
    /// The end of a shard.
    End {
        keys: u64,
    },
}

impl ShardDump {
    pub fn new(shards: usize, release: Sender<()>, parts: Receiver<io::Result<Next>>) -> ShardDump {
        ShardDump { release: Some(release), parts, shards_left: shards }
    }

    /// Lets writes continue. If they have done so already, [`next_part`](Self::next_part) fails.
    pub fn release(&mut self) {
        if let Some(release) = self.release.take() {
            let _ = release.send(());
        }
    }

    /// Blocks, and returns no commands after `timeout`. After an error, the parts so far are useless.
    pub fn next_part(&mut self, timeout: Duration) -> io::Result<Next> {
        let next = match self.parts.recv_timeout(timeout) {
            Err(RecvTimeoutError::Timeout) => Next::Commands(Vec::new()),
            received => received.map_err(io::Error::other)??,
        };
        self.shards_left -= usize::from(matches!(next, Next::End { .. }));
        Ok(next)
    }

    pub fn has_ended(&self) -> bool {
        self.shards_left == 0
    }
}

impl Session {
    /// Replaces an earlier dump by one that has not begun.
    pub fn begin_dump(&mut self) -> SharedDump {
        Arc::clone(self.dump.insert(SharedDump::default()))
    }

    pub fn dump(&self) -> Option<&SharedDump> {
        self.dump.as_ref()
    }
}
