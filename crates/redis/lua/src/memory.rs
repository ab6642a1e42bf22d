//! The memory of an interpreter, which is counted before it is allocated.
//!
//! ```text
//!  Lua:  string, table, stack … ─▶ allocate ─┐
//!                                            ├─▶ within the limit?
//!  Rust: reply, JSON, struct … ──▶ room ─────┘
//! ```
//!
//! Garbage counts, too. Lua 5.1 does not know the limit, and cannot collect within an allocation.
//! So the regular checks of a script collect when half of the remaining memory was taken.
//!
//! The longest block also bounds the time of an instruction: `a < b`, `a + 1` and `tonumber(a)` read
//! whole strings. So scripts are checked after fewer instructions while there are long blocks, and
//! the host can forbid very long ones.

#![expect(clippy::multiple_unsafe_ops_per_block, reason = "functions of C, line by line")]

mod free_lists;

use std::alloc;
use std::cell::Cell;
use std::ffi::{CStr, c_int, c_void};
use std::ptr::{self, NonNull};
use std::rc::Rc;

use mlua::ffi::{self, lua_State};

use self::free_lists::{FreeLists, layout};
use crate::redis::Shared;

/// Number of instructions between two checks while all blocks are short.
pub(crate) const CHECK_INTERVAL: usize = 1000;
/// The same while there are very long blocks.
const SHORTEST_INTERVAL: usize = 8;
/// Bytes from which on a block counts as long.
const LONG: usize = 4 << 10;
/// Blocks up to this size are allocated beyond the limit: `mlua` needs some where an error of Lua
/// would end the process. The next check ends the script.
const ALWAYS_ALLOCATED: usize = 64;
/// At least this part of the limit is allocated between two collections, which bounds their cost.
const SMALLEST_PART: usize = 64;
/// Bytes of free blocks that are kept: a little more than short scripts leave between two collections.
const MAX_FREE: usize = 1 << 20;
/// The same as a part of the limit, which does not count them.
const FREE_PART: usize = 16;

pub(crate) const NO_MEMORY: &CStr = c"not enough memory";

/// Which blocks may be refused. Lua raises an error then. That ends the process outside of a
/// protected call, and corrupts the state of `mlua` if it jumps over its frames.
#[derive(Clone, Copy)]
pub(crate) enum Refusable {
    /// While Lua runs a script.
    All,
    /// While `mlua` runs. It protects its own allocations, but any call can run the garbage
    /// collector. The collector reallocates the string table, whose size is a power of two.
    AllButStringTable,
    Nothing,
}

/// Counts the blocks of an interpreter.
pub(crate) struct Memory {
    used: Cell<usize>,
    limit: usize,
    free: FreeLists,
    /// Bytes in use above which the next check collects garbage.
    collect_above: Cell<usize>,
    /// Bytes in long blocks.
    long: Cell<usize>,
    /// At least the size of the longest block.
    longest: Cell<usize>,
    /// Maximum size of a block of the running script.
    allowed: Cell<usize>,
    /// Whether a block was refused because of that.
    has_refused: Cell<bool>,
    /// Whether the last script has got an error because of the limit.
    has_lacked: Cell<bool>,
    /// The thread of Lua that runs; null without a script.
    running: Cell<*mut lua_State>,
    refusable: Cell<Refusable>,
    /// The address of the thread's stack when the script began.
    stack_start: Cell<usize>,
}

impl Memory {
    pub(crate) fn new(limit: usize) -> Memory {
        Memory {
            used: Cell::new(0),
            limit,
            free: FreeLists::new(MAX_FREE.min(limit / FREE_PART)),
            collect_above: Cell::new(limit / 2),
            long: Cell::new(0),
            longest: Cell::new(0),
            allowed: Cell::new(usize::MAX),
            has_refused: Cell::new(false),
            has_lacked: Cell::new(false),
            running: Cell::new(ptr::null_mut()),
            refusable: Cell::new(Refusable::AllButStringTable),
            stack_start: Cell::new(0),
        }
    }

    /// Runs `work`. No Lua error may escape from it.
    pub(crate) fn refusing<R>(&self, refusable: Refusable, work: impl FnOnce() -> R) -> R {
        let before = self.refusable.replace(refusable);
        let result = work();
        self.refusable.set(before);
        result
    }

