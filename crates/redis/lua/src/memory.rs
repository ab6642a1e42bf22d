//! Enforces an interpreter's memory limit by checking each allocation before it is made.
//!
//! ```text
//!  Lua:  string, table, stack … ─▶ allocate ──┐
//!                                             ├─▶ within the limit?
//!  Rust: reply, JSON, struct … ─▶ buffer size ┘
//! ```
//!
//! Uncollected garbage counts against the limit. Lua 5.1 is unaware of the limit and cannot collect
//! during an allocation, so the script's periodic check starts a collection once half of the
//! remaining memory has been used.
//!
//! The size of the largest allocation also bounds how long one instruction can take, because
//! `a < b`, `a + 1` and `tonumber(a)` read entire strings. Scripts are therefore checked more often
//! while large blocks exist, and the host can forbid very large ones.

#![expect(clippy::multiple_unsafe_ops_per_block, reason = "functions of C, line by line")]

mod free_lists;

use std::alloc;
use std::cell::Cell;
use std::ffi::{CStr, c_int, c_void};
use std::ptr::{self, NonNull};
use std::rc::Rc;

use mlua::ffi::{self, lua_State};

use self::free_lists::{FreeLists, layout};
use crate::redis::ScriptState;

/// Number of Lua instructions between checks of a script's time and memory limits, as long as it
/// has made no large allocations.
pub(crate) const CHECK_INTERVAL: usize = 1000;
/// Minimum number of Lua instructions between checks, used while very large allocations exist.
const SHORTEST_INTERVAL: usize = 8;
/// Size in bytes at which an allocation counts as large.
const LARGE_ALLOCATION: usize = 4 << 10;
/// Allocations up to this many bytes succeed even above the memory limit. `mlua` makes small
/// allocations at points where raising a Lua error would abort the process. The script fails at the
/// next periodic check instead.
const ALWAYS_ALLOCATED: usize = 64;
/// To bound the cost of garbage collection, at least `limit / MIN_GC_GROWTH_DIVISOR` bytes are
/// allocated between two collections.
const MIN_GC_GROWTH_DIVISOR: usize = 64;
/// Maximum total size of the freed blocks kept for reuse, in bytes. It is slightly more than the
/// garbage that short scripts produce between collections.
const MAX_FREE: usize = 1 << 20;
/// The free lists hold at most `limit / FREE_LIST_DIVISOR` bytes, which do not count against the
/// memory limit.
const FREE_LIST_DIVISOR: usize = 16;

pub(crate) const NO_MEMORY: &CStr = c"not enough memory";

/// Specifies which allocations may currently be rejected.
///
/// Rejecting an allocation raises a Lua error, which is not always safe. Outside a protected call
/// it aborts the process, and if it unwinds through `mlua` frames it corrupts their state.
#[derive(Clone, Copy)]
pub(crate) enum AllocationRejectionPolicy {
    /// Any allocation may be rejected. Used while Lua is running a script.
    All,
    /// Any allocation may be rejected, except for resizing Lua's string table, which is recognized
    /// by its power-of-two size.
    ///
    /// This policy is used inside `mlua`. Although `mlua` handles failures of its own allocations,
    /// any call can trigger the garbage collector, which may resize the string table.
    AllButStringTable,
    Nothing,
}

/// Tracks an interpreter's allocations and enforces its memory limit.
pub(crate) struct MemoryTracker {
    used: Cell<usize>,
    limit: usize,
    free: FreeLists,
    /// Memory usage in bytes above which the next periodic check collects garbage.
    collect_above: Cell<usize>,
    /// Total size of all large allocations, in bytes.
    long: Cell<usize>,
    /// Upper bound on the size of the largest allocation, in bytes.
    longest: Cell<usize>,
    /// Maximum size of a single allocation by the running script, in bytes.
    allowed: Cell<usize>,
    /// Whether the script requested an allocation larger than `allowed`.
    has_refused: Cell<bool>,
    /// Whether the last script received an out-of-memory error.
    has_lacked: Cell<bool>,
    /// The Lua thread that is currently running, or null between scripts.
    running: Cell<*mut lua_State>,
    refusable: Cell<AllocationRejectionPolicy>,
    /// The native stack address at the start of the script, for measuring stack usage.
    stack_start: Cell<usize>,
}

