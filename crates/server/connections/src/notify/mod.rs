//! Push messages: Pub/Sub, keyspace notifications, client-side cache invalidations and `MONITOR`
//! output.
//!
//! Any thread can produce a message, but only a connection's own worker may write to that
//! connection. A message is therefore encoded once and sent once to each worker that has
//! recipients, which then copies it to its clients' output buffers. For example, a `PUBLISH` to a
//! thousand subscribers spread over four workers takes four inbox messages.
//!
//! ```text
//!  PUBLISH ──────────▶ registry: subscribers ─┐
//!  committed writes ─▶ key events, tracking ──┼─▶ one message per worker ─▶ client output buffers
//!  every command ────▶ monitors ──────────────┘
//! ```
//!
//! | module | contents |
//! |---|---|
//! | `receivers` | starts and stops a session's subscriptions, tracking and monitoring |
//! | `registry` | the subscribers of channels and patterns |
//! | `key_events`, `deadlines`, `expiry` | keyspace events, and the keys and fields that expire soon |
//! | `tracking` | keys that clients have cached |
//! | `monitors` | `MONITOR` |
//!
//! # Invariants
//! - Messages that one connection publishes to a channel arrive in order.
//! - A message is delivered at most once, and is lost if the connection or the node fails.
//! - A client that reads too slowly is disconnected rather than delaying other clients.
//! - This module's locks are acquired after a write queue's lock and before a worker inbox's lock.
//! - If no client is subscribing, tracking or monitoring, the cost per command is a few relaxed
//!   atomic loads.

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

use aryavarth::{KeyspaceNumber, KvStore, Operation, Term, WriteBatch, WriteEffect};
use aryavarth_keyspace::DataComponents;
use aryavarth_keyspace::databases::Databases;
use aryavarth_keyspace::memory::ClientMemory;
use aryavarth_settings::{KeyEvents, LiveConfig};
use aryavarth_topology::{CHANGES, ELEMENTS, ShardId, is_staged};
use aryavarth_write_path::{BatchAnnotation, Observer, WriteObservers};
use parking_lot::Mutex;

use self::deadlines::{ExpiredKey, ExpiryScanPlan, ExpiryTracker, QualifiedKey};
use self::key_events::KeyEventBatch;
pub use self::key_events::RecipientSearchProgress;
use self::monitors::Monitors;
use self::registry::SubscriberRegistry;
use self::tracking::KeyTracking;
use crate::clients::{Publication, PushDelivery};
use crate::net::{WorkerMessage, Workers};

/// Size in bytes up to which a backlog of undelivered messages is harmless and never causes
/// backpressure.
pub(crate) const HARMLESS_BACKLOG_BYTES: usize = 1 << 20;
/// Size in bytes of the undelivered message backlog above which publishers and writers must wait.
const MAX_BACKLOG: usize = 64 << 20;
/// Limits undelivered messages to a fraction (`1 / BACKLOG_PART`) of the memory allowed for
/// clients. Publishers and writers must wait while the messages use more bytes than that.
const BACKLOG_PART: usize = 4;
/// Maximum number of expired keys whose events are sent in one step.
const EXPIRED_AT_ONCE: usize = 128;

/// Routes push messages to clients, and observes committed writes to generate keyspace events and
/// invalidations.
pub struct Notifier {
    registry: SubscriberRegistry,
    tracking: KeyTracking,
    monitors: Monitors,
    deadlines: ExpiryTracker,
    store: KvStore,
    databases: Arc<Databases>,
    observed: Arc<WriteObservers>,
    workers: Arc<Workers>,
    config: Arc<LiveConfig>,
    /// Total size in bytes of the messages sent to workers but not yet delivered.
    backlog: AtomicUsize,
    /// The client memory account, to which the message backlog is charged.
    memory: Arc<ClientMemory>,
    /// Held from the time the notifier decides whether it must observe all writes until it has
    /// applied that decision. This prevents a stale decision from overwriting a newer one.
    switching: Mutex<()>,
    /// The shards that this node led at the last check, each with the term of that leadership.
    led: Mutex<Option<Vec<(ShardId, Term)>>>,
    /// Keys for which a `DEL` or `HDEL` must still be sent to replicas and the change stream,
    /// because the key or some of its fields have expired. They are collected only while
    /// replication or the change stream is enabled.
    expired_keys: Mutex<Vec<QualifiedKey>>,
}

