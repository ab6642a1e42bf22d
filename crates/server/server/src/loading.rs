//! The progress of loading the files of a Redis, or of a replacement of all data, and what clients may do meanwhile.

mod key_views;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use aryavarth_base::clock;
use aryavarth_connections::session::staging::Staging;
use aryavarth_keyspace::handles::access::KeyView;
use parking_lot::Mutex;

use self::key_views::KeyViews;

/// The text of the mark of a replacement: its header and its catalog.
pub(crate) type MarkParts = (String, Arc<String>);

/// What clients may do with the data during a replacement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Access {
    #[default]
    Full,
    ReadOnly,
    /// They read the new data through this view, while it takes the place of the old data.
    ReadNew(KeyView),
    /// They get `-LOADING`.
    None,
}

impl Access {
    /// Returns whether the databases hold neither all old data nor all new data.
    fn is_incomplete(self) -> bool {
        matches!(self, Access::ReadNew(_) | Access::None)
    }
}

#[derive(Debug, Default)]
pub struct Loading {
    is_active: Arc<AtomicBool>,
    refuses_clients: Arc<AtomicBool>,
    pub(crate) views: KeyViews,
    /// When the last load ended, in milliseconds since 1970.
    pub ended: AtomicU64,
    pub total_bytes: AtomicU64,
    pub loaded_bytes: AtomicU64,
    /// Seconds since 1970.
    pub began: AtomicU64,
    /// Called at the end.
    at_end: Mutex<Option<fn()>>,
    access: Mutex<Access>,
    /// Whether `access` is restricted, for workers.
    is_replacing: AtomicBool,
    /// Whether the old data was removed to make room for a snapshot that has not replaced it yet.
    is_withheld: AtomicBool,
    /// The replacement whose data this server loads.
    claimed: Mutex<Weak<Staging>>,
    /// The mark of a replacement in the store of a single server.
    pub stored_mark: Mutex<Option<MarkParts>>,
}

impl Loading {
    /// Returns whether clients get `-LOADING` for their reads.
    #[inline]
    pub fn refuses_clients(&self) -> bool {
        self.refuses_clients.load(Ordering::Relaxed)
    }

    /// Returns the flag behind [`refuses_clients`](Loading::refuses_clients).
    pub fn refusal_flag(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.refuses_clients)
    }

    /// Returns whether the databases are incomplete, so that they must not be saved or copied.
    #[inline]
    pub fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Relaxed)
    }

    /// Whether writes of clients would be replaced.
    #[inline]
    pub fn is_replacing(&self) -> bool {
        self.is_replacing.load(Ordering::Relaxed)
    }

    /// Gives clients the access that `current` returns. Returns true if the databases are incomplete from now on.
    pub fn restrict(&self, current: impl FnOnce() -> Access) -> bool {
        let mut access = self.access.lock();
        let old = *access;
        let new = current();
        let new = if self.is_withheld() { Access::None } else { new };
        *access = new;
        if old == new {
            return false;
        }
        let begins = new.is_incomplete() && !old.is_incomplete();
        if begins {
            self.activate(0);
        }
        if new == Access::None {
            self.refuses_clients.store(true, Ordering::Relaxed);
        }
        // The view changes last, so that the writes which have waited for it are treated as usual.
        self.is_replacing.store(new != Access::Full, Ordering::Relaxed);
        if old.is_incomplete() && !new.is_incomplete() {
            self.end();
        }
        self.views.set(if let Access::ReadNew(view) = new { view } else { KeyView::Database });
        if old == Access::None {
            self.refuses_clients.store(false, Ordering::Relaxed);
        }
        begins
    }

    /// Clients get `-LOADING` from the next [`restrict`](Loading::restrict) on, whatever that says.
    pub fn withhold(&self) {
        self.is_withheld.store(true, Ordering::Relaxed);
    }

    pub fn end_withholding(&self) {
        self.is_withheld.store(false, Ordering::Relaxed);
    }

    pub fn is_withheld(&self) -> bool {
        self.is_withheld.load(Ordering::Relaxed)
    }

    /// Reserves the staged databases. Returns false if another replacement on this server has them.
    pub fn claim(&self, staging: &Arc<Staging>) -> bool {
        let mut claimed = self.claimed.lock();
        let is_free = claimed.upgrade().is_none_or(|other| other.has_ended());
        if is_free {
            *claimed = Arc::downgrade(staging);
            self.reset(0);
        }
        is_free
    }

    /// The replacement that has the staged databases.
    pub fn claimed(&self) -> Option<Arc<Staging>> {
        self.claimed.lock().upgrade().filter(|staging| !staging.has_ended())
    }

    fn reset(&self, total_bytes: u64) {
        self.total_bytes.store(total_bytes, Ordering::Relaxed);
        self.loaded_bytes.store(0, Ordering::Relaxed);
    }

    /// Refuses clients from now on.
    pub fn begin(&self, total_bytes: u64) {
        self.activate(total_bytes);
        self.refuses_clients.store(true, Ordering::Relaxed);
    }

    fn activate(&self, total_bytes: u64) {
        self.reset(total_bytes);
        self.began.store(clock::wall().as_secs(), Ordering::Relaxed);
        self.is_active.store(true, Ordering::Relaxed);
    }

    /// The flag behind [`is_active`](Loading::is_active), for the change stream.
    pub fn flag(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.is_active)
    }

    /// Counts the bytes of a further file.
    pub fn add_total(&self, bytes: u64) {
        self.total_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Serves clients from now on.
    pub fn end(&self) {
        let mut at_end = self.at_end.lock();
        if self.is_active() {
            self.ended.store(clock::unix_millis(), Ordering::Relaxed);
        }
        self.is_active.store(false, Ordering::Relaxed);
        self.refuses_clients.store(false, Ordering::Relaxed);
        if let Some(call) = at_end.take() {
            call();
        }
    }

    /// Calls `call` when the load has ended, or at once if there is none.
    pub fn after(&self, call: fn()) {
        let mut at_end = self.at_end.lock();
        if self.is_active() {
            *at_end = Some(call);
        } else {
            call();
        }
    }

    /// The loaded part, from 0 to 1.
    pub fn part(&self) -> f64 {
        let loaded = self.loaded_bytes.load(Ordering::Relaxed);
        // A Redis may send a snapshot without saying its length.
        let total = self.total_bytes.load(Ordering::Relaxed).max(loaded).max(1);
        loaded as f64 / total as f64
    }

    /// Seconds since the load began.
    pub fn seconds(&self) -> u64 {
        clock::wall().as_secs().saturating_sub(self.began.load(Ordering::Relaxed))
    }
}
