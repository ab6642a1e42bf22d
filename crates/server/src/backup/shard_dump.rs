//! The commands that create a shard as of one moment, for a client that pulls them.
//!
//! A thread reads one part ahead. So a slow client slows only its own backup.

use std::io;
use std::ops::RangeInclusive;
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;

use aryavarth_cluster::NoBackup;
use aryavarth_connections::session::dump::{Next, ShardDump};
use aryavarth_data::Data;
use aryavarth_resp::Command;
use aryavarth_topology::{Database, ShardId, Slot};
use aryavarth_values::dump::{ALL_SLOTS, library_commands};
use aryavarth_write_path::{QueueId, QueueIds};

use crate::rdb_files::{Basis, Dump, has_snapshot_ended};
use crate::server::Server;

/// Bytes after which a part takes no further command.
const PART: usize = 1 << 20;
/// Time after which the client gets an empty part, while the keys of other shards are skipped.
const HEARTBEAT: Duration = Duration::from_millis(500);

#[derive(Debug, thiserror::Error)]
pub(crate) enum Stopped {
    #[error("the writes have exceeded the limits of a snapshot")]
    SnapshotEnded,
    #[error(transparent)]
    Shard(#[from] NoBackup),
    #[error(transparent)]
    Read(io::Error),
}

impl From<io::Error> for Stopped {
    fn from(error: io::Error) -> Stopped {
        if has_snapshot_ended(&error) { Stopped::SnapshotEnded } else { Stopped::Read(error) }
    }
}

/// Takes a snapshot with all acknowledged writes of the shard that owns `slot`. Blocks.
pub(crate) fn begin(server: &Server, slot: Slot, basis: Basis) -> Result<ShardDump, Stopped> {
    let lead = || server.cluster.as_deref().map(|it| it.begin_backup(&server.data.store, slot));
    let replica = lead().transpose()?;
    let (shard, slots) =
        replica.as_ref().map_or((ShardId(1), ALL_SLOTS), |it| (it.shard, it.slots.clone()));
    let queue = QueueIds::only(QueueId::of(shard));
    let (dump, time) =
        Dump::begin_on(server, queue, basis, || super::time_of_store(&server.data.store))?;
    // Only a leader is sure to apply no entry while its queue is locked.
    if lead().transpose()?.map(|it| it.term) != replica.as_ref().map(|it| it.term) {
        return Err(NoBackup::Leaderless(shard).into());
    }
    // After a power failure, the backup must not have changes that the store has lost.
    server.data.store.sync().map_err(io::Error::other)?;
    let ((sender, parts), own) = (sync_channel(1), slots.clone());
    let thread = std::thread::Builder::new().name("aryavarth-dump".to_owned());
    thread.spawn(move || sender.send(read(&dump, own, &sender)))?;
    Ok(ShardDump { shard, slots, time, replica, parts })
}

/// Blocks. After an error, the parts so far are useless.
pub(crate) fn next(dump: &ShardDump, data: &Data) -> Result<Next, Stopped> {
    let next = match dump.parts.recv_timeout(HEARTBEAT) {
        Err(RecvTimeoutError::Timeout) => Next::Commands(Vec::new()),
        received => received.map_err(io::Error::other)??,
    };
    if let Some((cluster, replica)) = data.cluster.as_deref().zip(dump.replica.as_ref()) {
        cluster.check_backup(&data.store, replica)?;
    }
    Ok(next)
}

/// Sends all parts, and returns the end.
fn read(
    dump: &Dump,
    slots: RangeInclusive<u16>,
    parts: &SyncSender<io::Result<Next>>,
) -> io::Result<Next> {
    let send = |part| parts.send(Ok(Next::Commands(part))).map_err(|_| io::ErrorKind::BrokenPipe);
    let (mut part, mut length) = (Vec::new(), 0);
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
    // Functions belong to no shard, so the first one has them.
    if let Some(payload) = dump.libraries.as_ref().filter(|_| slots.contains(&0)) {
        library_commands(payload)?.into_iter().try_for_each(|it| add(Database::FIRST, it))?;
    }
    let keys = dump.commands(slots, &mut add)?;
    send(part)?;
    Ok(Next::End { keys })
}
