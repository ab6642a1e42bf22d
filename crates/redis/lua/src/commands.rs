//! Implements `redis.call`, `redis.pcall` and `redis.acl_check_cmd`. They use Lua's C API directly,
//! because most scripts spend most of their time in them.
//!
//! ```text
//!  arguments on the Lua stack ───▶ request ─▶ Host ─▶ reply ─▶ a value on the stack
//!                                   └─── reused buffers ───┘
//! ```
//!
//! # Invariants
//! - A Lua error jumps over the stack frames of these functions without running destructors. No
//!   value that needs dropping and no `RefCell` borrow may be live during a call that can raise
//!   one.

#![expect(clippy::multiple_unsafe_ops_per_block, reason = "functions of C, line by line")]

use std::ffi::c_int;
use std::rc::Rc;

use aryavarth_resp::integer::IntegerText;
use aryavarth_resp::{OwnedRequest, Reply};
use mlua::ffi::{self, lua_CFunction, lua_State};
use mlua::{Function, LightUserData, Lua, Table};

use crate::convert::push_reply;
use crate::guards::{BYTES_COPIED_PER_STEP, raise_lua_error, script_state_from_upvalue};
use crate::host::Host;
use crate::number;
use crate::redis::{STOPPED, ScriptState};
use crate::strings::{push_text, text_at};

const FUNCTIONS: [(&str, lua_CFunction); 3] =
    [("call", call), ("pcall", call_and_catch), ("acl_check_cmd", check_permission)];

/// Index of the upvalue that points to the [`ScriptState`].
const SHARED: c_int = ffi::lua_upvalueindex(1);
/// Steps of work charged for each command call. Counting instructions is not enough, because Lua
/// can make many calls without executing any, as in `table.sort(list, redis.call)`.
const STEPS_PER_CALL: usize = 100;

const NO_ARGUMENTS: &str = "ERR Please specify at least one argument for this redis lib call";
const TOO_LONG: &str = "ERR The command is longer than script-memory-limit allows";
const LONG_REPLY: &str = "ERR The reply is longer than script-memory-limit allows";
const WRONG_TYPE: &str = "ERR Lua redis lib command arguments must be strings or integers";
const NO_SCRIPT: &str = "ERR redis.call can only be called inside a script";
const UNKNOWN: &str = "ERR Invalid command passed to redis.acl_check_cmd()";

