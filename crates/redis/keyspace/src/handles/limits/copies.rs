//! Limits the memory that a command uses. The allocator measures it, so small copies need no
//! explicit accounting.
//!
//! ```text
//!  check_memory_budget   called as work is done, such as after reading an element
//!  reserve_memory        called before a single large allocation
//!  with_memory_meter     lets a function without access to the context check its memory
//!  charge_write          charges for a write, including the copies made while logging it
//! ```
//!
//! Each of these checks fails when the client memory budget is exhausted, unless the command has
//! already written something. `tests/memory` detects commands that allocate too much between two
//! checks.

use aryavarth::EntryRef;
use aryavarth_resp::Args;

use crate::Context;
use crate::error::{CommandError, CommandResult, NO_MEMORY};
use crate::handles::changes;
use crate::handles::context::Value;
use crate::memory::MemoryMeter;

/// Size in bytes above which the copies of a write are charged to the client memory budget.
pub const LARGE_WRITE_BYTES: usize = 1 << 20;
/// Maximum length in bytes of a request that counts as small. Copying such a request stays within
/// the memory that every command may use without being charged.
pub(in crate::handles) const MAX_SMALL_REQUEST_BYTES: usize = 64 << 10;
/// Memory overhead of an element or argument in addition to its contents, in bytes.
pub const ITEM_MEMORY_OVERHEAD: usize = 64;
/// Number of in-memory copies of a write that are charged to the memory budget. Any further copies
/// are not charged, because they exist for only one batch at a time.
pub(crate) const CHARGED_COPIES_PER_WRITE: usize = 2;

impl<'s> Context<'_, 's> {
    /// Fails if the command has allocated more than the remaining client memory budget.
    #[inline]
    pub fn check_memory_budget(&mut self) -> CommandResult {
        self.reserve_memory(0)
    }

    /// Like [`check_memory_budget`](Context::check_memory_budget), but for loaded elements that the command may
    /// write back. The memory for the copies that this write would make is charged in advance,
    /// because a command cannot be rejected once it has started writing.
    #[inline]
    pub(in crate::handles) fn check_element_memory(&mut self) -> CommandResult {
        let used = self.access.memory_meter().used_bytes();
        if used > MAX_SMALL_REQUEST_BYTES && self.spec.may_write() && !self.access.has_written() {
            return self.charge_write(used);
        }
        self.check_memory_budget()
    }

    /// Checks the client memory budget before the command makes a single allocation of `bytes`.
    #[inline]
    pub fn reserve_memory(&mut self, bytes: usize) -> CommandResult {
        self.admit(|memory| memory.reserve(bytes))
    }

    /// Charges the command for the memory needed to write `bytes` bytes in total. Memory that the
    /// command has already allocated counts towards that amount.
    pub fn charge_write(&mut self, bytes: usize) -> CommandResult {
        let total = bytes.saturating_mul(self.copies_of_write());
        self.admit(|memory| memory.reserve_total(total) && memory.reserve(0))
    }

    #[inline]
    fn admit(&mut self, take: impl FnOnce(&mut MemoryMeter<'s>) -> bool) -> CommandResult {
        let has_written = self.access.has_written();
        let memory = self.access.memory_meter();
        let fits = if has_written { memory.without_limit(take) } else { take(memory) };
        if fits { Ok(()) } else { Err(NO_MEMORY) }
    }

    /// Runs `work` with the command's memory meter, borrowed separately from the context.
    #[inline]
    pub(in crate::handles) fn with_memory_meter<R>(
        &mut self,
        work: impl FnOnce(&mut Self, &mut MemoryMeter<'s>) -> R,
    ) -> R {
        let mut memory = self.access.memory_meter().split_off();
        let done = match self.access.has_written() {
            true => memory.without_limit(|memory| work(self, memory)),
            false => work(self, &mut memory),
        };
        self.access.memory_meter().merge(memory);
        done
    }

    fn copies_of_write(&self) -> usize {
        match self.data().config.hot_settings().max_client_memory() {
            // If `maxmemory-clients` is set, charge for only one copy. Any value that is small
            // enough for a client to send can then also be renamed or given a deadline.
            Some(_) => 1,
            None => {
                CHARGED_COPIES_PER_WRITE + usize::from(changes::is_change_capture_enabled(self))
            }
        }
    }

    /// Charges memory for a long write request before it runs. If the operator has set
    /// `maxmemory-clients`, that setting already bounds the request, so copies of the request's
    /// arguments are not charged.
    #[cold]
    pub(crate) fn charge_request(&mut self, args: Args<'_>) -> CommandResult {
        if self.data().config.hot_settings().max_client_memory().is_some() {
            // Allow twice the size of the copies, because memory is measured by allocated capacity,
            // and a buffer may be only half full.
            self.access.memory_meter().raise_allowance(2 * argument_copy_bytes(args));
        }
        if args.total_bytes() > LARGE_WRITE_BYTES {
            self.charge_write(args.total_bytes())
        } else {
            Ok(())
        }
    }
}

/// Returns how many bytes a request may add to a batch if it writes only its own arguments.
pub fn argument_copy_bytes(args: Args<'_>) -> usize {
    4 * (args.total_bytes() + args.len() * ITEM_MEMORY_OVERHEAD)
}

/// Copies a value, or fails if that would exceed the command's memory budget.
pub(in crate::handles) fn copy_within_budget(
    entry: EntryRef<'_>,
    memory: &mut MemoryMeter<'_>,
) -> Result<Value, CommandError> {
    memory.reserve(entry.value.len()).then(|| Value::from_entry(entry)).ok_or(NO_MEMORY)
}
