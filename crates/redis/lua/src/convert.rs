//! Replies of commands as values of Lua, and what a script returns as a reply.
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
//! The functions work on the stack of Lua. As errors of Lua jump over their frames, no value that
//! needs to be dropped exists while a function of Lua runs.

#![expect(clippy::multiple_unsafe_ops_per_block, reason = "functions of C, line by line")]

use std::ffi::{CStr, c_int};

use aryavarth_resp::{Part, Protocol, Reply};
use mlua::ffi::{self, lua_State};

use crate::guards::raise;
use crate::redis::{Exceeded, Shared};
use crate::strings::{push_text, text_at};

/// Maximum nesting of tables in a reply.
const MAX_DEPTH: usize = 500;
/// Slots of the stack that each level of nesting needs.
const SLOTS: c_int = 6;
const TOO_DEEP: &CStr = c"a reply is nested too deeply";

/// The field of an error that is in the statistics already.
pub(crate) const COUNTED: &CStr = c"ignore_error_stats_update";

/// The text of an error with its code, which is `ERR` if there is none.
pub(crate) fn error_text(text: &str) -> String {
    let text = text.strip_prefix('-').unwrap_or(text).trim_matches(['\r', '\n']);
    if text.contains(' ') { text.to_owned() } else { format!("ERR {text}") }
}

/// Pushes the value of a complete reply.
///
/// # Safety
/// A function of C runs in `state`, whose stack has some free slots. No value of its callers needs
/// to be dropped.
pub(crate) unsafe fn push_reply(state: *mut lua_State, mut reply: &[u8], protocol: Protocol) {
    // SAFETY: as above.
    unsafe { push_next(state, &mut reply, protocol) }
}

