//! What clients are sent without a request: messages of channels, keyspace events, invalidations of
//! cached keys, and the commands that `MONITOR` shows.
//!
//! ```text
//!  PUBLISH ──────────▶ registry: subscribers ─┐
//!  committed writes ─▶ key events, tracking ──┼─▶ one message to each worker ─▶ outputs of its clients
//!  every command ────▶ monitors ──────────────┘
//! ```
//!
//! | module | contents |
//! |---|---|
//! | `receivers` | begins and ends what a session receives |
//! | `registry` | the subscribers of channels and patterns |
//! | `key_events`, `deadlines`, `expiry` | keyspace events; which keys and fields expire soon |
//! | `tracking` | keys that clients cache |
//! | `monitors` | `MONITOR` |
//!
//! Only the worker of a connection writes to it. So a message goes to each worker with recipients,
//! once. It is encoded once, and the worker copies it to the outputs of its clients.
//!
//! # Invariants
//! - Messages of a connection to a channel arrive in the order in which they were published.
//! - A message arrives at most once. It is lost if the connection or the node fails.
//! - A client that reads too slowly is disconnected, and delays no other client.
//! - The locks of this module are taken after that of a write queue, and before that of an inbox.
//! - If no client subscribes, tracks or monitors, a command costs a few relaxed loads.

pub(crate) mod deadlines;
pub mod expired_keys;
mod expiry;
mod key_events;
pub mod monitors;
mod prefixes;
mod receivers;
pub mod registry;
pub mod tracking;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use aryavarth::{Effect, KeyspaceNumber, KvStore, Operation, Term, WriteBatch};
use aryavarth_keyspace::Parts;
use aryavarth_keyspace::databases::Databases;
use aryavarth_keyspace::memory::ClientMemory;
use aryavarth_settings::{KeyEvents, LiveConfig};
use aryavarth_topology::{CHANGES, ELEMENTS, ShardId, is_staged};
use aryavarth_write_path::{Note, Observed, Observer};
use parking_lot::Mutex;

use self::deadlines::{Deadlines, ExpiredKey, KeyOfKeyspace, ScanOrder};
pub use self::key_events::Addressing;
use self::key_events::Events;
use self::monitors::Monitors;
use self::registry::Registry;
use self::tracking::Tracking;
use crate::clients::{Delivery, Publication};
use crate::net::{Message, Workers};

/// Bytes of undelivered messages that need no precautions.
pub(crate) const SHORT_BACKLOG: usize = 1 << 20;
/// Bytes of undelivered messages above which publishers and writers wait.
const MAX_BACKLOG: usize = 64 << 20;
/// Publishers also wait if the backlog exceeds the memory limit of clients divided by this.
const BACKLOG_PART: usize = 4;
/// Maximum number of expired keys whose events are sent in one step.
const EXPIRED_AT_ONCE: usize = 128;

/// Sends messages to clients.
pub struct Notifier {
    registry: Registry,
    tracking: Tracking,
    monitors: Monitors,
    deadlines: Deadlines,
    store: KvStore,
    databases: Arc<Databases>,
    observed: Arc<Observed>,
    workers: Arc<Workers>,
    config: Arc<LiveConfig>,
    /// Bytes of messages on their way to workers.
    backlog: AtomicUsize,
    /// The backlog counts as memory of clients.
    memory: Arc<ClientMemory>,
    /// Held while it is decided and applied whether all writes are observed.
    switching: Mutex<()>,
    /// The shards that this node led when it was last checked, and since when.
    led: Mutex<Option<Vec<(ShardId, Term)>>>,
    /// While changes are described: keys that have expired, or whose fields have, without a description yet.
    expired_keys: Mutex<Vec<KeyOfKeyspace>>,
}

impl Notifier {
    /// Observes the writes to this data.
    pub fn new(data: &Parts, workers: Arc<Workers>) -> Arc<Notifier> {
        let observed = data.write_queues.observed();
        let notifier = Arc::new(Notifier {
            registry: Registry::default(),
            tracking: Tracking::default(),
            monitors: Monitors::default(),
            deadlines: Deadlines::default(),
            store: data.store.clone(),
            databases: Arc::clone(&data.databases),
            observed: Arc::clone(observed),
            workers,
            config: Arc::clone(&data.config),
            backlog: AtomicUsize::new(0),
            memory: Arc::clone(&data.memory),
            switching: Mutex::new(()),
            led: Mutex::new(None),
            expired_keys: Mutex::default(),
        });
        let observer: Arc<dyn Observer> = Arc::clone(&notifier) as Arc<dyn Observer>;
        observed.set_observer(Arc::downgrade(&observer));
        notifier
    }

