//! Turns a panic in a command into an error, and takes back what the command has written.

use aryavarth_base::containment::{Panicked, contain};

use super::context::Mode;
use crate::Context;
use crate::error::CommandResult;

impl Context<'_, '_> {
    /// Runs the function of a command.
    ///
    /// # Errors
    /// Those of `handler`, or if it has panicked. The caller must then undo its script or transaction.
    #[inline(always)]
    pub fn contained(&mut self, handler: impl FnOnce(&mut Self) -> CommandResult) -> CommandResult {
        // These change the store and the cluster directly.
        if self.spec.is_about_all_keys {
            return handler(self);
        }
        contain(self.spec.full_name, || handler(self))
            .unwrap_or_else(|Panicked| self.recover(Panicked.into()))
    }

    /// Discards all that a command may have left half done. The error undoes its script or transaction.
    #[cold]
    pub(super) fn recover(&mut self, error: crate::error::CommandError) -> CommandResult {
        if self.mode == Mode::Single {
            self.access.undo_writes();
        }
        // The open batch may be empty now, and then it never completes.
        (self.call.depends, self.call.deferred) = (None, None);
        (self.access.change, self.access.refused_write) = (None, None);
        self.access.is_torn = false;
        Err(if error.undoes_unit() { error } else { error.into_limit() })
    }
}
