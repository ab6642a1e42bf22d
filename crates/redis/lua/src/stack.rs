//! Direct access to the Lua stack for `cjson` and `cmsgpack`. Going through `mlua` would cost a
//! protected call and several allocations per value.
//!
//! # Invariants
//! - A Lua error jumps over the frames that use a [`Stack`] without running destructors. Those
//!   frames must not own a value that needs dropping while they call its methods. They write their
//!   output to the shared [buffer](Stack::enter) instead.

#![expect(clippy::multiple_unsafe_ops_per_block, reason = "functions of C, line by line")]

use std::ffi::{CStr, c_int};
use std::fmt::Display;
use std::io::{Cursor, Write};
use std::ops::ControlFlow;
use std::ptr;

use mlua::ffi::{self, lua_CFunction, lua_State};
use mlua::{Lua, Table};

use crate::memory;
use crate::redis::{LimitExceeded, ScriptState};
use crate::strings::{push_text, text_at};

/// Number of stack slots needed per nesting level, for a table, a key, a value and the pieces of an
/// error message.
const SLOTS: c_int = 6;
/// Maximum length of an error message, in bytes.
const MAX_MESSAGE: usize = 200;

/// A serializable Lua value other than a table.
#[derive(Clone, Copy)]
pub(crate) enum Scalar<'v> {
    Nil,
    /// The `cjson.null` sentinel.
    Null,
    Boolean(bool),
    Number(f64),
    Text(&'v [u8]),
}

/// A reference to a value that stays on the Lua stack for the lifetime `'v`.
#[derive(Clone, Copy)]
pub(crate) struct StackSlot<'v> {
    stack: Stack<'v>,
    index: c_int,
}

/// A stack slot that holds a table. All accesses through it bypass metatables.
#[derive(Clone, Copy)]
pub(crate) struct TableSlot<'v>(StackSlot<'v>);

#[derive(Clone, Copy)]
pub(crate) struct Stack<'s> {
    state: *mut lua_State,
    pub shared: &'s ScriptState,
}

/// Adds C functions to a library table. The functions access Lua by [entering](Stack::enter) their
/// stack.
pub(crate) fn register_functions(
    lua: &Lua,
    library: &Table,
    functions: &[(&str, lua_CFunction)],
) -> mlua::Result<()> {
    for (name, function) in functions {
        // SAFETY: these functions need no upvalues and validate their own arguments.
        library.raw_set(*name, unsafe { lua.create_c_function(*function)? })?;
    }
    Ok(())
}

impl<'s> Stack<'s> {
    /// Returns the stack of the running function and an empty scratch buffer. The buffer is the one
    /// used for command replies, which is free because no command can run during the call.
    ///
    /// # Safety
    /// `state` must be running a C function called by a script. That function must call `enter`
    /// only once, uphold this module's invariant, and [reserve](Stack::reserve_slots) slots for any
    /// additional results.
    pub unsafe fn enter(state: *mut lua_State) -> (Stack<'s>, &'s mut Vec<u8>) {
        // SAFETY: the caller calls `enter` only once, so this is the only reference to the buffer.
        // The `RefCell` is bypassed because a Lua error would leak its guard.
        unsafe {
            let shared = memory::script_state(state);
            let buffer = &mut *shared.reply.as_ptr();
            buffer.clear();
            (Stack { state, shared }, buffer)
        }
    }