impl MemoryTracker {
    pub(crate) fn new(limit: usize) -> MemoryTracker {
        MemoryTracker {
            used: Cell::new(0),
            limit,
            free: FreeLists::new(MAX_FREE.min(limit / FREE_LIST_DIVISOR)),
            collect_above: Cell::new(limit / 2),
            long: Cell::new(0),
            longest: Cell::new(0),
            allowed: Cell::new(usize::MAX),
            has_refused: Cell::new(false),
            has_lacked: Cell::new(false),
            running: Cell::new(ptr::null_mut()),
            refusable: Cell::new(AllocationRejectionPolicy::AllButStringTable),
            stack_start: Cell::new(0),
        }
    }

    /// Runs `work` with the given policy for rejecting allocations. `work` must not let a Lua error
    /// escape.
    pub(crate) fn with_rejection_policy<R>(
        &self,
        refusable: AllocationRejectionPolicy,
        work: impl FnOnce() -> R,
    ) -> R {
        let before = self.refusable.replace(refusable);
        let result = work();
        self.refusable.set(before);
        result
    }

    /// Returns how many bytes of the native stack the script is using.
    pub(crate) fn used_stack_bytes(&self) -> usize {
        self.stack_start.get().abs_diff(stack_address())
    }

    /// Returns the number of bytes that Lua has allocated.
    pub(crate) fn used_bytes(&self) -> usize {
        self.used.get()
    }

    /// Returns the number of bytes that can still be allocated within the limit.
    pub(crate) fn remaining_bytes(&self) -> usize {
        self.limit.saturating_sub(self.used.get())
    }

    /// Returns whether memory usage exceeds the limit, in which case the caller must raise an
    /// error.
    pub(crate) fn is_over_limit(&self) -> bool {
        let is_exceeded = self.used.get() > self.limit;
        if is_exceeded {
            self.record_out_of_memory();
        }
        is_exceeded
    }

    /// Records that the script has received an out-of-memory error.
    pub(crate) fn record_out_of_memory(&self) {
        self.has_lacked.set(true);
    }

    pub(crate) fn was_limit_reached(&self) -> bool {
        self.has_lacked.get()
    }

    /// Returns whether memory usage is so high that accumulating garbage could push it over the
    /// limit before the next garbage collection is due.
    pub(crate) fn is_nearly_full(&self) -> bool {
        self.used.get() > self.limit - self.limit / MIN_GC_GROWTH_DIVISOR
    }

    pub(crate) fn is_gc_due(&self) -> bool {
        self.used.get() > self.collect_above.get()
    }

    /// Runs `collect`, which must perform a full garbage collection, and sets the threshold for the
    /// next one.
    pub(crate) fn run_gc<R>(&self, collect: impl FnOnce() -> R) -> R {
        let result = self.with_rejection_policy(AllocationRejectionPolicy::Nothing, collect);
        let live = self.used.get();
        let half_of_rest = self.limit.saturating_sub(live) / 2;
        self.collect_above.set(live + half_of_rest.max(self.limit / MIN_GC_GROWTH_DIVISOR));
        result
    }

    /// Returns the free blocks to the global allocator, so that they do not keep its heap from
    /// shrinking.
    pub(crate) fn release_free_blocks(&self) {
        self.free.clear();
    }

    /// Returns the maximum size, in bytes, of a Rust buffer whose contents will be copied into a
    /// Lua value.
    pub(crate) fn max_buffer_size(&self) -> usize {
        (self.remaining_bytes() / 2).min(self.allowed.get())
    }

    /// Returns whether `size` exceeds the host's limit for a single allocation, regardless of how
    /// much memory is free.
    pub(crate) fn exceeds_allocation_limit(&self, size: usize) -> bool {
        size > self.allowed.get()
    }

