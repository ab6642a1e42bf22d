//! `redis.call`, `redis.pcall` and `redis.acl_check_cmd`, as functions of C, because most scripts
//! spend most of their time here.
//!
//! ```text
//!  arguments on the stack of Lua ─▶ words ─▶ Host ─▶ reply ─▶ a value on the stack
//!                                   └─── reused memory ───┘
//! ```
//!
//! # Invariants
//! - Errors of Lua jump over the frames of these functions. While a function of Lua that can raise
//!   one runs, there is no value that needs to be dropped, and no borrowed cell.

#![expect(clippy::multiple_unsafe_ops_per_block, reason = "functions of C, line by line")]

use std::ffi::c_int;
use std::rc::Rc;

use aryavarth_resp::integer::Text;
use aryavarth_resp::{OwnedRequest, Reply};
use mlua::ffi::{self, lua_CFunction, lua_State};
use mlua::{Function, LightUserData, Lua, Table};

use crate::convert::push_reply;
use crate::guards::{COPIED_AT_ONCE, raise, shared};
use crate::host::Host;
use crate::number;
use crate::redis::{STOPPED, Shared};
use crate::strings::{push_text, text_at};

const FUNCTIONS: [(&str, lua_CFunction); 3] =
    [("call", call), ("pcall", call_and_catch), ("acl_check_cmd", check_permission)];

/// The upvalue that is a pointer to the [`Shared`] state.
const SHARED: c_int = ffi::lua_upvalueindex(1);
/// Steps of work that each call counts as. They must be counted here, because Lua can make many
/// calls without an instruction between them: `table.sort(list, redis.call)`.
const CALLING: usize = 100;

const NO_ARGUMENTS: &str = "ERR Please specify at least one argument for this redis lib call";
const TOO_LONG: &str = "ERR The command is longer than script-memory-limit allows";
const LONG_REPLY: &str = "ERR The reply is longer than script-memory-limit allows";
const WRONG_TYPE: &str = "ERR Lua redis lib command arguments must be strings or integers";
const NO_SCRIPT: &str = "ERR redis.call can only be called inside a script";
const UNKNOWN: &str = "ERR Invalid command passed to redis.acl_check_cmd()";

/// Adds the functions to the table `redis`. `shared` must live as long as scripts run.
pub(crate) fn install(lua: &Lua, redis: &Table, shared: &Rc<Shared>) -> mlua::Result<()> {
    let pointer = LightUserData(Rc::as_ptr(shared).cast_mut().cast());
    for (name, function) in FUNCTIONS {
        let push = move |state: *mut lua_State| {
            // SAFETY: the upvalue is on the stack of a valid state.
            unsafe { ffi::lua_pushcclosure(state, function, 1) }
        };
        // SAFETY: `push` takes the argument from the stack, and leaves one result.
        let function: Function = unsafe { lua.exec_raw(pointer, push)? };
        redis.raw_set(name, function)?;
    }
    Ok(())
}

/// `redis.call(command, …)`
unsafe extern "C-unwind" fn call(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls this with the upvalue of `install`. The same holds below.
    unsafe {
        if run_command(state) {
            ffi::lua_error(state);
        }
        1
    }
}

/// `redis.pcall(command, …)`
unsafe extern "C-unwind" fn call_and_catch(state: *mut lua_State) -> c_int {
    // SAFETY: as in `call`.
    unsafe { run_command(state) };
    1
}

/// `redis.acl_check_cmd(command, …)`
unsafe extern "C-unwind" fn check_permission(state: *mut lua_State) -> c_int {
    // SAFETY: as in `call`.
    unsafe {
        let shared = shared(state, SHARED);
        let answer = call_host(state, shared, |host, words| host.may_run(words));
        if shared.works(CALLING) {
            return raise(state, STOPPED);
        }
        match answer {
            Ok(Some(may_run)) => {
                ffi::lua_pushboolean(state, may_run.into());
                return 1;
            }
            Ok(None) => push_message(state, UNKNOWN),
            Err(why) => push_message(state, why),
        }
        ffi::lua_error(state)
    }
}

