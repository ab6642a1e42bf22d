//! The way that a search has taken from the root to a leaf.
//!
//! A write searches for its keys before it is logged, and changes their leaves afterwards. With the
//! way of the first search, the second one compares no separators. The tree may have changed in
//! between, so a way is only a hint: the writer checks the leaf at which it ends.

/// The number of the child that was taken at each height, one byte each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Way([u8; 8]);

impl Way {
    /// Leads through no inner node.
    pub const UNKNOWN: Way = Way([u8::MAX; 8]);

    /// The child to take at `height`, from 1. If it is unknown, a number that no child has.
    #[inline]
    pub(super) fn child(self, height: u8) -> usize {
        self.0.get(usize::from(height) - 1).map_or(usize::MAX, |at| usize::from(*at))
    }

    #[inline]
    pub(super) fn take(&mut self, height: u8, child: usize) {
        if let Some(at) = self.0.get_mut(usize::from(height) - 1) {
            *at = child as u8;
        }
    }
}
