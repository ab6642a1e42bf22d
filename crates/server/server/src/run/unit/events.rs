//! Buffers keyspace events that are not tied to a write, such as `keymiss`, while a script or
//! transaction runs.
//!
//! Each execution of a script or transaction stays on one thread, so the buffer is thread-local and
//! adds no cost to single commands.

use std::cell::RefCell;

use aryavarth_connections::notify::Notifier;
use aryavarth_settings::KeyEvents;
use aryavarth_topology::Database;

/// Maximum total size, in bytes, of the keyspace events that are buffered until the commit. Once
/// this is exceeded, the events are sent early, because a script that never finishes would
/// otherwise grow the buffer without limit.
const MAX_HELD: usize = 1 << 20;

thread_local! {
    static HELD: RefCell<Option<BufferedKeyspaceEvents>> = const { RefCell::new(None) };
}

type Event = (KeyEvents, &'static str, Database, Box<[u8]>);

#[derive(Default)]
pub(crate) struct BufferedKeyspaceEvents {
    events: Vec<Event>,
    bytes: usize,
}

impl BufferedKeyspaceEvents {
    pub(super) fn send(&mut self, notifier: &Notifier) {
        for (class, event, database, key) in self.events.drain(..) {
            notifier.notify(class, event, database, &key);
        }
    }
}

/// Runs `work` and returns the keyspace events that it produced, if any. If calls are nested, the
/// events are returned only by the outermost call.
#[inline]
pub(super) fn capture_events<R>(work: impl FnOnce() -> R) -> (R, Option<BufferedKeyspaceEvents>) {
    let is_nested = HELD.with_borrow(Option::is_some);
    if !is_nested {
        HELD.set(Some(BufferedKeyspaceEvents::default()));
    }
    let result = work();
    let held = if is_nested { None } else { HELD.take() };
    (result, held.filter(|held| !held.events.is_empty()))
}

/// Publishes an event, or buffers it if this thread is [holding](capture_events) events.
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
