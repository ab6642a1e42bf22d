//! The stack of a function of C, for `cjson` and `cmsgpack`. Through `mlua`, each of their values would
//! take a protected call and several allocations.
//!
//! # Invariants
//! - An error of Lua jumps over the frames that use a [`Stack`]. So they own no value that must be
//!   dropped while they call it, and write their bytes to its [buffer](Stack::enter).

#![expect(clippy::multiple_unsafe_ops_per_block, reason = "functions of C, line by line")]

use std::ffi::{CStr, c_int};
use std::fmt::Display;
use std::io::{Cursor, Write};
use std::ops::ControlFlow;
use std::ptr;

use mlua::ffi::{self, lua_CFunction, lua_State};
use mlua::{Lua, Table};

use crate::memory;
use crate::redis::{Exceeded, Shared};
use crate::strings::{push_text, text_at};

/// Slots that a level of nesting needs: a table, a key and a value, and the parts of an error.
const SLOTS: c_int = 6;
/// Maximum length of an error message, in bytes.
const MAX_MESSAGE: usize = 200;

/// A value that is no table.
#[derive(Clone, Copy)]
pub(crate) enum Scalar<'v> {
    Nil,
    /// `cjson.null`
    Null,
    Boolean(bool),
    Number(f64),
    Text(&'v [u8]),
}

/// A value that is on the stack during `'v`.
#[derive(Clone, Copy)]
pub(crate) struct Slot<'v> {
    stack: Stack<'v>,
    index: c_int,
}

/// A slot with a table. Metatables are ignored.
#[derive(Clone, Copy)]
pub(crate) struct TableSlot<'v>(Slot<'v>);

#[derive(Clone, Copy)]
pub(crate) struct Stack<'s> {
    state: *mut lua_State,
    pub shared: &'s Shared,
}

/// Adds functions that [enter](Stack::enter) their stack to a library.
pub(crate) fn install(
    lua: &Lua,
    library: &Table,
    functions: &[(&str, lua_CFunction)],
) -> mlua::Result<()> {
    for (name, function) in functions {
        // SAFETY: they need no upvalues, and check their arguments.
        library.raw_set(*name, unsafe { lua.create_c_function(*function)? })?;
    }
    Ok(())
}

impl<'s> Stack<'s> {
    /// The stack, and an empty buffer. That is the one for replies, as no command runs meanwhile.
    ///
    /// # Safety
    /// A script has called the function of C that runs in `state`. That function calls this once, and
    /// keeps the invariant of this module. It [reserves](Stack::reserve) slots for further results.
    pub unsafe fn enter(state: *mut lua_State) -> (Stack<'s>, &'s mut Vec<u8>) {
        // SAFETY: as above. An error of Lua would not drop a guard of the cell.
        unsafe {
            let shared = memory::shared(state);
            let buffer = &mut *shared.reply.as_ptr();
            buffer.clear();
            (Stack { state, shared }, buffer)
        }
    }

