//! Notifies a server of key deadlines, so that it can determine the periods in which no key will
//! expire.

use std::fmt::Debug;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use crate::ids::UnixMillis;

/// An observer that is told a key's deadline when a write sets it or the expiry sweep encounters
/// it. Implementations must not call back into the store.
pub trait DeadlineWatcher: Debug + Send + Sync {
    /// Called when `key` has, or is about to be given, this deadline.
    fn found(&self, key: &[u8], deadline: UnixMillis);

    /// Called when the sweep has completed a full pass since the previous call, or since this
    /// watcher was installed.
    fn swept(&self);
}

/// Forwards deadlines to the store's `DeadlineWatcher`, if one is installed.
#[derive(Debug, Default)]
pub struct DeadlineNotifier {
    is_on: AtomicBool,
    state: RwLock<State>,
}

#[derive(Debug, Default)]
struct State {
    watcher: Option<Arc<dyn DeadlineWatcher>>,
    period: SweepPeriod,
}

/// Identifies the interval between two calls to [`DeadlineWatcher::swept`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SweepPeriod(u64);

impl DeadlineNotifier {
    #[cfg(feature = "server")]
    pub fn set(&self, watcher: Arc<dyn DeadlineWatcher>) {
        let mut state = self.state.write().unwrap_or_else(PoisonError::into_inner);
        self.is_on.store(true, Ordering::SeqCst);
        *state = State { watcher: Some(watcher), period: SweepPeriod(state.period.0 + 1) };
    }

    #[inline]
    pub fn report_deadline(&self, key: &[u8], deadline: UnixMillis) {
        if self.is_on.load(Ordering::Relaxed)
            && let Some(watcher) =
                &self.state.read().unwrap_or_else(PoisonError::into_inner).watcher
        {
            watcher.found(key, deadline);
        }
    }

    pub fn period(&self) -> SweepPeriod {
        self.state.read().unwrap_or_else(PoisonError::into_inner).period
    }

    /// Notifies the watcher that the expiry sweep has finished a full pass. Does nothing if the
    /// pass began before the previous notification, or before the watcher was installed.
    pub fn notify_sweep_finished(&self, start_period: SweepPeriod) {
        let mut state = self.state.write().unwrap_or_else(PoisonError::into_inner);
        if state.period == start_period {
            state.period.0 += 1;
            state.watcher.iter().for_each(|watcher| watcher.swept());
        }
    }
}
