//! Keyspace events: `notify-keyspace-events`.
//!
//! ```text
//!  SET a 1 ─▶ notes of its batch ─ committed ─▶ __keyspace@0__:a    set
//!                                               __keyevent@0__:set  a
//! ```
//!
//! Matching many events against many patterns takes memory and time, perhaps under a queue's lock.
//! So this module finds recipients only for a batch's first events; workers find the rest.
//!
//! In a cluster, a node notifies its own clients of the keys that it leads.

use std::sync::Arc;

use aryavarth_resp::OwnedRequest;
use aryavarth_settings::KeyEvents;
use aryavarth_topology::Database;
use aryavarth_types::glob::SHORT_STEPS;

use super::registry::{Audience, Matching};
use super::{Notifier, SHORT_BACKLOG};
use crate::clients::message::{Content, Unaddressed};
use crate::clients::{Delivery, Kind, Publication};

/// Number of recipients after which the workers address further events.
const ADDRESSED_AT_ONCE: usize = 4096;
/// Bytes of such events that are sent and freed together.
const DEFERRED_TOGETHER: usize = 256 << 10;

/// How far a worker has addressed a list of messages.
#[derive(Debug, Default)]
pub struct Addressing {
    /// Number of messages that are done.
    done: usize,
    next: Matching,
}

impl Notifier {
    /// Publishes an event to the clients of this node.
    pub fn notify(&self, class: KeyEvents, event: &str, database: Database, key: &[u8]) {
        let mut events = Events::new(self);
        events.add((class, event), database, key);
        events.send();
    }

    /// Works on the next message for a step. Once that is done, returns its deliveries to the clients
    /// of a worker. `None` after the last message.
    pub fn address(
        &self,
        messages: &Unaddressed,
        progress: &mut Addressing,
        worker: usize,
    ) -> Option<Vec<Delivery>> {
        let words = messages.words.args().from(2 * progress.done).pairs().next()?;
        if self.registry.match_further(words.0, &mut progress.next).is_continue() {
            return Some(Vec::new());
        }
        let matching = std::mem::take(&mut progress.next);
        progress.done += 1;
        let audience = Audience { worker: Some(worker), newest: messages.newest };
        let mut publication = Publication::default();
        self.registry.add_message(&mut publication, audience, Kind::Channel, words, &matching);
        let (_, deliveries) = publication.deliveries.pop().unwrap_or_default();
        self.add_backlog(&deliveries);
        Some(deliveries)
    }
}

/// Events that are published together.
pub(super) struct Events<'n> {
    notifier: &'n Notifier,
    publication: Publication,
    /// The steps of all comparisons with patterns.
    steps: usize,
    /// Whether the workers address further messages.
    is_deferring: bool,
    /// The channels and payloads of the deferred messages.
    deferred: OwnedRequest,
}

impl<'n> Events<'n> {
    pub fn new(notifier: &'n Notifier) -> Events<'n> {
        let (publication, deferred) = Default::default();
        let is_deferring = notifier.backlog() > SHORT_BACKLOG;
        Events { notifier, publication, steps: 0, is_deferring, deferred }
    }

    /// Adds an event, if clients can subscribe to its class.
    pub fn add(&mut self, (class, event): (KeyEvents, &str), database: Database, key: &[u8]) {
        let events = self.notifier.events();
        if !events.wants(class) {
            return;
        }
        if events.contains(KeyEvents::BY_KEY) {
            let channel = [format!("__keyspace@{database}__:").as_bytes(), key].concat();
            self.add_message(&channel, event.as_bytes());
        }
        if events.contains(KeyEvents::BY_EVENT) {
            self.add_message(format!("__keyevent@{database}__:{event}").as_bytes(), key);
        }
    }

    fn add_message(&mut self, channel: &[u8], payload: &[u8]) {
        let registry = &self.notifier.registry;
        let publication = &mut self.publication;
        if !self.is_deferring
            && let Some(matching) = registry.match_at_once(channel)
        {
            let words = (channel, payload);
            registry.add_message(publication, Audience::ALL, Kind::Channel, words, &matching);
            self.steps += matching.steps();
            self.is_deferring =
                self.steps > SHORT_STEPS / 4 || publication.receivers > ADDRESSED_AT_ONCE;
            return;
        }
        self.is_deferring = true;
        self.deferred.push([channel, &[]]);
        self.deferred.push([payload, &[]]);
        if self.deferred.memory() > DEFERRED_TOGETHER {
            self.send();
        }
    }

    /// Sends the events so far.
    pub fn send(&mut self) {
        if !self.deferred.args().is_empty() {
            let workers = self.notifier.workers.all().len().max(1);
            // The clone has no spare capacity.
            let words = self.deferred.clone();
            let newest = self.notifier.registry.newest();
            self.deferred = OwnedRequest::default();
            let messages = Arc::new(Unaddressed { share: words.memory() / workers, words, newest });
            for worker in 0..workers {
                let content = Content::Unaddressed(Arc::clone(&messages));
                self.publication.add(worker, Delivery { to: Arc::default(), content });
            }
        }
        self.notifier.send(std::mem::take(&mut self.publication));
    }
}
