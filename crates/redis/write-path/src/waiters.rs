//! Tracks blocked commands, such as `BLPOP`, that wait for one of their keys to be written.
//!
//! Each key has a `WaitList`. A write marks the key, and its wait list is served once the
//! writing command has finished:
//!
//! ```text
//!  BLPOP a b ─▶ joins the wait lists of `a` and `b`
//!  RPUSH b x ─▶ marks `b` as written ─ RPUSH finishes ─▶ the wait list of `b` is served
//! ```
//!
//! Each write queue has its own waiters, protected by its lock, so a command that finds no data and
//! then blocks cannot miss a write. Writes only have to check a table that is almost always empty.
//!
//! A wait list is grouped by what its commands [are waiting for](AwaitedData), so that a write
//! reruns only the commands that it can satisfy:
//!
//! ```text
//!  wait list:     Entries       XREAD 1, XREAD 5
//!                 Group("g")    XREADGROUP 2, 3, 4     if 2 finds nothing, 3 and 4 do not run
//! ```

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use aryavarth::{KeyspaceNumber, UnixMillis};
use aryavarth_resp::OwnedRequest;
use aryavarth_types::types::ValueType;

/// Memory overhead in bytes of each key that a command blocks on, covering the wait list and the
/// command's entry in it.
const KEY_OVERHEAD: usize = 320;

/// A sequence number that orders a queue's commands by when they blocked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WaitSequence(u64);

/// What a blocked command needs from one of its keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AwaitedData {
    List,
    SortedSet,
    /// New entries in a stream, as with `XREAD`.
    Entries,
    /// The command waits for a new entry for the named consumer group. If the stream or the group
    /// is removed, the command fails.
    Group(Box<[u8]>),
    /// The command waits either for a new entry for this consumer group or for a pending entry,
    /// regardless of its age. This must remain the last variant.
    Pending(Box<[u8]>),
}

impl AwaitedData {
    /// Returns whether the blocked command should be retried, given that the key it waits for now
    /// holds a value of type `found`.
    fn is_met_by(&self, found: Option<ValueType>) -> bool {
        match self {
            AwaitedData::List => found == Some(ValueType::List),
            AwaitedData::SortedSet => found == Some(ValueType::SortedSet),
            AwaitedData::Entries => found == Some(ValueType::Stream),
            AwaitedData::Group(_) | AwaitedData::Pending(_) => true,
        }
    }

    /// Returns whether the command reads from a consumer group. If one such command finds nothing,
    /// neither will the others in its group.
    pub fn is_group_read(&self) -> bool {
        matches!(self, AwaitedData::Group(_) | AwaitedData::Pending(_))
    }
}

/// How a write changed a key, which determines the blocked commands that it wakes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WakeReason {
    Any,
    /// The stream gained no entries and lost no groups, but entries may have become pending.
    Pending,
}

/// A blocked command, with everything needed to rerun it on another thread.
pub struct Waiter {
    pub arrival: WaitSequence,
    /// The server's session state, which is opaque to the queue.
    pub session: Box<dyn Any + Send + Sync>,
    pub request: OwnedRequest,
    /// The request as the client sent it, if it differs from `request`.
    pub sent: Option<OwnedRequest>,
    pub keys: Vec<Box<[u8]>>,
    pub awaited: AwaitedData,
    /// Monotonic timestamp at which the wait times out.
    pub until: Option<Duration>,
    /// Whether the command is rerun at the `until` deadline, instead of timing out without a
    /// result.
    pub runs_again: bool,
}

impl Waiter {
    /// Returns the memory used by this waiter in bytes, including its entries in the wait lists.
    pub fn memory_usage(&self) -> usize {
        let keys = self.keys.iter().map(|key| 2 * key.len() + KEY_OVERHEAD);
        let requests =
            [&self.request].into_iter().chain(&self.sent).map(OwnedRequest::allocated_bytes);
        let own = size_of::<Waiter>() + size_of_val(&*self.session);
        own + requests.sum::<usize>() + keys.sum::<usize>()
    }
}

