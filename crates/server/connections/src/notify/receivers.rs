//! Starts and stops a session's subscriptions, key tracking and monitoring. Each operation updates
//! the session, its shared client state and the notifier's tables together.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::Notifier;
use super::tracking::TrackingTable;
use crate::clients::{Client, PushState, SubscriptionKind, TrackingMode};
use crate::session::Session;

/// Memory overhead of a tracked prefix in bytes, excluding the prefix itself.
const MEMORY_OF_PREFIX: usize = 200;

impl Notifier {
    /// Subscribes the session to `name`, and returns the subscription count to report in the
    /// confirmation.
    pub fn subscribe(&self, session: &mut Session, kind: SubscriptionKind, name: &[u8]) -> usize {
        if !session.is_subscribed(kind, name) {
            session.record_subscription_change(kind, name);
        }
        session.update_push_state(|client, PushState { subscriptions, .. }| {
            if let Some(name) = subscriptions.add(kind, name) {
                self.registry.add(kind, &name, client);
            }
            client.subscriptions[kind.index()].store(subscriptions.len(kind), Ordering::Relaxed);
            subscriptions.reported_subscription_count(kind)
        })
    }

    /// Unsubscribes the session from `name`, and returns the subscription count to report in the
    /// confirmation.
    pub fn unsubscribe(&self, session: &mut Session, kind: SubscriptionKind, name: &[u8]) -> usize {
        if session.is_subscribed(kind, name) {
            session.record_subscription_change(kind, name);
        }
        session.update_push_state(|client, PushState { subscriptions, .. }| {
            if subscriptions.remove(kind, name) {
                self.registry.remove(kind, name, client);
            }
            client.subscriptions[kind.index()].store(subscriptions.len(kind), Ordering::Relaxed);
            subscriptions.reported_subscription_count(kind)
        })
    }

    /// Rolls a session and its subscriptions back to its [savepoint](Session::set_savepoint), if it
    /// has one.
    pub fn roll_back_session(&self, session: &mut Session) {
        for (kind, name) in session.roll_back() {
            if session.is_subscribed(kind, &name) {
                self.unsubscribe(session, kind, &name);
            } else {
                self.subscribe(session, kind, &name);
            }
        }
    }

    /// Puts a session into `MONITOR` mode. It must not already be a monitor.
    pub fn start_monitor(&self, session: &mut Session) {
        session.update_push_state(|client, receiver| {
            receiver.is_monitor = true;
            client.is_monitor.store(true, Ordering::Relaxed);
            self.monitors.add(client);
        });
    }

    /// Enables key tracking for a session, or updates its options. If `target` is given,
    /// invalidations are redirected to that client.
    pub fn start_tracking(
        &self,
        session: &mut Session,
        mode: TrackingMode,
        target: Option<Arc<Client>>,
        prefixes: &[&[u8]],
    ) {
        self.tracking.start_tracking(session.client(), target);
        session.update_push_state(|client, receiver| {
            for prefix in prefixes {
                if self.tracking.add_prefix(client.id, prefix) {
                    receiver.prefixes += prefix.len() + MEMORY_OF_PREFIX;
                }
            }
            client.tracks_prefixes.store(mode.is_broadcast, Ordering::Relaxed);
            receiver.tracking = Some(mode);
        });
        self.refresh_write_observer();
    }

    /// Disables key tracking for a session. If it was the last tracking client, returns the
    /// tracking table, which may be expensive to drop.
    pub fn stop_tracking(&self, session: &mut Session) -> Option<TrackingTable> {
        session.update_push_state(|_, receiver| {
            receiver.prefixes = 0;
            receiver.tracking.take()
        })?;
        let table = self.tracking.stop_tracking(session.client());
        self.refresh_write_observer();
        table
    }

    /// Returns an upper bound on the number of table entries that
    /// [`unregister_receiver`](Self::unregister_receiver) has to remove.
    pub fn cleanup_cost(&self, receiver: &PushState) -> usize {
        let subscriptions = SubscriptionKind::ALL.map(|kind| receiver.subscriptions.len(kind));
        let tracked = receiver.tracking.map_or(0, |_| self.tracking.key_count());
        subscriptions.iter().sum::<usize>() + tracked
    }

    /// Stops all push messages for a session.
    pub fn stop_push_messages(&self, session: &mut Session) {
        if let Some(receiver) = session.take_push_state() {
            self.unregister_receiver(session.client(), &receiver);
        }
    }

    /// Removes a client's subscriptions, key tracking and monitoring from the notifier.
    pub fn unregister_receiver(&self, client: &Client, receiver: &PushState) {
        for kind in SubscriptionKind::ALL {
            for name in receiver.subscriptions.names(kind) {
                self.registry.remove(kind, name, client);
            }
            client.subscriptions[kind.index()].store(0, Ordering::Relaxed);
        }
        if receiver.tracking.is_some() {
            self.tracking.stop_tracking(client);
            self.refresh_write_observer();
        }
        if receiver.is_monitor {
            self.monitors.remove(client);
            client.is_monitor.store(false, Ordering::Relaxed);
        }
    }
}