    /// Bytes of the thread's stack that the script uses.
    pub(crate) fn stack_used(&self) -> usize {
        self.stack_start.get().abs_diff(stack_address())
    }

    /// Bytes that Lua uses.
    pub(crate) fn used(&self) -> usize {
        self.used.get()
    }

    /// Whether Lua uses more than the limit. The caller must raise an error then.
    pub(crate) fn is_exceeded(&self) -> bool {
        let is_exceeded = self.used.get() > self.limit;
        if is_exceeded {
            self.note_lack();
        }
        is_exceeded
    }

    /// Called when the script gets an error because of the limit.
    pub(crate) fn note_lack(&self) {
        self.has_lacked.set(true);
    }

    pub(crate) fn has_lacked(&self) -> bool {
        self.has_lacked.get()
    }

    /// Whether garbage may exceed the limit before a collection is due.
    pub(crate) fn is_nearly_full(&self) -> bool {
        self.used.get() > self.limit - self.limit / SMALLEST_PART
    }

    pub(crate) fn is_collection_due(&self) -> bool {
        self.used.get() > self.collect_above.get()
    }

    /// Runs `collect`, which frees all garbage, and plans the next collection.
    pub(crate) fn collecting<R>(&self, collect: impl FnOnce() -> R) -> R {
        let result = self.refusing(Refusable::Nothing, collect);
        let live = self.used.get();
        let half_of_rest = self.limit.saturating_sub(live) / 2;
        self.collect_above.set(live + half_of_rest.max(self.limit / SMALLEST_PART));
        result
    }

    /// Returns the free blocks to the global allocator, so that they do not keep its heap from shrinking.
    pub(crate) fn release_free_blocks(&self) {
        self.free.clear();
    }

    /// Maximum size of a buffer outside of Lua whose content becomes a value of Lua.
    pub(crate) fn room(&self) -> usize {
        (self.limit.saturating_sub(self.used.get()) / 2).min(self.allowed.get())
    }

    /// Whether the host does not allow so long a block, though there is memory for it.
    pub(crate) fn refuses(&self, size: usize) -> bool {
        size > self.allowed.get()
    }

    /// Whether a block was refused because the host does not allow so long ones.
    pub(crate) fn has_refused(&self) -> bool {
        self.has_refused.get()
    }

    /// Begins a script whose blocks have up to `allowed` bytes.
    pub(crate) fn begin(&self, allowed: usize) {
        self.allowed.set(allowed);
        self.has_lacked.set(false);
        self.collect_above.set(self.limit / 2);
        self.stack_start.set(stack_address());
    }

    /// Ends the script.
    pub(crate) fn end(&self) {
        self.allowed.set(usize::MAX);
        self.has_refused.set(false);
        self.running.set(ptr::null_mut());
    }

    /// Notes that `state` runs from now on, and checks it as often as needed.
    ///
    /// # Safety
    /// `state` is a thread of the interpreter, and lives until another one runs, or the script ends.
    pub(crate) unsafe fn switch_to(&self, state: *mut lua_State) {
        self.running.set(state);
        // SAFETY: as above.
        unsafe { self.adjust(state) }
    }

    /// # Safety
    /// `state` is a thread of the interpreter.
    unsafe fn adjust(&self, state: *mut lua_State) {
        let interval = self.interval() as c_int;
        // SAFETY: as above. These functions allocate nothing, and raise no error.
        unsafe {
            if ffi::lua_gethookcount(state) != interval {
                ffi::lua_sethook(state, ffi::lua_gethook(state), ffi::LUA_MASKCOUNT, interval);
            }
        }
    }

    /// Number of instructions between two checks. They take at most some ten milliseconds.
    pub(crate) fn interval(&self) -> usize {
        let longest = self.longest.get().max(1);
        (LONG * CHECK_INTERVAL / longest).clamp(SHORTEST_INTERVAL, CHECK_INTERVAL)
    }

    /// Whether to allocate a larger block in place of one with `old` bytes, which may be 0.
    fn admits(&self, old: usize, new: usize) -> bool {
        if new <= old || new <= ALWAYS_ALLOCATED {
            return true;
        }
        let is_needed = match self.refusable.get() {
            Refusable::All => false,
            Refusable::AllButStringTable => old == 0 && new.is_power_of_two(),
            Refusable::Nothing => true,
        };
        if self.refuses(new) {
            self.has_refused.set(true);
            return is_needed;
        }
        is_needed || self.used.get().saturating_sub(old) + new <= self.limit
    }

