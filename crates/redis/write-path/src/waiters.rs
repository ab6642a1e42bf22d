//! Commands that wait until one of their keys is written, such as `BLPOP`.
//!
//! ```text
//!  BLPOP a b ─▶ joins the lines of `a` and `b`
//!  RPUSH b x ─▶ `b` is in `written` ─ the command has ended ─▶ the line of `b` is served
//! ```
//!
//! Each queue has its own waiters, which its lock protects. So a command that finds nothing and
//! then waits misses no write, and writes look for waiters only in a table that is nearly always
//! empty.
//!
//! A line is sorted by what its commands [await](Awaited), so that a write runs only commands that
//! it can serve:
//!
//! ```text
//!  line of `s`:   Entries       XREAD 1, XREAD 5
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

/// Memory of a key that a command waits for, in addition to its bytes: its line, with an entry for
/// the command.
const KEY_OVERHEAD: usize = 320;

/// The place of a command in the order in which the commands of a queue began to wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Arrival(u64);

/// What a waiting command needs from one of its keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Awaited {
    List,
    SortedSet,
    /// A stream, as `XREAD` does.
    Entries,
    /// A new entry for this consumer group. If the stream or the group is removed, the command
    /// fails.
    Group(Box<[u8]>),
    /// The same, or a pending entry of the group, of any age. Must be the last variant.
    Pending(Box<[u8]>),
}

impl Awaited {
    /// Whether a command may have to run if its key has a value of type `found`.
    fn is_met_by(&self, found: Option<ValueType>) -> bool {
        match self {
            Awaited::List => found == Some(ValueType::List),
            Awaited::SortedSet => found == Some(ValueType::SortedSet),
            Awaited::Entries => found == Some(ValueType::Stream),
            Awaited::Group(_) | Awaited::Pending(_) => true,
        }
    }

    /// Whether the command reads from a consumer group. If one such command finds nothing, the
    /// others of the group find nothing either.
    pub fn is_of_group(&self) -> bool {
        matches!(self, Awaited::Group(_) | Awaited::Pending(_))
    }
}

/// What a write may offer to waiting commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    Any,
    /// The stream has no new entries and still has its groups. Entries may have become pending.
    Pending,
}

/// A command that waits, with all it needs to run on another thread.
pub struct Waiter {
    pub arrival: Arrival,
    /// What the server keeps of the session. The queue does not look into it.
    pub session: Box<dyn Any + Send + Sync>,
    pub request: OwnedRequest,
    /// The request as the client has sent it, if that is another one.
    pub sent: Option<OwnedRequest>,
    pub keys: Vec<Box<[u8]>>,
    pub awaited: Awaited,
    /// The end of the wait, by the monotonic clock.
    pub until: Option<Duration>,
    /// Whether the command runs again at that time, instead of ending without a result.
    pub runs_again: bool,
}

impl Waiter {
    /// Bytes of memory that it takes, here and in the lines of its keys.
    pub fn memory(&self) -> usize {
        let keys = self.keys.iter().map(|key| 2 * key.len() + KEY_OVERHEAD);
        let requests = [&self.request].into_iter().chain(&self.sent).map(OwnedRequest::memory);
        let own = size_of::<Waiter>() + size_of_val(&*self.session);
        own + requests.sum::<usize>() + keys.sum::<usize>()
    }
}

/// A key that was written while commands wait for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WrittenKey {
    pub keyspace: KeyspaceNumber,
    pub key: Box<[u8]>,
    /// The last command that has run, if the line was served in part.
    last: Option<(Awaited, Arrival)>,
}

impl WrittenKey {
    fn new(keyspace: KeyspaceNumber, key: &[u8]) -> WrittenKey {
        WrittenKey { keyspace, key: key.into(), last: None }
    }

    /// Skips the commands that await the same as the last one.
    pub fn skip_alike(&mut self) {
        if let Some((_, last)) = &mut self.last {
            *last = Arrival(u64::MAX);
        }
    }
}

