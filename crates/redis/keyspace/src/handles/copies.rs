//! Limits the memory of a command. The allocator measures it, so small copies need no call.
//!
//! ```text
//!  check_memory   wherever work is counted, as for each element and each copied value
//!  reserve        before one large allocation
//!  with_memory    the same, within a function that has no context
//!  charge_write   all that the command writes, with its later copies on the way to the log
//! ```
//!
//! Each fails at the memory limit of clients, unless the command has already written.
//! `tests/memory` finds the commands that allocate much between two checks.

use aryavarth::EntryRef;
use aryavarth_resp::Args;

use super::changes;
use super::context::Value;
use crate::Context;
use crate::error::{CommandError, CommandResult, NO_MEMORY};
use crate::memory::Metered;

/// Minimum length of a write whose copies count, in bytes.
pub const LONG_WRITE: usize = 1 << 20;
/// Maximum length of a request whose own copies fit into the memory that each command gets for free.
pub(super) const SHORT_REQUEST: usize = 64 << 10;
/// Memory of an element or an argument besides its bytes.
pub const OVERHEAD: usize = 64;
/// Number of copies of a write that count. The others exist for one batch at a time.
pub(crate) const COPIES: usize = 2;

impl<'s> Context<'_, 's> {
    /// Fails if the command has allocated more than is left for clients.
    #[inline]
    pub fn check_memory(&mut self) -> CommandResult {
        self.reserve(0)
    }

    /// As [`check_memory`](Context::check_memory), while the command reads elements that it may write again.
    /// It cannot be refused once it writes, so their later copies count now.
    #[inline]
    pub(super) fn check_elements(&mut self) -> CommandResult {
        let used = self.access.memory.used();
        if used > SHORT_REQUEST && self.spec.may_write() && !self.access.has_written {
            return self.charge_write(used);
        }
        self.check_memory()
    }

    /// Called before the command allocates `bytes` at once.
    #[inline]
    pub fn reserve(&mut self, bytes: usize) -> CommandResult {
        self.admit(|memory| memory.reserve(bytes))
    }

    /// Called before the command writes `bytes` in total. What it has allocated counts towards that.
    pub fn charge_write(&mut self, bytes: usize) -> CommandResult {
        let total = bytes.saturating_mul(self.copies_of_write());
        self.admit(|memory| memory.cover(total) && memory.reserve(0))
    }

    #[inline]
    fn admit(&mut self, take: impl FnOnce(&mut Metered<'s>) -> bool) -> CommandResult {
        let memory = &mut self.access.memory;
        let fits = if self.access.has_written { memory.without_limit(take) } else { take(memory) };
        if fits { Ok(()) } else { Err(NO_MEMORY) }
    }

    /// Lends the memory of the command to `work`.
    #[inline]
    pub(super) fn with_memory<R>(
        &mut self,
        work: impl FnOnce(&mut Self, &mut Metered<'s>) -> R,
    ) -> R {
        let mut memory = self.access.memory.split_off();
        let done = match self.access.has_written {
            true => memory.without_limit(|memory| work(self, memory)),
            false => work(self, &mut memory),
        };
        self.access.memory.absorb(memory);
        done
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
            // The measured buffers may be half empty.
            self.access.memory.allow(2 * own_copies(args));
        }
        if args.bytes() > LONG_WRITE { self.charge_write(args.bytes()) } else { Ok(()) }
    }
}

/// The bytes that a request may add to a batch if it writes only its own arguments.
pub fn own_copies(args: Args<'_>) -> usize {
    4 * (args.bytes() + args.len() * OVERHEAD)
}

/// Copies a value, if the memory of the command allows that.
pub(super) fn copy(entry: EntryRef<'_>, memory: &mut Metered<'_>) -> Result<Value, CommandError> {
    memory.reserve(entry.value.len()).then(|| Value::of(entry)).ok_or(NO_MEMORY)
}
