//! Guards for Lua's built-in functions that could run indefinitely, overflow the stack, or let a
//! stopped script keep running.
//!
//! Scripts are normally interrupted by a hook that fires after a number of Lua instructions, but
//! built-in C functions execute no instructions. A guard wraps such a function, checks its
//! arguments and charges for its work.
//!
//! ```text
//!  script ─▶ guard ─▶ original Lua function (in the guard's call frame)
//! ```
//!
//! The original function runs in the guard's call frame, so its errors still report the same
//! function name and line.
//!
//! | functions | why they need a guard |
//! |---|---|
//! | `pcall` `load` `coroutine.resume` | they would catch the error that stops the script |
//! | `coroutine.*` | each coroutine counts instructions from zero, and running out of memory for its arguments would abort the process |
//! | `unpack` | its check of the result count overflows |
//! | `string.rep` `table.insert` … | they can run for a long time without executing instructions |
//! | `loadstring` | it compiles source text without executing instructions |
//! | `rawset` `table.insert` | they bypass the metatables that protect the sandbox's tables |

#![expect(clippy::multiple_unsafe_ops_per_block, reason = "functions of C, line by line")]

use std::ffi::{CStr, c_int};
use std::rc::Rc;

use mlua::ffi::{self, lua_CFunction, lua_State};
use mlua::{Function, LightUserData, Lua, Value};

use crate::memory::{self, AllocationRejectionPolicy, CHECK_INTERVAL, NO_MEMORY};
use crate::redis::{STOPPED, ScriptState, WORK_INTERVAL};

/// Work steps charged for resuming a coroutine. A short coroutine can finish before the
/// instruction-count hook fires, so its instructions would otherwise go uncounted.
const STEPS_PER_RESUME: usize = WORK_INTERVAL / 100;
/// Number of copied bytes that count as one step of work.
pub(crate) const BYTES_COPIED_PER_STEP: usize = 64;
/// Number of compared string bytes that count as one step of work.
const BYTES_COMPARED_PER_STEP: usize = 4;
/// Maximum number of values that a C function can return to Lua.
const MAX_RESULTS: i64 = 8000;
/// Lists up to this length are sorted without charging each comparison to the script's work budget.
const MAX_UNCHARGED_SORT_LEN: usize = 1000;
/// Number of elements that `table.insert` or `table.remove` may shift beyond the number that could
/// fit in the interpreter's allocated memory. Only a list with many `nil` holes can exceed this
/// allowance.
const MAX_SHIFTED_HOLES: usize = 1 << 20;
/// Size of one element of a Lua list, in bytes.
const ELEMENT_SIZE: usize = 16;
/// The lowest position that `table.insert` accepts.
const LOWEST_POSITION: i64 = -1000;

/// Index of the guard's upvalue that holds the original Lua function.
const ORIGINAL: c_int = ffi::lua_upvalueindex(1);
/// Index of the guard's upvalue that points to the [`ScriptState`].
pub(crate) const SHARED: c_int = ffi::lua_upvalueindex(2);

/// Wraps the built-in function `original` in `guard`. `shared` must outlive all script execution.
pub(crate) fn wrap_with_guard(
    lua: &Lua,
    original: Value,
    guard: lua_CFunction,
    shared: &Rc<ScriptState>,
) -> mlua::Result<Function> {
    let pointer = LightUserData(Rc::as_ptr(shared).cast_mut().cast());
    let push = move |state: *mut lua_State| {
        // SAFETY: the two upvalues are on the stack of a valid state.
        unsafe { ffi::lua_pushcclosure(state, guard, 2) }
    };
    // SAFETY: `push` takes both arguments from the stack, and leaves one result.
    unsafe { lua.exec_raw((original, pointer), push) }
}

/// Returns the interpreter's shared state, which `upvalue` points to.
///
/// # Safety
/// That upvalue of the running function must point to the shared state of an interpreter that is
/// still alive.
pub(crate) unsafe fn script_state_from_upvalue<'s>(
    state: *mut lua_State,
    upvalue: c_int,
) -> &'s ScriptState {
    // SAFETY: the caller guarantees that the upvalue points to a live `ScriptState`, which is never
    // borrowed mutably.
    unsafe { &*ffi::lua_touserdata(state, upvalue).cast::<ScriptState>() }
}

