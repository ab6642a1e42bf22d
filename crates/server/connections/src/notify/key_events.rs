//! Publishes the keyspace events enabled by `notify-keyspace-events`. An event is recorded in its
//! write batch and published when that batch commits:
//!
//! ```text
//!  SET a 1 ─▶ event in the batch ─ committed ─▶ __keyspace@0__:a    set
//!                                               __keyevent@0__:set  a
//! ```
//!
//! Matching many events against many patterns takes time and memory, possibly while a write queue
//! is locked. Recipients are therefore resolved immediately only for the first events of a batch,
//! and the workers resolve the rest.
//!
//! In a cluster, each node notifies its own clients about the keys in the shards that it leads.

use std::sync::Arc;

use aryavarth_resp::OwnedRequest;
use aryavarth_settings::KeyEvents;
use aryavarth_topology::Database;
use aryavarth_types::glob::STEPS_PER_MILLISECOND;

use super::registry::{PatternSearch, SubscriberFilter};
use super::{HARMLESS_BACKLOG_BYTES, Notifier};
use crate::clients::message::{BroadcastMessages, PushContent};
use crate::clients::{Publication, PushDelivery, SubscriptionKind};

/// Maximum number of recipients that the publishing thread looks up for its events. Once this limit
/// is reached, the remaining events are passed to the workers, which look up the recipients
/// instead.
const ADDRESSED_AT_ONCE: usize = 4096;
/// Deferred events are sent to the workers, and later freed, in chunks of this many bytes.
const DEFERRED_TOGETHER: usize = 256 << 10;

/// A worker's progress in resolving the recipients of a list of messages.
#[derive(Debug, Default)]
pub struct RecipientSearchProgress {
    /// Number of messages whose recipients have been resolved.
    done: usize,
    next: PatternSearch,
}

impl Notifier {
    /// Publishes an event to the clients of this node.
    pub fn notify(&self, class: KeyEvents, event: &str, database: Database, key: &[u8]) {
        let mut events = KeyEventBatch::new(self);
        events.add((class, event), database, key);
        events.send();
    }

    /// Performs one bounded step of resolving the next message's recipients on `worker`. Returns
    /// its deliveries once matching is complete, an empty list if more steps are needed, or `None`
    /// if no messages remain.
    pub fn resolve_next_recipients(
        &self,
        messages: &BroadcastMessages,
        progress: &mut RecipientSearchProgress,
        worker: usize,
    ) -> Option<Vec<PushDelivery>> {
        let words = messages.words.args().starting_at(2 * progress.done).pairs().next()?;
        if self.registry.continue_matching(words.0, &mut progress.next).is_continue() {
            return Some(Vec::new());
        }
        let matching = std::mem::take(&mut progress.next);
        progress.done += 1;
        let audience = SubscriberFilter { worker: Some(worker), newest: messages.newest };
        let mut publication = Publication::default();
        self.registry.add_message(
            &mut publication,
            audience,
            SubscriptionKind::Channel,
            words,
            &matching,
        );
        let (_, deliveries) = publication.deliveries.pop().unwrap_or_default();
        self.add_backlog(&deliveries);
        Some(deliveries)
    }
}

/// Collects keyspace events so that they can be published together.
pub(super) struct KeyEventBatch<'n> {
    notifier: &'n Notifier,
    publication: Publication,
    /// The total pattern-matching cost so far, in steps.
    steps: usize,
    /// Whether further messages are deferred, meaning that the workers look up their recipients
    /// later.
    is_deferring: bool,
    /// The channels and payloads of the deferred messages.
    deferred: OwnedRequest,
}

impl<'n> KeyEventBatch<'n> {
    pub fn new(notifier: &'n Notifier) -> KeyEventBatch<'n> {
        let (publication, deferred) = Default::default();
        let is_deferring = notifier.backlog_bytes() > HARMLESS_BACKLOG_BYTES;
        KeyEventBatch { notifier, publication, steps: 0, is_deferring, deferred }
    }

    /// Adds an event if its class is enabled.
    pub fn add(&mut self, (class, event): (KeyEvents, &str), database: Database, key: &[u8]) {
        let events = self.notifier.events();
        if !events.should_publish(class) {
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
            && let Some(matching) = registry.try_match_inline(channel)
        {
            let words = (channel, payload);
            registry.add_message(
                publication,
                SubscriberFilter::ALL,
                SubscriptionKind::Channel,
                words,
                &matching,
            );
            self.steps += matching.estimated_cost();
            self.is_deferring =
                self.steps > STEPS_PER_MILLISECOND / 4 || publication.receivers > ADDRESSED_AT_ONCE;
            return;
        }
        self.is_deferring = true;
        self.deferred.push_concatenated([channel, &[]]);
        self.deferred.push_concatenated([payload, &[]]);
        if self.deferred.allocated_bytes() > DEFERRED_TOGETHER {
            self.send();
        }
    }

    /// Sends the events collected so far.
    pub fn send(&mut self) {
        if !self.deferred.args().is_empty() {
            let workers = self.notifier.workers.all().len().max(1);
            // Clone the buffer rather than moving it, to shed its spare capacity.
            let words = self.deferred.clone();
            let newest = self.notifier.registry.latest_subscription_id();
            self.deferred = OwnedRequest::default();
            let messages = Arc::new(BroadcastMessages {
                share: words.allocated_bytes() / workers,
                words,
                newest,
            });
            for worker in 0..workers {
                let content = PushContent::Unaddressed(Arc::clone(&messages));
                self.publication.add(worker, PushDelivery { to: Arc::default(), content });
            }
        }
        self.notifier.send(std::mem::take(&mut self.publication));
    }
}
