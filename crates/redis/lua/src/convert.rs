//! Converts command replies to Lua values, and a script's return value to a reply.
//!
//! ```text
//!  reply             Lua                          reply
//!  $3 abc            "abc"                        $3 abc
//!  :7                7                            :7     (3.9 becomes 3)
//!  +OK               {ok = "OK"}                  +OK
//!  -ERR no           {err = "ERR no"}             -ERR no
//!  null              false   (RESP3: nil)         null
//!  *2 …              {…, …}                       *2 …   (up to the first nil)
//!  true, 1.5 …       true, {double = 1.5} …       only after redis.setresp(3)
//! ```
//!
//! These functions operate directly on the Lua stack. Because a Lua error jumps over their frames
//! without running destructors, they hold no value that needs dropping while they call into Lua.

#![expect(clippy::multiple_unsafe_ops_per_block, reason = "functions of C, line by line")]

use std::ffi::{CStr, c_int};

use aryavarth_resp::{Protocol, Reply, ReplyToken};
use mlua::ffi::{self, lua_State};

use crate::guards::raise_lua_error;
use crate::redis::{LimitExceeded, ScriptState};
use crate::strings::{push_text, text_at};

/// Maximum nesting of tables in a reply.
const MAX_DEPTH: usize = 500;
/// Number of Lua stack slots needed for each level of nesting.
const SLOTS: c_int = 6;
const TOO_DEEP: &CStr = c"a reply is nested too deeply";

/// Name of the field that marks an error table as already counted in the error statistics.
pub(crate) const ALREADY_COUNTED_FIELD: &CStr = c"ignore_error_stats_update";

/// Normalizes an error message so that it starts with an error code, adding `ERR` if it has none.
pub(crate) fn ensure_error_code(text: &str) -> String {
    let text = text.strip_prefix('-').unwrap_or(text).trim_matches(['\r', '\n']);
    if text.contains(' ') { text.to_owned() } else { format!("ERR {text}") }
}

/// Converts a complete RESP reply to a Lua value and pushes it onto the stack.
///
/// # Safety
/// `state` must be running a C function and have a few free stack slots. No caller may hold a value
/// that needs dropping.
pub(crate) unsafe fn push_reply(state: *mut lua_State, mut reply: &[u8], protocol: Protocol) {
    // SAFETY: `push_next` has the same requirements as this function, which the caller upholds.
    unsafe { push_next(state, &mut reply, protocol) }
}

