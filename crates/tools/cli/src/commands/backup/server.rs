//! Backs up a running server or cluster from a [consistent snapshot](super::snapshot). Each shard
//! is read from the node that was its leader when the snapshot was taken. A standalone server is
//! treated as a single shard.
//!
//! Later splits and leadership transfers do not affect the backup. If a node fails, however, its
//! snapshot is lost and the whole backup restarts.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aryavarth_backup::{FullBackupWriter, OneOffBackup};
use aryavarth_client::NodeAddress;
use aryavarth_resp::{ErrorKind, Value, cmd};
use aryavarth_topology::status::ClusterStatus;
use parking_lot::Mutex;

use super::Size;
use super::snapshot::{self, DumpSource, SnapshotSource, parse_integer_reply, send};
use crate::command_line::CommandLine;
use crate::commands::cluster::fetch_status;
use crate::exit::Exit;
use crate::failure::{Failure, Result, warn};
use crate::output::OutputStyle;
use crate::progress::{Progress, Unit};
use crate::remote::{
    CommandAccess, Endpoint, ServerConnection, ServerKind, failure_from_reply,
    unexpected_reply_error,
};

/// Maximum number of times the backup is attempted before giving up.
const ATTEMPTS: usize = 20;
/// Delay between backup attempts, which allows time for a leader election.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Number of pipelined `DUMPDATA NEXT` requests, so that the node can read ahead while this process
/// writes.
const PIPELINE_DEPTH: usize = 3;

/// The error with which a thread stops when another thread has failed to copy its shard. It prints
/// nothing, because the other thread reports the cause.
const REPORTED_ELSEWHERE: Failure = Failure::Shown { exit: Exit::Unreachable };

/// Copies every shard of the server into `backup`, restarting after node failures. Fails with
/// [`Exit::Unreachable`] if a shard remains unreadable.
pub(super) fn copy_shards(
    endpoint: &Endpoint,
    backup: &OneOffBackup,
    style: OutputStyle,
) -> Result<Size> {
    let mut link = endpoint.connect()?;
    let status = match ServerKind::detect(&mut link) {
        Some(ServerKind::Cluster) => Some(fetch_status(&mut link)?),
        Some(ServerKind::Redis) => return Err(redis_source_error(endpoint)),
        Some(ServerKind::Standalone) | None => None,
    };
    let others = status.iter().flat_map(other_nodes).collect();
    let endpoint = Endpoint { others, ..link.endpoint().clone() };
    let basis = Mutex::new(DumpSource::Snapshot);
    let attempt = || {
        // Open a new connection for each attempt, because the previous one may still have unread
        // replies.
        let link = endpoint.connect()?;
        // Query the status on a separate connection, because on a replicated server the query would
        // pin `link` to a follower.
        let status = status
            .as_ref()
            .map(|_| fetch_status(&mut link.open_second_connection()?))
            .transpose()?;
        let sources = snapshot::take_consistent_snapshot(link, status.as_ref(), *basis.lock())?;
        let shown = Mutex::new((Progress::new("backing up", Unit::Bytes), 0));
        Reader { backup, next_basis: &basis, has_failed: AtomicBool::new(false), shown }
            .copy_all(sources)
    };
    for _ in 1..ATTEMPTS {
        match attempt() {
            Err(failure) if failure.has_exit_code(Exit::Unreachable) => {
                if let Failure::Reported { message, .. } = &failure {
                    warn(
                        style,
                        Exit::Unreachable,
                        &format!("starting the backup again: {message}"),
                    );
                }
            }
            outcome => return outcome,
        }
        backup.discard()?;
        std::thread::sleep(RETRY_DELAY);
    }
    attempt()
}

fn redis_source_error(endpoint: &Endpoint) -> Failure {
    let import =
        CommandLine::in_directory("DIR").append_unquoted("import --from").argument(endpoint.url());
    Failure::new(Exit::Refused, format!("{} is a Redis, not Aryavarth", endpoint.address))
        .with_hint_if_exit_code(Exit::Refused, format!("{import} copies its keys to a store"))
}