    #[inline]
    pub fn registry(&self) -> &Registry {
        &self.registry
    }

    #[inline]
    pub fn tracking(&self) -> &Tracking {
        &self.tracking
    }

    #[inline]
    pub fn monitors(&self) -> &Monitors {
        &self.monitors
    }

    /// Applies `notify-keyspace-events`.
    pub fn set_events(&self, events: KeyEvents) {
        self.observed.set_events(events);
        self.switch();
    }

    /// The keyspace events that clients can subscribe to.
    #[inline]
    pub(crate) fn events(&self) -> KeyEvents {
        self.observed.events()
    }

    /// Observes all writes while somebody needs that. Called after each change of who does.
    pub fn switch(&self) {
        // Without the lock, an outdated decision could be applied last.
        let _switching = self.switching.lock();
        let events = self.events();
        // A hash whose last field expires has events of the other two classes.
        let classes = [KeyEvents::EXPIRED, KeyEvents::HASH, KeyEvents::GENERIC];
        let describes = self.observed.wants_descriptions();
        let is_on =
            describes || self.tracking.is_on() || classes.iter().any(|class| events.wants(*class));
        self.deadlines.switch(is_on, describes || events.wants(KeyEvents::HASH), self.store.now());
        self.observed.want_all(is_on);
    }

    /// Bytes of messages that workers have not delivered yet.
    #[inline]
    pub(crate) fn backlog(&self) -> usize {
        self.backlog.load(Ordering::Relaxed)
    }

    /// Whether workers cannot keep up with the messages. Publishers and writers must wait then.
    #[inline]
    pub fn is_congested(&self) -> bool {
        self.is_too_much(self.backlog())
    }

    #[inline]
    fn is_too_much(&self, backlog: usize) -> bool {
        let limit = || self.memory.budget(self.config.hot().clients_memory()).limit;
        backlog > SHORT_BACKLOG && backlog > MAX_BACKLOG.min(limit() / BACKLOG_PART)
    }

    fn add_backlog(&self, deliveries: &[Delivery]) {
        let bytes = deliveries.iter().map(Delivery::size).sum();
        self.backlog.fetch_add(bytes, Ordering::Relaxed);
        self.memory.change(0, bytes);
    }

    /// Sends messages to the clients of this node.
    pub fn send(&self, publication: Publication) {
        for (worker, deliveries) in publication.deliveries {
            let worker = self.workers.all().get(worker);
            let Some(worker) = worker.filter(|worker| !worker.has_ended()) else { continue };
            self.add_backlog(&deliveries);
            worker.send(Message::Deliver(deliveries));
        }
    }

    /// Called by a worker that has delivered a message. The end of a congestion wakes all workers.
    pub fn delivered(&self, delivery: &Delivery) {
        let size = delivery.size();
        let before = self.backlog.fetch_sub(size, Ordering::Relaxed);
        self.memory.change(size, 0);
        if self.is_too_much(before) && !self.is_too_much(before.saturating_sub(size)) {
            self.workers.wake();
        }
    }

    /// Runs `work`, which removes all keys. Clients that cache keys are notified once, at the end.
    pub fn flush<R>(&self, work: impl FnOnce() -> R) -> R {
        let (done, publication) = self.tracking.flush(work);
        self.send(publication);
        done
    }

    /// Whether it must be known which keys expire soon.
    pub fn needs_deadlines(&self) -> bool {
        self.deadlines.is_on()
    }

    /// Whether deadlines of earlier writes may be unknown. Those that pass now may get no event.
    pub fn awaits_scan(&self) -> bool {
        self.deadlines.awaits_scan()
    }

    /// Sends the events of some keys that have expired. Returns whether there may be more.
    pub fn publish_expired(&self) -> bool {
        let expired = self.deadlines.take_expired(self.store.now(), EXPIRED_AT_ONCE);
        if expired.is_empty() {
            return false;
        }
        let mut events = Events::new(self);
        expired.iter().for_each(|key| self.add_expired(&mut events, key));
        events.send();
        if self.tracking.is_on() {
            let keys = expired.iter().map(|((_, key), _)| &**key).collect();
            self.send(self.tracking.invalidate(keys, &[]));
        }
        expired.len() == EXPIRED_AT_ONCE
    }

    pub(crate) fn has_expired_keys(&self) -> bool {
        !self.expired_keys.lock().is_empty()
    }