/// Consumes the first RESP value in `rest` and pushes it onto the Lua stack.
///
/// # Safety
/// The requirements of [`push_reply`] apply.
unsafe fn push_next(state: *mut lua_State, rest: &mut &[u8], protocol: Protocol) {
    // SAFETY: the caller guarantees free stack slots, and that a Lua error would skip no
    // destructor. Each new table is on the stack directly below the fields and elements being added
    // to it.
    unsafe {
        let Some(part) = ReplyToken::parse_next(rest) else {
            raise_lua_error(state, c"a command has no valid reply");
            return;
        };
        match part {
            ReplyToken::Null if protocol == Protocol::Two => ffi::lua_pushboolean(state, 0),
            ReplyToken::Null => ffi::lua_pushnil(state),
            ReplyToken::Bulk(text) => push_text(state, text),
            ReplyToken::Integer(number) => ffi::lua_pushnumber(state, number as f64),
            ReplyToken::Boolean(yes) => ffi::lua_pushboolean(state, yes.into()),
            ReplyToken::Error(text) => push_error(state, text),
            ReplyToken::Simple(text) => {
                ffi::lua_createtable(state, 0, 1);
                push_text(state, text);
                ffi::lua_setfield(state, -2, c"ok".as_ptr());
            }
            ReplyToken::Double(number) => {
                ffi::lua_createtable(state, 0, 1);
                ffi::lua_pushnumber(state, number);
                ffi::lua_setfield(state, -2, c"double".as_ptr());
            }
            ReplyToken::BigNumber(digits) => {
                ffi::lua_createtable(state, 0, 1);
                push_text(state, digits);
                ffi::lua_setfield(state, -2, c"big_number".as_ptr());
            }
            ReplyToken::Verbatim { format, text } => {
                ffi::lua_createtable(state, 0, 1);
                ffi::lua_createtable(state, 0, 2);
                push_text(state, format);
                ffi::lua_setfield(state, -2, c"format".as_ptr());
                push_text(state, text);
                ffi::lua_setfield(state, -2, c"string".as_ptr());
                ffi::lua_setfield(state, -2, c"verbatim_string".as_ptr());
            }
            ReplyToken::Array(count) => {
                ffi::luaL_checkstack(state, SLOTS, TOO_DEEP.as_ptr());
                ffi::lua_createtable(state, count as c_int, 0);
                for index in 1..=count {
                    push_next(state, rest, protocol);
                    ffi::lua_rawseti(state, -2, index as i64);
                }
            }
            ReplyToken::Map(count) => {
                ffi::luaL_checkstack(state, SLOTS, TOO_DEEP.as_ptr());
                ffi::lua_createtable(state, 0, 1);
                ffi::lua_createtable(state, 0, count as c_int);
                for _ in 0..count {
                    push_next(state, rest, protocol);
                    push_next(state, rest, protocol);
                    ffi::lua_rawset(state, -3);
                }
                ffi::lua_setfield(state, -2, c"map".as_ptr());
            }
            ReplyToken::Set(count) => {
                ffi::luaL_checkstack(state, SLOTS, TOO_DEEP.as_ptr());
                ffi::lua_createtable(state, 0, 1);
                ffi::lua_createtable(state, 0, count as c_int);
                for _ in 0..count {
                    push_next(state, rest, protocol);
                    ffi::lua_pushboolean(state, 1);
                    ffi::lua_rawset(state, -3);
                }
                ffi::lua_setfield(state, -2, c"set".as_ptr());
            }
        }
    }
}

/// Pushes the error table for a failed command. The table includes a flag indicating that the error
/// has already been counted in the statistics.
///
/// # Safety
/// The requirements of [`push_reply`] apply.
unsafe fn push_error(state: *mut lua_State, text: &[u8]) {
    // SAFETY: the caller guarantees free stack slots, and that a Lua error would skip no
    // destructor.
    unsafe {
        ffi::lua_createtable(state, 0, 2);
        if text.contains(&b' ') {
            push_text(state, text);
        } else {
            push_text(state, b"ERR ");
            push_text(state, text);
            ffi::lua_concat(state, 2);
        }
        ffi::lua_setfield(state, -2, c"err".as_ptr());
        ffi::lua_pushboolean(state, 1);
        ffi::lua_setfield(state, -2, ALREADY_COUNTED_FIELD.as_ptr());
    }
}

/// Serializes a script's return value as a RESP reply.
pub(crate) struct ReplyWriter<'w, 'r> {
    state: *mut lua_State,
    reply: &'w mut Reply<'r>,
    shared: &'w ScriptState,
    /// The protocol version that the script selected with `redis.setresp`.
    protocol: Protocol,
    /// Offset in the output buffer at which this reply starts.
    start: usize,
}

impl<'w, 'r> ReplyWriter<'w, 'r> {
    /// Creates a writer that appends to `reply`.
    ///
    /// # Safety
    /// The requirements of [`push_reply`] must hold for as long as the writer is used.
    pub(crate) unsafe fn new(
        state: *mut lua_State,
        reply: &'w mut Reply<'r>,
        shared: &'w ScriptState,
    ) -> ReplyWriter<'w, 'r> {
        let protocol = shared.protocol.get();
        let start = reply.buffer().len();
        ReplyWriter { state, reply, shared, protocol, start }
    }