/// Installs the hook that periodically checks whether the script must stop. The hook also applies
/// to coroutines.
///
/// # Safety
/// `state` must be the main thread of an interpreter that uses the allocator set by
/// [`memory::install_allocator`].
pub(crate) unsafe fn install_interrupt_hook(state: *mut lua_State) {
    // SAFETY: the caller guarantees that `state` is valid and uses the allocator that the hook
    // relies on.
    unsafe { ffi::lua_sethook(state, Some(check), ffi::LUA_MASKCOUNT, CHECK_INTERVAL as c_int) };
}

/// The instruction-count hook, which enforces the time and memory limits. Once the script is
/// stopped, every call raises an error, and the guards re-raise it if the script catches it.
unsafe extern "C-unwind" fn check(state: *mut lua_State, _: *mut ffi::lua_Debug) {
    // SAFETY: the caller of `install_interrupt_hook` guaranteed that our allocator is installed,
    // and no local needs dropping if a Lua error is raised.
    unsafe {
        let shared = memory::script_state(state);
        if shared.charge_instructions(ffi::lua_gethookcount(state) as usize) {
            raise_lua_error(state, STOPPED);
        }
        if shared.memory.is_gc_due() {
            shared.memory.run_gc(|| ffi::lua_gc(state, ffi::LUA_GCCOLLECT, 0));
        }
        if shared.memory.is_over_limit() {
            raise_lua_error(state, NO_MEMORY);
        }
        shared.memory.set_running_thread(state);
    }
}

/// Raises a Lua error prefixed with the current position in the script. Never returns.
///
/// # Safety
/// `state` must be running a C function, and no caller may hold a value that needs dropping.
pub(crate) unsafe fn raise_lua_error(state: *mut lua_State, why: &CStr) -> c_int {
    // SAFETY: the format string expects exactly one C string, which `why` provides.
    unsafe { ffi::luaL_error(state, c"%s".as_ptr(), why.as_ptr()) }
}

/// Charges `steps` of work to the script, and raises a Lua error if the script must stop.
///
/// # Safety
/// The requirements of [`script_state_from_upvalue`] and [`raise_lua_error`] apply.
pub(crate) unsafe fn charge_steps(state: *mut lua_State, upvalue: c_int, steps: usize) {
    // SAFETY: the caller upholds the requirements of `script_state_from_upvalue` and
    // `raise_lua_error`.
    unsafe {
        if script_state_from_upvalue(state, upvalue).charge_work(steps) {
            raise_lua_error(state, STOPPED);
        }
    }
}

/// Charges the script for a function call that is made from C. The charge equals that of one Lua
/// instruction, because the worst case is the same: reading an entire string or table.
///
/// # Safety
/// Must be called from a guard, and the requirements of [`charge_steps`] apply.
pub(crate) unsafe fn charge_call(state: *mut lua_State) {
    // SAFETY: the caller is a guard, so the `SHARED` upvalue points to the shared state.
    unsafe {
        charge_steps(
            state,
            SHARED,
            WORK_INTERVAL
                / script_state_from_upvalue(state, SHARED).memory.instructions_per_check(),
        )
    }
}

/// Calls the C function at index `function` directly, reusing the current call frame.
///
/// # Safety
/// `function` must be a valid index, and the callee must expect no upvalues other than those of the
/// running function.
unsafe fn call(state: *mut lua_State, function: c_int) -> c_int {
    // SAFETY: the caller guarantees that the index is valid and that the callee can run with the
    // current upvalues.
    unsafe {
        match ffi::lua_tocfunction(state, function) {
            Some(function) => function(state),
            None => raise_lua_error(state, c"not a function of C"),
        }
    }
}

/// Wraps functions such as `pcall`, which catch an error and return `false, error`. If the script
/// has been stopped, the error is raised again so that the script cannot continue.
pub(crate) unsafe extern "C-unwind" fn call_and_propagate_stop(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls this guard with the upvalues set by `wrap_with_guard`, and no local needs
    // dropping if a Lua error is raised.
    unsafe {
        let results = call(state, ORIGINAL);
        // An error may have propagated out of a coroutine, so record that this Lua thread is
        // running again.
        script_state_from_upvalue(state, SHARED).memory.set_running_thread(state);
        let has_failed = results == 2 && ffi::lua_toboolean(state, -2) == 0;
        if has_failed && script_state_from_upvalue(state, SHARED).is_stopped() {
            ffi::lua_error(state);
        }
        // Collect the garbage left by the failed call, so that a script that catches an
        // out-of-memory error can continue.
        let memory = &script_state_from_upvalue(state, SHARED).memory;
        if has_failed && memory.is_nearly_full() && is_out_of_memory_error(state) {
            memory.run_gc(|| ffi::lua_gc(state, ffi::LUA_GCCOLLECT, 0));
            charge_steps(state, SHARED, WORK_INTERVAL);
        }
        results
    }
}

