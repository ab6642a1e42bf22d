//! Runs a compiled function and writes its result. This uses Lua's C API directly, because each
//! `mlua` value would cost several allocations.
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
use crate::memory::AllocationRejectionPolicy;
use crate::redis::{LimitExceeded, ScriptState};
use crate::strings::push_text;

/// Index of the upvalue of `enter` that holds the table of globals.
const VISIBLE: c_int = ffi::lua_upvalueindex(1);
/// Index of the upvalue of `enter` that holds the error handler.
const HANDLER: c_int = ffi::lua_upvalueindex(2);
/// Index of the upvalue of `enter` that holds the global name `"KEYS"`.
const KEYS: c_int = ffi::lua_upvalueindex(3);
const ARGV: c_int = ffi::lua_upvalueindex(4);

/// How keys and other arguments are passed to a script or function.
#[derive(Clone, Copy)]
pub(crate) enum ScriptInput<'w> {
    /// Passes the keys and arguments in the globals `KEYS` and `ARGV`.
    Globals(Args<'w>, Args<'w>),
    /// Passes the keys and arguments as two table parameters.
    Tables(Args<'w>, Args<'w>),
    Nothing,
}

/// The reason why a Lua function produced no result.
pub(crate) enum RunFailure {
    /// The function raised this value as an error.
    Raised(Value),
    Message(String),
}

/// The inputs and outcome of a call to `enter`. No field may need dropping, because a Lua error
/// jumps over that function's frame.
struct Run<'r, 'b> {
    /// Registry index of the function to run.
    function: c_int,
    input: ScriptInput<'r>,
    shared: &'r ScriptState,
    /// Where to write the result, or `None` to discard it.
    reply: Option<&'r mut Reply<'b>>,
    /// Registry index at which to store an error raised by the function.
    error: c_int,
    outcome: Outcome,
}

#[derive(Clone, Copy)]
enum Outcome {
    Returned,
    Raised,
    Exceeded(LimitExceeded),
}

/// Runs functions that are stored in the Lua registry.
pub(crate) struct Runner {
    /// The interpreter's main Lua thread.
    state: *mut lua_State,
    /// Registry key of the C closure that wraps `enter`.
    enter: RegistryKey,
    /// Registry slot that holds the last error, or `true` as a placeholder.
    error: RegistryKey,
}

impl Runner {
    /// Creates a runner that uses `globals` as the scripts' globals and `error_handler` as their
    /// error handler. Must not be called from inside a Lua function.
    pub(crate) fn new(
        lua: &Lua,
        globals: &Table,
        error_handler: &Function,
    ) -> mlua::Result<Runner> {
        let mut main = ptr::null_mut();
        let push = |state: *mut lua_State| {
            main = state;
            // SAFETY: the upvalues are on the stack of a valid state.
            unsafe { ffi::lua_pushcclosure(state, enter, 4) }
        };
        // SAFETY: `push` takes all arguments from the stack, and leaves one result.
        let enter: Function =
            unsafe { lua.exec_raw((globals, error_handler, "KEYS", "ARGV"), push)? };
        let enter = lua.create_registry_value(enter)?;
        Ok(Runner { state: main, enter, error: lua.create_registry_value(true)? })
    }

    /// Returns the interpreter's main Lua thread.
    pub(crate) fn main_thread(&self) -> *mut lua_State {
        self.state
    }

