//! The commands that create some shards as of one moment, for a client that pulls them.
//!
//! ```text
//!  lock all queues ─▶ writes in flight commit ─▶ held, until the client releases ─▶ snapshot ─▶ unlock
//! ```
//!
//! A thread does this, and then reads one part ahead. So a slow client slows only its own backup.
//!
//! # Invariant
//! - No client holds the writes for longer than [`LONGEST_HOLD`], whatever becomes of it.

use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel};
use std::time::Duration;

use aryavarth_connections::session::dump::{Next, ShardDump};
use aryavarth_node::{NoBackup, ShardBackup};
use aryavarth_resp::Command;
use aryavarth_topology::{Database, Mode};
use aryavarth_types::validity::InvalidKey;

use crate::rdb_files::{Basis, Dump, has_snapshot_ended};
use crate::server::Server;

/// Bytes after which a part takes no further command.
const PART: usize = 1 << 20;
/// Time after which the client gets an empty part, while the keys of other shards are skipped.
pub(crate) const HEARTBEAT: Duration = Duration::from_millis(500);
/// How long writes wait for the client, which waits for the other nodes.
const LONGEST_HOLD: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
pub(crate) enum Stopped {
    #[error("the writes have exceeded the limits of a snapshot")]
    SnapshotEnded,
    #[error(transparent)]
    Shard(#[from] NoBackup),
    #[error(transparent)]
    InvalidKey(InvalidKey),
    #[error(transparent)]
    Read(io::Error),
}

impl From<io::Error> for Stopped {
    fn from(error: io::Error) -> Stopped {
        if has_snapshot_ended(&error) {
            return Stopped::SnapshotEnded;
        }
        error.downcast().map_or_else(Stopped::Read, Stopped::InvalidKey)
    }
}

/// Blocks until all earlier writes are committed, and new ones wait for [`ShardDump::release`]. Also
/// returns the time of day.
pub(crate) fn hold(
    server: &Arc<Server>,
    shards: Vec<ShardBackup>,
    basis: Basis,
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
                // The client waits for one of the two.
                let _ = held.send(Err(io::Error::other(error.to_string())));
                sender.send(Err(error))
            }
        }
    })?;
    Ok((dump, time.recv().map_err(io::Error::other)??))
}

/// Takes a snapshot of shards that have not changed between `held` and `released`.
fn take(
    server: &Server,
    shards: &[ShardBackup],
    basis: Basis,
    (held, released): (&Sender<io::Result<u64>>, &Receiver<()>),
) -> io::Result<Dump> {
    let wait = || {
        held.send(Ok(server.data.time_of_day().0)).is_ok()
            && released.recv_timeout(LONGEST_HOLD).is_ok()
    };
    let (dump, is_released) = Dump::begin_on(server, server.data.queue_ids(), basis, wait)?;
    if !is_released {
        return Err(io::Error::other("the writes have continued before DUMPDATA RELEASE"));
    }
    // Only a leader is sure to apply no entry while its queue is locked.
    server.check_backups(shards).map_err(io::Error::other)?;
    // After a power failure, the backup must not have changes that the store has lost.
    server.data.sync().map_err(io::Error::other)?;
    match Mode::of_process() {
        Mode::Sharded => tracing::info!(shards = shards.len(), ?basis, "backup of shards started"),
        Mode::Replicated => tracing::info!(?basis, "backup started"),
    }
    Ok(dump)
}

/// Sends all parts, and returns the end.
fn read(
    dump: &Dump,
    slots: RangeInclusive<u16>,
    parts: &SyncSender<io::Result<Next>>,
) -> io::Result<Next> {
    let send = |part| parts.send(Ok(Next::Commands(part))).map_err(|_| io::ErrorKind::BrokenPipe);
    let mut part = Vec::new();
    let mut length = 0;
    let mut add = |database, command: Command| {
        let command = command.packed();
        length += command.len();
        part.push((database, command));
        if length >= PART {
            length = 0;
            send(std::mem::take(&mut part))?;
        }
        Ok(())
    };
    // The catalog belongs to no shard, so the first one has it.
    if slots.contains(&0) {
        dump.catalog.iter().try_for_each(|entry| add(Database::FIRST, entry.command()))?;
    }
    let keys = dump.commands(slots, &mut add)?;
    send(part)?;
    Ok(Next::End { keys })
}
