//! Coordinates the two writers of a shard's records: committed entries and incoming snapshots.
//!
//! No entry is applied while a snapshot is being received, because an entry older than the
//! snapshot's records would overwrite them permanently. A partially received snapshot may leave
//! newer records behind, which is harmless (see [`store`](crate::store)).
//!
//! The reverse conflict also exists. When a key has two records, the one written later wins, so no
//! snapshot record may be written after an entry that is newer than the snapshot's base. If such an
//! entry arrives from a newer leader, the snapshot is *overtaken* and aborted.
//!
//! Entries with many effects are applied on a blocking thread, as are all entries if the store is
//! larger than its memory. The group can thus continue to append entries, vote and respond to
//! heartbeats.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use aryavarth::{Error, Result};
use tokio::sync::{
    Mutex, MutexGuard, Notify, OwnedMutexGuard, OwnedRwLockReadGuard, OwnedRwLockWriteGuard,
    RwLock, RwLockReadGuard,
};

use crate::entry_log::{EntryIndex, EntryLog, Term};
use crate::runtime;

/// Maximum number of write operations to apply inline, on a thread that also serves other groups.
/// Each takes about a microsecond.
const MAX_INLINE_EFFECTS: usize = 500;
/// This lock is held for writing while a large entry is being applied, because the store's index is
/// locked during that time. Threads that also serve other Raft groups check it to avoid blocking on
/// the index. A global lock suffices because a process has only one store, except in tests.
static LARGE_APPLY_LOCK: parking_lot::RwLock<()> = parking_lot::RwLock::new(());
/// Delay before retrying an entry that cannot be applied.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Returns whether `error` concerns a corrupt or unreadable record. Such errors are retried until
/// the record is repaired or the node is replaced.
fn is_lost(error: &Error) -> bool {
    error.is_corruption() || error.is_unreadable()
}

#[derive(Debug, Default)]
pub(crate) struct ApplyGate {
    receiving: parking_lot::Mutex<Option<IncomingSnapshot>>,
    /// Write-locked while the shard's records are modified, and read-locked by multi-key reads. A
    /// snapshot holds the lock from its first chunk until it is installed.
    records: Arc<RwLock<()>>,
    /// Locked while entries are applied.
    applying: Arc<Mutex<()>>,
    /// Locked while log entries or a snapshot chunk are being written.
    writing: Arc<Mutex<()>>,
    installing: Mutex<()>,
    /// Incremented whenever a snapshot starts or finishes, so the value is odd while one is being
    /// received.
    turns: AtomicU64,
    /// Notified when the incoming snapshot is superseded and must be aborted.
    overtaken_signal: Notify,
    /// Whether the replica is stuck on a committed entry that cannot be applied.
    blocked: AtomicBool,
    /// Whether the group has stopped, after which no more records may be written.
    sealed: AtomicBool,
    /// Notified when `blocked` or `sealed` is set.
    changed: Notify,
}

/// A guard that prevents a shard's records from changing while it is held.
pub type RecordsLock = OwnedRwLockReadGuard<()>;

/// A snapshot that is being received.
#[derive(Debug)]
struct IncomingSnapshot {
    /// The term of the leader that is sending the snapshot.
    term: Term,
    base: EntryIndex,
    /// Whether the snapshot has been superseded, either by log entries after the index `base` or by
    /// a snapshot from a newer leader.
    overtaken: bool,
}

/// The error returned when a snapshot must be aborted. Either log entries newer than the snapshot
/// arrived before the snapshot was fully received, or the group has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the replica's log is past the snapshot")]
pub(crate) struct SnapshotSuperseded;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("another snapshot is being received")]
pub(crate) struct SnapshotInProgress;

