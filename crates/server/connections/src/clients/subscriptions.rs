//! Per-connection state for push messages: Pub/Sub subscriptions, key tracking and `MONITOR`.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use aryavarth_types::glob;

/// Memory overhead of a subscription in bytes, excluding its name. It covers the entries in both
/// the connection and the shared registry.
const OVERHEAD: usize = 512;

/// The kind of a Pub/Sub subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubscriptionKind {
    /// A channel subscribed to with `SUBSCRIBE`.
    Channel,
    /// A pattern subscribed to with `PSUBSCRIBE`.
    Pattern,
    /// A shard channel subscribed to with `SSUBSCRIBE`.
    Shard,
}

impl SubscriptionKind {
    pub const COUNT: usize = 3;
    pub const ALL: [SubscriptionKind; SubscriptionKind::COUNT] =
        [SubscriptionKind::Channel, SubscriptionKind::Pattern, SubscriptionKind::Shard];

    /// Returns the memory, in bytes, used by a subscription to `name`.
    pub fn memory_usage(self, name: &[u8]) -> usize {
        name.len()
            + OVERHEAD
            + if self == SubscriptionKind::Pattern { glob::estimated_memory(name) } else { 0 }
    }

    pub const fn index(self) -> usize {
        self as usize
    }
}

/// Describes which push messages a connection receives. It is only allocated for connections that
/// receive any.
#[derive(Debug, Default)]
pub struct PushState {
    pub(crate) subscriptions: Subscriptions,
    /// The `CLIENT TRACKING` mode, or `None` if tracking is off.
    pub(crate) tracking: Option<TrackingMode>,
    /// Memory used by the tracked key prefixes, in bytes.
    pub(crate) prefixes: usize,
    /// Whether the client is in `MONITOR` mode.
    pub(crate) is_monitor: bool,
}

impl PushState {
    /// Returns whether the client is a subscriber or monitor, and so may listen without ever
    /// sending a request.
    #[inline]
    pub fn is_subscriber_or_monitor(&self) -> bool {
        self.is_monitor || !self.subscriptions.is_empty()
    }

    /// Returns whether the client no longer receives any kind of push message.
    pub fn is_idle(&self) -> bool {
        self.subscriptions.is_empty() && self.tracking.is_none() && !self.is_monitor
    }

    /// Returns the memory, in bytes, used by the subscriptions and tracked prefixes.
    pub fn memory_usage(&self) -> usize {
        self.subscriptions.memory + self.prefixes
    }

    /// Creates the state for a session that reads on behalf of a client with key tracking enabled.
    pub(crate) fn with_tracking_only(mode: TrackingMode) -> Box<PushState> {
        Box::new(PushState { tracking: Some(mode), ..PushState::default() })
    }
}

/// A channel or pattern with its kind.
pub type Subscription = (SubscriptionKind, Arc<[u8]>);

/// The channels and patterns to which a connection is subscribed.
#[derive(Debug, Default)]
pub struct Subscriptions {
    names: [BTreeSet<Arc<[u8]>>; SubscriptionKind::COUNT],
    memory: usize,
}

impl Subscriptions {
    /// Adds a subscription and returns its shared name, or `None` if it already exists.
    pub fn add(&mut self, kind: SubscriptionKind, name: &[u8]) -> Option<Arc<[u8]>> {
        if self.contains(kind, name) {
            return None;
        }
        let name: Arc<[u8]> = name.into();
        self.memory += kind.memory_usage(&name);
        self.names[kind.index()].insert(Arc::clone(&name));
        Some(name)
    }

    /// Removes a subscription and returns whether it existed.
    pub fn remove(&mut self, kind: SubscriptionKind, name: &[u8]) -> bool {
        let removed = self.names[kind.index()].remove(name);
        if removed {
            self.memory -= kind.memory_usage(name);
        }
        removed
    }

    pub fn contains(&self, kind: SubscriptionKind, name: &[u8]) -> bool {
        self.names[kind.index()].contains(name)
    }

    /// Returns the names of all subscriptions of the given kind, in sorted order.
    pub fn names(&self, kind: SubscriptionKind) -> impl Iterator<Item = &Arc<[u8]>> {
        self.names[kind.index()].iter()
    }

