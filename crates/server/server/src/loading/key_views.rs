//! Tracks where clients find their keys during a replacement of all data, and which jobs still use
//! an earlier view.
//!
//! Each [`KeyView`] is correct until the next step of the replacement changes keys. A request reads
//! the view once, when it is admitted. A request that runs on its worker is repeated if the view
//! has changed by its end. A job on another thread cannot be repeated, so it pins its view, and the
//! next step waits until no earlier view is pinned.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_keyspace::handles::access::KeyView;

/// All views, in the order of their discriminants.
const VIEWS: [KeyView; 3] = [KeyView::Database, KeyView::Staged, KeyView::StagedOrMoved];

/// The current view, and the jobs that use each view.
#[derive(Debug, Default)]
pub(crate) struct KeyViews {
    /// The index of the current view in [`VIEWS`].
    current: AtomicUsize,
    /// When the view last changed, in microseconds on the monotonic clock.
    changed_at: AtomicU64,
    pins: [Arc<AtomicUsize>; VIEWS.len()],
}

/// Keeps a view valid until it is dropped.
pub(crate) struct PinnedView(Arc<AtomicUsize>);

impl KeyViews {
    #[inline]
    pub fn current_view(&self) -> KeyView {
        VIEWS[self.current.load(SeqCst)]
    }

    /// Makes `view` the view of new requests. Calls must not overlap.
    pub(super) fn set(&self, view: KeyView) {
        if self.current_view() != view {
            self.changed_at.store(clock::monotonic().as_micros() as u64, SeqCst);
            self.current.store(view as usize, SeqCst);
        }
    }

    /// Returns how long the current view has been in effect.
    pub fn age(&self) -> Duration {
        clock::monotonic().saturating_sub(Duration::from_micros(self.changed_at.load(SeqCst)))
    }

    /// Pins a view. The caller must check afterwards that it is still current, or must hold the
    /// lock of a write queue.
    pub fn pin(&self, view: KeyView) -> PinnedView {
        let pins = &self.pins[view as usize];
        pins.fetch_add(1, SeqCst);
        PinnedView(Arc::clone(pins))
    }

    /// Returns whether a job still uses a view other than the current one.
    pub fn is_earlier_view_pinned(&self) -> bool {
        let current = self.current_view();
        VIEWS.iter().zip(&self.pins).any(|(view, pins)| *view != current && pins.load(SeqCst) > 0)
    }
}

impl Drop for PinnedView {
    fn drop(&mut self) {
        self.0.fetch_sub(1, SeqCst);
    }
}