impl ApplyGate {
    /// Acquires exclusive access to the replica's records in order to receive a snapshot whose last
    /// entry is `base`. Returns once no entry is being applied or written. Dropping the permit
    /// releases the access.
    pub async fn begin_snapshot(
        self: &Arc<ApplyGate>,
        term: Term,
        base: EntryIndex,
    ) -> std::result::Result<SnapshotPermit, SnapshotInProgress> {
        // Abort a snapshot from an older leader, which may have died without closing its stream.
        // The new leader will retry.
        self.overtake_if(|running| running.term < term);
        match &mut *self.receiving.lock() {
            free @ None if !self.is_sealed() => {
                *free = Some(IncomingSnapshot { term, base, overtaken: false });
            }
            _ => return Err(SnapshotInProgress),
        }
        let mut permit = SnapshotPermit { gate: Arc::clone(self), records: None };
        permit.records = Some(Arc::clone(&self.records).write_owned().await);
        let turns = self.turns.fetch_add(1, Ordering::AcqRel);
        assert!(turns.is_multiple_of(2), "one snapshot is received at a time");
        drop(self.writing.lock().await);
        Ok(permit)
    }

    fn overtake_if(&self, is_overtaken: impl Fn(&IncomingSnapshot) -> bool) {
        if let Some(running) = self.receiving.lock().as_mut().filter(|it| is_overtaken(it)) {
            running.overtaken = true;
            self.overtaken_signal.notify_one();
        }
    }

    /// Applies entries up to `up_to` as soon as the gate allows it. `work` is the number of effects
    /// in those entries (see [`entry_cost`](crate::raft::entry::entry_cost)).
    ///
    /// If the store contains corrupt records, an entry may be impossible to apply. It is then
    /// retried until the keys of those records are identified or the node is replaced. During that
    /// time, the group continues to vote and store entries, because other nodes may depend on it.
    pub async fn apply(
        &self,
        log: &Arc<dyn EntryLog>,
        up_to: EntryIndex,
        work: usize,
    ) -> Result<()> {
        loop {
            match self.apply_once(log, up_to, work).await {
                Err(error) if is_lost(&error) && log.hides_keys() => self.block(&error),
                applied => {
                    self.blocked.store(false, Ordering::Release);
                    return applied;
                }
            }
            let _ = tokio::time::timeout(RETRY_DELAY, self.wait_until(|| self.is_sealed())).await;
        }
    }

    async fn apply_once(
        &self,
        log: &Arc<dyn EntryLog>,
        up_to: EntryIndex,
        work: usize,
    ) -> Result<()> {
        let records = Arc::clone(&self.records).write_owned().await;
        let applying = Arc::clone(&self.applying).lock_owned().await;
        assert!(
            self.received_snapshot_count().is_some(),
            "no entry is applied while a snapshot is received"
        );
        if self.is_sealed() {
            return Err(Error::Closed);
        }
        apply_now(log, up_to, work, (records, applying)).await
    }

    fn block(&self, error: &Error) {
        if !self.blocked.swap(true, Ordering::AcqRel) {
            let place = error.describe_without_advice();
            tracing::error!(
                place,
                "log corrupt: a committed entry cannot be applied; this node steps down"
            );
            self.changed.notify_waiters();
        }
    }

    /// Acquires the right to append entries up to `last`. Hold the returned guard until they have
    /// been appended.
    pub async fn begin_append(&self, last: EntryIndex) -> LogWriteGuard {
        let writing = Arc::clone(&self.writing).lock_owned().await;
        self.overtake_if(|running| last > running.base);
        LogWriteGuard { _lock: writing }
    }

    /// Returns whether the replica is stuck on a committed entry that cannot be applied.
    pub fn is_blocked(&self) -> bool {
        self.blocked.load(Ordering::Acquire)
    }

    /// Waits until the replica gets stuck on a committed entry. Returns false if the group stops
    /// instead.
    pub async fn wait_until_blocked(&self) -> bool {
        self.wait_until(|| self.is_blocked() || self.is_sealed()).await;
        !self.is_sealed()
    }

    async fn wait_until(&self, is_reached: impl Fn() -> bool) {
        loop {
            // Register for notifications before checking the condition, so that none is missed.
            let changed = self.changed.notified();
            if is_reached() {
                return;
            }
            changed.await;
        }
    }

    /// Prevents this Raft group from making any further writes to the shard's records. The next
    /// group that this node starts for the shard will take over the records in their current state.
    pub fn seal(&self) {
        self.sealed.store(true, Ordering::Release);
        self.changed.notify_waiters();
        self.overtake_if(|_| true);
    }

    pub fn is_sealed(&self) -> bool {
        self.sealed.load(Ordering::Acquire)
    }