/// Returns whether the value on top of the stack is an out-of-memory error.
///
/// # Safety
/// The stack of `state` must not be empty.
unsafe fn is_out_of_memory_error(state: *mut lua_State) -> bool {
    // SAFETY: the caller guarantees a non-empty stack. The value is only read if it is a string,
    // which needs no conversion and is NUL-terminated.
    unsafe {
        ffi::lua_type(state, -1) == ffi::LUA_TSTRING
            && CStr::from_ptr(ffi::lua_tostring(state, -1))
                .to_bytes()
                .ends_with(NO_MEMORY.to_bytes())
    }
}

pub(crate) unsafe extern "C-unwind" fn guarded_resume(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls this guard with the upvalues set by `wrap_with_guard`, and no local needs
    // dropping if a Lua error is raised.
    unsafe {
        charge_steps(state, SHARED, STEPS_PER_RESUME);
        enter(state, 1, SHARED);
        call_and_propagate_stop(state)
    }
}

/// Grows a coroutine's stack to fit its arguments, and records it as the running Lua thread.
///
/// # Safety
/// The requirements of [`charge_steps`] apply. If the value at `index` is a coroutine, the running
/// function must resume it.
unsafe fn enter(state: *mut lua_State, index: c_int, upvalue: c_int) {
    // SAFETY: the caller guarantees that `upvalue` points to the shared state, and is about to
    // resume the coroutine.
    unsafe {
        let coroutine = ffi::lua_tothread(state, index);
        if coroutine.is_null() {
            return;
        }
        // Growing the stack must not fail, because Lua would raise the error inside the coroutine,
        // where nothing can catch it yet.
        let memory = &script_state_from_upvalue(state, upvalue).memory;
        let grow = || ffi::lua_checkstack(coroutine, ffi::lua_gettop(state));
        if !memory.is_over_limit()
            && memory.with_rejection_policy(AllocationRejectionPolicy::Nothing, grow) == 0
        {
            raise_lua_error(state, c"too many arguments to resume");
        }
        if memory.is_over_limit() {
            raise_lua_error(state, NO_MEMORY);
        }
        memory.set_running_thread(coroutine);
    }
}

/// The protective wrapper for `coroutine.wrap`. It also wraps the function that `coroutine.wrap`
/// returns. Unlike `coroutine.resume`, that function does not catch errors.
pub(crate) unsafe extern "C-unwind" fn guarded_coroutine_wrap(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls this guard with the upvalues set by `wrap_with_guard`, and no local needs
    // dropping. The original function pushes a closure whose only upvalue is the coroutine.
    unsafe {
        call(state, ORIGINAL);
        ffi::lua_getupvalue(state, -1, 1);
        ffi::lua_insert(state, -2);
        ffi::lua_pushvalue(state, SHARED);
        ffi::lua_pushcclosure(state, resume_wrapped, 3);
        1
    }
}

unsafe extern "C-unwind" fn resume_wrapped(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls this with the upvalues set by `guarded_coroutine_wrap`, and no local needs
    // dropping. The coroutine is the first upvalue, which is where the original function expects
    // it.
    unsafe {
        let shared_state = ffi::lua_upvalueindex(3);
        charge_steps(state, shared_state, STEPS_PER_RESUME);
        enter(state, ffi::lua_upvalueindex(1), shared_state);
        let results = call(state, ffi::lua_upvalueindex(2));
        script_state_from_upvalue(state, shared_state).memory.set_running_thread(state);
        results
    }
}

pub(crate) unsafe extern "C-unwind" fn collect_garbage(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls this guard with the upvalues set by `wrap_with_guard`, and no local needs
    // dropping if a Lua error is raised.
    unsafe {
        let results = call(state, ORIGINAL);
        charge_steps(state, SHARED, WORK_INTERVAL);
        results
    }
}

