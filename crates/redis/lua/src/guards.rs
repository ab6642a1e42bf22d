//! Functions in front of those of Lua that could run without end, exceed the stack, or hide that
//! the script was stopped.
//!
//! ```text
//!  script ─▶ guard ─▶ the function of Lua, in the same frame
//! ```
//!
//! As the frame is the same, errors name the same function and the same line.
//!
//! | functions | why |
//! |---|---|
//! | `pcall` `coroutine.resume` | would catch the error that stops the script |
//! | `coroutine.*` | each coroutine counts its instructions from zero; a lack of memory for its arguments would end the process |
//! | `unpack` | its check of the number of results overflows |
//! | `string.rep` `table.insert` … | take long, and no instructions are counted meanwhile |
//! | `loadstring` | compiles a text of any length |
//! | `rawset` `table.insert` | ignore metatables, which protect the tables of the sandbox |

#![expect(clippy::multiple_unsafe_ops_per_block, reason = "functions of C, line by line")]

use std::ffi::{CStr, c_int};
use std::rc::Rc;

use mlua::ffi::{self, lua_CFunction, lua_State};
use mlua::{Function, LightUserData, Lua, Value};

use crate::memory::{self, CHECK_INTERVAL, NO_MEMORY, Refusable};
use crate::redis::{STOPPED, Shared, WORK_INTERVAL};

/// Steps that resuming a coroutine counts for: it may run nearly as many instructions as there are
/// between two checks.
const RESUMING: usize = WORK_INTERVAL / 100;
/// Bytes that are copied in one step.
pub(crate) const COPIED_AT_ONCE: usize = 64;
/// Bytes of a string that are compared in one step.
const COMPARED_AT_ONCE: usize = 4;
/// Compiling a text takes as long as reading a string that is so many times longer.
const COMPILING: usize = 16;
/// Maximum number of results of a function of C.
const MAX_RESULTS: i64 = 8000;
/// Number of elements that are sorted without counting.
const SORTED_AT_ONCE: usize = 1000;
/// Number of gaps in a list that a move of its elements always tolerates.
const MOVED_GAPS: usize = 1 << 20;
/// Bytes of an element of a list.
const ELEMENT_SIZE: usize = 16;
/// The lowest position at which `table.insert` inserts.
const LOWEST_POSITION: i64 = -1000;

/// The upvalue that is the function of Lua.
const ORIGINAL: c_int = ffi::lua_upvalueindex(1);
/// The upvalue that is a pointer to the [`Shared`] state.
pub(crate) const SHARED: c_int = ffi::lua_upvalueindex(2);

/// Puts a guard in front of a function of Lua. `shared` must live as long as scripts run.
pub(crate) fn in_front_of(
    lua: &Lua,
    original: Value,
    guard: lua_CFunction,
    shared: &Rc<Shared>,
) -> mlua::Result<Function> {
    let pointer = LightUserData(Rc::as_ptr(shared).cast_mut().cast());
    let push = move |state: *mut lua_State| {
        // SAFETY: the two upvalues are on the stack of a valid state.
        unsafe { ffi::lua_pushcclosure(state, guard, 2) }
    };
    // SAFETY: `push` takes both arguments from the stack, and leaves one result.
    unsafe { lua.exec_raw((original, pointer), push) }
}

/// The shared state, to which an upvalue points.
///
/// # Safety
/// The running function has such an upvalue. The interpreter that owns the state exists.
pub(crate) unsafe fn shared<'s>(state: *mut lua_State, upvalue: c_int) -> &'s Shared {
    // SAFETY: as above. Only shared references to the state exist.
    unsafe { &*ffi::lua_touserdata(state, upvalue).cast::<Shared>() }
}

/// Checks regularly whether the script must end, also in coroutines.
///
/// # Safety
/// `state` is the main thread of an interpreter with the allocator of [`memory::install`].
pub(crate) unsafe fn watch(state: *mut lua_State) {
    // SAFETY: as above.
    unsafe { ffi::lua_sethook(state, Some(check), ffi::LUA_MASKCOUNT, CHECK_INTERVAL as c_int) };
}

