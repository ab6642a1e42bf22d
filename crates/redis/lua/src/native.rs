//! Exposes Rust functions to scripts.
//!
//! ```text
//!  script ─▶ raise_or_return (C) ─▶ mlua function ─▶ Rust
//!                 ▲                       │
//!                 └── kind, value ────────┘   `kind` selects: return or raise the value
//! ```
//!
//! The `redis` functions must raise tables as errors, which an mlua function cannot do. An mlua
//! function also needs one reference per argument, and runs out of references if a script passes a
//! long list with `unpack`. Each function is therefore wrapped in a C function that packs the
//! arguments into a table and raises any error.
//!
//! # Invariants
//! - No function returns an error to mlua. Doing so would hand the script a userdata with a
//!   finalizer, which mlua cannot look up again once it is used as a table key.

use std::ffi::c_int;

use mlua::{Function, Lua, Table, Value, ffi};

use crate::guards::raise_lua_error;
use crate::memory::{self, AllocationRejectionPolicy, NO_MEMORY};

/// The arguments that a script passed to a Rust function.
pub(crate) struct Arguments {
    table: Table,
    count: usize,
}

/// The values that a Rust function returns to the script.
pub(crate) enum ReturnValues {
    One(Value),
    /// Multiple return values, given as a table and the number of elements to take from it.
    Many(Table, usize),
}

/// An error that a Rust function raises in the calling script.
pub(crate) enum NativeError {
    /// An error message, which is prefixed with the position in the script.
    Message(String),
    /// A Lua value that is raised unchanged.
    Value(Value),
    /// An error from the interpreter itself, such as running out of memory.
    Lua(mlua::Error),
}

impl From<mlua::Error> for NativeError {
    fn from(error: mlua::Error) -> NativeError {
        NativeError::Lua(error)
    }
}

pub(crate) type NativeResult = Result<ReturnValues, NativeError>;

/// The result code that tells `raise_or_return` to return a single value.
const ONE: i32 = 0;
const MANY: i32 = 1;
const RAISE: i32 = 2;
const RAISE_WITH_POSITION: i32 = 3;
const RAISE_NO_MEMORY: i32 = 4;

/// Wraps a Rust closure as a Lua function that scripts can call.
pub(crate) fn wrap_native_function(
    lua: &Lua,
    native: impl Fn(&Lua, &Arguments) -> NativeResult + 'static,
) -> mlua::Result<Function> {
    let inner = lua.create_function(move |lua, (table, count): (Table, usize)| {
        let raise = |message: String| match lua.create_string(message) {
            Ok(message) => (RAISE_WITH_POSITION, Value::String(message), 1),
            Err(_) => (RAISE_NO_MEMORY, Value::Nil, 1),
        };
        Ok(match native(lua, &Arguments { table, count }) {
            Ok(ReturnValues::One(value)) => (ONE, value, 1),
            Ok(ReturnValues::Many(table, count)) => (MANY, Value::Table(table), count),
            Err(NativeError::Value(value)) => (RAISE, value, 1),
            Err(NativeError::Message(message)) => raise(message),
            Err(NativeError::Lua(error)) => raise(error_message(&error)),
        })
    })?;
    // SAFETY: `push_raise_or_return` takes the one argument from the stack, and leaves one result.
    unsafe { lua.exec_raw::<Function>(inner, push_raise_or_return) }
}

/// Wraps the function on top of the stack in a `raise_or_return` closure.
fn push_raise_or_return(state: *mut ffi::lua_State) {
    // SAFETY: `exec_raw` passes a valid state with the function on top of its stack.
    unsafe { ffi::lua_pushcclosure(state, raise_or_return, 1) }
}

