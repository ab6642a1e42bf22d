//! Counts what a command copies as memory of clients, until the command ends.
//!
//! ```text
//!  charge         a copy beside the earlier ones: an element, a weight of SORT
//!  with_charge    the same, within a function that has no context
//!  charge_write   all that the command writes, with its copies on the way to the log
//! ```
//!
//! Each fails at the memory limit of clients, unless the command has already written.
//! `tests/memory` finds the commands that lack a call.

use aryavarth::EntryRef;
use aryavarth_resp::Args;

use super::changes;
use super::context::Value;
use crate::Context;
use crate::error::{CommandError, CommandResult, NO_MEMORY};
use crate::memory::Charge;

/// Minimum length of a write whose copies count, in bytes.
pub const LONG_WRITE: usize = 1 << 20;
/// Memory of an element or an argument besides its bytes.
pub const OVERHEAD: usize = 64;
/// Number of copies of a write that count. The others exist for one batch at a time.
const COPIES: usize = 2;

impl<'s> Context<'_, 's> {
    /// Called before the command copies `bytes`.
    #[inline]
    pub fn charge(&mut self, bytes: usize) -> CommandResult {
        if self.access.copies.take(bytes) {
            return Ok(());
        }
        self.access.has_written.then(|| self.access.copies.force(bytes)).ok_or(NO_MEMORY)
    }

    /// Lends the charge of the command to `work`.
    #[inline]
    pub(super) fn with_charge<R>(
        &mut self,
        work: impl FnOnce(&mut Self, &mut Charge<'s>) -> R,
    ) -> R {
        let mut charge = self.access.copies.split_off();
        if self.access.has_written {
            charge.lift_limit();
        }
        let done = work(self, &mut charge);
        self.access.copies.absorb(charge);
        done
    }

    /// Called before the command copies an element of length `bytes`, which it may also write.
    #[inline]
    pub(super) fn charge_element(&mut self, bytes: usize) -> CommandResult {
        let copies = if self.spec.may_write() { self.copies_of_write() } else { 1 };
        self.charge((bytes + OVERHEAD) * copies)
    }

    /// Called before the command writes `bytes` in total. Earlier charges count towards that.
    pub fn charge_write(&mut self, bytes: usize) -> CommandResult {
        self.charge(self.access.copies.lacks(bytes.saturating_mul(self.copies_of_write())))
    }

    fn copies_of_write(&self) -> usize {
        match self.data().config.hot().clients_memory() {
            // Each value that a client could send can also be renamed, or get a deadline.
            Some(_) => 1,
            None => COPIES + usize::from(changes::are_wanted(self)),
        }
    }

    /// Called before a long request writes. An operator who sets `maxmemory-clients` decides how long
    /// requests may be, so their own copies are free then.
    #[cold]
    pub(crate) fn charge_request(&mut self, args: Args<'_>) -> CommandResult {
        if self.data().config.hot().clients_memory().is_some() {
            self.access.copies.allow(own_copies(args));
        }
        self.charge_write(args.bytes())
    }
}

/// The bytes that a request may add to a batch if it writes only its own arguments.
pub fn own_copies(args: Args<'_>) -> usize {
    4 * (args.bytes() + args.len() * OVERHEAD)
}

/// Copies a value, and charges for the copy.
pub(super) fn copy(entry: EntryRef<'_>, charge: &mut Charge<'_>) -> Result<Value, CommandError> {
    charge.take(entry.value.len()).then(|| Value::of(entry)).ok_or(NO_MEMORY)
}