    /// Waits until no entry is being applied and no chunk is being written. Call
    /// [`seal`](ApplyGate::seal) first.
    pub async fn wait_for_writers(&self) {
        assert!(self.is_sealed(), "only a sealed gate stays quiet");
        drop(self.applying.lock().await);
        drop(self.writing.lock().await);
    }

    /// Acquires the right to install a snapshot. Hold the returned guard until the installation is
    /// complete.
    ///
    /// # Errors
    /// Returns [`Error::Closed`] if the gate has been sealed.
    pub async fn lock_for_install(&self) -> Result<MutexGuard<'_, ()>> {
        let installing = self.installing.lock().await;
        if self.is_sealed() { Err(Error::Closed) } else { Ok(installing) }
    }

    /// Waits for any snapshot installation to finish, which can take a long time. Call
    /// [`seal`](ApplyGate::seal) first.
    pub async fn wait_installed(&self) {
        drop(self.installing.lock().await);
    }

    /// Read-locks the records like [`lock_records`](ApplyGate::lock_records), but waits if they are
    /// being modified.
    pub async fn read_lock_records(&self) -> RwLockReadGuard<'_, ()> {
        self.records.read().await
    }

    /// Tries to read-lock the replica's records so that they cannot change. Returns `None` if they
    /// are being modified.
    pub fn lock_records(&self) -> Option<RecordsLock> {
        Arc::clone(&self.records).try_read_owned().ok()
    }

    /// Returns the number of snapshots received so far, or `None` while one is being received.
    pub fn received_snapshot_count(&self) -> Option<u64> {
        let turns = self.turns.load(Ordering::Acquire);
        turns.is_multiple_of(2).then_some(turns / 2)
    }
}

/// Applies entries, using a blocking thread if that would be slow or would wait for the index.
/// `locks` are held until the work has finished, even if the caller is cancelled.
async fn apply_now(
    log: &Arc<dyn EntryLog>,
    up_to: EntryIndex,
    work: usize,
    locks: impl Send + 'static,
) -> Result<()> {
    if let Some(applied) = apply_inline(log.as_ref(), up_to, work) {
        return applied;
    }
    let log = Arc::clone(log);
    let is_large = work > MAX_INLINE_EFFECTS;
    let applied = runtime::run_blocking(move || {
        let _large = is_large.then(|| LARGE_APPLY_LOCK.write());
        let applied = log.apply(up_to);
        drop(locks);
        applied
    });
    match applied.await {
        Ok(applied) => applied,
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            // The task was cancelled because the runtime is shutting down.
            Err(_) => Err(Error::Closed),
        },
    }
}

/// Tries to apply entries on the current thread. Returns `None` if that would be slow or could
/// block on the index or the disk.
fn apply_inline(log: &dyn EntryLog, up_to: EntryIndex, work: usize) -> Option<Result<()>> {
    if work > MAX_INLINE_EFFECTS || log.exceeds_memory() {
        return None;
    }
    // Skip the global lock, because simulations on other threads share it and must not influence
    // this one.
    #[cfg(feature = "simulation")]
    if crate::simulation::Host::current().is_some() {
        return Some(log.apply(up_to));
    }
    let _small = LARGE_APPLY_LOCK.try_read()?;
    Some(log.apply(up_to))
}

/// The permission to write a snapshot over the records of a shard.
#[derive(Debug)]
pub(crate) struct SnapshotPermit {
    gate: Arc<ApplyGate>,
    /// The exclusive lock on the shard's records, or `None` until it has been acquired.
    records: Option<OwnedRwLockWriteGuard<()>>,
}

/// A guard that is held while entries or a snapshot chunk are written. It excludes other writers
/// and new snapshots.
#[derive(Debug)]
pub(crate) struct LogWriteGuard {
    _lock: OwnedMutexGuard<()>,
}

impl SnapshotPermit {
    fn is_overtaken(&self) -> bool {
        self.gate.receiving.lock().as_ref().is_none_or(|running| running.overtaken)
    }

    /// Acquires the right to write one snapshot chunk. Hold the returned guard until the chunk has
    /// been written.
    pub async fn lock_for_chunk(&self) -> std::result::Result<LogWriteGuard, SnapshotSuperseded> {
        let writing = Arc::clone(&self.gate.writing).lock_owned().await;
        if self.is_overtaken() {
            Err(SnapshotSuperseded)
        } else {
            Ok(LogWriteGuard { _lock: writing })
        }
    }