/// Guard for `unpack(list, first, last)`. Lua computes the number of elements as a C `int`, which
/// can overflow.
pub(crate) unsafe extern "C-unwind" fn guarded_unpack(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls this guard with the upvalues set by `wrap_with_guard`, and no local needs
    // dropping if a Lua error is raised.
    unsafe {
        ffi::luaL_checktype(state, 1, ffi::LUA_TTABLE);
        // Truncate the bounds to `int`, exactly as Lua does.
        let first = ffi::luaL_optinteger(state, 2, 1) as c_int;
        let last = match ffi::lua_isnoneornil(state, 3) {
            0 => ffi::luaL_checkinteger(state, 3) as c_int,
            _ => ffi::lua_objlen(state, 1) as c_int,
        };
        if i64::from(last) - i64::from(first) >= MAX_RESULTS {
            return raise_lua_error(state, c"too many results to unpack");
        }
        call(state, ORIGINAL)
    }
}

/// Wraps a Lua function whose running time is proportional to the length of the string that it
/// returns, and charges the script for that length.
pub(crate) unsafe extern "C-unwind" fn charge_by_result_length(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls this guard with the upvalues set by `wrap_with_guard`, and no local needs
    // dropping. The original function always pushes a result.
    unsafe {
        let results = call(state, ORIGINAL);
        charge_steps(state, SHARED, ffi::lua_objlen(state, -1) / BYTES_COPIED_PER_STEP);
        results
    }
}

/// Guard for `string.rep(text, count)`, which could otherwise append an empty string two billion
/// times.
pub(crate) unsafe extern "C-unwind" fn guarded_string_rep(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls this guard with the upvalues set by `wrap_with_guard`, and no local needs
    // dropping if a Lua error is raised.
    unsafe {
        let mut length = 0;
        ffi::luaL_checklstring(state, 1, &mut length);
        ffi::luaL_checkinteger(state, 2);
        if length == 0 {
            ffi::lua_settop(state, 1);
            return 1;
        }
        charge_by_result_length(state)
    }
}

/// Guard for `loadstring(text, name)`, which charges for the length of the source text.
pub(crate) unsafe extern "C-unwind" fn guarded_loadstring(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls this guard with the upvalues set by `wrap_with_guard`, and no local needs
    // dropping if a Lua error is raised.
    unsafe {
        let mut length = 0;
        ffi::luaL_checklstring(state, 1, &mut length);
        charge_steps(state, SHARED, length);
        call(state, ORIGINAL)
    }
}

/// Guard for `rawset(table, key, value)`, which records that a sandbox table may have been
/// modified.
pub(crate) unsafe extern "C-unwind" fn guarded_rawset(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls this guard with the upvalues set by `wrap_with_guard`, and no local needs
    // dropping if a Lua error is raised.
    unsafe {
        record_raw_write(state);
        call(state, ORIGINAL)
    }
}

/// Records that `rawset` or a similar call may be about to modify a sandbox table, given as the
/// first argument. A table without a metatable is ignored, because every sandbox table has one.
///
/// # Safety
/// The requirements of [`script_state_from_upvalue`] apply, and the stack must have a free slot.
unsafe fn record_raw_write(state: *mut lua_State) {
    // SAFETY: the caller guarantees that the `SHARED` upvalue exists and that the stack has a free
    // slot for the metatable.
    unsafe {
        if ffi::lua_getmetatable(state, 1) != 0 {
            ffi::lua_settop(state, -2);
            script_state_from_upvalue(state, SHARED).has_written_raw.set(true);
        }
    }
}

/// Guard for `table.insert(list, [position,] value)`, which charges for shifting the elements after
/// `position`.
pub(crate) unsafe extern "C-unwind" fn guarded_table_insert(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls this guard with the upvalues set by `wrap_with_guard`, and no local needs
    // dropping if a Lua error is raised.
    unsafe {
        record_raw_write(state);
        if ffi::lua_gettop(state) == 3 {
            ffi::luaL_checktype(state, 1, ffi::LUA_TTABLE);
            let position = i64::from(ffi::luaL_checkinteger(state, 2) as c_int);
            if position < LOWEST_POSITION {
                return ffi::luaL_argerror(state, 2, c"position out of bounds".as_ptr());
            }
            count_moved(state, position);
        }
        call(state, ORIGINAL)
    }
}