/// Runs the command in the arguments, and leaves its value on the stack. Returns whether that is an
/// error.
///
/// # Safety
/// A function of C with the upvalue of [`install`] runs in `state`.
unsafe fn run_command(state: *mut lua_State) -> bool {
    // SAFETY: as above.
    unsafe {
        let shared = shared(state, SHARED);
        let protocol = shared.protocol.get();
        let outcome = call_host(state, shared, |host, words| {
            let most = shared.memory.room();
            let mut buffer = shared.reply.borrow_mut();
            buffer.clear();
            let mut reply = Reply::limited(&mut buffer, protocol, most);
            host.call(words, &mut reply);
            if reply.is_cut() && shared.memory.refuses(most + 1) {
                shared.stop();
            }
            if reply.is_cut() { Err(LONG_REPLY) } else { Ok(buffer.len()) }
        });
        let outcome = outcome.flatten();
        // Long replies take long to read and to copy.
        if shared.works(CALLING + outcome.unwrap_or(0) / COPIED_AT_ONCE) {
            raise(state, STOPPED);
        }
        ffi::lua_settop(state, 0);
        if let Err(why) = outcome {
            if matches!(why, TOO_LONG | LONG_REPLY) {
                shared.memory.note_lack();
            }
            push_message(state, why);
            return true;
        }
        // Not borrowed from the cell, because an error of Lua would not drop the guard. Only
        // functions that scripts call write to the buffer, and no script runs while Lua copies it.
        let reply: &[u8] = &*shared.reply.as_ptr();
        push_reply(state, reply, protocol);
        reply.first() == Some(&b'-')
    }
}

/// Calls `use_host` with the arguments of the running function. The error is a message for the
/// script. Raises no error of Lua.
///
/// # Safety
/// A function of C runs in `state`.
unsafe fn call_host<R>(
    state: *mut lua_State,
    shared: &Shared,
    use_host: impl FnOnce(&mut dyn Host, &OwnedRequest) -> R,
) -> Result<R, &'static str> {
    let mut words = shared.words.borrow_mut();
    // SAFETY: as above.
    unsafe { read_arguments(state, &mut words, shared.longest_command())? };
    shared.with_host(|host| use_host(host, &words)).ok_or(NO_SCRIPT)
}

/// Copies the arguments of the running function to `words`. They may have up to `most` bytes.
///
/// # Safety
/// As for [`call_host`].
unsafe fn read_arguments(
    state: *mut lua_State,
    words: &mut OwnedRequest,
    most: usize,
) -> Result<(), &'static str> {
    words.clear();
    // SAFETY: as above. None of these functions converts a value, so none allocates memory of Lua.
    unsafe {
        let count = ffi::lua_gettop(state);
        let mut bytes = 0;
        if count == 0 {
            return Err(NO_ARGUMENTS);
        }
        for index in 1..=count {
            match ffi::lua_type(state, index) {
                ffi::LUA_TSTRING => {
                    let text = text_at(state, index);
                    // The same string can be an argument many times.
                    bytes += text.len();
                    if bytes > most {
                        return Err(TOO_LONG);
                    }
                    words.push([text, b""]);
                }
                ffi::LUA_TNUMBER => push_number(words, ffi::lua_tonumber(state, index)),
                _ => return Err(WRONG_TYPE),
            }
        }
    }
    Ok(())
}

fn push_number(words: &mut OwnedRequest, number: f64) {
    match number::whole(number) {
        Some(whole) => words.push([Text::of_i64(whole).as_bytes(), b""]),
        None => words.push([number::argument(number).as_bytes(), b""]),
    }
}

/// Pushes a table with a message, as the functions of Redis raise.
///
/// # Safety
/// The stack has two free slots, and no value of the callers needs to be dropped.
unsafe fn push_message(state: *mut lua_State, message: &str) {
    // SAFETY: as above.
    unsafe {
        ffi::lua_createtable(state, 0, 1);
        push_text(state, message.as_bytes());
        ffi::lua_setfield(state, -2, c"err".as_ptr());
    }
}
