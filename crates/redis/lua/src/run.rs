//! Runs a compiled function and writes its result, without values of `mlua`: each of these would
//! take several allocations.
//!
//! ```text
//!  Runner::run ─ protected call ─▶ enter ─ protected call ─▶ the function
//!                                    │ KEYS, ARGV               │
//!                                    └──▶ Reply ◀── result ─────┘
//! ```

#![expect(clippy::multiple_unsafe_ops_per_block, reason = "functions of C, line by line")]

use std::ffi::{c_int, c_void};
use std::ptr;

use aryavarth_resp::{Args, Reply};
use mlua::ffi::{self, lua_State};
use mlua::{Function, Lua, RegistryKey, Table, Value};

use crate::convert::ReplyWriter;
use crate::memory::Refusable;
use crate::redis::{Exceeded, Shared};
use crate::strings::push_text;

/// The upvalue of `enter` that is the table with the globals.
const VISIBLE: c_int = ffi::lua_upvalueindex(1);
/// The upvalue that is called with the errors of functions.
const HANDLER: c_int = ffi::lua_upvalueindex(2);
/// The upvalues that are the names of the globals with arguments.
const KEYS: c_int = ffi::lua_upvalueindex(3);
const ARGV: c_int = ffi::lua_upvalueindex(4);

/// How a function gets its keys and its other arguments.
#[derive(Clone, Copy)]
pub(crate) enum Input<'w> {
    /// In the globals `KEYS` and `ARGV`.
    Globals(Args<'w>, Args<'w>),
    /// As two tables.
    Tables(Args<'w>, Args<'w>),
    Nothing,
}

/// Why a run has no result.
pub(crate) enum RunFailure {
    /// The function has raised this value.
    Raised(Value),
    Message(String),
}

/// What `enter` needs. No field needs to be dropped, as errors of Lua jump over its frame.
struct Run<'r, 'b> {
    /// The place of the function in the registry.
    function: c_int,
    input: Input<'r>,
    shared: &'r Shared,
    /// `None` if the result does not matter.
    reply: Option<&'r mut Reply<'b>>,
    /// The place in the registry for the error that the function raises.
    error: c_int,
    outcome: Outcome,
}

#[derive(Clone, Copy)]
enum Outcome {
    Returned,
    Raised,
    Exceeded(Exceeded),
}

/// Runs functions of the registry.
pub(crate) struct Runner {
    /// The main thread of Lua.
    state: *mut lua_State,
    /// The function `enter`.
    enter: RegistryKey,
    /// The last error, or `true`.
    error: RegistryKey,
}

impl Runner {
    /// `visible` has the globals of scripts. `handler` is called with the errors of functions. Must
    /// not be called by a function of Lua.
    pub(crate) fn new(lua: &Lua, visible: &Table, handler: &Function) -> mlua::Result<Runner> {
        let mut main = ptr::null_mut();
        let push = |state: *mut lua_State| {
            main = state;
            // SAFETY: the upvalues are on the stack of a valid state.
            unsafe { ffi::lua_pushcclosure(state, enter, 4) }
        };
        // SAFETY: `push` takes all arguments from the stack, and leaves one result.
        let enter: Function = unsafe { lua.exec_raw((visible, handler, "KEYS", "ARGV"), push)? };
        let enter = lua.create_registry_value(enter)?;
        Ok(Runner { state: main, enter, error: lua.create_registry_value(true)? })
    }

    /// The main thread of Lua.
    pub(crate) fn state(&self) -> *mut lua_State {
        self.state
    }

