//! The task that performs a replica's log writes in order and then sends entries to its followers.
//!
//! ```text
//!  append ──▶ the log: readable ──▶ the syncer: durable ──▶ the core is notified
//!        └──▶ the cache ──▶ followers
//! ```
//!
//! All shards share one log and the sync thread completes requests in order, so a write never
//! becomes durable before an earlier one. Proposals that arrive while the task is busy are batched
//! into the next request to each follower. Entries that have been evicted from the cache are read
//! on other threads, so that writes do not wait for them.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

#[cfg(feature = "simulation")]
use aryavarth::planted::{PlantedBug, is_planted};
use aryavarth::{DiskFullness, WriteEffect};
use aryavarth_base::blocking::run_blocking_in_place;
use aryavarth_raft::{ReplicationTask, Role, WriteCount};
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::task::JoinHandle;

use crate::entry_log::{EntryIndex, EntryLog, NewEntry, Payload};
use crate::error::{Error, Result};
use crate::log::syncer::{MIN_DISK_THROUGHPUT, Syncer};
use crate::raft::entry::{self, Entry, Write, approximate_size, entry_cost};
use crate::raft::replica::{HaltOnDrop, Replica};
use crate::raft::stepping_down::purge_corrupt_entries;
use crate::raft::timing::Timeout;
use crate::raft::{membership, vote};
use crate::runtime::{self, BootInstant};
use crate::security::identity::NodeId;
use crate::snapshot::sender::send_snapshot;

/// Approximate maximum size of the entries in one append request, in bytes.
const REQUEST_BYTES: u64 = 1 << 20;
/// Maximum number of entries in one request.
const REQUEST_ENTRIES: u64 = 1024;
/// Maximum number of write operations that are written or encoded inline, on a thread that also
/// serves other Raft groups.
const INLINE_WORK: usize = 4096;
/// Maximum time for which a follower delays appends to let compaction catch up. This must be short,
/// because it also delays the responses that renew the lease.
const MAX_COMPACTION_WAIT: Timeout = Timeout::from_millis(100);
/// Polling interval while a follower waits for compaction to catch up.
const COMPACTION_RETRY_DELAY: Duration = Duration::from_millis(2);

/// The result of reading log entries in order to send them to a follower.
struct LogRead {
    to: NodeId,
    delivery: ReplicationTask,
    entries: Result<Vec<Entry>>,
}

pub(crate) struct Writer {
    replica: Arc<Replica>,
    syncer: Syncer,
    /// The task that purges corrupt entries.
    purging: Option<JoinHandle<()>>,
    /// The followers for which log entries are currently being read.
    reading: BTreeSet<NodeId>,
}

impl Writer {
    /// Spawns the writer task, which exits when the replica stops.
    pub fn start(replica: &Arc<Replica>, syncer: Syncer) {
        let writing =
            Arc::clone(&replica.writing).try_lock_owned().expect("a replica has one writer");
        let mut writer = Writer {
            replica: Arc::clone(replica),
            syncer,
            purging: None,
            reading: BTreeSet::new(),
        };
        let halt = HaltOnDrop(Arc::clone(replica));
        runtime::spawn(async move {
            if let Err(error) = writer.run().await {
                writer.replica.fail(&error);
            }
            drop((halt, writing));
        });
    }

    async fn run(&mut self) -> Result<()> {
        let mut writes = Vec::new();
        let mut deliveries = Vec::new();
        let mut reads = FuturesUnordered::new();
        loop {
            {
                // Take the pending log writes and replication tasks under the same lock. This
                // guarantees that every entry to be sent is in the log once these writes have
                // completed.
                let mut state = self.replica.state();
                if state.stopped.is_some() {
                    return Ok(());
                }
                std::mem::swap(&mut writes, &mut state.writes);
                deliveries.extend(state.raft.replication_tasks());
                state.write_deadline = Some(self.deadline(&writes));
            }
            self.wait_for_compaction(&writes).await;
            for write in writes.drain(..) {
                self.write(write).await?;
            }
            self.replica.state().write_deadline = None;
            for delivery in deliveries.drain(..) {
                reads.extend(self.deliver(delivery)?);
            }
            let read = tokio::select! {
                biased;
                Some(read) = reads.next(), if !self.reading.is_empty() => read,
                () = self.replica.to_write.notified() => continue,
            };
            self.deliver_read(read)?;
        }
    }