    /// Waits until the snapshot is superseded and must be aborted.
    pub async fn wait_until_superseded(&self) {
        while !self.is_overtaken() {
            self.gate.overtaken_signal.notified().await;
        }
    }
}

impl Drop for SnapshotPermit {
    fn drop(&mut self) {
        if self.records.is_some() {
            self.gate.turns.fetch_add(1, Ordering::AcqRel);
        }
        *self.gate.receiving.lock() = None;
    }
}

#[cfg(test)]
mod tests {
    use aryavarth::WriteBatch;

    use super::*;
    use crate::entry_log::{EntryId, NewEntry, Payload, ShardId};
    use crate::simulation::{Host, LatencyRanges};
    use crate::testing::SimStore;

    const SHORT: Duration = Duration::from_millis(30);

    fn log_of(entries: u64) -> Arc<dyn EntryLog> {
        let log = SimStore::new(ShardId(1)).node_store().log(ShardId(1)).unwrap();
        for index in 0..entries {
            let mut batch = WriteBatch::new();
            batch.set("k", index.to_string());
            let payload = Payload::Effects(&batch);
            log.append(&[NewEntry { id: EntryId::new(1, index), payload }]).unwrap();
        }
        log
    }

    fn applied(log: &Arc<dyn EntryLog>) -> Option<u64> {
        log.state().applied.map(|applied| applied.index.0)
    }

    #[tokio::test]
    async fn no_entry_is_applied_while_a_snapshot_is_received() {
        let gate = Arc::new(ApplyGate::default());
        let log = log_of(9);
        gate.apply(&log, EntryIndex(2), 1).await.unwrap();
        drop(gate.lock_records().unwrap());
        let permit = gate.begin_snapshot(Term(1), EntryIndex(6)).await.unwrap();
        assert!(gate.lock_records().is_none());
        assert_eq!(
            gate.begin_snapshot(Term(1), EntryIndex(6)).await.unwrap_err(),
            SnapshotInProgress
        );
        let applying = gate.apply(&log, EntryIndex(5), 1);
        tokio::pin!(applying);
        assert!(tokio::time::timeout(SHORT, &mut applying).await.is_err());
        assert_eq!(applied(&log), Some(2));
        // When the snapshot stream breaks, applying resumes where it left off.
        drop(permit);
        applying.await.unwrap();
        assert_eq!(applied(&log), Some(5));
        assert!(gate.lock_records().is_some());
    }

    #[tokio::test]
    async fn entries_after_its_base_overtake_a_snapshot() {
        let gate = Arc::new(ApplyGate::default());
        let permit = gate.begin_snapshot(Term(1), EntryIndex(6)).await.unwrap();
        let writing = permit.lock_for_chunk().await.unwrap();
        let coming = gate.begin_append(EntryIndex(6));
        tokio::pin!(coming);
        assert!(tokio::time::timeout(SHORT, &mut coming).await.is_err(), "a chunk is written");
        drop(writing);
        drop(coming.await);
        assert!(permit.lock_for_chunk().await.is_ok(), "what it covers does not overtake it");
        drop(gate.begin_append(EntryIndex(7)).await);
        assert_eq!(permit.lock_for_chunk().await.unwrap_err(), SnapshotSuperseded);
        drop(permit);
        assert!(gate.lock_records().is_some());
    }

    /// If a snapshot could start during an append, it would not detect that the entries being
    /// appended supersede it.
    #[tokio::test]
    async fn no_snapshot_begins_while_entries_are_appended() {
        let gate = Arc::new(ApplyGate::default());
        let appending = gate.begin_append(EntryIndex(9)).await;
        let beginning = gate.begin_snapshot(Term(1), EntryIndex(6));
        tokio::pin!(beginning);
        assert!(tokio::time::timeout(SHORT, &mut beginning).await.is_err());
        drop(appending);
        assert!(beginning.await.is_ok());
    }

