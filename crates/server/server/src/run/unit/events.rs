//! Holds the keyspace events of a script or a transaction that belong to no write, such as `keymiss`.
//!
//! A run stays on its thread, so the thread holds them, and single commands pay nothing.

use std::cell::RefCell;

use aryavarth_connections::notify::Notifier;
use aryavarth_settings::KeyEvents;
use aryavarth_topology::Database;

/// Bytes of events above which they are sent before the commit. A script may be endless.
const MAX_HELD: usize = 1 << 20;

thread_local! {
    static HELD: RefCell<Option<Events>> = const { RefCell::new(None) };
}

type Event = (KeyEvents, &'static str, Database, Box<[u8]>);

#[derive(Default)]
pub(crate) struct Events {
    events: Vec<Event>,
    bytes: usize,
}

impl Events {
    pub(super) fn send(&mut self, notifier: &Notifier) {
        for (class, event, database, key) in self.events.drain(..) {
            notifier.notify(class, event, database, &key);
        }
    }
}

/// Runs `work`, and returns its events, if any. Those of a nested call go to the outer one.
#[inline]
pub(super) fn hold<R>(work: impl FnOnce() -> R) -> (R, Option<Events>) {
    let is_nested = HELD.with_borrow(Option::is_some);
    if !is_nested {
        HELD.set(Some(Events::default()));
    }
    let result = work();
    let held = if is_nested { None } else { HELD.take() };
    (result, held.filter(|held| !held.events.is_empty()))
}

/// Publishes an event, unless this thread [holds](hold) it.
pub(crate) fn publish(
    notifier: &Notifier,
    class: KeyEvents,
    event: &'static str,
    database: Database,
    key: &[u8],
) {
    HELD.with_borrow_mut(|held| {
        let Some(held) = held else { return notifier.notify(class, event, database, key) };
        held.events.push((class, event, database, key.into()));
        held.bytes += size_of::<Event>() + key.len();
        if held.bytes > MAX_HELD {
            held.send(notifier);
        }
    });
}