    /// Delays a follower's appends while its compaction is behind, as a slow disk would. This slows
    /// clients down if the quorum depends on this follower. A leader does not wait here, because it
    /// throttles its clients directly.
    async fn wait_for_compaction(&self, writes: &[Write]) {
        let replica = &*self.replica;
        let is_slowed =
            || replica.store.slows_writers() && replica.state().raft.role() != Role::Leader;
        if is_slowed() && writes.iter().any(stores_values) {
            let until = BootInstant::now() + replica.timing.scale(MAX_COMPACTION_WAIT);
            while is_slowed() && BootInstant::now() < until {
                tokio::time::sleep(COMPACTION_RETRY_DELAY).await;
            }
        }
    }

    /// Returns the time after which `writes` are considered stalled.
    fn deadline(&self, writes: &[Write]) -> BootInstant {
        let bytes = |write: &Write| match write {
            Write::Append(entries) => entries.iter().map(approximate_size).sum(),
            _ => 0,
        };
        let seconds = writes.iter().map(bytes).sum::<u64>() / MIN_DISK_THROUGHPUT;
        BootInstant::now() + self.replica.timing.append_timeout() + Duration::from_secs(seconds)
    }

    async fn write(&self, write: Write) -> Result<()> {
        let Replica { log, cache, .. } = &*self.replica;
        match write {
            Write::Vote(vote, lease) => log.save_vote(&vote::encode_with_lease(vote, lease))?,
            Write::Append(entries) => self.append(entries).await?,
            Write::TruncateAfter(last) => {
                cache.truncate_after(last.map(|last| last.index));
                log.truncate_after(last)?;
            }
            Write::Purge(up_to) => {
                cache.purge(up_to.index);
                log.purge(up_to)?;
            }
            Write::Commit(up_to) => {
                log.save_committed(up_to)?;
                self.replica.state().to_apply = Some(up_to);
                self.replica.to_apply.notify_one();
            }
            Write::Sync(count) => self.sync(count),
        }
        Ok(())
    }

    async fn append(&self, entries: Vec<Entry>) -> Result<()> {
        let Some(last) = entries.last().map(|entry| entry.id.index) else { return Ok(()) };
        let work: usize = entries.iter().map(entry_cost).sum();
        let appending = self.replica.gate.begin_append(last).await;
        let log = Arc::clone(&self.replica.log);
        let write = move || {
            let appended = append_to(log.as_ref(), &entries);
            drop(appending);
            appended.map(|()| entries)
        };
        let entries = match work {
            ..=INLINE_WORK if self.replica.store.fullness() < DiskFullness::Tight => write()?,
            // On a nearly full disk, the append may block while it waits for compaction.
            ..=INLINE_WORK => run_blocking_in_place(write)?,
            _ => runtime::run_blocking(write).await.map_err(fenced)??,
        };
        #[cfg(feature = "simulation")]
        if is_planted(PlantedBug::AppliedBeforeCommitted) {
            self.replica.log.apply(last)?;
        }
        self.syncer.record_appended(entries.iter().map(approximate_size).sum());
        self.replica.marks.record_appended(&entries);
        self.replica.cache.push(entries);
        Ok(())
    }

    fn sync(&self, count: WriteCount) {
        let replica = Arc::downgrade(&self.replica);
        self.syncer.on_next_sync(move |outcome| {
            let Some(replica) = replica.upgrade() else { return };
            match outcome {
                Ok(()) => _ = replica.step(|state| state.raft.mark_synced(count)),
                Err(error) => replica.fail(&Error::Store(error.clone())),
            }
        });
    }

