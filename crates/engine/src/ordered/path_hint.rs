//! Remembers the path that a lookup took from the root to an entry of a leaf.
//!
//! A write descends the tree twice: to look up its keys before it is logged, and to modify their
//! leaves afterwards. The second descent reuses the path of the first, so it does not have to
//! search any node. The tree may have changed in between, so the path is only a hint, and the
//! writer verifies the leaf or entry that it reaches. Debug builds also repeat the search.

/// A path through the tree, stored as one index per level, starting with the leaf.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PathHint([u8; 8]);

impl PathHint {
    /// An empty hint, which matches no child or entry of any node.
    pub const UNKNOWN: PathHint = PathHint([u8::MAX; 8]);

    /// Returns the index of the entry within its leaf, or an out-of-range index if it is unknown.
    #[inline]
    pub(super) fn entry_index(self) -> usize {
        self.0[0].into()
    }

    #[inline]
    pub(super) fn with_entry_index(mut self, index: usize) -> PathHint {
        self.0[0] = index as u8;
        self
    }

    /// Returns the child index to follow at `height` (1 or greater), or an out-of-range index if it
    /// is unknown.
    #[inline]
    pub(super) fn child_index_at(self, height: u8) -> usize {
        self.0.get(usize::from(height)).map_or(usize::MAX, |at| usize::from(*at))
    }

    #[inline]
    pub(super) fn set_child(&mut self, height: u8, child: usize) {
        if let Some(at) = self.0.get_mut(usize::from(height)) {
            *at = child as u8;
        }
    }
}