    /// Iterates over the subscriptions that sort after `last`, or over all of them if `last` is
    /// `None`. This works even if `last` has since been removed.
    pub fn iter_after<'s>(
        &'s self,
        last: Option<&'s Subscription>,
    ) -> impl Iterator<Item = Subscription> + 's {
        let first = last.map_or(0, |(kind, _)| kind.index());
        SubscriptionKind::ALL.into_iter().skip(first).flat_map(move |kind| {
            let last = last.filter(|(of, _)| *of == kind).map(|(_, name)| name);
            let from = last.map_or(Bound::Unbounded, Bound::Excluded);
            let names = self.names[kind.index()].range::<Arc<[u8]>, _>((from, Bound::Unbounded));
            names.map(move |name| (kind, Arc::clone(name)))
        })
    }

    pub fn len(&self, kind: SubscriptionKind) -> usize {
        self.names[kind.index()].len()
    }

    /// Returns the subscription count to report in a subscribe or unsubscribe confirmation.
    /// Channels and patterns are counted together, and shard channels separately.
    pub fn reported_subscription_count(&self, kind: SubscriptionKind) -> usize {
        match kind {
            SubscriptionKind::Channel | SubscriptionKind::Pattern => {
                self.len(SubscriptionKind::Channel) + self.len(SubscriptionKind::Pattern)
            }
            SubscriptionKind::Shard => self.len(SubscriptionKind::Shard),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.names.iter().all(BTreeSet::is_empty)
    }
}

/// Selects which reads are tracked for client-side caching.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CachingPolicy {
    #[default]
    All,
    /// Tracks only reads that follow `CLIENT CACHING yes`.
    OptIn,
    /// Tracks all reads except those that follow `CLIENT CACHING no`.
    OptOut,
}

/// A connection's `CLIENT TRACKING` options.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrackingMode {
    pub caching: CachingPolicy,
    /// Whether `CLIENT CACHING` has overridden the default for the next command.
    pub is_exception: bool,
    pub is_broadcast: bool,
    /// Whether invalidations for the client's own writes are suppressed (`NOLOOP`).
    pub skips_own: bool,
}

impl TrackingMode {
    /// Returns whether the keys of the next read should be recorded for invalidation.
    pub fn tracks_next_read(&self) -> bool {
        !self.is_broadcast
            && match self.caching {
                CachingPolicy::All => true,
                CachingPolicy::OptIn => self.is_exception,
                CachingPolicy::OptOut => !self.is_exception,
            }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_has_names_of_its_own() {
        let mut subscriptions = Subscriptions::default();
        for kind in SubscriptionKind::ALL {
            assert!(subscriptions.add(kind, b"a").is_some());
            assert!(subscriptions.add(kind, b"a").is_none());
        }
        assert_eq!(
            SubscriptionKind::ALL.map(|kind| subscriptions.reported_subscription_count(kind)),
            [2, 2, 1]
        );
        assert_eq!(subscriptions.memory, 3 * (1 + OVERHEAD) + glob::estimated_memory(b"a"));
        for kind in SubscriptionKind::ALL {
            assert!(subscriptions.remove(kind, b"a"));
            assert!(!subscriptions.remove(kind, b"a"));
        }
        assert!(subscriptions.is_empty());
        assert_eq!(subscriptions.memory, 0);
    }
    #[test]
    fn a_search_continues_after_any_subscription() {
        let mut subscriptions = Subscriptions::default();
        let names = [
            (SubscriptionKind::Channel, "a"),
            (SubscriptionKind::Channel, "b"),
            (SubscriptionKind::Pattern, "b"),
            (SubscriptionKind::Shard, "a"),
        ];
        for (kind, name) in names {
            subscriptions.add(kind, name.as_bytes());
        }
        let all: Vec<Subscription> = subscriptions.iter_after(None).collect();
        let expected = names.map(|(kind, name)| (kind, Arc::from(name.as_bytes())));
        assert_eq!(all, expected);
        for (place, last) in all.iter().enumerate() {
            assert!(subscriptions.iter_after(Some(last)).eq(all[place + 1..].iter().cloned()));
        }
        let removed = (SubscriptionKind::Channel, Arc::from(&b"aa"[..]));
        assert!(subscriptions.iter_after(Some(&removed)).eq(all[1..].iter().cloned()));
    }
}