/// Packs the Lua arguments into a table and passes it to the function stored in the first upvalue.
/// Then either returns that function's result or raises it as an error.
#[expect(clippy::multiple_unsafe_ops_per_block, reason = "a function of C, line by line")]
unsafe extern "C-unwind" fn raise_or_return(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: Lua guarantees 20 free stack slots above the arguments, and no local needs dropping
    // if a Lua error is raised. Only scripts call this function, so the allocator from
    // `memory::install_allocator` is in use.
    unsafe {
        let count = ffi::lua_gettop(state);
        ffi::lua_createtable(state, count, 0);
        ffi::lua_insert(state, 1);
        for index in (1..=count).rev() {
            ffi::lua_rawseti(state, 1, index.into());
        }
        ffi::lua_pushvalue(state, ffi::lua_upvalueindex(1));
        ffi::lua_insert(state, 1);
        ffi::lua_pushnumber(state, count.into());
        let memory = &memory::script_state(state).memory;
        let call = || ffi::lua_pcall(state, 2, 3, 0);
        if memory.is_over_limit() {
            return raise_lua_error(state, NO_MEMORY);
        }
        if memory.with_rejection_policy(AllocationRejectionPolicy::AllButStringTable, call)
            != ffi::LUA_OK
        {
            ffi::lua_error(state);
        }
        let kind = ffi::lua_tonumber(state, 1);
        let count = ffi::lua_tonumber(state, 3);
        ffi::lua_settop(state, 2);
        match kind as i32 {
            ONE => 1,
            MANY => {
                let count = count as c_int;
                ffi::luaL_checkstack(state, count, c"too many results".as_ptr());
                for index in 1..=count {
                    ffi::lua_rawgeti(state, 2, index.into());
                }
                count
            }
            RAISE => ffi::lua_error(state),
            RAISE_NO_MEMORY => raise_lua_error(state, NO_MEMORY),
            _ => {
                ffi::luaL_where(state, 1);
                ffi::lua_insert(state, 2);
                ffi::lua_concat(state, 2);
                ffi::lua_error(state)
            }
        }
    }
}

/// Creates a "bad argument" error in the format of Lua's standard library.
pub(crate) fn bad_argument_error(index: usize, function: &str, reason: &str) -> NativeError {
    NativeError::Message(format!("bad argument #{index} to '{function}' ({reason})"))
}

/// Returns the Lua type name of `value`.
pub(crate) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Nil => "nil",
        Value::Boolean(_) => "boolean",
        Value::Integer(_) | Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Table(_) => "table",
        Value::Function(_) => "function",
        Value::Thread(_) => "thread",
        _ => "userdata",
    }
}

/// Returns `value` as an `f64` if it is a number. Strings are not coerced.
pub(crate) fn as_number(value: &Value) -> Option<f64> {
    match value {
        Value::Integer(number) => Some(*number as f64),
        Value::Number(number) => Some(*number),
        _ => None,
    }
}

impl Arguments {
    pub(crate) fn len(&self) -> usize {
        self.count
    }

    /// Returns the argument at the 1-based `index`, or nil if it is missing.
    pub(crate) fn get(&self, index: usize) -> mlua::Result<Value> {
        self.table.raw_get(index)
    }

    /// Returns the argument at `index` as a string. Numbers are coerced, and other types are an
    /// error.
    pub(crate) fn string(
        &self,
        lua: &Lua,
        index: usize,
        function: &str,
    ) -> Result<mlua::String, NativeError> {
        let value = self.get(index)?;
        match value {
            Value::String(text) => Ok(text),
            Value::Integer(_) | Value::Number(_) => {
                let text = lua.coerce_string(value)?;
                text.ok_or_else(|| bad_argument_error(index, function, "string expected"))
            }
            other => Err(self.unexpected(&other, index, function, "string")),
        }
    }

    /// Returns the argument at `index` as a number. Numeric strings are coerced, and other values
    /// are an error.
    pub(crate) fn number(
        &self,
        lua: &Lua,
        index: usize,
        function_name: &str,
    ) -> Result<f64, NativeError> {
        let value = self.get(index)?;
        if let Some(number) = as_number(&value) {
            return Ok(number);
        }
        let converted = match &value {
            Value::String(_) => lua.coerce_number(value.clone())?,
            _ => None,
        };
        converted.ok_or_else(|| self.unexpected(&value, index, function_name, "number"))
    }

    /// Like [`number`](Arguments::number), but returns `default` if the argument is missing.
    pub(crate) fn number_or_default(
        &self,
        lua: &Lua,
        index: usize,
        function: &str,
        default: f64,
    ) -> Result<f64, NativeError> {
        match self.get(index)? {
            Value::Nil => Ok(default),
            _ => self.number(lua, index, function),
        }
    }

    fn unexpected(
        &self,
        value: &Value,
        index: usize,
        function: &str,
        expected: &str,
    ) -> NativeError {
        let actual = if index > self.count { "no value" } else { type_name(value) };
        bad_argument_error(index, function, &format!("{expected} expected, got {actual}"))
    }
}

/// Returns the first line of an error's message, without the traceback.
pub(crate) fn error_message(error: &mlua::Error) -> String {
    match error {
        mlua::Error::SyntaxError { message, .. }
        | mlua::Error::RuntimeError(message)
        | mlua::Error::MemoryError(message) => {
            message.lines().next().unwrap_or_default().to_owned()
        }
        other => other.to_string().lines().next().unwrap_or_default().to_owned(),
    }
}
