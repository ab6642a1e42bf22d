//! Commits a batch atomically with batches of other indexes.
//!
//! All participating indexes share a *gate*. Each publishes its new root, but keeps directing
//! readers to the old one while the gate is closed. Opening the gate switches all of them in one
//! step.
//!
//! ```text
//!  writer   hold the old root ─▶ publish the new one ─▶ open the gate ─▶ release the old root
//!                    │                                       │
//!  reader            ├──────────── the old root ─────────────┤── the new root ──▶
//! ```
//!
//! # Invariants
//! * The old root's nodes are freed only after that root has been released, because readers may
//!   reach them until then.

use super::Batch;
use super::view::Root;
use crate::index::VisibilityGate;
use crate::reclaim::pin;

/// The previous root of the tree, which readers keep using until a commit across several indexes
/// becomes visible.
pub struct PreCommitRoot {
    gate: VisibilityGate,
    root: Root,
}

impl PreCommitRoot {
    /// Returns the previous root of the tree while the commit is still hidden from readers, or
    /// `None` once it is visible.
    pub fn root(&self) -> Option<Root> {
        (!self.gate.is_open()).then_some(self.root)
    }
}

/// A committed batch that stays hidden from readers until its `VisibilityGate` is opened. It must
/// not be dropped before then.
pub struct HiddenCommitGuard<'t>(Batch<'t>);

impl<'t> Batch<'t> {
    /// Publishes the changes, but hides them from readers until `gate` opens.
    pub fn commit_with_visibility_gate(mut self, gate: &VisibilityGate) -> HiddenCommitGuard<'t> {
        let held = PreCommitRoot { gate: gate.clone(), root: self.writer.published.0 };
        self.tree.held.replace(Some(held), &pin());
        self.publish();
        HiddenCommitGuard(self)
    }
}

impl Drop for HiddenCommitGuard<'_> {
    fn drop(&mut self) {
        self.0.tree.held.clear(&pin());
        // Skip reclamation if the batch was empty, because its version was never published.
        if self.0.writer.root == self.0.writer.published.0 {
            self.0.free_replaced();
        }
    }
}
