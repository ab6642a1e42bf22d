//! Turns a panic in a command into an error, and rolls back the command's writes.

use aryavarth_base::containment::{Panicked, contain_panic};

use super::context::CommandMode;
use crate::Context;
use crate::error::CommandResult;

impl Context<'_, '_> {
    /// Runs a command handler, catching any panic.
    ///
    /// # Errors
    /// Returns the handler's error, or an error if it panicked. After a panic, the caller must roll
    /// back the enclosing script or transaction.
    #[inline(always)]
    pub fn run_catching_panics(
        &mut self,
        handler: impl FnOnce(&mut Self) -> CommandResult,
    ) -> CommandResult {
        // Commands that operate on all keys modify the store and the cluster directly, so their
        // panics cannot be contained.
        if self.spec.is_about_all_keys {
            return handler(self);
        }
        contain_panic(self.spec.full_name, || handler(self))
            .unwrap_or_else(|Panicked| self.discard_failed_command(Panicked.into()))
    }

    /// Discards a failed command's partial work, and returns an error that rolls back the enclosing
    /// script or transaction.
    #[cold]
    pub(in crate::handles) fn discard_failed_command(
        &mut self,
        error: crate::error::CommandError,
    ) -> CommandResult {
        if self.mode == CommandMode::Single {
            self.access.undo_writes();
        }
        // Do not make the reply wait for the open batch. That batch may now be empty, and an empty
        // batch never completes.
        (self.call.depends, self.call.deferred) = (None, None);
        self.access.clear_failed_command();
        Err(if error.rolls_back_request() { error } else { error.into_limit_error() })
    }
}