/// The commands that wait for a key. Never empty.
#[derive(Default)]
struct Line {
    /// Has no empty tables.
    waiters: BTreeMap<Awaited, BTreeMap<Arrival, Arc<Waiter>>>,
    is_written: bool,
    /// When the stream expires, if a consumer group is awaited.
    expires_at: Option<UnixMillis>,
}

impl Line {
    fn awaits_pending(&self) -> bool {
        self.waiters.last_key_value().is_some_and(|(it, _)| matches!(it, Awaited::Pending(_)))
    }

    fn awaits_group(&self) -> bool {
        self.waiters.last_key_value().is_some_and(|(awaited, _)| awaited.is_of_group())
    }
}

#[derive(Default)]
pub struct Waiters {
    arrivals: u64,
    /// Has no empty tables. The keys are in order, as simulations must be deterministic.
    by_keyspace: BTreeMap<KeyspaceNumber, BTreeMap<Box<[u8]>, Line>>,
    /// The number of lines in which a consumer group waits.
    group_keys: usize,
    /// Keys whose lines were not served since, in the order of the writes.
    written: VecDeque<WrittenKey>,
    /// Keys in whose lines a command was skipped because of a write lock.
    postponed: BTreeSet<(KeyspaceNumber, Box<[u8]>)>,
    /// The lines whose stream expires.
    deadlines: BTreeSet<(UnixMillis, KeyspaceNumber, Box<[u8]>)>,
    /// Whether serving was interrupted, and a worker will continue.
    is_interrupted: bool,
}

impl Waiters {
    /// The place of a command that begins to wait now.
    pub fn arrive(&mut self) -> Arrival {
        self.arrivals += 1;
        Arrival(self.arrivals)
    }

    pub fn add(&mut self, keyspace: KeyspaceNumber, waiter: &Arc<Waiter>) {
        let by_key = self.by_keyspace.entry(keyspace).or_default();
        for key in &waiter.keys {
            let line = by_key.entry(key.clone()).or_default();
            self.group_keys += usize::from(waiter.awaited.is_of_group() && !line.awaits_group());
            let alike = line.waiters.entry(waiter.awaited.clone()).or_default();
            // A key may be named twice.
            alike.insert(waiter.arrival, Arc::clone(waiter));
        }
    }

    /// Removes a command from all its lines. Has no effect if it is in none.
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
                            usize::from(waiter.awaited.is_of_group() && !line.awaits_group());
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

    /// Number of keys that commands wait for.
    pub fn key_count(&self) -> usize {
        self.by_keyspace.values().map(BTreeMap::len).sum()
    }

    /// Returns the number of keys whose removal would end the wait of a command. These are the
    /// streams on which a consumer group waits.
    pub fn group_key_count(&self) -> usize {
        self.group_keys
    }

    #[inline]
    pub fn touched(&mut self, keyspace: KeyspaceNumber, key: &[u8], change: Change) {
        if self.by_keyspace.is_empty() {
            return;
        }
        let line = self.by_keyspace.get_mut(&keyspace).and_then(|by_key| by_key.get_mut(key));
        if let Some(line) = line
            && (change == Change::Any || line.awaits_pending())
            && !std::mem::replace(&mut line.is_written, true)
        {
            self.written.push_back(WrittenKey::new(keyspace, key));
        }
    }

    /// Any key may have another value now.
    pub fn touched_all(&mut self) {
        for (keyspace, by_key) in &mut self.by_keyspace {
            for (key, line) in by_key {
                if !std::mem::replace(&mut line.is_written, true) {
                    self.written.push_back(WrittenKey::new(*keyspace, key));
                }
            }
        }
    }

    /// Called when a command in the line of a key is skipped, because it needs a locked key.
    pub fn postpone(&mut self, written: &WrittenKey) {
        self.postponed.insert((written.keyspace, written.key.clone()));
    }