/// Guard for `table.remove(list, [position])`. It charges the script for the work of shifting the
/// elements after `position`.
pub(crate) unsafe extern "C-unwind" fn guarded_table_remove(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls this guard with the upvalues set by `wrap_with_guard`, and no local needs
    // dropping if a Lua error is raised.
    unsafe {
        ffi::luaL_checktype(state, 1, ffi::LUA_TTABLE);
        if ffi::lua_isnoneornil(state, 2) == 0 {
            let position = i64::from(ffi::luaL_checkinteger(state, 2) as c_int);
            if position >= 1 {
                count_moved(state, position);
            }
        }
        call(state, ORIGINAL)
    }
}

/// Charges for shifting the elements of the first argument from `position` onwards.
///
/// # Safety
/// The requirements of [`charge_steps`] apply, and the first argument must be a table.
unsafe fn count_moved(state: *mut lua_State, position: i64) {
    // SAFETY: the caller is one of this module's guard functions, and has checked that the first
    // argument is a table.
    unsafe {
        let moved = usize::try_from(ffi::lua_objlen(state, 1) as i64 - position).unwrap_or(0);
        // Reject very sparse lists. A table with just the 31 keys 1, 2, 4, … has a length of a
        // billion, and shifting that many elements cannot be interrupted.
        if moved
            > MAX_SHIFTED_HOLES
                + script_state_from_upvalue(state, SHARED).memory.used_bytes() / ELEMENT_SIZE
        {
            raise_lua_error(state, c"the list has too many gaps");
        }
        charge_steps(state, SHARED, moved);
    }
}

/// Guard for `table.foreach` and `table.foreachi`. Charges for each call of a C callback, because
/// such a callback executes no Lua instructions.
pub(crate) unsafe extern "C-unwind" fn guarded_foreach(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls this guard with the upvalues set by `wrap_with_guard`, and no local needs
    // dropping if a Lua error is raised.
    unsafe {
        if ffi::lua_iscfunction(state, 2) != 0 {
            count_callback(state);
        }
        call(state, ORIGINAL)
    }
}

/// Replaces the second argument, a callback, with a [`counted`] wrapper, so that each call to the
/// callback is charged to the script.
///
/// # Safety
/// Must be called from a guard, and the requirements of [`charge_steps`] apply.
unsafe fn count_callback(state: *mut lua_State) {
    // SAFETY: the caller is a guard, so `state` is valid and the `SHARED` upvalue exists.
    unsafe {
        ffi::lua_settop(state, 2);
        ffi::lua_pushvalue(state, SHARED);
        ffi::lua_pushcclosure(state, counted, 2);
    }
}

/// Guard for `table.sort(list, [comparator])`, which takes quadratic time on some inputs. This
/// guard charges the comparisons to the script's step count, unless the comparator is a Lua
/// function.
pub(crate) unsafe extern "C-unwind" fn guarded_sort(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls this guard with the upvalues set by `wrap_with_guard`, and no local needs
    // dropping if a Lua error is raised.
    unsafe {
        ffi::luaL_checktype(state, 1, ffi::LUA_TTABLE);
        let has_comparator = ffi::lua_isnoneornil(state, 2) == 0;
        let takes_long = ffi::lua_objlen(state, 1) > MAX_UNCHARGED_SORT_LEN
            || script_state_from_upvalue(state, SHARED).memory.instructions_per_check()
                < CHECK_INTERVAL;
        if ffi::lua_iscfunction(state, 2) != 0 || (!has_comparator && takes_long) {
            count_callback(state);
        }
        call(state, ORIGINAL)
    }
}

/// Charges one callback to the script's step count, then calls the C function in the first upvalue.
/// If that upvalue is `nil`, compares the arguments with `<` instead.
unsafe extern "C-unwind" fn counted(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls this with two arguments and the upvalues set by `count_callback`, and no
    // local needs dropping.
    unsafe {
        // Charge by length, because strings are compared byte by byte.
        let length = |index| match ffi::lua_type(state, index) {
            ffi::LUA_TSTRING => ffi::lua_objlen(state, index),
            _ => 0,
        };
        charge_steps(state, SHARED, 10 + length(1).min(length(2)) / BYTES_COMPARED_PER_STEP);
        if ffi::lua_isnil(state, ORIGINAL) == 0 {
            charge_call(state);
            ffi::lua_pushvalue(state, ORIGINAL);
            ffi::lua_insert(state, 1);
            ffi::lua_call(state, 2, 1);
            return 1;
        }
        let is_less = ffi::lua_lessthan(state, 1, 2);
        ffi::lua_pushboolean(state, is_less);
        1
    }
}