/// Called by Lua after some instructions. Once the script is stopped, each call raises an error.
/// Functions that catch errors raise it again.
unsafe extern "C-unwind" fn check(state: *mut lua_State, _: *mut ffi::lua_Debug) {
    // SAFETY: as promised to `watch`. No value of this function needs to be dropped.
    unsafe {
        let shared = memory::shared(state);
        if shared.executes(ffi::lua_gethookcount(state) as usize) {
            raise(state, STOPPED);
        }
        if shared.memory.is_collection_due() {
            shared.memory.collecting(|| ffi::lua_gc(state, ffi::LUA_GCCOLLECT, 0));
        }
        if shared.memory.is_exceeded() {
            raise(state, NO_MEMORY);
        }
        shared.memory.switch_to(state);
    }
}

/// Raises an error with the position in the script. Does not return.
///
/// # Safety
/// A function of C runs in `state`, and no value of its callers needs to be dropped.
pub(crate) unsafe fn raise(state: *mut lua_State, why: &CStr) -> c_int {
    // SAFETY: the format has one string.
    unsafe { ffi::luaL_error(state, c"%s".as_ptr(), why.as_ptr()) }
}

/// Counts work, and raises an error if the script must end.
///
/// # Safety
/// As for [`shared`] and [`raise`].
pub(crate) unsafe fn count(state: *mut lua_State, upvalue: c_int, steps: usize) {
    // SAFETY: as above.
    unsafe {
        if shared(state, upvalue).works(steps) {
            raise(state, STOPPED);
        }
    }
}

/// Counts a call from C as an instruction: it may read a whole string or table, too.
///
/// # Safety
/// As for [`count`], in a guard.
pub(crate) unsafe fn count_call(state: *mut lua_State) {
    // SAFETY: as above.
    unsafe { count(state, SHARED, WORK_INTERVAL / shared(state, SHARED).memory.interval()) }
}

/// Calls a function of C in the frame of the running one.
///
/// # Safety
/// It is a value of the running function, and expects no other upvalues.
unsafe fn call(state: *mut lua_State, function: c_int) -> c_int {
    // SAFETY: as above.
    unsafe {
        match ffi::lua_tocfunction(state, function) {
            Some(function) => function(state),
            None => raise(state, c"not a function of C"),
        }
    }
}

/// Calls a function that returns `false` and an error when it catches one. Raises the error again
/// if the script was stopped.
pub(crate) unsafe extern "C-unwind" fn call_and_stop(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls this with the upvalues of `in_front_of`. The same holds below. No value of
    // these functions needs to be dropped, so errors of Lua may leave them at any call.
    unsafe {
        let results = call(state, ORIGINAL);
        // An error may have left a coroutine.
        shared(state, SHARED).memory.switch_to(state);
        let has_failed = results == 2 && ffi::lua_toboolean(state, -2) == 0;
        if has_failed && shared(state, SHARED).is_stopped() {
            ffi::lua_error(state);
        }
        // What the failed call has left must not end the script that has caught the error.
        let memory = &shared(state, SHARED).memory;
        if has_failed && memory.is_nearly_full() && is_lack_of_memory(state) {
            memory.collecting(|| ffi::lua_gc(state, ffi::LUA_GCCOLLECT, 0));
            count(state, SHARED, WORK_INTERVAL);
        }
        results
    }
}

/// Whether the error on top of the stack reports a lack of memory.
///
/// # Safety
/// The stack of `state` is not empty.
unsafe fn is_lack_of_memory(state: *mut lua_State) -> bool {
    // SAFETY: as above. A string is not converted, and ends with a zero.
    unsafe {
        ffi::lua_type(state, -1) == ffi::LUA_TSTRING
            && CStr::from_ptr(ffi::lua_tostring(state, -1))
                .to_bytes()
                .ends_with(NO_MEMORY.to_bytes())
    }
}

pub(crate) unsafe extern "C-unwind" fn resume(state: *mut lua_State) -> c_int {
    // SAFETY: as in `call_and_stop`.
    unsafe {
        count(state, SHARED, RESUMING);
        enter(state, 1, SHARED);
        call_and_stop(state)
    }
}