/// A key that was written while commands were blocked on it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadyKey {
    pub keyspace: KeyspaceNumber,
    pub key: Box<[u8]>,
    /// The last command that was rerun, if the key's wait list has been partially served.
    last: Option<(AwaitedData, WaitSequence)>,
}

impl ReadyKey {
    fn new(keyspace: KeyspaceNumber, key: &[u8]) -> ReadyKey {
        ReadyKey { keyspace, key: key.into(), last: None }
    }

    /// Skips the remaining commands that wait for the same condition as the last one served.
    pub fn skip_equivalent_waiters(&mut self) {
        if let Some((_, last)) = &mut self.last {
            *last = WaitSequence(u64::MAX);
        }
    }
}

/// The wait list of commands blocked on one key. It is never empty.
#[derive(Default)]
struct WaitList {
    /// The blocked commands, grouped by condition and ordered by arrival. Empty groups are removed.
    waiters: BTreeMap<AwaitedData, BTreeMap<WaitSequence, Arc<Waiter>>>,
    is_written: bool,
    /// The stream's expiry time, tracked only while a consumer group is blocked on it.
    expires_at: Option<UnixMillis>,
}

impl WaitList {
    fn awaits_pending(&self) -> bool {
        self.waiters.last_key_value().is_some_and(|(it, _)| matches!(it, AwaitedData::Pending(_)))
    }

    fn awaits_group(&self) -> bool {
        self.waiters.last_key_value().is_some_and(|(awaited, _)| awaited.is_group_read())
    }
}

#[derive(Default)]
pub struct Waiters {
    arrivals: u64,
    /// The wait lists, indexed by keyspace and then by key. A keyspace with no wait lists has no
    /// entry. Ordered maps keep simulations deterministic.
    by_keyspace: BTreeMap<KeyspaceNumber, BTreeMap<Box<[u8]>, WaitList>>,
    /// Number of keys on which a consumer group is blocked.
    group_keys: usize,
    /// Written keys whose wait lists have not been served yet, in write order.
    written: VecDeque<ReadyKey>,
    /// Keys with a blocked command that could not be served yet, because a write lock was held.
    postponed: BTreeSet<(KeyspaceNumber, Box<[u8]>)>,
    /// The expiry times of streams on which a consumer group is blocked.
    deadlines: BTreeSet<(UnixMillis, KeyspaceNumber, Box<[u8]>)>,
    /// Whether serving the wait lists was interrupted and will be resumed by a worker.
    is_interrupted: bool,
}

impl Waiters {
    /// Returns the sequence number for a command that is about to block.
    pub fn next_sequence(&mut self) -> WaitSequence {
        self.arrivals += 1;
        WaitSequence(self.arrivals)
    }

    pub fn add(&mut self, keyspace: KeyspaceNumber, waiter: &Arc<Waiter>) {
        let by_key = self.by_keyspace.entry(keyspace).or_default();
        for key in &waiter.keys {
            let line = by_key.entry(key.clone()).or_default();
            self.group_keys += usize::from(waiter.awaited.is_group_read() && !line.awaits_group());
            let alike = line.waiters.entry(waiter.awaited.clone()).or_default();
            // A command may name the same key twice. That is harmless, because this insertion is
            // idempotent.
            alike.insert(waiter.arrival, Arc::clone(waiter));
        }
    }

    /// Removes a command from all its wait lists. Does nothing if it is not in any.
    pub fn remove(&mut self, waiter: &Waiter) {
        let deadlines = &mut self.deadlines;
        let group_keys = &mut self.group_keys;
        self.by_keyspace.retain(|keyspace, by_key| {
            for key in &waiter.keys {
                let Some(line) = by_key.get_mut(key) else { continue };
                if let Some(alike) = line.waiters.get_mut(&waiter.awaited) {
                    alike.remove(&waiter.arrival);
                    if alike.is_empty() {
                        line.waiters.remove(&waiter.awaited);
                        *group_keys -=
                            usize::from(waiter.awaited.is_group_read() && !line.awaits_group());
                    }
                }
                if let Some(deadline) = line.expires_at
                    && !line.awaits_group()
                {
                    line.expires_at = None;
                    deadlines.remove(&(deadline, *keyspace, key.clone()));
                }
                if line.waiters.is_empty() {
                    by_key.remove(key);
                }
            }
            !by_key.is_empty()
        });
    }

