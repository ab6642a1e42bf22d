//! Maps each Pub/Sub channel and pattern to its subscribers, grouped by worker.
//!
//! ```text
//!  "news" ─▶ worker 0: clients 3, 8      Messages reuse each worker's list of clients
//!            worker 2: client 5          until a client subscribes or unsubscribes.
//! ```

use std::collections::{BTreeMap, HashMap};
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use aryavarth_types::glob::{Pattern, STEPS_PER_MILLISECOND};
use parking_lot::RwLock;

use super::prefixes::PatternPrefixIndex;
use crate::clients::message::{PushContent, encode_bulk_strings};
use crate::clients::{Client, ClientId, Publication, PushDelivery, SubscriptionKind};

#[derive(Default)]
pub struct SubscriberRegistry {
    tables: [RwLock<HashMap<Arc<[u8]>, Subscribers>>; SubscriptionKind::COUNT],
    /// An index of the subscribed patterns by prefix. To hold both locks, lock the pattern table
    /// first and this index second.
    prefixes: RwLock<PatternPrefixIndex>,
    /// Sequence number of the most recent subscription.
    newest: AtomicU64,
}

/// The subscribers of a channel or a pattern. Never empty.
struct Subscribers {
    /// The compiled pattern, or `None` for a plain channel.
    pattern: Option<Arc<Pattern>>,
    by_worker: Vec<WorkerSubscribers>,
}

/// The subscribers of a channel or pattern that are served by one worker.
struct WorkerSubscribers {
    worker: usize,
    /// Maps each subscriber to the sequence number of its subscription.
    clients: BTreeMap<ClientId, u64>,
    /// The highest subscription sequence number ever added to `clients`.
    newest: u64,
    /// A cached list of the IDs in `clients`, which deliveries share.
    list: OnceLock<Arc<[ClientId]>>,
}

impl WorkerSubscribers {
    /// Returns the clients whose subscription sequence number is at most `newest`.
    fn list(&self, newest: u64) -> Arc<[ClientId]> {
        let list = || self.clients.iter().filter(|it| *it.1 <= newest).map(|it| *it.0).collect();
        if self.newest <= newest { Arc::clone(self.list.get_or_init(list)) } else { list() }
    }
}

/// Restricts which subscriptions receive a message.
#[derive(Clone, Copy, Debug)]
pub struct SubscriberFilter {
    /// The only worker whose clients receive the message, or `None` for all workers.
    pub worker: Option<usize>,
    /// Sequence number of the newest subscription that receives the message.
    pub newest: u64,
}

impl SubscriberFilter {
    pub const ALL: SubscriberFilter = SubscriberFilter { worker: None, newest: u64::MAX };
}

/// An incremental search for the Pub/Sub patterns that match a channel. Clients choose both the
/// patterns and the channel name, and so can make matching expensive. The search therefore runs in
/// bounded steps.
#[derive(Debug, Default)]
pub struct PatternSearch {
    matched: Vec<Arc<Pattern>>,
    /// The last pattern compared in the previous step, after which the search resumes.
    last: Option<Arc<Pattern>>,
    /// The matching cost so far, in [steps](Pattern::estimated_match_cost).
    steps: usize,
}

impl PatternSearch {
    pub fn estimated_cost(&self) -> usize {
        self.steps
    }
}

impl SubscriberRegistry {
    /// Returns the sequence number of the most recent subscription.
    pub fn latest_subscription_id(&self) -> u64 {
        self.newest.load(Ordering::Relaxed)
    }

    pub(super) fn add(&self, kind: SubscriptionKind, name: &Arc<[u8]>, client: &Client) {
        let mut table = self.tables[kind.index()].write();
        let subscribers = table.entry(Arc::clone(name)).or_insert_with(|| {
            let is_pattern = kind == SubscriptionKind::Pattern;
            if is_pattern {
                self.prefixes.write().add(name);
            }
            let pattern = is_pattern.then(|| Arc::new(Pattern::new(name)));
            Subscribers { pattern, by_worker: Vec::new() }
        });
        let newest = self.newest.fetch_add(1, Ordering::Relaxed) + 1;
        let by_worker = &mut subscribers.by_worker;
        match by_worker.iter_mut().find(|known| known.worker == client.worker) {
            Some(known) => {
                known.clients.insert(client.id, newest);
                known.newest = newest;
                known.list = OnceLock::new();
            }
            None => by_worker.push(WorkerSubscribers {
                worker: client.worker,
                clients: BTreeMap::from([(client.id, newest)]),
                newest,
                list: OnceLock::new(),
            }),
        }
    }