impl Notifier {
    /// Creates a notifier and registers it as the observer of writes to `data`.
    pub fn new(data: &DataComponents, workers: Arc<Workers>) -> Arc<Notifier> {
        let observed = data.write_queues.observers();
        let notifier = Arc::new(Notifier {
            registry: SubscriberRegistry::default(),
            tracking: KeyTracking::default(),
            monitors: Monitors::default(),
            deadlines: ExpiryTracker::default(),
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
    pub fn registry(&self) -> &SubscriberRegistry {
        &self.registry
    }

    #[inline]
    pub fn tracking(&self) -> &KeyTracking {
        &self.tracking
    }

    #[inline]
    pub fn monitors(&self) -> &Monitors {
        &self.monitors
    }

    /// Applies a new value of the `notify-keyspace-events` setting.
    pub fn set_events(&self, events: KeyEvents) {
        self.observed.set_enabled_events(events);
        self.refresh_write_observer();
    }

    /// Returns the enabled classes of keyspace events.
    #[inline]
    pub(crate) fn events(&self) -> KeyEvents {
        self.observed.enabled_events()
    }

    /// Turns observation of all writes on or off, depending on whether keyspace events, key
    /// tracking, replication or the change stream need it. Call this whenever one of these features
    /// is enabled or disabled.
    pub fn refresh_write_observer(&self) {
        // Serialize concurrent calls. Otherwise, a call that read older settings could overwrite
        // the result of a newer call.
        let _switching = self.switching.lock();
        let events = self.events();
        // Expiration times must also be tracked for the `HASH` and `GENERIC` event classes. A hash
        // field raises a `HASH` event when it expires, and also a `GENERIC` event if it was the
        // hash's last field.
        let classes = [KeyEvents::EXPIRED, KeyEvents::HASH, KeyEvents::GENERIC];
        let describes = self.observed.needs_replication_commands();
        let is_on = describes
            || self.tracking.is_active()
            || classes.iter().any(|class| events.should_publish(*class));
        self.deadlines.set_enabled(
            is_on,
            describes || events.should_publish(KeyEvents::HASH),
            self.store.now(),
        );
        self.observed.set_observes_all_batches(is_on);
    }

    /// Returns the size in bytes of the messages that workers have not delivered yet.
    #[inline]
    pub(crate) fn backlog_bytes(&self) -> usize {
        self.backlog.load(Ordering::Relaxed)
    }

    /// Returns whether workers are falling behind on message delivery, in which case publishers and
    /// writers must wait.
    #[inline]
    pub fn is_congested(&self) -> bool {
        self.is_too_much(self.backlog_bytes())
    }

    #[inline]
    fn is_too_much(&self, backlog: usize) -> bool {
        let limit = || self.memory.budget(self.config.hot_settings().max_client_memory()).limit;
        backlog > HARMLESS_BACKLOG_BYTES && backlog > MAX_BACKLOG.min(limit() / BACKLOG_PART)
    }

    fn add_backlog(&self, deliveries: &[PushDelivery]) {
        let bytes = deliveries.iter().map(PushDelivery::size).sum();
        self.backlog.fetch_add(bytes, Ordering::Relaxed);
        self.memory.update_usage(0, bytes);
    }

    /// Sends messages to the clients of this node.
    pub fn send(&self, publication: Publication) {
        for (worker, deliveries) in publication.deliveries {
            let worker = self.workers.all().get(worker);
            let Some(worker) = worker.filter(|worker| !worker.has_stopped()) else { continue };
            self.add_backlog(&deliveries);
            worker.send(WorkerMessage::Deliver(deliveries));
        }
    }

    /// Removes a delivered message from the backlog, and wakes all workers if that relieves the
    /// backpressure.
    pub fn mark_delivered(&self, delivery: &PushDelivery) {
        let size = delivery.size();
        let before = self.backlog.fetch_sub(size, Ordering::Relaxed);
        self.memory.update_usage(size, 0);
        if self.is_too_much(before) && !self.is_too_much(before.saturating_sub(size)) {
            self.workers.wake_all();
        }
    }

    /// Runs `work`, which removes all keys. Clients that cache keys are notified once, at the end.
    pub fn with_flush_invalidation<R>(&self, work: impl FnOnce() -> R) -> R {
        let (done, publication) = self.tracking.run_then_invalidate_all(work);
        self.send(publication);
        done
    }

    /// Returns whether upcoming key expirations need to be tracked.
    pub fn needs_expiry_tracking(&self) -> bool {
        self.deadlines.is_enabled()
    }

    /// Returns whether a scan for existing expiration times is pending or running. Until it
    /// finishes, keys may expire without an event.
    pub fn is_expiry_scan_pending(&self) -> bool {
        self.deadlines.is_scan_pending()
    }

    /// Publishes the events for a limited number of expired keys, and returns whether more may
    /// remain.
    pub fn publish_expiry_events(&self) -> bool {
        let expired = self.deadlines.take_expired(self.store.now(), EXPIRED_AT_ONCE);
        if expired.is_empty() {
            return false;
        }
        let mut events = KeyEventBatch::new(self);
        expired.iter().for_each(|key| self.add_expired(&mut events, key));
        events.send();
        if self.tracking.is_active() {
            let keys = expired.iter().map(|((_, key), _)| &**key).collect();
            self.send(self.tracking.invalidate(keys, &[]));
        }
        expired.len() == EXPIRED_AT_ONCE
    }

    pub(crate) fn has_expired_keys(&self) -> bool {
        !self.expired_keys.lock().is_empty()
    }

    /// Takes up to `max_keys` keys whose expiration has not been propagated yet. For each of them,
    /// a `DEL` or `HDEL` must still be sent to replicas and the change stream.
    pub(crate) fn take_expired_keys(&self, max_keys: usize) -> Vec<QualifiedKey> {
        let mut keys = self.expired_keys.lock();
        match keys.len().checked_sub(max_keys) {
            Some(rest) => keys.split_off(rest),
            None => std::mem::take(&mut keys),
        }
    }

    /// Starts a scan for upcoming expirations if one is due, and returns the parameters to pass to
    /// [`scan_deadlines`](Notifier::scan_deadlines). Called several times per second.
    pub fn begin_expiry_scan_if_due(&self) -> Option<ExpiryScanPlan> {
        self.deadlines.begin_scan(self.store.now())
    }

    /// Scans for keys that expire soon, considering only those accepted by `includes_key`.
    pub fn scan_deadlines(&self, plan: ExpiryScanPlan, includes_key: impl Fn(&[u8]) -> bool) {
        let late = |keyspace, key: &[u8]| self.record_expired(keyspace, key);
        self.deadlines.scan((&self.store, &self.databases), plan, includes_key, late);
    }

    /// Records that a key or some of its fields have expired, if replicas or the change stream need
    /// to be told.
    pub fn record_expired(&self, keyspace: KeyspaceNumber, key: &[u8]) {
        if self.observed.needs_replication_commands() {
            self.expired_keys.lock().push((keyspace, key.into()));
        }
    }

    /// Invalidates all client-side caches if shard leadership has changed, because this node does
    /// not know what another leader has written. `leader_shards` lists the shards that this node
    /// currently leads.
    pub fn invalidate_on_leader_change(&self, leader_shards: Vec<(ShardId, Term)>) {
        let mut known = self.led.lock();
        if known.as_ref().is_some_and(|known| *known != leader_shards) {
            self.deadlines.restart(self.store.now());
            self.send(self.tracking.invalidate_all());
        }
        *known = Some(leader_shards);
    }

    /// Adds the keyspace events for an expired key or its expired fields.
    fn add_expired(&self, events: &mut KeyEventBatch<'_>, ((keyspace, key), what): &ExpiredKey) {
        self.record_expired(*keyspace, key);
        // Internal keyspaces contain no client keys, so only databases produce events.
        if let Some(database) = self.databases.database_for_keyspace(*keyspace) {
            for (class, event) in what.keyspace_events() {
                events.add((*class, event), database, key);
            }
        }
    }
}

impl Observer for Notifier {
    fn committed(&self, batch: &WriteBatch, notes: &[BatchAnnotation]) {
        let mut events = KeyEventBatch::new(self);
        if self.deadlines.is_enabled() {
            let now = self.store.now();
            let expired = self.deadlines.record_batch(batch, now);
            // Fields that expired before their write committed never enter the expiration table, so
            // record them here.
            for Operation { keyspace, key, effect } in batch.operations() {
                if self.observed.needs_replication_commands()
                    && let WriteEffect::Set { value, tag, .. } = effect
                    && expiry::has_expired_fields(tag, value, now)
                {
                    self.record_expired(keyspace, key);
                }
            }
            expired.iter().for_each(|key| self.add_expired(&mut events, key));
        }
        for note in notes {
            if let BatchAnnotation::Event { class, event, database, key } = note {
                events.add((*class, event), *database, key);
            }
        }
        events.send();
        if self.tracking.is_active() {
            let internal = [ELEMENTS.number, CHANGES.number];
            let is_of_clients = |keyspace| !internal.contains(&keyspace) && !is_staged(keyspace);
            let of_clients = batch.operations().filter(|it| is_of_clients(it.keyspace));
            let changed = notes.iter().filter_map(|note| match note {
                BatchAnnotation::Changed { keyspace, key } if is_of_clients(*keyspace) => {
                    Some(&**key)
                }
                _ => None,
            });
            let keys = of_clients.map(|operation| operation.key).chain(changed).collect();
            self.send(self.tracking.invalidate(keys, notes));
        }
    }
}

#[cfg(test)]
mod tests {
    use aryavarth_keyspace::testing::{RejectingLog, new_test_components};
    use aryavarth_testkit::quick_or_full;

    use super::*;
    use crate::clients::{Clients, ConnectionOrigin};

    #[test]
    fn disabling_tracking_does_not_race_with_another_client_enabling_it() {
        let notifier = Notifier::new(&new_test_components(RejectingLog::new).0, Arc::default());
        let clients = Clients::default();
        let [one, other] =
            [0, 0].map(|worker| clients.add(ConnectionOrigin::File("x".into()), 0, worker));
        for round in 0..quick_or_full(4000, 20_000) {
            notifier.tracking.start_tracking(&one, None);
            notifier.refresh_write_observer();
            std::thread::scope(|scope| {
                scope.spawn(|| {
                    notifier.tracking.stop_tracking(&one);
                    notifier.refresh_write_observer();
                });
                notifier.tracking.start_tracking(&other, None);
                notifier.refresh_write_observer();
            });
            assert!(notifier.deadlines.is_enabled(), "round {round}");
            notifier.tracking.stop_tracking(&other);
            notifier.refresh_write_observer();
        }
    }
}