    /// Returns the number of keys that commands are blocked on.
    pub fn key_count(&self) -> usize {
        self.by_keyspace.values().map(BTreeMap::len).sum()
    }

    /// Returns the number of streams on which a consumer group read is blocked. These are the only
    /// keys whose removal unblocks a command.
    pub fn blocked_group_read_key_count(&self) -> usize {
        self.group_keys
    }

    #[inline]
    pub fn mark_key_ready(&mut self, keyspace: KeyspaceNumber, key: &[u8], reason: WakeReason) {
        if self.by_keyspace.is_empty() {
            return;
        }
        let line = self.by_keyspace.get_mut(&keyspace).and_then(|by_key| by_key.get_mut(key));
        if let Some(line) = line
            && (reason == WakeReason::Any || line.awaits_pending())
            && !std::mem::replace(&mut line.is_written, true)
        {
            self.written.push_back(ReadyKey::new(keyspace, key));
        }
    }

    /// Marks all keys on which commands are blocked as having been written. Use this when any value
    /// may have changed.
    pub fn mark_all_keys_ready(&mut self) {
        for (keyspace, by_key) in &mut self.by_keyspace {
            for (key, line) in by_key {
                if !std::mem::replace(&mut line.is_written, true) {
                    self.written.push_back(ReadyKey::new(*keyspace, key));
                }
            }
        }
    }

    /// Records that a command waiting for the key `ready_key` could not be resumed, because one of
    /// the keys that the command needs is locked.
    pub fn defer_key(&mut self, ready_key: &ReadyKey) {
        self.postponed.insert((ready_key.keyspace, ready_key.key.clone()));
    }

    /// Marks the postponed keys as written after a write lock is released, so that the skipped
    /// commands are retried.
    pub fn retry_deferred_keys(&mut self) {
        for (keyspace, key) in std::mem::take(&mut self.postponed) {
            self.mark_key_ready(keyspace, &key, WakeReason::Any);
        }
    }

    /// Records a key's expiry time if its expiry would unblock any commands.
    pub fn set_deadline(
        &mut self,
        keyspace: KeyspaceNumber,
        key: &[u8],
        expires_at: Option<UnixMillis>,
    ) {
        let line = self.by_keyspace.get_mut(&keyspace).and_then(|by_key| by_key.get_mut(key));
        let Some(line) = line else { return };
        let expires_at = expires_at.filter(|_| line.awaits_group());
        let before = std::mem::replace(&mut line.expires_at, expires_at);
        if before != expires_at {
            before.map(|before| self.deadlines.remove(&(before, keyspace, key.into())));
            expires_at.map(|at| self.deadlines.insert((at, keyspace, key.into())));
        }
    }

    /// Treats the keys that have expired by `now` as if they had been written, so that the commands
    /// blocked on them are rechecked. Returns whether any wait list needs to be served.
    pub fn mark_expired_keys(&mut self, now: UnixMillis) -> bool {
        while self.deadlines.first().is_some_and(|(deadline, ..)| *deadline <= now)
            && let Some((_, keyspace, key)) = self.deadlines.pop_first()
        {
            let by_key = self.by_keyspace.get_mut(&keyspace);
            if let Some(line) = by_key.and_then(|by_key| by_key.get_mut(&key)) {
                line.expires_at = None;
            }
            self.mark_key_ready(keyspace, &key, WakeReason::Any);
        }
        self.has_ready_keys()
    }

    /// Returns whether any wait list is ready to be served.
    #[inline]
    pub fn has_ready_keys(&self) -> bool {
        !self.written.is_empty() && !self.is_interrupted
    }

