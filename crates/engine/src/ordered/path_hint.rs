//! Remembers the path that a lookup took from the root to a leaf.
//!
//! A write descends the tree twice: to look up its keys before it is logged, and to modify their
//! leaves afterwards. The second descent reuses the path of the first, so it does not have to
//! compare separator keys. The tree may have changed in between, so the path is only a hint, and
//! the writer verifies the leaf that it reaches.

/// A root-to-leaf path, stored as one child index per level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PathHint([u8; 8]);

impl PathHint {
    /// An empty hint, which matches no child of any inner node.
    pub const UNKNOWN: PathHint = PathHint([u8::MAX; 8]);

    /// Returns the child index to follow at `height` (1 or greater), or an out-of-range index if it
    /// is unknown.
    #[inline]
    pub(super) fn child_index_at(self, height: u8) -> usize {
        self.0.get(usize::from(height) - 1).map_or(usize::MAX, |at| usize::from(*at))
    }

    #[inline]
    pub(super) fn set_child(&mut self, height: u8, child: usize) {
        if let Some(at) = self.0.get_mut(usize::from(height) - 1) {
            *at = child as u8;
        }
    }
}