    /// Iterates over the function's arguments. Must be called before anything is pushed.
    pub fn arguments(self) -> impl Iterator<Item = StackSlot<'s>> {
        (1..=self.top().index).map(move |index| StackSlot { stack: self, index })
    }

    /// Returns the first argument as a string. Raises a Lua error unless it is a string or a
    /// number.
    pub fn first_string_argument(self) -> &'s [u8] {
        // SAFETY: the contract of `Stack::enter` guarantees a valid state, and arguments are never
        // popped, so the string stays alive.
        unsafe { text_at(self.state, 1) }
    }

    /// Returns the numeric argument at the 1-based `index`. The argument is required unless a
    /// `default` is given.
    pub fn number_argument(self, index: c_int, default: Option<f64>) -> f64 {
        // SAFETY: the contract of `Stack::enter` guarantees a valid state, and that a Lua error
        // would skip no destructor.
        unsafe {
            match default {
                Some(default) => ffi::luaL_optnumber(self.state, index, default),
                None => ffi::luaL_checknumber(self.state, index),
            }
        }
    }

    /// Raises a Lua error prefixed with the current position in the script.
    #[cold]
    pub fn raise_error(self, message: impl Display + Copy) -> ! {
        let mut text = Cursor::new([0; MAX_MESSAGE]);
        // A message that does not fit in the buffer is truncated.
        let _ = write!(text, "{message}");
        // SAFETY: the contract of `Stack::enter` guarantees a valid state, and that a Lua error
        // would skip no destructor.
        unsafe {
            ffi::luaL_where(self.state, 1);
            push_text(self.state, &text.get_ref()[..text.position() as usize]);
            ffi::lua_concat(self.state, 2);
            ffi::lua_error(self.state)
        }
    }

    /// Like [`ScriptState::charge_output`], but raises a Lua error if a limit is exceeded.
    pub fn charge_output(self, written_bytes: usize, additional_bytes: usize) {
        if let Err(LimitExceeded(why)) = self.shared.charge_output(written_bytes, additional_bytes)
        {
            self.raise_error(why);
        }
    }

    /// Charges for one decoded value and collects garbage if necessary. Decoders must call this
    /// because the instruction hook does not fire while they run.
    pub fn charge_decoded_value(self) {
        let memory = &self.shared.memory;
        if memory.is_gc_due() {
            // SAFETY: the state is valid, and every value in use is on the Lua stack, so the
            // collector cannot free it.
            memory.run_gc(|| unsafe { ffi::lua_gc(self.state, ffi::LUA_GCCOLLECT, 0) });
        }
        self.charge_output(0, 0);
    }

    /// Reserves enough stack slots for another result or another level of nesting.
    pub fn reserve_slots(self) {
        // SAFETY: the contract of `Stack::enter` guarantees a valid state, and that a Lua error
        // would skip no destructor.
        unsafe { ffi::luaL_checkstack(self.state, SLOTS, c"too many results".as_ptr()) }
    }

    pub fn push(self, value: Scalar<'_>) {
        // SAFETY: the contract of `Stack::enter` guarantees a valid state, and that a Lua error
        // would skip no destructor.
        unsafe {
            match value {
                Scalar::Nil => ffi::lua_pushnil(self.state),
                Scalar::Null => ffi::lua_pushlightuserdata(self.state, ptr::null_mut()),
                Scalar::Boolean(yes) => ffi::lua_pushboolean(self.state, yes.into()),
                Scalar::Number(number) => ffi::lua_pushnumber(self.state, number),
                Scalar::Text(text) => push_text(self.state, text),
            }
        }
    }

    /// Pushes an empty table, and lets `fill` set its fields.
    pub fn push_table(self, fill: impl FnOnce(TableSlot<'_>)) {
        self.reserve_slots();
        // SAFETY: the state is valid, and a slot has just been reserved.
        //
        // As in Redis, the table is not presized. Presizing would change its iteration order and,
        // for a table with holes, its length.
        unsafe { ffi::lua_createtable(self.state, 0, 0) };
        fill(TableSlot(self.top()));
    }

    /// Moves the top value below the other results, so that it becomes the first of `result_count`
    /// values.
    pub fn move_top_to_first_result(self, result_count: c_int) {
        // SAFETY: the contract of `Stack::enter` guarantees a valid state.
        unsafe { ffi::lua_insert(self.state, -result_count) }
    }

    /// Returns whether the top value is a valid table key, that is, neither nil nor NaN.
    pub fn has_valid_key_on_top(self) -> bool {
        match self.top().as_scalar() {
            Some(Scalar::Nil) => false,
            Some(Scalar::Number(number)) => !number.is_nan(),
            _ => true,
        }
    }

    fn top(self) -> StackSlot<'s> {
        // SAFETY: the contract of `Stack::enter` guarantees a valid state.
        StackSlot { stack: self, index: unsafe { ffi::lua_gettop(self.state) } }
    }
}

