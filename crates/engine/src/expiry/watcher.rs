//! Reports the deadlines of keys, so that a server knows when no key can expire.

use std::fmt::Debug;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use crate::ids::UnixMillis;

/// Learns of deadlines from writes and from the sweep. It must not call the store.
pub trait DeadlineWatcher: Debug + Send + Sync {
    /// A key has this deadline, or is about to get it.
    fn found(&self, key: &[u8], deadline: UnixMillis);

    /// The sweep has made a whole pass since the previous call, or since this watcher was set.
    fn swept(&self);
}

/// The watcher of a store's deadlines, if it has one.
#[derive(Debug, Default)]
pub struct Watching {
    is_on: AtomicBool,
    state: RwLock<State>,
}

#[derive(Debug, Default)]
struct State {
    watcher: Option<Arc<dyn DeadlineWatcher>>,
    period: Period,
}

/// The time between two calls of [`DeadlineWatcher::swept`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Period(u64);

impl Watching {
    #[cfg(feature = "server")]
    pub fn set(&self, watcher: Arc<dyn DeadlineWatcher>) {
        let mut state = self.state.write().unwrap_or_else(PoisonError::into_inner);
        self.is_on.store(true, Ordering::SeqCst);
        *state = State { watcher: Some(watcher), period: Period(state.period.0 + 1) };
    }

    #[inline]
    pub fn found(&self, key: &[u8], deadline: UnixMillis) {
        if self.is_on.load(Ordering::Relaxed)
            && let Some(watcher) =
                &self.state.read().unwrap_or_else(PoisonError::into_inner).watcher
        {
            watcher.found(key, deadline);
        }
    }

    pub fn period(&self) -> Period {
        self.state.read().unwrap_or_else(PoisonError::into_inner).period
    }

    /// Reports the end of a pass, unless it began in an earlier period.
    pub fn end_pass(&self, began_in: Period) {
        let mut state = self.state.write().unwrap_or_else(PoisonError::into_inner);
        if state.period == began_in {
            state.period.0 += 1;
            state.watcher.iter().for_each(|watcher| watcher.swept());
        }
    }
}