    /// Writes the value at stack position `index`, which is nested inside `depth` tables.
    ///
    /// # Safety
    /// `index` must be the absolute index of a value on the Lua stack.
    pub(crate) unsafe fn write(&mut self, index: c_int, depth: usize) -> Result<(), LimitExceeded> {
        self.visit()?;
        // SAFETY: the caller guarantees that `index` is valid, and the contract of `new` covers the
        // Lua state.
        unsafe {
            match ffi::lua_type(self.state, index) {
                ffi::LUA_TSTRING => self.reply.bulk(text_at(self.state, index)),
                ffi::LUA_TNUMBER => {
                    self.reply.integer(truncated(ffi::lua_tonumber(self.state, index)));
                }
                ffi::LUA_TBOOLEAN => match ffi::lua_toboolean(self.state, index) != 0 {
                    yes if self.protocol == Protocol::Three => self.reply.boolean(yes),
                    true => self.reply.integer(1),
                    false => self.reply.null(),
                },
                ffi::LUA_TTABLE if depth >= MAX_DEPTH => {
                    self.reply.error("ERR reached lua stack limit");
                }
                ffi::LUA_TTABLE => return self.write_table(index, depth + 1),
                _ => self.reply.null(),
            }
        }
        Ok(())
    }

    /// Charges for one element of the reply, and checks the script's limits.
    fn visit(&mut self) -> Result<(), LimitExceeded> {
        self.shared.charge_element(self.reply.buffer().len() - self.start)
    }

    /// Writes a Lua table as a scalar, map, set or array, depending on its fields.
    ///
    /// # Safety
    /// The requirements of [`write`](ReplyWriter::write) apply, and the value must be a table.
    unsafe fn write_table(&mut self, table: c_int, depth: usize) -> Result<(), LimitExceeded> {
        // SAFETY: the caller guarantees that `table` is the stack index of a table, and the
        // contract of `new` covers the Lua state.
        unsafe {
            ffi::luaL_checkstack(self.state, SLOTS, TOO_DEEP.as_ptr());
            let top = ffi::lua_gettop(self.state);
            let written = if self.write_scalar(table) {
                Ok(())
            } else if self.push_field(table, c"map", ffi::LUA_TTABLE) {
                self.write_keys(top + 1, depth, true)
            } else if self.push_field(table, c"set", ffi::LUA_TTABLE) {
                self.write_keys(top + 1, depth, false)
            } else {
                self.write_elements(table, depth)
            };
            ffi::lua_settop(self.state, top);
            written
        }
    }

    /// Pushes the field `name` of a table if its type is `kind`, and returns whether it was pushed.
    ///
    /// # Safety
    /// The requirements of [`write_table`](ReplyWriter::write_table) apply.
    unsafe fn push_field(&self, table: c_int, name: &CStr, kind: c_int) -> bool {
        // SAFETY: the caller guarantees that `table` is the stack index of a table in a valid Lua
        // state.
        unsafe {
            push_text(self.state, name.to_bytes());
            let has_kind = ffi::lua_rawget(self.state, table) == kind;
            if !has_kind {
                ffi::lua_settop(self.state, -2);
            }
            has_kind
        }
    }

    /// Writes a table that represents a scalar reply, such as `{ok = "OK"}`, and returns `false`
    /// for any other table. May leave values on the stack.
    ///
    /// # Safety
    /// The requirements of [`write_table`](ReplyWriter::write_table) apply.
    unsafe fn write_scalar(&mut self, table: c_int) -> bool {
        // SAFETY: the caller guarantees that `table` is the stack index of a table in a valid Lua
        // state.
        unsafe {
            if self.push_field(table, c"err", ffi::LUA_TSTRING) {
                self.reply.error(&String::from_utf8_lossy(text_at(self.state, -1)));
            } else if self.push_field(table, c"ok", ffi::LUA_TSTRING) {
                write_line(self.reply, b'+', text_at(self.state, -1));
            } else if self.push_field(table, c"double", ffi::LUA_TNUMBER) {
                self.reply.double(ffi::lua_tonumber(self.state, -1));
            } else if self.push_field(table, c"big_number", ffi::LUA_TSTRING) {
                write_big_number(self.reply, text_at(self.state, -1));
            } else if self.push_field(table, c"verbatim_string", ffi::LUA_TTABLE) {
                let verbatim = ffi::lua_gettop(self.state);
                if !self.push_field(verbatim, c"format", ffi::LUA_TSTRING)
                    || !self.push_field(verbatim, c"string", ffi::LUA_TSTRING)
                {
                    ffi::lua_settop(self.state, verbatim - 1);
                    return false;
                }
                let format = text_at(self.state, -2);
                let text = text_at(self.state, -1);
                write_verbatim(self.reply, &String::from_utf8_lossy(format), text);
            } else {
                return false;
            }
            true
        }
    }

