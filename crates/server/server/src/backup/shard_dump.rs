//! Streams a point-in-time snapshot of one or more shards to a client, as the commands that
//! recreate them.
//!
//! Writes are paused until the client releases them, which lets it pause all nodes first and obtain
//! a snapshot that is consistent across the cluster:
//!
//! ```text
//!  lock all write queues ─▶ wait for in-flight writes to commit
//!                        ─▶ wait for the client's RELEASE ─▶ take a snapshot ─▶ unlock
//! ```
//!
//! A dedicated thread performs these steps and then reads one part ahead of the client, so a slow
//! client only slows down its own backup.
//!
//! # Invariant
//! - No client can pause writes for longer than [`LONGEST_HOLD`], even if it hangs or disconnects.

use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel};
use std::time::Duration;

use aryavarth_base::heap::BulkJob;
use aryavarth_connections::session::dump::{ShardDump, ShardDumpPart};
use aryavarth_node::{ShardBackup, ShardBackupError};
use aryavarth_resp::Command;
use aryavarth_topology::{Database, Mode};
use aryavarth_types::validity::InvalidKey;

use crate::rdb_files::{Dump, DumpSource, is_snapshot_limit_error};
use crate::server::Server;

/// Size in bytes at which a part of the dump is complete and is sent.
const PART: usize = 1 << 20;
/// Interval at which the client receives an empty part as a heartbeat while the dump skips the keys
/// of other shards.
pub(crate) const HEARTBEAT: Duration = Duration::from_millis(500);
/// Maximum time that writes stay paused while the client that requested the dump waits for the
/// other nodes.
const LONGEST_HOLD: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
pub(crate) enum ShardDumpError {
    #[error("the writes have exceeded the limits of a snapshot")]
    SnapshotEnded,
    #[error(transparent)]
    Shard(#[from] ShardBackupError),
    #[error(transparent)]
    InvalidKey(InvalidKey),
    #[error(transparent)]
    Read(io::Error),
}

impl From<io::Error> for ShardDumpError {
    fn from(error: io::Error) -> ShardDumpError {
        if is_snapshot_limit_error(&error) {
            return ShardDumpError::SnapshotEnded;
        }
        error.downcast().map_or_else(ShardDumpError::Read, ShardDumpError::InvalidKey)
    }
}

/// Starts a dump, blocking until all earlier writes have committed. New writes stay paused until
/// [`ShardDump::resume_writes`] is called. Returns the dump and its Unix timestamp in milliseconds.
pub(crate) fn pause_writes_and_dump(
    server: &Arc<Server>,
    shards: Vec<ShardBackup>,
    basis: DumpSource,
) -> io::Result<(ShardDump, u64)> {
    let (held, time) = channel();
    let (release, released) = channel();
    let (sender, parts) = sync_channel(1);
    let dump = ShardDump::new(shards.len(), release, parts);
    let server = Arc::clone(server);
    std::thread::Builder::new().name("aryavarth-dump".to_owned()).spawn(move || {
        let taken = take(&server, &shards, basis, (&held, &released));
        drop(server);
        match taken {
            Ok(dump) => {
                shards.into_iter().try_for_each(|it| sender.send(read(&dump, it.slots, &sender)))
            }
            Err(error) => {
                // Report the error on both channels, because the client could be waiting on either.
                let _ = held.send(Err(io::Error::other(error.to_string())));
                sender.send(Err(error))
            }
        }
    })?;
    Ok((dump, time.recv().map_err(io::Error::other)??))
}

/// Pauses writes, signals `held`, and takes a snapshot once `released` is signaled. The shards'
/// contents do not change between the two signals.
fn take(
    server: &Server,
    shards: &[ShardBackup],
    basis: DumpSource,
    (held, released): (&Sender<io::Result<u64>>, &Receiver<()>),
) -> io::Result<Dump> {
    let wait = || {
        held.send(Ok(server.data.unix_millis().0)).is_ok()
            && released.recv_timeout(LONGEST_HOLD).is_ok()
    };
    let (dump, is_released) =
        Dump::begin_with_source(server, BulkJob::Backup, server.data.queue_ids(), basis, wait)?;
    if !is_released {
        return Err(io::Error::other("the writes have continued before DUMPDATA RELEASE"));
    }
    // Check that this node still leads the shards. Locking a write queue only stops entries from
    // being applied on the leader, not on a follower.
    server.check_backups_still_valid(shards).map_err(io::Error::other)?;
    // Sync first, so that the backup never contains changes that a power failure could remove from
    // the store.
    server.data.sync().map_err(io::Error::other)?;
    match Mode::for_current_process() {
        Mode::Sharded => tracing::info!(shards = shards.len(), ?basis, "backup of shards started"),
        Mode::Replicated => tracing::info!(?basis, "backup started"),
    }
    Ok(dump)
}

/// Sends all parts of the dump for `slots`, and returns the end-of-shard marker.
fn read(
    dump: &Dump,
    slots: RangeInclusive<u16>,
    parts: &SyncSender<io::Result<ShardDumpPart>>,
) -> io::Result<ShardDumpPart> {
    let send =
        |part| parts.send(Ok(ShardDumpPart::Commands(part))).map_err(|_| io::ErrorKind::BrokenPipe);
    let mut part = Vec::new();
    let mut length = 0;
    let mut add = |database, command: Command| {
        let command = command.to_resp_bytes();
        length += command.len();
        part.push((database, command));
        if length >= PART {
            length = 0;
            send(std::mem::take(&mut part))?;
        }
        Ok(())
    };
    // The catalog does not belong to any shard, so it is dumped with the shard that owns slot 0.
    if slots.contains(&0) {
        dump.catalog.iter().try_for_each(|entry| add(Database::FIRST, entry.restore_command()))?;
    }
    let keys = dump.for_each_command(slots, &mut add)?;
    send(part)?;
    Ok(ShardDumpPart::End { keys })
}