impl<'v> StackSlot<'v> {
    pub fn as_scalar(self) -> Option<Scalar<'v>> {
        let state = self.stack.state;
        let index = self.index;
        // SAFETY: the value is on the stack, and is not converted.
        unsafe {
            Some(match ffi::lua_type(state, index) {
                ffi::LUA_TNIL => Scalar::Nil,
                ffi::LUA_TBOOLEAN => Scalar::Boolean(ffi::lua_toboolean(state, index) != 0),
                ffi::LUA_TNUMBER => Scalar::Number(ffi::lua_tonumber(state, index)),
                ffi::LUA_TSTRING => Scalar::Text(text_at(state, index)),
                ffi::LUA_TLIGHTUSERDATA if ffi::lua_touserdata(state, index).is_null() => {
                    Scalar::Null
                }
                _ => return None,
            })
        }
    }

    pub fn as_table(self) -> Option<TableSlot<'v>> {
        // SAFETY: a `StackSlot` always refers to a value on the stack.
        let is_table = unsafe { ffi::lua_type(self.stack.state, self.index) } == ffi::LUA_TTABLE;
        is_table.then(|| {
            self.stack.reserve_slots();
            TableSlot(self)
        })
    }

    /// Returns the value if it is a positive integer, and therefore a valid array index.
    pub fn as_array_index(self) -> Option<f64> {
        match self.as_scalar()? {
            Scalar::Number(key) if key > 0.0 && key.trunc() == key => Some(key),
            _ => None,
        }
    }

    pub fn type_name(self) -> &'static str {
        // SAFETY: a `StackSlot` always refers to a value on the stack, and Lua's type names are
        // static strings.
        let name = unsafe { CStr::from_ptr(ffi::luaL_typename(self.stack.state, self.index)) };
        name.to_str().unwrap_or_default()
    }
}

impl TableSlot<'_> {
    /// Pops a key and a value from the stack and stores them in this table.
    pub fn set_field_from_stack(self) {
        let StackSlot { stack, index } = self.0;
        assert_eq!(stack.top().index, index + 2);
        // SAFETY: the contract of `Stack::enter` holds, and the table, key and value are on the
        // stack.
        unsafe { ffi::lua_rawset(stack.state, index) }
    }

    pub fn with_element(self, position: usize, visit: impl FnOnce(StackSlot<'_>)) {
        let StackSlot { stack, index } = self.0;
        stack.push(Scalar::Number(position as f64));
        // SAFETY: the contract of `Stack::enter` holds, and the table is on the stack, which has
        // free slots.
        unsafe {
            ffi::lua_rawget(stack.state, index);
            visit(stack.top());
            ffi::lua_settop(stack.state, -2);
        }
    }

    /// Calls `visit` with each key and value in the table, until it returns `Break`.
    pub fn for_each(self, mut visit: impl FnMut(StackSlot<'_>, StackSlot<'_>) -> ControlFlow<()>) {
        let StackSlot { stack, index } = self.0;
        stack.push(Scalar::Nil);
        let key = stack.top();
        // SAFETY: the contract of `Stack::enter` holds, and the table is on the stack, which has
        // free slots.
        unsafe {
            while ffi::lua_next(stack.state, index) != 0 && visit(key, stack.top()).is_continue() {
                ffi::lua_settop(stack.state, key.index);
            }
            ffi::lua_settop(stack.state, key.index - 1);
        }
    }
}