/// Returns the addresses of the cluster's other nodes, as fallbacks in case the connected node
/// fails.
fn other_nodes(status: &ClusterStatus) -> impl Iterator<Item = NodeAddress> {
    status
        .nodes
        .iter()
        .filter(|node| !node.myself)
        .filter_map(|node| NodeAddress::parse(&node.client))
}

/// State shared by the threads of one backup attempt.
struct Reader<'b> {
    backup: &'b OneOffBackup,
    next_basis: &'b Mutex<DumpSource>,
    /// Set when copying from any node fails, which tells the other threads to stop.
    has_failed: AtomicBool,
    /// The progress bar, and the number of bytes read.
    shown: Mutex<(Progress, u64)>,
}

impl Reader<'_> {
    /// Copies from all nodes concurrently, so that their snapshots are held for as short a time as
    /// possible.
    fn copy_all(&self, sources: Vec<SnapshotSource>) -> Result<Size> {
        let copy = |source: SnapshotSource| {
            self.copy(source).inspect_err(|_| self.has_failed.store(true, Ordering::Relaxed))
        };
        let copied: Vec<_> = std::thread::scope(|scope| {
            let copying: Vec<_> = sources.into_iter().map(|it| scope.spawn(|| copy(it))).collect();
            copying.into_iter().map(|thread| thread.join().expect("it does not panic")).collect()
        });
        let is_cause = |copied: &Result<_>| matches!(copied, Err(Failure::Reported { .. }));
        let (causes, others): (Vec<_>, Vec<_>) = copied.into_iter().partition(is_cause);
        let sizes: Vec<Size> = causes.into_iter().chain(others).collect::<Result<_>>()?;
        let sum = |of: fn(&Size) -> u64| sizes.iter().map(of).sum();
        Ok(Size { keys: sum(|it| it.keys), bytes: sum(|it| it.bytes) })
    }

    fn copy(&self, SnapshotSource { mut link, shards }: SnapshotSource) -> Result<Size> {
        let mut size = Size::default();
        let next = cmd("DUMPDATA").arg("NEXT").to_resp_bytes();
        send(&mut link, &next.repeat(PIPELINE_DEPTH - 1))?;
        for (shard, copied) in shards {
            let mut pieces = self.backup.begin_shard(shard, copied.time);
            let keys = loop {
                send(&mut link, &next)?;
                match link.read_reply(CommandAccess::Reads)? {
                    Value::Integer(keys) => break keys.unsigned_abs(),
                    Value::Array(part) => size.bytes += self.add(part, &mut pieces, &link)?,
                    Value::Error(error) if error.kind() == ErrorKind::SnapshotEnded => {
                        *self.next_basis.lock() = DumpSource::Copy;
                        return Err(Failure::new(Exit::Unreachable, error.to_string()));
                    }
                    Value::Error(error) => return Err(failure_from_reply(&error, link.endpoint())),
                    other => return Err(unexpected_reply_error("DUMPDATA", &other, link.name())),
                }
            };
            size.keys += keys;
            pieces.complete(copied)?;
        }
        Ok(size)
    }

    /// Appends the commands from one reply to `pieces` and returns their size in bytes. Fails if
    /// the backup of another shard has already failed.
    fn add(
        &self,
        part: Vec<Value>,
        pieces: &mut FullBackupWriter<'_>,
        link: &ServerConnection,
    ) -> Result<u64> {
        if self.has_failed.load(Ordering::Relaxed) {
            return Err(REPORTED_ELSEWHERE);
        }
        let mut values = part.into_iter();
        let mut bytes = 0;
        while let Some(first) = values.next() {
            let (Some(database), Some(Value::Bulk(command))) =
                (parse_integer_reply(&first), values.next())
            else {
                return Err(unexpected_reply_error("DUMPDATA", &first, link.name()));
            };
            bytes += command.len() as u64;
            pieces.add(database, command)?;
        }
        let (progress, done) = &mut *self.shown.lock();
        *done += bytes;
        progress.update(*done, None);
        Ok(bytes)
    }
}