    /// Returns whether an allocation has exceeded the host's limit for a single allocation.
    pub(crate) fn was_allocation_limit_reached(&self) -> bool {
        self.has_refused.get()
    }

    /// Prepares for a script whose individual allocations are limited to `max_allocation_bytes`
    /// bytes.
    pub(crate) fn begin_script(&self, max_allocation_bytes: usize) {
        self.allowed.set(max_allocation_bytes);
        self.has_lacked.set(false);
        self.collect_above.set(self.limit / 2);
        self.stack_start.set(stack_address());
    }

    /// Resets the per-script state after a script finishes.
    pub(crate) fn end_script(&self) {
        self.allowed.set(usize::MAX);
        self.has_refused.set(false);
        self.running.set(ptr::null_mut());
    }

    /// Records `state` as the running Lua thread, and adjusts how often its hook fires.
    ///
    /// # Safety
    /// `state` must be a thread of this interpreter, and must stay alive until another thread runs
    /// or the script finishes.
    pub(crate) unsafe fn set_running_thread(&self, state: *mut lua_State) {
        self.running.set(state);
        // SAFETY: the caller guarantees that `state` is a thread of this interpreter.
        unsafe { self.adjust(state) }
    }

    /// Sets the hook of `state` to fire at the current check interval.
    ///
    /// # Safety
    /// `state` must be a thread of this interpreter.
    unsafe fn adjust(&self, state: *mut lua_State) {
        let interval = self.instructions_per_check() as c_int;
        // SAFETY: the caller guarantees that `state` is valid, and the hook functions neither
        // allocate nor raise errors.
        unsafe {
            if ffi::lua_gethookcount(state) != interval {
                ffi::lua_sethook(state, ffi::lua_gethook(state), ffi::LUA_MASKCOUNT, interval);
            }
        }
    }

    /// Returns the number of Lua instructions to run between checks of the script's limits. The
    /// number is chosen so that the checks are at most a few tens of milliseconds apart.
    pub(crate) fn instructions_per_check(&self) -> usize {
        let longest = self.longest.get().max(1);
        (LARGE_ALLOCATION * CHECK_INTERVAL / longest).clamp(SHORTEST_INTERVAL, CHECK_INTERVAL)
    }

    /// Returns whether a block may be resized from `old` to `new` bytes. `old` is 0 for a new
    /// allocation.
    fn admits(&self, old: usize, new: usize) -> bool {
        if new <= old || new <= ALWAYS_ALLOCATED {
            return true;
        }
        let is_needed = match self.refusable.get() {
            AllocationRejectionPolicy::All => false,
            AllocationRejectionPolicy::AllButStringTable => old == 0 && new.is_power_of_two(),
            AllocationRejectionPolicy::Nothing => true,
        };
        if self.exceeds_allocation_limit(new) {
            self.has_refused.set(true);
            return is_needed;
        }
        is_needed || self.used.get().saturating_sub(old) + new <= self.limit
    }

    /// Updates the counters after a block has been resized from `old` to `new` bytes.
    fn count(&self, old: usize, new: usize) {
        self.used.set((self.used.get() + new).saturating_sub(old));
        if old < LARGE_ALLOCATION && new < LARGE_ALLOCATION {
            return;
        }
        let size_if_long = |size| if size < LARGE_ALLOCATION { 0 } else { size };
        let long = (self.long.get() + size_if_long(new)).saturating_sub(size_if_long(old));
        self.long.set(long);
        self.longest.set(self.longest.get().max(size_if_long(new)).min(long));
        let running = self.running.get();
        if !running.is_null() {
            // SAFETY: `set_running_thread` requires the running Lua thread to stay alive.
            unsafe { self.adjust(running) }
        }
    }
}

fn stack_address() -> usize {
    let local = 0_u8;
    ptr::from_ref(std::hint::black_box(&local)).addr()
}