    /// Runs a function, and writes its result to `reply`.
    ///
    /// # Safety
    /// `lua` is that of [`new`](Runner::new), and runs no function yet. `function` is the place of
    /// one in its registry.
    pub(crate) unsafe fn run(
        &self,
        lua: &Lua,
        shared: &Shared,
        (function, input): (c_int, Input<'_>),
        reply: Option<&mut Reply<'_>>,
    ) -> Result<(), RunFailure> {
        let error = self.error.id();
        let outcome = Outcome::Returned;
        let mut run = Run { function, input, shared, reply, error, outcome };
        let pointer: *mut c_void = ptr::from_mut(&mut run).cast();
        // SAFETY: as above. While no function runs, the stack has free slots, and nothing before
        // the protected call allocates memory of Lua. `run` outlives the call.
        let status = unsafe {
            shared.memory.switch_to(self.state);
            ffi::lua_rawgeti(self.state, ffi::LUA_REGISTRYINDEX, self.enter.id().into());
            ffi::lua_pushlightuserdata(self.state, pointer);
            shared.memory.refusing(Refusable::All, || ffi::lua_pcall(self.state, 1, 0, 0))
        };
        if status != ffi::LUA_OK {
            return Err(RunFailure::Message(self.pop_message()));
        }
        match run.outcome {
            Outcome::Returned => Ok(()),
            Outcome::Raised => Err(self.take_error(lua)),
            Outcome::Exceeded(Exceeded(why)) => Err(RunFailure::Message(why.to_owned())),
        }
    }

    /// Removes the message of a failed call from the stack.
    fn pop_message(&self) -> String {
        // SAFETY: the message is on the stack until the end of the block. It is a string, so Lua
        // does not convert it.
        unsafe {
            let mut length = 0;
            let start = ffi::lua_tolstring(self.state, -1, &mut length);
            let message = match start.is_null() {
                true => "unknown error".to_owned(),
                false => {
                    let text = std::slice::from_raw_parts(start.cast(), length);
                    String::from_utf8_lossy(text).into_owned()
                }
            };
            ffi::lua_settop(self.state, -2);
            message
        }
    }

    /// Removes the error from the registry.
    fn take_error(&self, lua: &Lua) -> RunFailure {
        let error = lua.registry_value::<Value>(&self.error);
        // SAFETY: the stack has free slots. Replacing a value of the registry allocates nothing.
        unsafe {
            ffi::lua_pushboolean(self.state, 1);
            ffi::lua_rawseti(self.state, ffi::LUA_REGISTRYINDEX, self.error.id().into());
        }
        match error {
            Ok(error) => RunFailure::Raised(error),
            Err(error) => RunFailure::Message(error.to_string()),
        }
    }
}

/// Runs the function of a [`Run`], to which the argument points.
unsafe extern "C-unwind" fn enter(state: *mut lua_State) -> c_int {
    /// Places on the stack.
    const HANDLER_COPY: c_int = 2;
    const RESULT: c_int = 3;
    // SAFETY: `Runner::run` calls this. No value of these functions needs to be dropped, so errors
    // of Lua may leave them at any call.
    unsafe {
        let run = &mut *ffi::lua_touserdata(state, 1).cast::<Run<'_, '_>>();
        let (keys, args) = match run.input {
            Input::Globals(keys, args) => (Some(keys), Some(args)),
            // Removes the globals of an earlier script.
            Input::Tables(..) | Input::Nothing => (None, None),
        };
        set_global(state, KEYS, keys);
        set_global(state, ARGV, args);
        ffi::lua_pushvalue(state, HANDLER);
        ffi::lua_rawgeti(state, ffi::LUA_REGISTRYINDEX, run.function.into());
        let mut arguments = 0;
        if let Input::Tables(keys, args) = run.input {
            push_list(state, keys);
            push_list(state, args);
            arguments = 2;
        }
        let status = ffi::lua_pcall(state, arguments, 1, HANDLER_COPY);
        // An error may have left a coroutine.
        run.shared.memory.switch_to(state);
        if status != ffi::LUA_OK {
            ffi::lua_rawseti(state, ffi::LUA_REGISTRYINDEX, run.error.into());
            run.outcome = Outcome::Raised;
            return 0;
        }
        if run.shared.is_stopped() {
            return 0;
        }
        if let Some(reply) = &mut run.reply
            && let Err(exceeded) = ReplyWriter::new(state, reply, run.shared).write(RESULT, 0)
        {
            run.outcome = Outcome::Exceeded(exceeded);
        }
        0
    }
}

/// Sets a global to a list, or removes it.
///
/// # Safety
/// As for [`enter`], whose upvalue `name` is a string.
unsafe fn set_global(state: *mut lua_State, name: c_int, words: Option<Args<'_>>) {
    // SAFETY: as above.
    unsafe {
        ffi::lua_pushvalue(state, name);
        match words {
            Some(words) => push_list(state, words),
            None => ffi::lua_pushnil(state),
        }
        ffi::lua_rawset(state, VISIBLE);
    }
}

/// # Safety
/// The stack has two free slots, and no value of the callers needs to be dropped.
unsafe fn push_list(state: *mut lua_State, words: Args<'_>) {
    // SAFETY: as above.
    unsafe {
        ffi::lua_createtable(state, words.len() as c_int, 0);
        for (word, index) in words.iter().zip(1..) {
            push_text(state, word);
            ffi::lua_rawseti(state, -2, index);
        }
    }
}