    /// Writes the keys of a table as a set, or its keys and values as a map.
    ///
    /// # Safety
    /// The requirements of [`write_table`](ReplyWriter::write_table) apply.
    unsafe fn write_keys(
        &mut self,
        table: c_int,
        depth: usize,
        is_map: bool,
    ) -> Result<(), LimitExceeded> {
        // SAFETY: the caller guarantees that `table` is the stack index of a table in a valid Lua
        // state.
        unsafe {
            let key = ffi::lua_gettop(self.state) + 1;
            let mut count = 0;
            ffi::lua_pushnil(self.state);
            while ffi::lua_next(self.state, table) != 0 {
                ffi::lua_settop(self.state, key);
                self.visit()?;
                count += 1;
            }
            if is_map {
                self.reply.map_header(count);
            } else {
                self.reply.set_header(count);
            }
            ffi::lua_pushnil(self.state);
            while ffi::lua_next(self.state, table) != 0 {
                self.write(key, depth)?;
                if is_map {
                    self.write(key + 1, depth)?;
                }
                ffi::lua_settop(self.state, key);
                count -= 1;
            }
            // Garbage collection may have removed entries from a weak table since they were
            // counted. Pad with nulls, so that the reply matches the length in its header.
            for _ in 0..count {
                self.reply.null();
                if is_map {
                    self.reply.null();
                }
            }
        }
        Ok(())
    }

    /// Writes the elements of a table as an array, stopping at the first `nil`.
    ///
    /// # Safety
    /// The requirements of [`write_table`](ReplyWriter::write_table) apply.
    unsafe fn write_elements(&mut self, table: c_int, depth: usize) -> Result<(), LimitExceeded> {
        // SAFETY: the caller guarantees that `table` is the stack index of a table in a valid Lua
        // state.
        unsafe {
            let top = ffi::lua_gettop(self.state);
            let mut count = 0;
            while ffi::lua_rawgeti(self.state, table, count + 1) != ffi::LUA_TNIL {
                ffi::lua_settop(self.state, top);
                self.visit()?;
                count += 1;
            }
            ffi::lua_settop(self.state, top);
            self.reply.array_header(count as usize);
            for index in 1..=count {
                ffi::lua_rawgeti(self.state, table, index);
                self.write(top + 1, depth)?;
                ffi::lua_settop(self.state, top);
            }
        }
        Ok(())
    }
}

/// Truncates `number` to an integer. Out-of-range values become `i64::MIN`, matching the CPU
/// conversion that Redis relies on.
fn truncated(number: f64) -> i64 {
    let limit = 2f64.powi(63);
    if (-limit..limit).contains(&number) { number as i64 } else { i64::MIN }
}

/// Returns `text` with line breaks replaced by spaces.
fn one_line(text: &[u8]) -> impl Iterator<Item = u8> {
    text.iter().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { *byte })
}

/// Writes a reply that consists of one line. The text need not be UTF-8.
fn write_line(reply: &mut Reply<'_>, kind: u8, text: &[u8]) {
    let buffer = reply.buffer();
    buffer.push(kind);
    buffer.extend(one_line(text));
    buffer.extend_from_slice(b"\r\n");
}

fn write_big_number(reply: &mut Reply<'_>, digits: &[u8]) {
    match reply.protocol() {
        Protocol::Two => reply.bulk(&one_line(digits).collect::<Vec<u8>>()),
        Protocol::Three => write_line(reply, b'(', digits),
    }
}

fn write_verbatim(reply: &mut Reply<'_>, format: &str, text: &[u8]) {
    if reply.protocol() == Protocol::Two {
        return reply.bulk(text);
    }
    // The format of a verbatim string must be exactly three characters long.
    let format: String = format.chars().chain("   ".chars()).take(3).collect();
    let length = format.len() + 1 + text.len();
    let buffer = reply.buffer();
    buffer.extend_from_slice(format!("={length}\r\n{format}:").as_bytes());
    buffer.extend_from_slice(text);
    buffer.extend_from_slice(b"\r\n");
}