/// Installs the limiting allocator in an interpreter that already uses `used` bytes, and returns
/// the previous allocator.
///
/// # Safety
/// `state` must be valid, and its existing blocks must come from the global allocator with the
/// alignment that `mlua` uses. `shared` must stay alive for as long as this allocator is installed.
pub(crate) unsafe fn install_allocator(
    state: *mut lua_State,
    shared: &Rc<ScriptState>,
    used: usize,
) -> OriginalAllocator {
    shared.memory.used.set(used);
    let mut data = ptr::null_mut();
    // SAFETY: the caller guarantees that `state` is valid.
    let function = unsafe { ffi::lua_getallocf(state, &mut data) };
    // SAFETY: the caller guarantees that `shared` outlives the allocator, and `ScriptState` is
    // never borrowed mutably.
    unsafe { ffi::lua_setallocf(state, allocate, Rc::as_ptr(shared).cast_mut().cast()) };
    OriginalAllocator { state, function, data }
}

/// Returns the shared state of an interpreter that uses the allocator set by [`install_allocator`].
///
/// # Safety
/// `state` must be a thread of such an interpreter.
pub(crate) unsafe fn script_state<'s>(state: *mut lua_State) -> &'s ScriptState {
    let mut data = ptr::null_mut();
    // SAFETY: the caller guarantees that `state` is valid.
    unsafe { ffi::lua_getallocf(state, &mut data) };
    // SAFETY: `install_allocator` set the allocator's user data to a live `ScriptState`, which is
    // never borrowed mutably.
    unsafe { &*data.cast::<ScriptState>() }
}

/// The allocator that an interpreter used before [`install_allocator`] replaced it.
pub(crate) struct OriginalAllocator {
    state: *mut lua_State,
    function: ffi::lua_Alloc,
    data: *mut c_void,
}

impl OriginalAllocator {
    /// Reinstalls the original allocator.
    ///
    /// # Safety
    /// The interpreter must still be alive.
    pub(crate) unsafe fn restore(&self) {
        // SAFETY: the caller guarantees that the interpreter is alive. Both allocators use the
        // global allocator, so each can free the other's blocks.
        unsafe { ffi::lua_setallocf(self.state, self.function, self.data) }
    }
}

/// Allocates, resizes and frees memory for Lua, which raises an error if this returns null. Unlike
/// the `mlua` allocator, it does not abort the process when the system is out of memory.
unsafe extern "C" fn allocate(
    shared: *mut c_void,
    block: *mut c_void,
    old: usize,
    new: usize,
) -> *mut c_void {
    // SAFETY: `install_allocator` registered this pointer to a live `ScriptState`, which is never
    // borrowed mutably.
    let memory = unsafe { &(*shared.cast::<ScriptState>()).memory };
    let block = NonNull::new(block.cast::<u8>());
    let old = if block.is_some() { old } else { 0 };
    if new == 0 {
        if let Some(block) = block {
            // SAFETY: Lua passes a block that came from the global allocator, together with its
            // size.
            unsafe { memory.free.free(block, old) };
            memory.count(old, 0);
        }
        return ptr::null_mut();
    }
    let (Some(old_layout), Some(new_layout)) = (layout(old), layout(new)) else {
        return ptr::null_mut();
    };
    if !memory.admits(old, new) {
        memory.record_out_of_memory();
        return ptr::null_mut();
    }
    let resized = match (block, memory.free.take_block(new)) {
        (None, Some(kept)) => kept.as_ptr(),
        // SAFETY: the size is not zero.
        (None, None) => unsafe { alloc::alloc(new_layout) },
        // SAFETY: `block` and `kept` are distinct blocks from the global allocator, of `old` and
        // `new` bytes respectively.
        (Some(block), Some(kept)) => unsafe {
            kept.copy_from_nonoverlapping(block, old.min(new));
            memory.free.free(block, old);
            kept.as_ptr()
        },
        // SAFETY: `block` came from the global allocator with `old_layout`, and `new` is not zero.
        (Some(block), None) => unsafe { alloc::realloc(block.as_ptr(), old_layout, new) },
    };
    if !resized.is_null() {
        memory.count(old, new);
    }
    resized.cast()
}