    pub(super) fn remove(&self, kind: SubscriptionKind, name: &[u8], client: &Client) {
        let mut table = self.tables[kind.index()].write();
        let Some(subscribers) = table.get_mut(name) else { return };
        let by_worker = &mut subscribers.by_worker;
        if let Some(known) = by_worker.iter_mut().find(|known| known.worker == client.worker) {
            known.clients.remove(&client.id);
            known.list = OnceLock::new();
        }
        by_worker.retain(|known| !known.clients.is_empty());
        if by_worker.is_empty() {
            table.remove(name);
            if kind == SubscriptionKind::Pattern {
                self.prefixes.write().remove(name);
            }
        }
    }

    /// Returns the number of channels or patterns that have subscribers.
    pub fn len(&self, kind: SubscriptionKind) -> usize {
        self.tables[kind.index()].read().len()
    }

    /// Returns the number of clients subscribed to a channel, excluding pattern subscriptions.
    pub fn subscriber_count(&self, kind: SubscriptionKind, name: &[u8]) -> usize {
        let table = self.tables[kind.index()].read();
        let by_worker = table.get(name).into_iter().flat_map(|found| &found.by_worker);
        by_worker.map(|known| known.clients.len()).sum()
    }

    /// Returns the names that have subscribers of the given kind, in arbitrary order.
    pub fn names(&self, kind: SubscriptionKind) -> Vec<Arc<[u8]>> {
        self.tables[kind.index()].read().keys().cloned().collect()
    }

    /// Finds all patterns that match `channel`, or returns `None` if that would stall the worker
    /// for too long.
    pub fn try_match_inline(&self, channel: &[u8]) -> Option<PatternSearch> {
        let mut matching = PatternSearch::default();
        self.match_briefly(channel, &mut matching).is_none().then_some(matching)
    }

    /// Continues matching `channel` against the subscribed patterns for about a millisecond. It
    /// then tries one more pattern, however long that takes. Returns `Break` once all patterns have
    /// been tried.
    pub fn continue_matching(
        &self,
        channel: &[u8],
        matching: &mut PatternSearch,
    ) -> ControlFlow<()> {
        let Some(next) = self.match_briefly(channel, matching) else {
            return ControlFlow::Break(());
        };
        // This comparison may be slow, so it runs without holding any lock.
        if next.matches(channel) {
            matching.matched.push(Arc::clone(&next));
        }
        matching.last = Some(next);
        ControlFlow::Continue(())
    }

    /// Matches patterns against `channel` for at most a millisecond. If time runs out, returns the
    /// first pattern that has not been checked.
    fn match_briefly(&self, channel: &[u8], matching: &mut PatternSearch) -> Option<Arc<Pattern>> {
        let PatternSearch { matched, last, steps } = matching;
        let most = *steps + STEPS_PER_MILLISECOND;
        let table = self.tables[SubscriptionKind::Pattern.index()].read();
        let prefixes = self.prefixes.read();
        let names = prefixes.candidates(channel, last.as_deref().map(Pattern::text));
        for pattern in names.filter_map(|name| table.get(name)?.pattern.as_ref()) {
            *steps += pattern.estimated_match_cost(channel.len());
            if *steps > most {
                return Some(Arc::clone(pattern));
            }
            if pattern.matches(channel) {
                matched.push(Arc::clone(pattern));
            }
        }
        None
    }

    /// Builds a publication of `(channel, payload)` for the subscribers of the channel and of the
    /// patterns in `matching`. All recipients share the encoded message.
    pub fn build_publication(
        &self,
        kind: SubscriptionKind,
        words: (&[u8], &[u8]),
        matching: &PatternSearch,
    ) -> Publication {
        let mut publication = Publication::default();
        self.add_message(&mut publication, SubscriberFilter::ALL, kind, words, matching);
        publication
    }

    /// Resolves a message's recipients like
    /// [`build_publication`](SubscriberRegistry::build_publication), but adds the deliveries to an
    /// existing publication.
    pub fn add_message(
        &self,
        publication: &mut Publication,
        audience: SubscriberFilter,
        kind: SubscriptionKind,
        (channel, payload): (&[u8], &[u8]),
        matching: &PatternSearch,
    ) {
        let mut message = Addressed { audience, channel, payload, rest: None, publication };
        let patterns =
            matching.matched.iter().map(|pattern| (SubscriptionKind::Pattern, pattern.text()));
        for (kind, name) in [(kind, channel)].into_iter().chain(patterns) {
            if let Some((name, subscribers)) = self.tables[kind.index()].read().get_key_value(name)
            {
                message.add(kind, name, subscribers);
            }
        }
    }
}

/// A published message, together with the state needed to add its recipients to a `Publication`.
struct Addressed<'m> {
    audience: SubscriberFilter,
    channel: &'m [u8],
    payload: &'m [u8],
    /// The encoded channel and payload, created lazily for the first recipient.
    rest: Option<Arc<[u8]>>,
    publication: &'m mut Publication,
}

