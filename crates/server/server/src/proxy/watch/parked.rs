//! The watches that this node keeps for clients of other nodes.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_connections::session::Session;
use aryavarth_connections::session::watched_keys::WatchedKeys;
use aryavarth_keyspace::memory::OwnedMemoryCharge;
use aryavarth_keyspace::random::random;
use aryavarth_write_path::WatchFlag;
use parking_lot::Mutex;

use crate::server::Server;

/// How long `WATCH` state is kept for a client of another node. The limit ensures that the state is
/// eventually freed if that node fails.
const LIFETIME: Duration = Duration::from_secs(600);
/// Maximum number of watches that expire in one step.
const EXPIRED_AT_ONCE: usize = 256;

#[derive(Default)]
pub(crate) struct SavedWatches {
    last_number: Mutex<Option<u64>>,
    /// The watches kept for clients of other nodes, keyed by ID. IDs increase, so the oldest watch
    /// comes first.
    watches: Mutex<BTreeMap<u64, SavedWatch>>,
}

/// A watch kept for a client of another node. Its keys remain watched until it is dropped or
/// resumed.
pub(crate) struct SavedWatch {
    server: Weak<Server>,
    since: Duration,
    watch: Option<((WatchedKeys, WatchFlag), OwnedMemoryCharge)>,
}

impl SavedWatches {
    /// Allocates an ID for a new watch. The sequence starts at a random value, so that IDs issued
    /// by other processes do not match.
    pub fn next_watch_id(&self) -> u64 {
        let mut last = self.last_number.lock();
        let number = last.unwrap_or_else(|| random() >> 1) + 1;
        *last.insert(number)
    }

    /// Saves the watched keys of a session that has just run a forwarded `WATCH`, so that they
    /// outlive the session.
    pub fn save_session_watch(server: &Arc<Server>, session: &mut Session) {
        let Some(number) = session.watched_keys().saved_watch_id() else { return };
        let memory =
            server.data.client_memory().charge_owned(session.watched_keys().memory_usage());
        let parked = SavedWatch {
            server: Arc::downgrade(server),
            since: clock::monotonic_now(),
            watch: Some((session.take_watched_keys(), memory)),
        };
        server.parked_watches.watches.lock().insert(number, parked);
    }

    pub fn take(&self, watch_id: u64) -> Option<SavedWatch> {
        self.watches.lock().remove(&watch_id)
    }

    pub fn remove_expired(&self, now: Duration) {
        let mut watches = self.watches.lock();
        for _ in 0..EXPIRED_AT_ONCE {
            match watches.first_entry() {
                Some(oldest) if oldest.get().since + LIFETIME <= now => drop(oldest.remove()),
                _ => break,
            }
        }
    }
}

impl SavedWatch {
    /// Transfers the saved `WATCH` state to a new session.
    pub fn resume(mut self, session: &mut Session) {
        if let Some((watch, _)) = self.watch.take() {
            session.resume_watch(watch);
        }
    }
}

impl Drop for SavedWatch {
    fn drop(&mut self) {
        let Some((watch, memory)) = self.watch.take() else { return };
        let Some(server) = self.server.upgrade() else { return };
        // Unwatch on the background thread, because this thread may be holding a write queue lock.
        server.jobs.run_in_background(Box::new(move |server| {
            server.unwatch(watch);
            drop(memory);
        }));
    }
}
