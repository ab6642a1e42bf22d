//! What a connection is sent without a request.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use aryavarth_types::glob;

/// Memory of a subscription in addition to its name: its entries here and in the registry.
const OVERHEAD: usize = 512;

/// What a client can subscribe to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The channels of `SUBSCRIBE`.
    Channel,
    /// The patterns of `PSUBSCRIBE`.
    Pattern,
    /// The channels of `SSUBSCRIBE`, which belong to a shard.
    Shard,
}

impl Kind {
    pub const COUNT: usize = 3;
    pub const ALL: [Kind; Kind::COUNT] = [Kind::Channel, Kind::Pattern, Kind::Shard];

    /// Bytes of memory that a subscription takes.
    pub fn memory(self, name: &[u8]) -> usize {
        name.len() + OVERHEAD + if self == Kind::Pattern { glob::memory(name) } else { 0 }
    }

    pub const fn index(self) -> usize {
        self as usize
    }
}

/// The state of a connection that receives messages. Others have none.
#[derive(Debug, Default)]
pub struct Receiver {
    pub(crate) subscriptions: Subscriptions,
    /// Set while the client tracks keys.
    pub(crate) tracking: Option<TrackingMode>,
    /// Memory of the prefixes of keys that it tracks.
    pub(crate) prefixes: usize,
    /// Whether the client sees the commands of all clients.
    pub(crate) is_monitor: bool,
}

impl Receiver {
    /// Whether the client may do nothing but listen.
    #[inline]
    pub fn is_listener(&self) -> bool {
        self.is_monitor || !self.subscriptions.is_empty()
    }

    /// Whether it receives nothing any more.
    pub fn is_idle(&self) -> bool {
        self.subscriptions.is_empty() && self.tracking.is_none() && !self.is_monitor
    }

    /// Bytes of memory that it takes.
    pub fn memory(&self) -> usize {
        self.subscriptions.memory + self.prefixes
    }

    /// For a session that reads in place of a client that tracks keys.
    pub(crate) fn only_tracking(mode: TrackingMode) -> Box<Receiver> {
        Box::new(Receiver { tracking: Some(mode), ..Receiver::default() })
    }
}

/// A channel or pattern with its kind.
pub type Subscription = (Kind, Arc<[u8]>);

/// The channels and patterns of a connection.
#[derive(Debug, Default)]
pub struct Subscriptions {
    names: [BTreeSet<Arc<[u8]>>; Kind::COUNT],
    memory: usize,
}

impl Subscriptions {
    /// Adds a name. Returns `None` if it was among them.
    pub fn add(&mut self, kind: Kind, name: &[u8]) -> Option<Arc<[u8]>> {
        if self.contains(kind, name) {
            return None;
        }
        let name: Arc<[u8]> = name.into();
        self.memory += kind.memory(&name);
        self.names[kind.index()].insert(Arc::clone(&name));
        Some(name)
    }

    /// Removes a name. Returns whether it was among them.
    pub fn remove(&mut self, kind: Kind, name: &[u8]) -> bool {
        let removed = self.names[kind.index()].remove(name);
        if removed {
            self.memory -= kind.memory(name);
        }
        removed
    }

    pub fn contains(&self, kind: Kind, name: &[u8]) -> bool {
        self.names[kind.index()].contains(name)
    }

    /// The names of one kind, in order.
    pub fn names(&self, kind: Kind) -> impl Iterator<Item = &Arc<[u8]>> {
        self.names[kind.index()].iter()
    }

    /// All subscriptions that follow `last`, or all if it is `None`. One that was removed meanwhile
    /// still has its place.
    pub fn after<'s>(
        &'s self,
        last: Option<&'s Subscription>,
    ) -> impl Iterator<Item = Subscription> + 's {
        let first = last.map_or(0, |(kind, _)| kind.index());
        Kind::ALL.into_iter().skip(first).flat_map(move |kind| {
            let last = last.filter(|(of, _)| *of == kind).map(|(_, name)| name);
            let from = last.map_or(Bound::Unbounded, Bound::Excluded);
            let names = self.names[kind.index()].range::<Arc<[u8]>, _>((from, Bound::Unbounded));
            names.map(move |name| (kind, Arc::clone(name)))
        })
    }

    pub fn len(&self, kind: Kind) -> usize {
        self.names[kind.index()].len()
    }

    /// The number in confirmations: channels and patterns together, or shard channels.
    pub fn reported(&self, kind: Kind) -> usize {
        match kind {
            Kind::Channel | Kind::Pattern => self.len(Kind::Channel) + self.len(Kind::Pattern),
            Kind::Shard => self.len(Kind::Shard),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.names.iter().all(BTreeSet::is_empty)
    }
}

/// Which reads a client caches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Caching {
    #[default]
    All,
    /// Those after `CLIENT CACHING yes`.
    OptIn,
    /// All but those after `CLIENT CACHING no`.
    OptOut,
}

/// How a connection tracks keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrackingMode {
    pub caching: Caching,
    /// `CLIENT CACHING` was sent before the next command.
    pub is_exception: bool,
    pub is_broadcast: bool,
    /// The client gets no invalidations for its own writes.
    pub skips_own: bool,
}

impl TrackingMode {
    /// Whether the keys of the next read are remembered.
    pub fn remembers(&self) -> bool {
        !self.is_broadcast
            && match self.caching {
                Caching::All => true,
                Caching::OptIn => self.is_exception,
                Caching::OptOut => !self.is_exception,
            }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_has_names_of_its_own() {
        let mut subscriptions = Subscriptions::default();
        for kind in Kind::ALL {
            assert!(subscriptions.add(kind, b"a").is_some());
            assert!(subscriptions.add(kind, b"a").is_none());
        }
        assert_eq!(Kind::ALL.map(|kind| subscriptions.reported(kind)), [2, 2, 1]);
        assert_eq!(subscriptions.memory, 3 * (1 + OVERHEAD) + glob::memory(b"a"));
        for kind in Kind::ALL {
            assert!(subscriptions.remove(kind, b"a"));
            assert!(!subscriptions.remove(kind, b"a"));
        }
        assert!(subscriptions.is_empty());
        assert_eq!(subscriptions.memory, 0);
    }
    #[test]
    fn a_search_continues_after_any_subscription() {
        let mut subscriptions = Subscriptions::default();
        let names =
            [(Kind::Channel, "a"), (Kind::Channel, "b"), (Kind::Pattern, "b"), (Kind::Shard, "a")];
        for (kind, name) in names {
            subscriptions.add(kind, name.as_bytes());
        }
        let all: Vec<Subscription> = subscriptions.after(None).collect();
        let expected = names.map(|(kind, name)| (kind, Arc::from(name.as_bytes())));
        assert_eq!(all, expected);
        for (place, last) in all.iter().enumerate() {
            assert!(subscriptions.after(Some(last)).eq(all[place + 1..].iter().cloned()));
        }
        let removed = (Kind::Channel, Arc::from(&b"aa"[..]));
        assert!(subscriptions.after(Some(&removed)).eq(all[1..].iter().cloned()));
    }
}