    /// Takes up to `most` keys of which something has expired while changes were described.
    pub(crate) fn take_expired_keys(&self, most: usize) -> Vec<KeyOfKeyspace> {
        let mut keys = self.expired_keys.lock();
        match keys.len().checked_sub(most) {
            Some(rest) => keys.split_off(rest),
            None => std::mem::take(&mut keys),
        }
    }

    /// Whether to look for further deadlines, by [`scan_deadlines`](Notifier::scan_deadlines). Called
    /// several times a second.
    pub fn check_deadlines(&self) -> Option<ScanOrder> {
        self.deadlines.begin_scan(self.store.now())
    }

    /// Looks for keys that expire soon, among those that `is_covered` chooses.
    pub fn scan_deadlines(&self, order: ScanOrder, is_covered: impl Fn(&[u8]) -> bool) {
        let late = |keyspace, key: &[u8]| self.note_expired(keyspace, key);
        self.deadlines.scan((&self.store, &self.databases), order, is_covered, late);
    }

    /// Keeps a key of which something has expired, if changes are described.
    pub fn note_expired(&self, keyspace: KeyspaceNumber, key: &[u8]) {
        if self.observed.wants_descriptions() {
            self.expired_keys.lock().push((keyspace, key.into()));
        }
    }

    /// Makes clients forget all keys after a change of leadership: this node does not know what
    /// another leader has written. `led` has the shards that this node leads now.
    pub fn check_leaderships(&self, led: Vec<(ShardId, Term)>) {
        let mut known = self.led.lock();
        if known.as_ref().is_some_and(|known| *known != led) {
            self.deadlines.restart(self.store.now());
            self.send(self.tracking.invalidate_all());
        }
        *known = Some(led);
    }

    /// Adds the events of a key that has expired, or whose fields have.
    fn add_expired(&self, events: &mut Events<'_>, ((keyspace, key), what): &ExpiredKey) {
        self.note_expired(*keyspace, key);
        // Only databases have keys of clients.
        if let Some(database) = self.databases.of_keyspace(*keyspace) {
            for (class, event) in what.events() {
                events.add((*class, event), database, key);
            }
        }
    }
}

impl Observer for Notifier {
    fn committed(&self, batch: &WriteBatch, notes: &[Note]) {
        let mut events = Events::new(self);
        if self.deadlines.is_on() {
            let now = self.store.now();
            let expired = self.deadlines.note(batch, now);
            // The table does not get the fields that have expired before their commit.
            for Operation { keyspace, key, effect } in batch.operations() {
                if self.observed.wants_descriptions()
                    && let Effect::Set { value, tag, .. } = effect
                    && expiry::has_expired_fields(tag, value, now)
                {
                    self.note_expired(keyspace, key);
                }
            }
            expired.iter().for_each(|key| self.add_expired(&mut events, key));
        }
        for note in notes {
            if let Note::Event { class, event, database, key } = note {
                events.add((*class, event), *database, key);
            }
        }
        events.send();
        if self.tracking.is_on() {
            let internal = [ELEMENTS.number, CHANGES.number];
            let is_of_clients = |keyspace| !internal.contains(&keyspace) && !is_staged(keyspace);
            let of_clients = batch.operations().filter(|it| is_of_clients(it.keyspace));
            let changed = notes.iter().filter_map(|note| match note {
                Note::Changed { keyspace, key } if is_of_clients(*keyspace) => Some(&**key),
                _ => None,
            });
            let keys = of_clients.map(|operation| operation.key).chain(changed).collect();
            self.send(self.tracking.invalidate(keys, notes));
        }
    }
}

#[cfg(test)]
mod tests {
    use aryavarth_keyspace::testing::{RefusingLog, parts_with_log};

    use super::*;
    use crate::clients::{Clients, Origin};

    #[test]
    fn a_client_that_stops_to_track_does_not_switch_off_another() {
        let notifier = Notifier::new(&parts_with_log(RefusingLog::new).0, Arc::default());
        let clients = Clients::default();
        let [one, other] = [0, 0].map(|worker| clients.add(Origin::File("x".into()), 0, worker));
        for round in 0..20_000 {
            notifier.tracking.start(&one, None);
            notifier.switch();
            std::thread::scope(|scope| {
                scope.spawn(|| {
                    notifier.tracking.stop(&one);
                    notifier.switch();
                });
                notifier.tracking.start(&other, None);
                notifier.switch();
            });
            assert!(notifier.deadlines.is_on(), "round {round}");
            notifier.tracking.stop(&other);
            notifier.switch();
        }
    }
}