/// Adds `call`, `pcall` and `acl_check_cmd` to the `redis` table. `shared` must outlive all script
/// execution.
pub(crate) fn install(lua: &Lua, redis: &Table, shared: &Rc<ScriptState>) -> mlua::Result<()> {
    let pointer = LightUserData(Rc::as_ptr(shared).cast_mut().cast());
    for (name, function) in FUNCTIONS {
        let push = move |state: *mut lua_State| {
            // SAFETY: `state` is valid, and the closure's upvalue is on top of its stack.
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
    // SAFETY: Lua calls this function with a valid state and the upvalue set by `install`.
    unsafe {
        if run_command(state) {
            ffi::lua_error(state);
        }
        1
    }
}

/// `redis.pcall(command, …)`
unsafe extern "C-unwind" fn call_and_catch(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls this function with a valid state and the upvalue set by `install`.
    unsafe { run_command(state) };
    1
}

/// `redis.acl_check_cmd(command, …)`
unsafe extern "C-unwind" fn check_permission(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls this function with a valid state and the upvalue set by `install`.
    unsafe {
        let shared = script_state_from_upvalue(state, SHARED);
        let answer = call_host(state, shared, |host, words| host.may_run(words));
        if shared.charge_work(STEPS_PER_CALL) {
            return raise_lua_error(state, STOPPED);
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

/// Runs the command given by the Lua arguments and pushes its reply. Returns whether the reply is
/// an error.
///
/// # Safety
/// `state` must be running a C function that has the upvalue set by [`install`].
unsafe fn run_command(state: *mut lua_State) -> bool {
    // SAFETY: the caller guarantees that `state` is running a C function with the upvalue set by
    // `install`.
    unsafe {
        let shared = script_state_from_upvalue(state, SHARED);
        let protocol = shared.protocol.get();
        let outcome = call_host(state, shared, |host, words| {
            let most = shared.memory.max_buffer_size();
            let mut buffer = shared.reply.borrow_mut();
            buffer.clear();
            let mut reply = Reply::new_with_limit(&mut buffer, protocol, most);
            host.call(words, &mut reply);
            if reply.is_truncated() && shared.memory.exceeds_allocation_limit(most + 1) {
                shared.stop();
            }
            if reply.is_truncated() { Err(LONG_REPLY) } else { Ok(buffer.len()) }
        });
        let outcome = outcome.flatten();
        // Charge for the length of the reply, because long replies take time to read and copy.
        if shared.charge_work(STEPS_PER_CALL + outcome.unwrap_or(0) / BYTES_COPIED_PER_STEP) {
            raise_lua_error(state, STOPPED);
        }
        ffi::lua_settop(state, 0);
        if let Err(why) = outcome {
            if matches!(why, TOO_LONG | LONG_REPLY) {
                shared.memory.record_out_of_memory();
            }
            push_message(state, why);
            return true;
        }
        // Bypass the `RefCell`, because a Lua error would leak the borrow guard. This is sound
        // because only functions called by scripts write to the buffer, and no script runs while
        // Lua copies the buffer.
        let reply: &[u8] = &*shared.reply.as_ptr();
        push_reply(state, reply, protocol);
        reply.first() == Some(&b'-')
    }
}

/// Calls `use_host` with the host and the arguments of the running function. On failure, returns a
/// message for the script instead of raising a Lua error.
///
/// # Safety
/// `state` must be running a C function.
unsafe fn call_host<R>(
    state: *mut lua_State,
    shared: &ScriptState,
    use_host: impl FnOnce(&mut dyn Host, &OwnedRequest) -> R,
) -> Result<R, &'static str> {
    let mut words = shared.words.borrow_mut();
    // SAFETY: the caller guarantees that `state` is running a C function.
    unsafe { read_arguments(state, &mut words, shared.max_command_len())? };
    shared.with_host(|host| use_host(host, &words)).ok_or(NO_SCRIPT)
}

/// Copies the arguments of the running function into `words`. `most` is the limit on the total
/// length of the string arguments, in bytes. Exceeding it is an error.
///
/// # Safety
/// `state` must be running a C function, as for [`call_host`].
unsafe fn read_arguments(
    state: *mut lua_State,
    words: &mut OwnedRequest,
    most: usize,
) -> Result<(), &'static str> {
    words.clear();
    // SAFETY: the caller guarantees that `state` is running a C function. None of the calls below
    // converts a value, so none allocates Lua memory.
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
                    // Limit the total size, because a script can pass the same string many times.
                    bytes += text.len();
                    if bytes > most {
                        return Err(TOO_LONG);
                    }
                    words.push_concatenated([text, b""]);
                }
                ffi::LUA_TNUMBER => push_number(words, ffi::lua_tonumber(state, index)),
                _ => return Err(WRONG_TYPE),
            }
        }
    }
    Ok(())
}

fn push_number(words: &mut OwnedRequest, number: f64) {
    match number::as_whole_number(number) {
        Some(whole) => words.push_concatenated([IntegerText::from_i64(whole).as_bytes(), b""]),
        None => words.push_concatenated([number::format_as_argument(number).as_bytes(), b""]),
    }
}

/// Pushes an error table, `{err = message}`, of the kind that the `redis` functions raise.
///
/// # Safety
/// The Lua stack must have two free slots, and no caller may hold a value that needs dropping.
unsafe fn push_message(state: *mut lua_State, message: &str) {
    // SAFETY: the caller guarantees two free stack slots, and that a Lua error would skip no
    // destructor.
    unsafe {
        ffi::lua_createtable(state, 0, 1);
        push_text(state, message.as_bytes());
        ffi::lua_setfield(state, -2, c"err".as_ptr());
    }
}