    /// The arguments, while nothing is pushed.
    pub fn arguments(self) -> impl Iterator<Item = Slot<'s>> {
        (1..=self.top().index).map(move |index| Slot { stack: self, index })
    }

    /// The first argument, which must be a string or a number.
    pub fn text_argument(self) -> &'s [u8] {
        // SAFETY: as promised to `enter`. The same holds below. Arguments are never removed.
        unsafe { text_at(self.state, 1) }
    }

    /// Argument `index`, from 1. Without a default, it is required.
    pub fn number_argument(self, index: c_int, default: Option<f64>) -> f64 {
        // SAFETY: as in `text_argument`.
        unsafe {
            match default {
                Some(default) => ffi::luaL_optnumber(self.state, index, default),
                None => ffi::luaL_checknumber(self.state, index),
            }
        }
    }

    /// Raises an error with the position in the script.
    #[cold]
    pub fn fail(self, message: impl Display + Copy) -> ! {
        let mut text = Cursor::new([0; MAX_MESSAGE]);
        // A longer message is cut.
        let _ = write!(text, "{message}");
        // SAFETY: as in `text_argument`.
        unsafe {
            ffi::luaL_where(self.state, 1);
            push_text(self.state, &text.get_ref()[..text.position() as usize]);
            ffi::lua_concat(self.state, 2);
            ffi::lua_error(self.state)
        }
    }

    /// As [`Shared::extend`], but raises the error.
    pub fn count(self, written: usize, more: usize) {
        if let Err(Exceeded(why)) = self.shared.extend(written, more) {
            self.fail(why);
        }
    }

    /// Counts a value that a decoder creates. No instruction runs meanwhile, and so no other check.
    pub fn count_decoded(self) {
        let memory = &self.shared.memory;
        if memory.is_collection_due() {
            // SAFETY: as in `text_argument`. All values in use are on the stack.
            memory.collecting(|| unsafe { ffi::lua_gc(self.state, ffi::LUA_GCCOLLECT, 0) });
        }
        self.count(0, 0);
    }

    /// Makes room for a result, or for a level of nesting.
    pub fn reserve(self) {
        // SAFETY: as in `text_argument`.
        unsafe { ffi::luaL_checkstack(self.state, SLOTS, c"too many results".as_ptr()) }
    }

    pub fn push(self, value: Scalar<'_>) {
        // SAFETY: as in `text_argument`.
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
        self.reserve();
        // SAFETY: as in `text_argument`. The table gets no capacity, as in Redis: that would change
        // the order of its fields, and its length if it has gaps.
        unsafe { ffi::lua_createtable(self.state, 0, 0) };
        fill(TableSlot(self.top()));
    }

    /// Moves the last of so many results before the others.
    pub fn move_to_front(self, results: c_int) {
        // SAFETY: as in `text_argument`.
        unsafe { ffi::lua_insert(self.state, -results) }
    }

    /// Whether the last value can be the key of a table.
    pub fn has_key_on_top(self) -> bool {
        match self.top().scalar() {
            Some(Scalar::Nil) => false,
            Some(Scalar::Number(number)) => !number.is_nan(),
            _ => true,
        }
    }

    fn top(self) -> Slot<'s> {
        // SAFETY: as in `text_argument`.
        Slot { stack: self, index: unsafe { ffi::lua_gettop(self.state) } }
    }
}

impl<'v> Slot<'v> {
    pub fn scalar(self) -> Option<Scalar<'v>> {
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

    pub fn table(self) -> Option<TableSlot<'v>> {
        // SAFETY: as in `scalar`.
        let is_table = unsafe { ffi::lua_type(self.stack.state, self.index) } == ffi::LUA_TTABLE;
        is_table.then(|| {
            self.stack.reserve();
            TableSlot(self)
        })
    }

    /// The number, if it can be a key of an array.
    pub fn position(self) -> Option<f64> {
        match self.scalar()? {
            Scalar::Number(key) if key > 0.0 && key.trunc() == key => Some(key),
            _ => None,
        }
    }

    pub fn type_name(self) -> &'static str {
        // SAFETY: as in `scalar`. The names are constants of Lua.
        let name = unsafe { CStr::from_ptr(ffi::luaL_typename(self.stack.state, self.index)) };
        name.to_str().unwrap_or_default()
    }
}

impl TableSlot<'_> {
    /// Sets a field to the key and the value that were pushed, and removes them.
    pub fn set_pushed(self) {
        let Slot { stack, index } = self.0;
        assert_eq!(stack.top().index, index + 2);
        // SAFETY: as promised to `Stack::enter`. The table, the key and the value are on the stack.
        unsafe { ffi::lua_rawset(stack.state, index) }
    }

    pub fn with_element(self, position: usize, visit: impl FnOnce(Slot<'_>)) {
        let Slot { stack, index } = self.0;
        stack.push(Scalar::Number(position as f64));
        // SAFETY: as promised to `Stack::enter`. The table is on the stack, which has free slots.
        unsafe {
            ffi::lua_rawget(stack.state, index);
            visit(stack.top());
            ffi::lua_settop(stack.state, -2);
        }
    }

    /// Visits the keys with their values, until `visit` breaks.
    pub fn for_each(self, mut visit: impl FnMut(Slot<'_>, Slot<'_>) -> ControlFlow<()>) {
        let Slot { stack, index } = self.0;
        stack.push(Scalar::Nil);
        let key = stack.top();
        // SAFETY: as in `with_element`.
        unsafe {
            while ffi::lua_next(stack.state, index) != 0 && visit(key, stack.top()).is_continue() {
                ffi::lua_settop(stack.state, key.index);
            }
            ffi::lua_settop(stack.state, key.index - 1);
        }
    }
}