/// Makes room for the arguments of a coroutine, and notes that it runs from now on.
///
/// # Safety
/// As for [`count`]. If there is a coroutine at `index`, the running function resumes it.
unsafe fn enter(state: *mut lua_State, index: c_int, upvalue: c_int) {
    // SAFETY: as above.
    unsafe {
        let coroutine = ffi::lua_tothread(state, index);
        if coroutine.is_null() {
            return;
        }
        // Lua would raise the error in the coroutine, where nothing catches it yet.
        let memory = &shared(state, upvalue).memory;
        let grow = || ffi::lua_checkstack(coroutine, ffi::lua_gettop(state));
        if !memory.is_exceeded() && memory.refusing(Refusable::Nothing, grow) == 0 {
            raise(state, c"too many arguments to resume");
        }
        if memory.is_exceeded() {
            raise(state, NO_MEMORY);
        }
        memory.switch_to(coroutine);
    }
}

/// `coroutine.wrap`: its result is guarded, too. That does not catch errors.
pub(crate) unsafe extern "C-unwind" fn wrap(state: *mut lua_State) -> c_int {
    // SAFETY: as in `call_and_stop`. The function of Lua leaves a closure, whose only upvalue is
    // the coroutine.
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
    // SAFETY: as in `call_and_stop`. The upvalues are those of `wrap`: the function of Lua finds the
    // coroutine in the first one, as in its own closure.
    unsafe {
        let shared_state = ffi::lua_upvalueindex(3);
        count(state, shared_state, RESUMING);
        enter(state, ffi::lua_upvalueindex(1), shared_state);
        let results = call(state, ffi::lua_upvalueindex(2));
        shared(state, shared_state).memory.switch_to(state);
        results
    }
}

pub(crate) unsafe extern "C-unwind" fn collect(state: *mut lua_State) -> c_int {
    // SAFETY: as in `call_and_stop`.
    unsafe {
        let results = call(state, ORIGINAL);
        count(state, SHARED, WORK_INTERVAL);
        results
    }
}

/// `unpack(list, first, last)`: Lua computes the number of elements as an `int`, which overflows.
pub(crate) unsafe extern "C-unwind" fn unpack(state: *mut lua_State) -> c_int {
    // SAFETY: as in `call_and_stop`.
    unsafe {
        ffi::luaL_checktype(state, 1, ffi::LUA_TTABLE);
        // Converted as Lua does it.
        let first = ffi::luaL_optinteger(state, 2, 1) as c_int;
        let last = match ffi::lua_isnoneornil(state, 3) {
            0 => ffi::luaL_checkinteger(state, 3) as c_int,
            _ => ffi::lua_objlen(state, 1) as c_int,
        };
        if i64::from(last) - i64::from(first) >= MAX_RESULTS {
            return raise(state, c"too many results to unpack");
        }
        call(state, ORIGINAL)
    }
}

/// In front of functions that take as long as the string that they return.
pub(crate) unsafe extern "C-unwind" fn copy(state: *mut lua_State) -> c_int {
    // SAFETY: as in `call_and_stop`. There is a result.
    unsafe {
        let results = call(state, ORIGINAL);
        count(state, SHARED, ffi::lua_objlen(state, -1) / COPIED_AT_ONCE);
        results
    }
}

/// `string.rep(text, count)`: an empty text would be appended two billion times.
pub(crate) unsafe extern "C-unwind" fn repeat(state: *mut lua_State) -> c_int {
    // SAFETY: as in `call_and_stop`.
    unsafe {
        let mut length = 0;
        ffi::luaL_checklstring(state, 1, &mut length);
        ffi::luaL_checkinteger(state, 2);
        if length == 0 {
            ffi::lua_settop(state, 1);
            return 1;
        }
        copy(state)
    }
}

/// `loadstring(text, name)`
pub(crate) unsafe extern "C-unwind" fn compile(state: *mut lua_State) -> c_int {
    // SAFETY: as in `call_and_stop`.
    unsafe {
        let mut length = 0;
        ffi::luaL_checklstring(state, 1, &mut length);
        let shared = shared(state, SHARED);
        if shared.memory.refuses(length.saturating_mul(COMPILING)) {
            shared.stop();
        }
        count(state, SHARED, length);
        call(state, ORIGINAL)
    }
}

