//! Begins and ends what a session receives. Its state, its client and the tables change together.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::Notifier;
use super::tracking::Table;
use crate::clients::{Client, Kind, Receiver, TrackingMode};
use crate::session::Session;

/// Memory of a prefix in addition to its bytes.
const MEMORY_OF_PREFIX: usize = 200;

impl Notifier {
    /// Returns the number of subscriptions for the confirmation.
    pub fn subscribe(&self, session: &mut Session, kind: Kind, name: &[u8]) -> usize {
        if !session.is_subscribed(kind, name) {
            session.note_toggled(kind, name);
        }
        session.change_receiver(|client, Receiver { subscriptions, .. }| {
            if let Some(name) = subscriptions.add(kind, name) {
                self.registry.add(kind, &name, client);
            }
            client.subscriptions[kind.index()].store(subscriptions.len(kind), Ordering::Relaxed);
            subscriptions.reported(kind)
        })
    }

    /// Returns the number of subscriptions for the confirmation.
    pub fn unsubscribe(&self, session: &mut Session, kind: Kind, name: &[u8]) -> usize {
        if session.is_subscribed(kind, name) {
            session.note_toggled(kind, name);
        }
        session.change_receiver(|client, Receiver { subscriptions, .. }| {
            if subscriptions.remove(kind, name) {
                self.registry.remove(kind, name, client);
            }
            client.subscriptions[kind.index()].store(subscriptions.len(kind), Ordering::Relaxed);
            subscriptions.reported(kind)
        })
    }

    /// Returns a session to its [savepoint](Session::set_savepoint), if it has one.
    pub fn roll_back(&self, session: &mut Session) {
        for (kind, name) in session.roll_back() {
            if session.is_subscribed(kind, &name) {
                self.unsubscribe(session, kind, &name);
            } else {
                self.subscribe(session, kind, &name);
            }
        }
    }

    /// Shows the commands of all clients to a session, which is not a monitor yet.
    pub fn start_monitor(&self, session: &mut Session) {
        session.change_receiver(|client, receiver| {
            receiver.is_monitor = true;
            client.is_monitor.store(true, Ordering::Relaxed);
            self.monitors.add(client);
        });
    }

    /// Begins to track keys, or changes how. `target` gets the invalidations instead of the client.
    pub fn start_tracking(
        &self,
        session: &mut Session,
        mode: TrackingMode,
        target: Option<Arc<Client>>,
        prefixes: &[&[u8]],
    ) {
        self.tracking.start(session.client(), target);
        session.change_receiver(|client, receiver| {
            for prefix in prefixes {
                if self.tracking.add_prefix(client.id, prefix) {
                    receiver.prefixes += prefix.len() + MEMORY_OF_PREFIX;
                }
            }
            client.tracks_prefixes.store(mode.is_broadcast, Ordering::Relaxed);
            receiver.tracking = Some(mode);
        });
        self.switch();
    }

    /// After the last client that tracks keys, returns the table, which may take long to free.
    pub fn stop_tracking(&self, session: &mut Session) -> Option<Table> {
        session.change_receiver(|_, receiver| {
            receiver.prefixes = 0;
            receiver.tracking.take()
        })?;
        let table = self.tracking.stop(session.client());
        self.switch();
        table
    }

    /// The most entries that [`end_receiver`](Self::end_receiver) has to remove.
    pub fn entries_of(&self, receiver: &Receiver) -> usize {
        let subscriptions = Kind::ALL.map(|kind| receiver.subscriptions.len(kind));
        let tracked = receiver.tracking.map_or(0, |_| self.tracking.key_count());
        subscriptions.iter().sum::<usize>() + tracked
    }

    /// From now on, a session receives nothing without a request.
    pub fn leave(&self, session: &mut Session) {
        if let Some(receiver) = session.take_receiver() {
            self.end_receiver(session.client(), &receiver);
        }
    }

    /// Removes what a client receives without a request.
    pub fn end_receiver(&self, client: &Client, receiver: &Receiver) {
        for kind in Kind::ALL {
            for name in receiver.subscriptions.names(kind) {
                self.registry.remove(kind, name, client);
            }
            client.subscriptions[kind.index()].store(0, Ordering::Relaxed);
        }
        if receiver.tracking.is_some() {
            self.tracking.stop(client);
            self.switch();
        }
        if receiver.is_monitor {
            self.monitors.remove(client);
            client.is_monitor.store(false, Ordering::Relaxed);
        }
    }
}