impl Addressed<'_> {
    fn add(&mut self, kind: SubscriptionKind, name: &Arc<[u8]>, subscribers: &Subscribers) {
        let SubscriberFilter { worker, newest } = self.audience;
        for known in
            subscribers.by_worker.iter().filter(|known| worker.is_none_or(|it| it == known.worker))
        {
            let charged = self.rest.is_none();
            let rest =
                self.rest.get_or_insert_with(|| encode_bulk_strings(&[self.channel, self.payload]));
            let name = Arc::clone(name);
            let rest = Arc::clone(rest);
            let content = PushContent::Message { kind, name, rest, charged };
            let to = known.list(newest);
            self.publication.add(known.worker, PushDelivery { to, content });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clients::{Clients, ConnectionOrigin};

    fn clients(workers: &[usize]) -> Vec<Arc<Client>> {
        let clients = Clients::default();
        workers
            .iter()
            .map(|worker| clients.add(ConnectionOrigin::File("x".into()), 0, *worker))
            .collect()
    }

    /// Returns the recipients of a message on `channel` as `(worker, client IDs)` pairs, in
    /// delivery order.
    fn recipients(
        registry: &SubscriberRegistry,
        kind: SubscriptionKind,
        channel: &str,
    ) -> Vec<(usize, Vec<u64>)> {
        let matching = match kind {
            SubscriptionKind::Channel => registry.try_match_inline(channel.as_bytes()).unwrap(),
            _ => PatternSearch::default(),
        };
        let publication = registry.build_publication(kind, (channel.as_bytes(), b"x"), &matching);
        let mut found = Vec::new();
        for (worker, deliveries) in &publication.deliveries {
            for delivery in deliveries {
                found.push((*worker, delivery.to.iter().map(|client| client.0).collect()));
            }
        }
        let count: usize = found.iter().map(|(_, clients): &(usize, Vec<u64>)| clients.len()).sum();
        assert_eq!(publication.receivers, count);
        found
    }

    #[test]
    fn a_message_goes_to_the_subscribers_of_each_worker() {
        let registry = SubscriberRegistry::default();
        let clients = clients(&[0, 1, 0]);
        let name: Arc<[u8]> = b"news"[..].into();
        clients.iter().for_each(|client| registry.add(SubscriptionKind::Channel, &name, client));
        assert_eq!(
            recipients(&registry, SubscriptionKind::Channel, "news"),
            [(0, vec![1, 3]), (1, vec![2])]
        );
        assert!(recipients(&registry, SubscriptionKind::Channel, "other").is_empty());
        assert!(recipients(&registry, SubscriptionKind::Shard, "news").is_empty());
        registry.remove(SubscriptionKind::Channel, &name, &clients[0]);
        assert_eq!(
            recipients(&registry, SubscriptionKind::Channel, "news"),
            [(0, vec![3]), (1, vec![2])]
        );
        assert_eq!(registry.subscriber_count(SubscriptionKind::Channel, &name), 2);
        registry.remove(SubscriptionKind::Channel, &name, &clients[1]);
        registry.remove(SubscriptionKind::Channel, &name, &clients[2]);
        assert_eq!(
            registry.len(SubscriptionKind::Channel),
            0,
            "a channel without subscribers is forgotten"
        );
    }

    #[test]
    fn patterns_match_channels_and_no_shard_channels() {
        let registry = SubscriberRegistry::default();
        let clients = clients(&[0]);
        registry.add(SubscriptionKind::Pattern, &b"n*"[..].into(), &clients[0]);
        registry.add(SubscriptionKind::Channel, &b"news"[..].into(), &clients[0]);
        assert_eq!(
            recipients(&registry, SubscriptionKind::Channel, "news"),
            [(0, vec![1]), (0, vec![1])]
        );
        assert_eq!(recipients(&registry, SubscriptionKind::Channel, "now"), [(0, vec![1])]);
        assert!(recipients(&registry, SubscriptionKind::Shard, "now").is_empty());
        assert_eq!(registry.names(SubscriptionKind::Channel).len(), 1);
    }

    #[test]
    fn costly_comparisons_take_several_steps_and_miss_no_pattern() {
        let registry = SubscriberRegistry::default();
        let clients = clients(&[0]);
        for number in 0..10 {
            for pattern in [format!("*a?{number}*"), format!("a*a?{number}*")] {
                registry.add(SubscriptionKind::Pattern, &pattern.as_bytes().into(), &clients[0]);
            }
        }
        let channel = ("a".repeat(60_000) + "1aa7").into_bytes();
        assert!(registry.try_match_inline(&channel).is_none());
        let mut matching = PatternSearch::default();
        let mut steps = 1;
        while registry.continue_matching(&channel, &mut matching).is_continue() {
            steps += 1;
        }
        assert!(steps >= 5, "{steps}");
        assert_eq!(
            registry
                .build_publication(SubscriptionKind::Channel, (&channel, b"x"), &matching)
                .receivers,
            4
        );
    }
}