    /// Counts a block whose size has changed.
    fn count(&self, old: usize, new: usize) {
        self.used.set((self.used.get() + new).saturating_sub(old));
        if old < LONG && new < LONG {
            return;
        }
        let size_if_long = |size| if size < LONG { 0 } else { size };
        let long = (self.long.get() + size_if_long(new)).saturating_sub(size_if_long(old));
        self.long.set(long);
        self.longest.set(self.longest.get().max(size_if_long(new)).min(long));
        let running = self.running.get();
        if !running.is_null() {
            // SAFETY: the running thread of Lua exists.
            unsafe { self.adjust(running) }
        }
    }
}

fn stack_address() -> usize {
    let local = 0_u8;
    ptr::from_ref(std::hint::black_box(&local)).addr()
}

/// Counts all further blocks of an interpreter, which uses `used` bytes now. Returns the allocator
/// before.
///
/// # Safety
/// The interpreter is valid, and has blocks of the global allocator with the alignment of `mlua`.
/// `shared` lives as long as the interpreter uses this allocator.
pub(crate) unsafe fn install(state: *mut lua_State, shared: &Rc<Shared>, used: usize) -> Allocator {
    shared.memory.used.set(used);
    let mut data = ptr::null_mut();
    // SAFETY: as above.
    let function = unsafe { ffi::lua_getallocf(state, &mut data) };
    // SAFETY: as above. Only shared references to the state exist.
    unsafe { ffi::lua_setallocf(state, allocate, Rc::as_ptr(shared).cast_mut().cast()) };
    Allocator { state, function, data }
}

/// The shared state of an interpreter with the allocator of [`install`].
///
/// # Safety
/// `state` is a thread of such an interpreter.
pub(crate) unsafe fn shared<'s>(state: *mut lua_State) -> &'s Shared {
    let mut data = ptr::null_mut();
    // SAFETY: as above.
    unsafe { ffi::lua_getallocf(state, &mut data) };
    // SAFETY: as above. Only shared references to the state exist.
    unsafe { &*data.cast::<Shared>() }
}

/// The allocator of an interpreter before [`install`].
pub(crate) struct Allocator {
    state: *mut lua_State,
    function: ffi::lua_Alloc,
    data: *mut c_void,
}

impl Allocator {
    /// Uses it again.
    ///
    /// # Safety
    /// The interpreter still exists.
    pub(crate) unsafe fn restore(&self) {
        // SAFETY: as above. Both allocators take blocks from the same place.
        unsafe { ffi::lua_setallocf(self.state, self.function, self.data) }
    }
}

/// Allocates, resizes and frees the blocks of Lua, which raises an error if it gets none. Unlike the
/// allocator of `mlua`, it does not end the process if the system has no memory.
unsafe extern "C" fn allocate(
    shared: *mut c_void,
    block: *mut c_void,
    old: usize,
    new: usize,
) -> *mut c_void {
    // SAFETY: `install` has passed the pointer. Only shared references exist.
    let memory = unsafe { &(*shared.cast::<Shared>()).memory };
    let block = NonNull::new(block.cast::<u8>());
    let old = if block.is_some() { old } else { 0 };
    if new == 0 {
        if let Some(block) = block {
            // SAFETY: Lua passes a block of the global allocator with its size.
            unsafe { memory.free.free(block, old) };
            memory.count(old, 0);
        }
        return ptr::null_mut();
    }
    let (Some(old_layout), Some(new_layout)) = (layout(old), layout(new)) else {
        return ptr::null_mut();
    };
    if !memory.admits(old, new) {
        memory.note_lack();
        return ptr::null_mut();
    }
    let resized = match (block, memory.free.take(new)) {
        (None, Some(kept)) => kept.as_ptr(),
        // SAFETY: the size is not zero.
        (None, None) => unsafe { alloc::alloc(new_layout) },
        // SAFETY: as above. These are two blocks with `old` and `new` bytes.
        (Some(block), Some(kept)) => unsafe {
            kept.copy_from_nonoverlapping(block, old.min(new));
            memory.free.free(block, old);
            kept.as_ptr()
        },
        // SAFETY: as above.
        (Some(block), None) => unsafe { alloc::realloc(block.as_ptr(), old_layout, new) },
    };
    if !resized.is_null() {
        memory.count(old, new);
    }
    resized.cast()
}