    /// Runs a function and writes its result to `reply`.
    ///
    /// # Safety
    /// `lua` must be the interpreter that was passed to [`new`](Runner::new), and must be idle.
    /// `function` must be the registry index of a function.
    pub(crate) unsafe fn run(
        &self,
        lua: &Lua,
        shared: &ScriptState,
        (function, input): (c_int, ScriptInput<'_>),
        reply: Option<&mut Reply<'_>>,
    ) -> Result<(), RunFailure> {
        let error = self.error.id();
        let outcome = Outcome::Returned;
        let mut run = Run { function, input, shared, reply, error, outcome };
        let pointer: *mut c_void = ptr::from_mut(&mut run).cast();
        // SAFETY: the caller guarantees that the interpreter is idle, so its stack has free slots.
        // Nothing before the protected call allocates Lua memory, and `run` outlives the call.
        let status = unsafe {
            shared.memory.set_running_thread(self.state);
            ffi::lua_rawgeti(self.state, ffi::LUA_REGISTRYINDEX, self.enter.id().into());
            ffi::lua_pushlightuserdata(self.state, pointer);
            shared.memory.with_rejection_policy(AllocationRejectionPolicy::All, || {
                ffi::lua_pcall(self.state, 1, 0, 0)
            })
        };
        if status != ffi::LUA_OK {
            return Err(RunFailure::Message(self.pop_message()));
        }
        match run.outcome {
            Outcome::Returned => Ok(()),
            Outcome::Raised => Err(self.take_error(lua)),
            Outcome::Exceeded(LimitExceeded(why)) => Err(RunFailure::Message(why.to_owned())),
        }
    }

    /// Pops the error message of a failed call from the Lua stack.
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

    /// Takes the last raised error out of the registry.
    fn take_error(&self, lua: &Lua) -> RunFailure {
        let error = lua.registry_value::<Value>(&self.error);
        // SAFETY: the stack has free slots, and overwriting an existing registry entry does not
        // allocate.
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

/// Executes the [`Run`] that its only Lua argument points to.
unsafe extern "C-unwind" fn enter(state: *mut lua_State) -> c_int {
    /// Stack index of the error handler.
    const HANDLER_COPY: c_int = 2;
    const RESULT: c_int = 3;
    // SAFETY: only `Runner::run` calls this, with a pointer to a live `Run`. No local needs
    // dropping if a Lua error is raised.
    unsafe {
        let run = &mut *ffi::lua_touserdata(state, 1).cast::<Run<'_, '_>>();
        let (keys, args) = match run.input {
            ScriptInput::Globals(keys, args) => (Some(keys), Some(args)),
            // Clear any `KEYS` and `ARGV` left by an earlier script.
            ScriptInput::Tables(..) | ScriptInput::Nothing => (None, None),
        };
        set_global(state, KEYS, keys);
        set_global(state, ARGV, args);
        ffi::lua_pushvalue(state, HANDLER);
        ffi::lua_rawgeti(state, ffi::LUA_REGISTRYINDEX, run.function.into());
        let mut arguments = 0;
        if let ScriptInput::Tables(keys, args) = run.input {
            push_list(state, keys);
            push_list(state, args);
            arguments = 2;
        }
        let status = ffi::lua_pcall(state, arguments, 1, HANDLER_COPY);
        // An error may have propagated out of a coroutine, so record that the main thread is
        // running again.
        run.shared.memory.set_running_thread(state);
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

/// Sets a global to a list of strings, or removes the global if `words` is `None`.
///
/// # Safety
/// Must be called from [`enter`], and `name` must be the index of one of its string upvalues.
unsafe fn set_global(state: *mut lua_State, name: c_int, words: Option<Args<'_>>) {
    // SAFETY: the caller is `enter`, so the `name` and `VISIBLE` upvalues exist.
    unsafe {
        ffi::lua_pushvalue(state, name);
        match words {
            Some(words) => push_list(state, words),
            None => ffi::lua_pushnil(state),
        }
        ffi::lua_rawset(state, VISIBLE);
    }
}

/// Pushes `words` as a Lua list of strings.
///
/// # Safety
/// The stack must have two free slots, and no caller may hold a value that needs dropping.
unsafe fn push_list(state: *mut lua_State, words: Args<'_>) {
    // SAFETY: the caller guarantees two free stack slots, and that a Lua error would skip no
    // destructor.
    unsafe {
        ffi::lua_createtable(state, words.len() as c_int, 0);
        for (word, index) in words.iter().zip(1..) {
            push_text(state, word);
            ffi::lua_rawseti(state, -2, index);
        }
    }
}
