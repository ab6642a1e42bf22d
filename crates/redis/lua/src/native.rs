//! Functions in Rust that scripts call.
//!
//! ```text
//!  script ─▶ raise_or_return (C) ─▶ function of mlua ─▶ Rust
//!                 ▲                       │
//!                 └── kind, value ────────┘   a value is returned, an error is raised
//! ```
//!
//! A function of mlua cannot raise a table, as the functions of Redis do. It also needs a reference for
//! each argument, of which there are too few for a long `unpack`. So a function in C is in front of
//! it, which packs the arguments into a table and raises the error.
//!
//! # Invariants
//! - No function returns an error to mlua. That would give the script a userdata with a finalizer,
//!   which mlua cannot find again as the key of a table.

use std::ffi::c_int;

use mlua::{Function, Lua, Table, Value, ffi};

use crate::guards::raise;
use crate::memory::{self, NO_MEMORY, Refusable};

/// The arguments of a call.
pub(crate) struct Arguments {
    table: Table,
    count: usize,
}

/// What a function returns to the script.
pub(crate) enum Returned {
    One(Value),
    /// The first elements of a table.
    Many(Table, usize),
}

/// The error that a function raises.
pub(crate) enum Failure {
    /// A message. The position in the script is put before it.
    Message(String),
    /// A value, as it is.
    Value(Value),
    /// An error of the interpreter, such as a lack of memory.
    Lua(mlua::Error),
}

impl From<mlua::Error> for Failure {
    fn from(error: mlua::Error) -> Failure {
        Failure::Lua(error)
    }
}

pub(crate) type NativeResult = Result<Returned, Failure>;

/// What the function in C does with the value.
const ONE: i32 = 0;
const MANY: i32 = 1;
const RAISE: i32 = 2;
const RAISE_WITH_POSITION: i32 = 3;
const RAISE_NO_MEMORY: i32 = 4;

/// Creates a function for scripts.
pub(crate) fn function(
    lua: &Lua,
    native: impl Fn(&Lua, &Arguments) -> NativeResult + 'static,
) -> mlua::Result<Function> {
    let inner = lua.create_function(move |lua, (table, count): (Table, usize)| {
        let raise = |message: String| match lua.create_string(message) {
            Ok(message) => (RAISE_WITH_POSITION, Value::String(message), 1),
            Err(_) => (RAISE_NO_MEMORY, Value::Nil, 1),
        };
        Ok(match native(lua, &Arguments { table, count }) {
            Ok(Returned::One(value)) => (ONE, value, 1),
            Ok(Returned::Many(table, count)) => (MANY, Value::Table(table), count),
            Err(Failure::Value(value)) => (RAISE, value, 1),
            Err(Failure::Message(message)) => raise(message),
            Err(Failure::Lua(error)) => raise(message(&error)),
        })
    })?;
    // SAFETY: `push_raise_or_return` takes the one argument from the stack, and leaves one result.
    unsafe { lua.exec_raw::<Function>(inner, push_raise_or_return) }
}

/// Replaces the function on the stack by one that raises its errors.
fn push_raise_or_return(state: *mut ffi::lua_State) {
    // SAFETY: `exec_raw` calls this with a valid state, on whose stack the function is.
    unsafe { ffi::lua_pushcclosure(state, raise_or_return, 1) }
}

/// Calls its first upvalue with the arguments in a table, and returns or raises the result.
#[expect(clippy::multiple_unsafe_ops_per_block, reason = "a function of C, line by line")]
unsafe extern "C-unwind" fn raise_or_return(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: Lua guarantees 20 free slots of the stack above the arguments. No value of this
    // function needs to be dropped, so an error of Lua may leave it at any call. Only scripts call
    // it, so the interpreter has the allocator of `memory::install`.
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
        let memory = &memory::shared(state).memory;
        let call = || ffi::lua_pcall(state, 2, 3, 0);
        if memory.is_exceeded() {
            return raise(state, NO_MEMORY);
        }
        if memory.refusing(Refusable::AllButStringTable, call) != ffi::LUA_OK {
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
            RAISE_NO_MEMORY => raise(state, NO_MEMORY),
            _ => {
                ffi::luaL_where(state, 1);
                ffi::lua_insert(state, 2);
                ffi::lua_concat(state, 2);
                ffi::lua_error(state)
            }
        }
    }
}

/// The error for an invalid argument, as the libraries of Lua write it.
pub(crate) fn bad_argument(index: usize, function: &str, why: &str) -> Failure {
    Failure::Message(format!("bad argument #{index} to '{function}' ({why})"))
}

/// The name of a value's type in Lua.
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

/// The number that a value is. Strings are not converted.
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

    /// Argument `index`, from 1, or nil.
    pub(crate) fn get(&self, index: usize) -> mlua::Result<Value> {
        self.table.raw_get(index)
    }

    /// Argument `index`, which must be a string or a number.
    pub(crate) fn string(
        &self,
        lua: &Lua,
        index: usize,
        function: &str,
    ) -> Result<mlua::String, Failure> {
        let value = self.get(index)?;
        match value {
            Value::String(text) => Ok(text),
            Value::Integer(_) | Value::Number(_) => {
                let text = lua.coerce_string(value)?;
                text.ok_or_else(|| bad_argument(index, function, "string expected"))
            }
            other => Err(self.unexpected(&other, index, function, "string")),
        }
    }

    /// Argument `index`, which must be a number or the text of one.
    pub(crate) fn number(&self, lua: &Lua, index: usize, function: &str) -> Result<f64, Failure> {
        let value = self.get(index)?;
        if let Some(number) = as_number(&value) {
            return Ok(number);
        }
        let converted = match &value {
            Value::String(_) => lua.coerce_number(value.clone())?,
            _ => None,
        };
        converted.ok_or_else(|| self.unexpected(&value, index, function, "number"))
    }

    /// As [`number`](Arguments::number), or `default` if the argument is missing.
    pub(crate) fn number_or(
        &self,
        lua: &Lua,
        index: usize,
        function: &str,
        default: f64,
    ) -> Result<f64, Failure> {
        match self.get(index)? {
            Value::Nil => Ok(default),
            _ => self.number(lua, index, function),
        }
    }

    fn unexpected(&self, value: &Value, index: usize, function: &str, expected: &str) -> Failure {
        let actual = if index > self.count { "no value" } else { type_name(value) };
        bad_argument(index, function, &format!("{expected} expected, got {actual}"))
    }
}

/// The message without a traceback, on one line.
pub(crate) fn message(error: &mlua::Error) -> String {
    match error {
        mlua::Error::SyntaxError { message, .. }
        | mlua::Error::RuntimeError(message)
        | mlua::Error::MemoryError(message) => {
            message.lines().next().unwrap_or_default().to_owned()
        }
        other => other.to_string().lines().next().unwrap_or_default().to_owned(),
    }
}