    /// Sends entries or a snapshot to a follower. If the entries are not cached, returns a future
    /// that reads them from the log instead.
    fn deliver(
        &mut self,
        delivery: ReplicationTask,
    ) -> Result<Option<BoxFuture<'static, LogRead>>> {
        let (to, Range { start, end }) = match &delivery {
            ReplicationTask::Snapshot { to } => return self.begin_snapshot(*to).map(|()| None),
            ReplicationTask::Entries { to, .. } if self.reading.contains(to) => return Ok(None),
            ReplicationTask::Entries { to, indexes, .. } => (*to, indexes.clone()),
        };
        let indexes = start..end.min(EntryIndex(start.0 + REQUEST_ENTRIES));
        // Limit the request to the follower's free disk space, because a follower rejects any
        // request that does not fit entirely. Small records take several times as much space on
        // disk as in the request.
        let room = self.replica.state().disk_space.follower_available_bytes(to);
        let max_bytes = room.map_or(REQUEST_BYTES, |room| (room / 8).clamp(1, REQUEST_BYTES));
        let cached = self.replica.cache.read(indexes.clone(), max_bytes);
        if !cached.is_empty() || indexes.is_empty() {
            return self.send(&delivery, cached).map(|()| None);
        }
        self.reading.insert(to);
        let log = Arc::clone(&self.replica.log);
        Ok(Some(Box::pin(async move {
            let read =
                runtime::run_blocking(move || read_log(log.as_ref(), indexes, max_bytes)).await;
            LogRead { to, delivery, entries: read.unwrap_or_else(|error| Err(fenced(error))) }
        })))
    }

    fn deliver_read(&mut self, LogRead { to, delivery, entries }: LogRead) -> Result<()> {
        self.reading.remove(&to);
        match entries {
            Ok(entries) => self.send(&delivery, entries),
            // Ignore the error if the delivery is obsolete, because a purge, a snapshot or a new
            // leader may have changed the log during the read.
            Err(_) if !self.replica.state().raft.is_replication_task_needed(&delivery) => Ok(()),
            Err(Error::Store(error)) if is_lost(&error) => self.skip_corrupt(to, &error),
            Err(error) => Err(error),
        }
    }

    fn send(&self, delivery: &ReplicationTask, entries: Vec<Entry>) -> Result<()> {
        let follows = |entry: &Entry, next: &Entry| entry.id.index.next() == next.id.index;
        assert!(entries.is_sorted_by(follows), "the cache and the log have no gaps");
        let work: usize = entries.iter().map(entry_cost).sum();
        match self.replica.step(|state| state.raft.send_entries(delivery, entries))? {
            Some(request) if work > INLINE_WORK => {
                run_blocking_in_place(|| self.replica.send(request))
            }
            Some(request) => self.replica.send(request),
            None => {}
        }
        Ok(())
    }

    fn skip_corrupt(&mut self, follower: NodeId, error: &aryavarth::Error) -> Result<()> {
        if self.purging.as_ref().is_none_or(JoinHandle::is_finished) {
            tracing::error!(%error, "log corrupt: a follower needs entries that cannot be read; this node steps down");
            let group = Arc::clone(&self.replica).into();
            self.purging = Some(runtime::spawn(purge_corrupt_entries(group)));
        }
        self.replica.step(|state| state.raft.pause_replication(follower))
    }

    fn begin_snapshot(&self, to: NodeId) -> Result<()> {
        let Some(peer) = self.replica.peer(to) else {
            return self.replica.step(|state| state.raft.pause_replication(to));
        };
        if let Some(ticket) = self.replica.step(|state| state.raft.send_snapshot(to))? {
            runtime::spawn(send_snapshot(Arc::clone(&self.replica), peer, ticket));
        }
        Ok(())
    }
}

fn stores_values(write: &Write) -> bool {
    let Write::Append(entries) = write else { return false };
    entries.iter().any(|entry| match &entry.payload {
        aryavarth_raft::Payload::Data(batch) => {
            batch.operations().any(|it| it.effect != WriteEffect::Remove)
        }
        _ => false,
    })
}

/// Reads at least one entry from the start of `indexes`.
fn read_log(log: &dyn EntryLog, indexes: Range<EntryIndex>, max_bytes: u64) -> Result<Vec<Entry>> {
    let read = log.read(indexes.start.0..indexes.end.0, max_bytes)?;
    if read.first().is_none_or(|first| first.id.index != indexes.start) {
        return Err(fenced(format!("entry {} is missing in the log", indexes.start.0)));
    }
    read.into_iter().map(|logged| entry::decode_logged_entry(logged).map_err(fenced)).collect()
}

fn append_to(log: &dyn EntryLog, entries: &[Entry]) -> Result<()> {
    let config = |entry: &Entry| match &entry.payload {
        aryavarth_raft::Payload::Members(members) => membership::encode(members).map_err(fenced),
        _ => Ok(Vec::new()),
    };
    let configs = entries.iter().map(config).collect::<Result<Vec<_>>>()?;
    let new: Vec<_> = entries.iter().zip(&configs).map(new_entry).collect();
    Ok(log.append(&new)?)
}

fn new_entry<'a>((entry, config): (&'a Entry, &'a Vec<u8>)) -> NewEntry<'a> {
    let payload = match &entry.payload {
        aryavarth_raft::Payload::NoOp => Payload::NoOp,
        aryavarth_raft::Payload::Data(batch) => Payload::Effects(batch),
        aryavarth_raft::Payload::Members(_) => Payload::Config(config),
    };
    NewEntry { id: entry.id, payload }
}

/// Returns whether `error` means that entries are lost, because they are corrupt or the device
/// cannot read them.
fn is_lost(error: &aryavarth::Error) -> bool {
    error.is_corruption() || matches!(error, aryavarth::Error::Io { .. })
}

fn fenced(cause: impl ToString) -> Error {
    Error::Fenced { cause: cause.to_string() }
}
