//! Tracks the progress of loading Redis files or replacing the dataset, and what clients may do
//! during that time.

mod key_views;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use aryavarth_base::clock;
use aryavarth_connections::session::staging::StagedDataset;
use aryavarth_keyspace::handles::access::KeyView;
use parking_lot::Mutex;

use self::key_views::KeyViews;

/// The serialized form of the marker that tracks a dataset replacement, as a pair of header and
/// catalog.
pub(crate) type EncodedReplacementMarker = (String, Arc<String>);

/// What clients may do with the data during a replacement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClientAccess {
    #[default]
    Full,
    ReadOnly,
    /// Clients read the new dataset through this view while it is being swapped in.
    ReadNew(KeyView),
    /// Clients get a `-LOADING` error.
    None,
}

impl ClientAccess {
    /// Returns whether the databases are in an intermediate state, holding neither the complete old
    /// dataset nor the complete new one.
    fn is_incomplete(self) -> bool {
        matches!(self, ClientAccess::ReadNew(_) | ClientAccess::None)
    }
}

#[derive(Debug, Default)]
pub struct LoadingState {
    is_active: Arc<AtomicBool>,
    refuses_clients: Arc<AtomicBool>,
    pub(crate) views: KeyViews,
    /// When the last load finished, in milliseconds since the Unix epoch.
    pub ended: AtomicU64,
    pub total_bytes: AtomicU64,
    pub loaded_bytes: AtomicU64,
    /// When the latest load began, in seconds since the Unix epoch.
    pub began: AtomicU64,
    /// A callback to run when the load finishes.
    at_end: Mutex<Option<fn()>>,
    access: Mutex<ClientAccess>,
    /// Whether `access` is restricted. Workers read this flag to avoid taking the lock.
    is_replacing: AtomicBool,
    /// Whether the old data has been removed to make room for a snapshot, and that snapshot is not
    /// in place yet.
    is_withheld: AtomicBool,
    /// The dataset replacement that this server is currently loading data for.
    claimed: Mutex<Weak<StagedDataset>>,
    /// The replacement marker persisted in the store of a standalone server.
    pub stored_mark: Mutex<Option<EncodedReplacementMarker>>,
}

impl LoadingState {
    /// Returns whether clients get `-LOADING` for their reads.
    #[inline]
    pub fn is_rejecting_clients(&self) -> bool {
        self.refuses_clients.load(Ordering::Relaxed)
    }

    /// Returns the shared flag that [`is_rejecting_clients`](LoadingState::is_rejecting_clients)
    /// reads.
    pub fn client_rejection_flag(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.refuses_clients)
    }

    /// Returns whether the databases are incomplete, so that they must not be saved or copied.
    #[inline]
    pub fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Relaxed)
    }

    /// Returns whether a dataset replacement is in progress. Any client write made during a
    /// replacement would be overwritten.
    #[inline]
    pub fn is_replacing(&self) -> bool {
        self.is_replacing.load(Ordering::Relaxed)
    }

    /// Sets the clients' access level to the result of `compute_access`. Returns `true` if the new
    /// level indicates that the databases are incomplete and the previous level did not.
    pub fn update_client_access(&self, compute_access: impl FnOnce() -> ClientAccess) -> bool {
        let mut access = self.access.lock();
        let old = *access;
        let new = compute_access();
        let new = if self.is_serving_suspended() { ClientAccess::None } else { new };
        *access = new;
        if old == new {
            return false;
        }
        let begins = new.is_incomplete() && !old.is_incomplete();
        if begins {
            self.activate(0);
        }
        if new == ClientAccess::None {
            self.refuses_clients.store(true, Ordering::Relaxed);
        }
        // Update this flag before switching the key view. Switching the view releases waiting
        // writes, which must not be rejected because of a stale flag.
        self.is_replacing.store(new != ClientAccess::Full, Ordering::Relaxed);
        if old.is_incomplete() && !new.is_incomplete() {
            self.end();
        }
        self.views.set(if let ClientAccess::ReadNew(view) = new {
            view
        } else {
            KeyView::Database
        });
        if old == ClientAccess::None {
            self.refuses_clients.store(false, Ordering::Relaxed);
        }
        begins
    }

    /// Suspends access to the dataset. From the next call to
    /// [`update_client_access`](LoadingState::update_client_access) onwards, clients receive
    /// `-LOADING`, regardless of the access level passed to that call.
    pub fn suspend_serving_dataset(&self) {
        self.is_withheld.store(true, Ordering::Relaxed);
    }

    pub fn resume_serving_dataset(&self) {
        self.is_withheld.store(false, Ordering::Relaxed);
    }

    pub fn is_serving_suspended(&self) -> bool {
        self.is_withheld.load(Ordering::Relaxed)
    }

    /// Reserves the staging databases. Returns `false` if another replacement on this server is
    /// using them.
    pub fn try_reserve_staging(&self, staging: &Arc<StagedDataset>) -> bool {
        let mut claimed = self.claimed.lock();
        let is_free = claimed.upgrade().is_none_or(|other| other.has_ended());
        if is_free {
            *claimed = Arc::downgrade(staging);
            self.reset(0);
        }
        is_free
    }

    /// Returns the replacement that is using the staging databases, if any.
    pub fn active_staged_dataset(&self) -> Option<Arc<StagedDataset>> {
        self.claimed.lock().upgrade().filter(|staging| !staging.has_ended())
    }

    fn reset(&self, total_bytes: u64) {
        self.total_bytes.store(total_bytes, Ordering::Relaxed);
        self.loaded_bytes.store(0, Ordering::Relaxed);
    }

    /// Marks the start of a load, during which clients get `-LOADING`.
    pub fn begin(&self, total_bytes: u64) {
        self.activate(total_bytes);
        self.refuses_clients.store(true, Ordering::Relaxed);
    }

    fn activate(&self, total_bytes: u64) {
        self.reset(total_bytes);
        self.began.store(clock::wall_clock_now().as_secs(), Ordering::Relaxed);
        self.is_active.store(true, Ordering::Relaxed);
    }

    /// Returns the flag that backs [`is_active`](LoadingState::is_active), for use by the change
    /// stream.
    pub fn active_flag(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.is_active)
    }

    /// Adds the size of another file to the total number of bytes to load.
    pub fn add_total_bytes(&self, bytes: u64) {
        self.total_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Marks the load as finished and resumes serving clients.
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

    /// Runs `callback` when the current load finishes, or immediately if no load is in progress.
    pub fn on_finished(&self, callback: fn()) {
        let mut at_end = self.at_end.lock();
        if self.is_active() {
            *at_end = Some(callback);
        } else {
            callback();
        }
    }

    /// Returns the fraction of the data loaded so far, from 0 to 1.
    pub fn loaded_fraction(&self) -> f64 {
        let loaded = self.loaded_bytes.load(Ordering::Relaxed);
        // The total may be unknown, because Redis can send a snapshot without announcing its
        // length.
        let total = self.total_bytes.load(Ordering::Relaxed).max(loaded).max(1);
        loaded as f64 / total as f64
    }

    /// Returns the number of seconds since the load began.
    pub fn elapsed_seconds(&self) -> u64 {
        clock::wall_clock_now().as_secs().saturating_sub(self.began.load(Ordering::Relaxed))
    }
}