/// `rawset(table, key, value)`
pub(crate) unsafe extern "C-unwind" fn set_raw(state: *mut lua_State) -> c_int {
    // SAFETY: as in `call_and_stop`.
    unsafe {
        note_raw_write(state);
        call(state, ORIGINAL)
    }
}

/// Notes a write to the first argument that ignores its metatable. All tables of the sandbox have
/// one.
///
/// # Safety
/// As for [`shared`]. The stack has a free slot.
unsafe fn note_raw_write(state: *mut lua_State) {
    // SAFETY: as above.
    unsafe {
        if ffi::lua_getmetatable(state, 1) != 0 {
            ffi::lua_settop(state, -2);
            shared(state, SHARED).has_written_raw.set(true);
        }
    }
}

/// `table.insert(list, [position,] value)` moves all elements behind the position.
pub(crate) unsafe extern "C-unwind" fn insert(state: *mut lua_State) -> c_int {
    // SAFETY: as in `call_and_stop`.
    unsafe {
        note_raw_write(state);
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

/// `table.remove(list, [position])`
pub(crate) unsafe extern "C-unwind" fn remove(state: *mut lua_State) -> c_int {
    // SAFETY: as in `call_and_stop`.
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

/// Counts the elements of the first argument from `position` on.
///
/// # Safety
/// As for [`count`]. The first argument is a table.
unsafe fn count_moved(state: *mut lua_State, position: i64) {
    // SAFETY: as above.
    unsafe {
        let moved = usize::try_from(ffi::lua_objlen(state, 1) as i64 - position).unwrap_or(0);
        // A table with the 31 keys 1, 2, 4 … has a length of a billion, and nothing stops the move.
        if moved > MOVED_GAPS + shared(state, SHARED).memory.used() / ELEMENT_SIZE {
            raise(state, c"the list has too many gaps");
        }
        count(state, SHARED, moved);
    }
}

/// `table.foreach(table, function)`, `table.foreachi(…)`. Counts the calls of a C callback, as it
/// runs no Lua instructions.
pub(crate) unsafe extern "C-unwind" fn for_each(state: *mut lua_State) -> c_int {
    // SAFETY: as in `call_and_stop`.
    unsafe {
        if ffi::lua_iscfunction(state, 2) != 0 {
            count_callback(state);
        }
        call(state, ORIGINAL)
    }
}

/// Replaces the second argument by [`counted`].
///
/// # Safety
/// As for [`count`], in a guard.
unsafe fn count_callback(state: *mut lua_State) {
    // SAFETY: as above.
    unsafe {
        ffi::lua_settop(state, 2);
        ffi::lua_pushvalue(state, SHARED);
        ffi::lua_pushcclosure(state, counted, 2);
    }
}

/// `table.sort(list, [comparator])`: some lists take quadratic time. Without a comparator in Lua,
/// comparisons are counted here.
pub(crate) unsafe extern "C-unwind" fn sort(state: *mut lua_State) -> c_int {
    // SAFETY: as in `call_and_stop`.
    unsafe {
        ffi::luaL_checktype(state, 1, ffi::LUA_TTABLE);
        let has_comparator = ffi::lua_isnoneornil(state, 2) == 0;
        let takes_long = ffi::lua_objlen(state, 1) > SORTED_AT_ONCE
            || shared(state, SHARED).memory.interval() < CHECK_INTERVAL;
        if ffi::lua_iscfunction(state, 2) != 0 || (!has_comparator && takes_long) {
            count_callback(state);
        }
        call(state, ORIGINAL)
    }
}

/// Calls the function of C that is its first upvalue. Without one, compares as `<` does.
unsafe extern "C-unwind" fn counted(state: *mut lua_State) -> c_int {
    // SAFETY: as in `call_and_stop`. Lua passes two arguments.
    unsafe {
        // Strings are compared byte by byte.
        let length = |index| match ffi::lua_type(state, index) {
            ffi::LUA_TSTRING => ffi::lua_objlen(state, index),
            _ => 0,
        };
        count(state, SHARED, 10 + length(1).min(length(2)) / COMPARED_AT_ONCE);
        if ffi::lua_isnil(state, ORIGINAL) == 0 {
            count_call(state);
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