    /// Called when a write lock is released: the skipped commands may run now.
    pub fn touch_postponed(&mut self) {
        for (keyspace, key) in std::mem::take(&mut self.postponed) {
            self.touched(keyspace, &key, Change::Any);
        }
    }

    /// Remembers when the value of a key expires, if that ends the wait of commands.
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

    /// Marks the keys as written that have expired by `now`. Returns whether a line has to be served.
    pub fn touch_expired(&mut self, now: UnixMillis) -> bool {
        while self.deadlines.first().is_some_and(|(deadline, ..)| *deadline <= now)
            && let Some((_, keyspace, key)) = self.deadlines.pop_first()
        {
            let by_key = self.by_keyspace.get_mut(&keyspace);
            if let Some(line) = by_key.and_then(|by_key| by_key.get_mut(&key)) {
                line.expires_at = None;
            }
            self.touched(keyspace, &key, Change::Any);
        }
        self.has_written()
    }

    /// Whether a line has to be served now.
    #[inline]
    pub fn has_written(&self) -> bool {
        !self.written.is_empty() && !self.is_interrupted
    }

    /// Whether commands that wait for `key` must run before others may use it, because serving was
    /// interrupted. `None` stands for all keys.
    pub fn precede(&self, keyspace: KeyspaceNumber, key: Option<&[u8]>) -> bool {
        if !self.is_interrupted {
            return false;
        }
        let Some(key) = key else { return true };
        let line = self.by_keyspace.get(&keyspace).and_then(|by_key| by_key.get(key));
        let is_first = |first: &WrittenKey| first.keyspace == keyspace && *first.key == *key;
        line.is_some_and(|line| line.is_written || self.written.front().is_some_and(is_first))
    }

    /// Takes the key whose line has to be served next.
    pub fn take_written(&mut self) -> Option<WrittenKey> {
        let written = self.written.pop_front()?;
        let by_key = self.by_keyspace.get_mut(&written.keyspace);
        if let Some(line) = by_key.and_then(|by_key| by_key.get_mut(&written.key))
            && written.last.is_none()
        {
            line.is_written = false;
        }
        Some(written)
    }

    /// Interrupts serving, possibly at a line that was served in part. Until
    /// [`resume`](Waiters::resume), no line has to be served.
    pub fn interrupt(&mut self, unfinished: Option<WrittenKey>) {
        if let Some(unfinished) = unfinished {
            self.written.push_front(unfinished);
        }
        self.is_interrupted = !self.written.is_empty();
    }

    pub fn are_interrupted(&self) -> bool {
        self.is_interrupted
    }

    /// Continues after an interruption.
    pub fn resume(&mut self) {
        self.is_interrupted = false;
    }

    /// The next command in the line of a key that may have to run if the value of the key has type
    /// `found`; `None` if there is no value. Those that await the same are in order of arrival.
    pub fn next(&self, written: &mut WrittenKey, found: Option<ValueType>) -> Option<Arc<Waiter>> {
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

    /// Called when two databases exchange their keyspaces: the lines move along with their
    /// databases. Any key may have a value now.
    pub fn swap(&mut self, one: KeyspaceNumber, other: KeyspaceNumber) {
        let taken =
            [(other, one), (one, other)].map(|(to, from)| (to, self.by_keyspace.remove(&from)));
        for (keyspace, by_key) in taken {
            let Some(mut by_key) = by_key else { continue };
            for (key, line) in &mut by_key {
                line.is_written = true;
                // Serving the line finds the deadline of the other value.
                line.expires_at = None;
                self.written.push_back(WrittenKey::new(keyspace, key));
            }
            self.by_keyspace.insert(keyspace, by_key);
        }
        self.deadlines.retain(|(_, keyspace, _)| ![one, other].contains(keyspace));
    }
}

#[cfg(test)]
mod tests;