/// Removes the first value from `rest`, and pushes it.
///
/// # Safety
/// As for [`push_reply`].
unsafe fn push_next(state: *mut lua_State, rest: &mut &[u8], protocol: Protocol) {
    // SAFETY: as above. Each new table is below its fields and elements.
    unsafe {
        let Some(part) = Part::take(rest) else {
            raise(state, c"a command has no valid reply");
            return;
        };
        match part {
            Part::Null if protocol == Protocol::Two => ffi::lua_pushboolean(state, 0),
            Part::Null => ffi::lua_pushnil(state),
            Part::Bulk(text) => push_text(state, text),
            Part::Integer(number) => ffi::lua_pushnumber(state, number as f64),
            Part::Boolean(yes) => ffi::lua_pushboolean(state, yes.into()),
            Part::Error(text) => push_error(state, text),
            Part::Simple(text) => {
                ffi::lua_createtable(state, 0, 1);
                push_text(state, text);
                ffi::lua_setfield(state, -2, c"ok".as_ptr());
            }
            Part::Double(number) => {
                ffi::lua_createtable(state, 0, 1);
                ffi::lua_pushnumber(state, number);
                ffi::lua_setfield(state, -2, c"double".as_ptr());
            }
            Part::BigNumber(digits) => {
                ffi::lua_createtable(state, 0, 1);
                push_text(state, digits);
                ffi::lua_setfield(state, -2, c"big_number".as_ptr());
            }
            Part::Verbatim { format, text } => {
                ffi::lua_createtable(state, 0, 1);
                ffi::lua_createtable(state, 0, 2);
                push_text(state, format);
                ffi::lua_setfield(state, -2, c"format".as_ptr());
                push_text(state, text);
                ffi::lua_setfield(state, -2, c"string".as_ptr());
                ffi::lua_setfield(state, -2, c"verbatim_string".as_ptr());
            }
            Part::Array(count) => {
                ffi::luaL_checkstack(state, SLOTS, TOO_DEEP.as_ptr());
                ffi::lua_createtable(state, count as c_int, 0);
                for index in 1..=count {
                    push_next(state, rest, protocol);
                    ffi::lua_rawseti(state, -2, index as i64);
                }
            }
            Part::Map(count) => {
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
            Part::Set(count) => {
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

/// Pushes the table for the error of a command. It is marked, as the command has counted the error.
///
/// # Safety
/// As for [`push_reply`].
unsafe fn push_error(state: *mut lua_State, text: &[u8]) {
    // SAFETY: as above.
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
        ffi::lua_setfield(state, -2, COUNTED.as_ptr());
    }
}

/// Writes what a script returns.
pub(crate) struct ReplyWriter<'w, 'r> {
    state: *mut lua_State,
    reply: &'w mut Reply<'r>,
    shared: &'w Shared,
    /// The one that the script has chosen.
    protocol: Protocol,
    /// Where the reply begins in its buffer.
    start: usize,
}

impl<'w, 'r> ReplyWriter<'w, 'r> {
    /// # Safety
    /// As for [`push_reply`], as long as the writer is used.
    pub(crate) unsafe fn new(
        state: *mut lua_State,
        reply: &'w mut Reply<'r>,
        shared: &'w Shared,
    ) -> ReplyWriter<'w, 'r> {
        let protocol = shared.protocol.get();
        let start = reply.buffer().len();
        ReplyWriter { state, reply, shared, protocol, start }
    }

    /// Writes the value at `index` of the stack, which is in `depth` tables.
    ///
    /// # Safety
    /// There is such a value, and `index` counts from the beginning of the stack.
    pub(crate) unsafe fn write(&mut self, index: c_int, depth: usize) -> Result<(), Exceeded> {
        self.visit()?;
        // SAFETY: as above, and as promised to `new`. The same holds below.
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

    /// Counts an element that is read or written.
    fn visit(&mut self) -> Result<(), Exceeded> {
        self.shared.visit(self.reply.buffer().len() - self.start)
    }

    /// # Safety
    /// As for [`write`](ReplyWriter::write). The value is a table.
    unsafe fn write_table(&mut self, table: c_int, depth: usize) -> Result<(), Exceeded> {
        // SAFETY: as in `write`.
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

    /// Pushes a field of a table if it has this type.
    ///
    /// # Safety
    /// As for [`write_table`](ReplyWriter::write_table).
    unsafe fn push_field(&self, table: c_int, name: &CStr, kind: c_int) -> bool {
        // SAFETY: as in `write`.
        unsafe {
            push_text(self.state, name.to_bytes());
            let has_kind = ffi::lua_rawget(self.state, table) == kind;
            if !has_kind {
                ffi::lua_settop(self.state, -2);
            }
            has_kind
        }
    }

    /// Writes a table that stands for a single value. Returns `false` for other tables. Leaves
    /// values on the stack.
    ///
    /// # Safety
    /// As for [`write_table`](ReplyWriter::write_table).
    unsafe fn write_scalar(&mut self, table: c_int) -> bool {
        // SAFETY: as in `write`.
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
    /// As for [`write_table`](ReplyWriter::write_table).
    unsafe fn write_keys(
        &mut self,
        table: c_int,
        depth: usize,
        is_map: bool,
    ) -> Result<(), Exceeded> {
        // SAFETY: as in `write`.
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
                self.reply.map(count);
            } else {
                self.reply.set(count);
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
            // Garbage may have been collected meanwhile, which removes elements of weak tables. The
            // reply must have as many as announced.
            for _ in 0..count {
                self.reply.null();
                if is_map {
                    self.reply.null();
                }
            }
        }
        Ok(())
    }

    /// Writes the elements up to the first nil.
    ///
    /// # Safety
    /// As for [`write_table`](ReplyWriter::write_table).
    unsafe fn write_elements(&mut self, table: c_int, depth: usize) -> Result<(), Exceeded> {
        // SAFETY: as in `write`.
        unsafe {
            let top = ffi::lua_gettop(self.state);
            let mut count = 0;
            while ffi::lua_rawgeti(self.state, table, count + 1) != ffi::LUA_TNIL {
                ffi::lua_settop(self.state, top);
                self.visit()?;
                count += 1;
            }
            ffi::lua_settop(self.state, top);
            self.reply.array(count as usize);
            for index in 1..=count {
                ffi::lua_rawgeti(self.state, table, index);
                self.write(top + 1, depth)?;
                ffi::lua_settop(self.state, top);
            }
        }
        Ok(())
    }
}

/// The integer part, as the CPUs that Redis runs on convert it.
fn truncated(number: f64) -> i64 {
    let limit = 2f64.powi(63);
    if (-limit..limit).contains(&number) { number as i64 } else { i64::MIN }
}

/// A text whose line ends are spaces.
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
    // A format has three letters.
    let format: String = format.chars().chain("   ".chars()).take(3).collect();
    let length = format.len() + 1 + text.len();
    let buffer = reply.buffer();
    buffer.extend_from_slice(format!("={length}\r\n{format}:").as_bytes());
    buffer.extend_from_slice(text);
    buffer.extend_from_slice(b"\r\n");
}