    /// Returns whether clients blocked on `key` must be served before other commands may use it.
    /// This is the case if an earlier pass over the blocked clients was interrupted. `None` stands
    /// for any key.
    pub fn has_unserved_waiters(&self, keyspace: KeyspaceNumber, key: Option<&[u8]>) -> bool {
        if !self.is_interrupted {
            return false;
        }
        let Some(key) = key else { return true };
        let line = self.by_keyspace.get(&keyspace).and_then(|by_key| by_key.get(key));
        let is_first = |first: &ReadyKey| first.keyspace == keyspace && *first.key == *key;
        line.is_some_and(|line| line.is_written || self.written.front().is_some_and(is_first))
    }

    /// Dequeues the next written key whose wait list must be served.
    pub fn pop_ready_key(&mut self) -> Option<ReadyKey> {
        let written = self.written.pop_front()?;
        let by_key = self.by_keyspace.get_mut(&written.keyspace);
        if let Some(line) = by_key.and_then(|by_key| by_key.get_mut(&written.key))
            && written.last.is_none()
        {
            line.is_written = false;
        }
        Some(written)
    }

    /// Stops serving blocked commands until [`resume_serving`](Waiters::resume_serving) is called.
    /// `unfinished` is a key for which only some of the blocked commands have been served. Serving
    /// resumes with that key.
    pub fn pause_serving(&mut self, unfinished: Option<ReadyKey>) {
        if let Some(unfinished) = unfinished {
            self.written.push_front(unfinished);
        }
        self.is_interrupted = !self.written.is_empty();
    }

    pub fn is_serving_paused(&self) -> bool {
        self.is_interrupted
    }

    /// Resumes serving wait lists after an interruption.
    pub fn resume_serving(&mut self) {
        self.is_interrupted = false;
    }

    /// Returns the next command blocked on the written key that may be able to proceed. `found` is
    /// the type of the key's value, or `None` if it does not exist. Commands with the same
    /// condition are returned in arrival order.
    pub fn next_waiter(
        &self,
        written: &mut ReadyKey,
        found: Option<ValueType>,
    ) -> Option<Arc<Waiter>> {
        let line = self.by_keyspace.get(&written.keyspace)?.get(&written.key)?;
        let first = match &written.last {
            Some((awaited, _)) => Bound::Included(awaited),
            None => Bound::Unbounded,
        };
        let mut sorts = line.waiters.range((first, Bound::Unbounded));
        let (awaited, waiter) = sorts.find_map(|(awaited, alike)| {
            let last = written.last.as_ref().filter(|(other, _)| other == awaited);
            let behind = last.map_or(Bound::Unbounded, |(_, last)| Bound::Excluded(*last));
            let next = alike.range((behind, Bound::Unbounded)).next();
            next.filter(|_| awaited.is_met_by(found)).map(|(_, waiter)| (awaited, waiter))
        })?;
        match &mut written.last {
            Some((last, arrival)) if last == awaited => *arrival = waiter.arrival,
            last => *last = Some((awaited.clone(), waiter.arrival)),
        }
        Some(Arc::clone(waiter))
    }

    /// Swaps the wait lists of two keyspaces when their databases are swapped. Also marks the
    /// awaited keys of both keyspaces as written, because any of them may now have a value.
    pub fn swap_keyspaces(&mut self, one: KeyspaceNumber, other: KeyspaceNumber) {
        let taken =
            [(other, one), (one, other)].map(|(to, from)| (to, self.by_keyspace.remove(&from)));
        for (keyspace, by_key) in taken {
            let Some(mut by_key) = by_key else { continue };
            for (key, line) in &mut by_key {
                line.is_written = true;
                // Forget the old value's expiry time. The new value's expiry time is read when the
                // clients waiting for this key are served.
                line.expires_at = None;
                self.written.push_back(ReadyKey::new(keyspace, key));
            }
            self.by_keyspace.insert(keyspace, by_key);
        }
        self.deadlines.retain(|(_, keyspace, _)| ![one, other].contains(keyspace));
    }
}

#[cfg(test)]
mod tests;