    /// If appends had to wait, a follower would miss the heartbeats that are queued behind the
    /// entries.
    #[tokio::test(start_paused = true)]
    async fn entries_are_appended_while_a_large_one_is_applied() {
        let slow_work = LatencyRanges { sync: 0..=0, work: 1_000..=1_000 };
        let _host = Host::new(0, Duration::ZERO, 1_000_000, slow_work).make_current();
        let gate = ApplyGate::default();
        let log = log_of(1);
        let applying = gate.apply(&log, EntryIndex(0), 100_000);
        tokio::pin!(applying);
        assert!(tokio::time::timeout(SHORT, &mut applying).await.is_err());
        let appending = tokio::time::timeout(SHORT, gate.begin_append(EntryIndex(1))).await;
        drop(appending.expect("appends do not wait for entries to be applied"));
        assert_eq!(applied(&log), None);
        applying.await.unwrap();
        assert_eq!(applied(&log), Some(0));
    }

    /// If the Raft thread read from a slow disk, it would delay the heartbeats of all groups and
    /// cause elections.
    #[tokio::test]
    async fn the_thread_of_the_groups_does_not_wait_for_old_records() {
        let store = SimStore::new(ShardId(1));
        let gate = ApplyGate::default();
        let log = store.node_store().log(ShardId(1)).unwrap();
        let mut batch = WriteBatch::new();
        (0..100).for_each(|number: u32| _ = batch.set(number.to_be_bytes(), [0; 500]));
        for index in 0..2 {
            let payload = Payload::Effects(&batch);
            log.append(&[NewEntry { id: EntryId::new(1, index), payload }]).unwrap();
        }
        log.apply(EntryIndex(0)).unwrap();
        store.simulate_memory_pressure();
        gate.apply(&log, EntryIndex(1), batch.len()).await.unwrap();
        assert_eq!((applied(&log), store.thread_cold_read_count()), (Some(1), 0));
    }

    #[tokio::test]
    async fn locked_records_delay_entries_and_snapshots() {
        let gate = Arc::new(ApplyGate::default());
        let log = log_of(3);
        let lock = gate.lock_records().unwrap();
        let applying = gate.apply(&log, EntryIndex(1), 1);
        tokio::pin!(applying);
        assert!(tokio::time::timeout(SHORT, &mut applying).await.is_err());
        drop(lock);
        applying.await.unwrap();
        let lock = gate.lock_records().unwrap();
        let beginning = gate.begin_snapshot(Term(1), EntryIndex(2));
        tokio::pin!(beginning);
        assert!(tokio::time::timeout(SHORT, &mut beginning).await.is_err());
        drop(lock);
        assert!(beginning.await.is_ok());
    }

    #[tokio::test]
    async fn a_later_leader_replaces_the_snapshot_of_an_earlier_one() {
        let gate = Arc::new(ApplyGate::default());
        let permit = gate.begin_snapshot(Term(2), EntryIndex(2)).await.unwrap();
        let mut outdated = Box::pin(permit.wait_until_superseded());
        assert!(tokio::time::timeout(SHORT, &mut outdated).await.is_err());
        assert!(gate.begin_snapshot(Term(2), EntryIndex(2)).await.is_err());
        assert!(tokio::time::timeout(SHORT, &mut outdated).await.is_err());
        assert!(gate.begin_snapshot(Term(3), EntryIndex(2)).await.is_err());
        tokio::time::timeout(10 * SHORT, &mut outdated).await.unwrap();
        assert_eq!(gate.received_snapshot_count(), None);
        drop(outdated);
        drop(permit);
        assert_eq!(gate.received_snapshot_count(), Some(1));
    }

    /// Without sealing, the shard's old and new groups could apply the same entries concurrently,
    /// and so apply older entries after newer ones.
    #[tokio::test]
    async fn a_sealed_gate_rejects_all_writes() {
        let gate = Arc::new(ApplyGate::default());
        let log = log_of(9);
        gate.apply(&log, EntryIndex(2), 1).await.unwrap();
        let permit = gate.begin_snapshot(Term(1), EntryIndex(6)).await.unwrap();
        gate.seal();
        assert!(permit.lock_for_chunk().await.is_err());
        drop(permit);
        assert!(gate.begin_snapshot(Term(1), EntryIndex(6)).await.is_err());
        assert!(gate.apply(&log, EntryIndex(5), 1).await.is_err());
        assert_eq!(applied(&log), Some(2));
    }
}
