//! Tracks where keys are looked up while the whole dataset is being replaced.
//!
//! Each step of a replacement moves keys, so a [`KeyView`] is only valid until the next step. A
//! request reads the current view once, when it is admitted. If the request runs on a worker and
//! the view changes before it finishes, it is retried. A background job cannot be retried, so it
//! pins its view instead, and the replacement's next step waits until no older view is pinned.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_keyspace::handles::access::KeyView;

/// All views, in the order of their discriminants.
const VIEWS: [KeyView; 3] = [KeyView::Database, KeyView::Staged, KeyView::StagedOrMoved];

/// The view through which new requests look up keys during a dataset replacement, and the number of
/// jobs that still use each view.
#[derive(Debug, Default)]
pub(crate) struct KeyViews {
    /// The index of the current view in [`VIEWS`].
    current: AtomicUsize,
    /// When the view last changed, in microseconds on the monotonic clock.
    changed_at: AtomicU64,
    pins: [Arc<AtomicUsize>; VIEWS.len()],
}

/// A guard that keeps a `KeyView` valid for as long as the guard exists.
pub(crate) struct PinnedView(Arc<AtomicUsize>);

impl KeyViews {
    #[inline]
    pub fn current_view(&self) -> KeyView {
        VIEWS[self.current.load(SeqCst)]
    }

    /// Sets the key view that new requests will use. This method must not be called concurrently.
    pub(super) fn set(&self, view: KeyView) {
        if self.current_view() != view {
            self.changed_at.store(clock::monotonic_now().as_micros() as u64, SeqCst);
            self.current.store(view as usize, SeqCst);
        }
    }

    /// Returns how long the current view has been in effect.
    pub fn current_view_age(&self) -> Duration {
        clock::monotonic_now().saturating_sub(Duration::from_micros(self.changed_at.load(SeqCst)))
    }

    /// Keeps `view` valid until the returned guard is dropped. The caller must either hold a write
    /// queue's lock, or check afterwards that `view` is still the current view.
    pub fn pin(&self, view: KeyView) -> PinnedView {
        let pins = &self.pins[view as usize];
        pins.fetch_add(1, SeqCst);
        PinnedView(Arc::clone(pins))
    }

    /// Returns whether a job still uses a view other than the current one.
    pub fn is_older_view_pinned(&self) -> bool {
        let current = self.current_view();
        VIEWS.iter().zip(&self.pins).any(|(view, pins)| *view != current && pins.load(SeqCst) > 0)
    }
}

impl Drop for PinnedView {
    fn drop(&mut self) {
        self.0.fetch_sub(1, SeqCst);
    }
}
