//! The state of a connection that reads a shard with `DUMPDATA`. The server's `backup` fills it.

use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::mpsc::Receiver;

use aryavarth_cluster::ShardBackup;
use aryavarth_topology::{Database, ShardId};
use parking_lot::Mutex;

/// `None` before the dump has begun and once it has ended.
pub type SharedDump = Arc<Mutex<Option<ShardDump>>>;

pub struct ShardDump {
    pub shard: ShardId,
    pub slots: RangeInclusive<u16>,
    /// The time of day of the snapshot.
    pub time: u64,
    /// `None` on a single server.
    pub replica: Option<ShardBackup>,
    pub parts: Receiver<io::Result<Next>>,
}

pub enum Next {
    Commands(Vec<(Database, Vec<u8>)>),
    End { keys: u64 },
}
