//! Implements `string.find`, `match`, `gmatch` and `gsub` using the interruptible matcher in
//! [`patterns`](crate::patterns).

#![expect(clippy::multiple_unsafe_ops_per_block, reason = "functions of C, line by line")]

use std::ffi::{CStr, c_int};
use std::mem::MaybeUninit;

use memchr::memmem;
use mlua::ffi::{self, lua_State};

use crate::guards::{self, SHARED, raise_lua_error, script_state_from_upvalue};
use crate::patterns::{Capture, CaptureLength, Matcher};

/// The special characters of Lua patterns. A pattern that contains none of them is searched for as
/// plain text.
const SPECIALS: &[u8] = b"^$*+?.([%-";
/// Native stack usage, in bytes, above which `gsub` fails. Lua allows 200 nested calls, whose
/// buffers would overflow the 2 MiB stack of an ordinary thread.
const MAX_STACK: usize = 1 << 20;

/// Returns the string at a stack or upvalue index. A number is converted to a string in place.
///
/// # Safety
/// `state` must be running a C function, and the value must stay at `index` for as long as the
/// result is used.
pub(crate) unsafe fn text_at<'t>(state: *mut lua_State, index: c_int) -> &'t [u8] {
    // SAFETY: the caller keeps the value alive, and Lua never moves strings.
    unsafe {
        let mut length = 0;
        let start = ffi::luaL_checklstring(state, index, &mut length);
        std::slice::from_raw_parts(start.cast(), length)
    }
}

/// Truncates a pattern at its first NUL byte, as Lua 5.1 does.
fn before_zero(pattern: &[u8]) -> &[u8] {
    &pattern[..memchr::memchr(0, pattern).unwrap_or(pattern.len())]
}

/// Strips a leading `^` from a pattern, and also returns whether there was one.
fn unanchored(pattern: &[u8]) -> (&[u8], bool) {
    let pattern = before_zero(pattern);
    pattern.strip_prefix(b"^").map_or((pattern, false), |rest| (rest, true))
}

pub(crate) unsafe extern "C-unwind" fn find(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls this with the upvalues set by `guards::wrap_with_guard`, and no local needs
    // dropping if a Lua error is raised.
    unsafe { search(state, true) }
}

pub(crate) unsafe extern "C-unwind" fn match_once(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls this with the upvalues set by `guards::wrap_with_guard`, and no local needs
    // dropping if a Lua error is raised.
    unsafe { search(state, false) }
}

/// Implements `string.find(text, pattern, start, is_plain)` if `returns_place` is set, and
/// `string.match(text, pattern, start)` otherwise.
///
/// # Safety
/// The requirements of [`find`] apply.
unsafe fn search(state: *mut lua_State, returns_place: bool) -> c_int {
    // SAFETY: the caller has the upvalues set by `guards::wrap_with_guard`, and no local needs
    // dropping if a Lua error is raised.
    unsafe {
        let text = text_at(state, 1);
        let pattern = text_at(state, 2);
        let start = ffi::luaL_optinteger(state, 3, 1);
        // A negative position counts from the end.
        let start = if start < 0 { start.saturating_add(text.len() as i64 + 1) } else { start };
        let start = usize::try_from(start - 1).unwrap_or(0).min(text.len());
        let is_plain = || !before_zero(pattern).iter().any(|byte| SPECIALS.contains(byte));
        if returns_place && (ffi::lua_toboolean(state, 4) != 0 || is_plain()) {
            let Some(found) = memmem::find(&text[start..], pattern) else {
                ffi::lua_pushnil(state);
                return 1;
            };
            push_number(state, start + found + 1);
            push_number(state, start + found + pattern.len());
            return 2;
        }
        let (pattern, is_anchored) = unanchored(pattern);
        let mut matcher = Matcher::new(text, pattern, script_state_from_upvalue(state, SHARED));
        match matcher.find(start, is_anchored) {
            Ok(Some((start, end))) if returns_place => {
                push_number(state, start + 1);
                push_number(state, end);
                2 + push_captures(state, text, matcher.captures())
            }
            Ok(Some(place)) => push_match(state, text, matcher.captures(), place),
            Ok(None) => {
                ffi::lua_pushnil(state);
                1
            }
            Err(why) => raise_lua_error(state, why),
        }
    }
}

/// `string.gmatch(text, pattern)`
pub(crate) unsafe extern "C-unwind" fn string_gmatch(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls this with the upvalues set by `guards::wrap_with_guard`, and no local needs
    // dropping if a Lua error is raised.
    unsafe {
        // Validate both arguments, which also converts numbers to strings in place.
        text_at(state, 1);
        text_at(state, 2);
        ffi::lua_settop(state, 2);
        // Make the shared state the iterator's second upvalue, where `SHARED` expects it.
        ffi::lua_pushvalue(state, SHARED);
        ffi::lua_insert(state, 2);
        ffi::lua_pushnumber(state, 0.0);
        ffi::lua_pushcclosure(state, next_match, 4);
        1
    }
}

/// The iterator returned by `gmatch`. Its upvalues are the text, the shared state, the pattern and
/// the current position.
unsafe extern "C-unwind" fn next_match(state: *mut lua_State) -> c_int {
    const POSITION: c_int = ffi::lua_upvalueindex(4);
    // SAFETY: Lua calls this with the upvalues set by `string_gmatch`, and no local needs dropping
    // if a Lua error is raised.
    unsafe {
        let text = text_at(state, ffi::lua_upvalueindex(1));
        let pattern = before_zero(text_at(state, ffi::lua_upvalueindex(3)));
        let position = ffi::lua_tonumber(state, POSITION) as usize;
        let mut matcher = Matcher::new(text, pattern, script_state_from_upvalue(state, SHARED));
        match matcher.find(position, false) {
            Ok(Some((start, end))) => {
                // After an empty match, advance by one character so that the iterator makes
                // progress.
                push_number(state, end + usize::from(start == end));
                ffi::lua_replace(state, POSITION);
                push_match(state, text, matcher.captures(), (start, end))
            }
            Ok(None) => 0,
            Err(why) => raise_lua_error(state, why),
        }
    }
}

/// `string.gsub(text, pattern, replacement, most)`
pub(crate) unsafe extern "C-unwind" fn string_gsub(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls this with the upvalues set by `guards::wrap_with_guard`, and no local needs
    // dropping. The `luaL_Buffer` is initialized before use and has no destructor.
    unsafe {
        let text = text_at(state, 1);
        let pattern = text_at(state, 2);
        let kind = ffi::lua_type(state, 3);
        let most = ffi::luaL_optinteger(state, 4, text.len() as i64 + 1);
        let kinds = [ffi::LUA_TNUMBER, ffi::LUA_TSTRING, ffi::LUA_TFUNCTION, ffi::LUA_TTABLE];
        if !kinds.contains(&kind) {
            let why = c"string/function/table expected";
            return ffi::luaL_argerror(state, 3, why.as_ptr());
        }
        if script_state_from_upvalue(state, SHARED).memory.used_stack_bytes() > MAX_STACK {
            return raise_lua_error(state, c"C stack overflow");
        }
        let mut buffer = MaybeUninit::<ffi::luaL_Buffer>::uninit();
        let buffer = buffer.as_mut_ptr();
        ffi::luaL_buffinit(state, buffer);
        let (pattern, is_anchored) = unanchored(pattern);
        let mut matcher = Matcher::new(text, pattern, script_state_from_upvalue(state, SHARED));
        let mut position = 0;
        let mut count = 0;
        while count < most {
            let found = match matcher.match_at(position) {
                Ok(found) => found,
                Err(why) => return raise_lua_error(state, why),
            };
            if let Some(end) = found {
                count += 1;
                add_replacement(state, buffer, kind, text, matcher.captures(), (position, end));
            }
            match found {
                Some(end) if end > position => position = end,
                _ if position < text.len() => {
                    append(buffer, &text[position..=position]);
                    position += 1;
                }
                _ => break,
            }
            if is_anchored {
                break;
            }
        }
        append(buffer, &text[position..]);
        ffi::luaL_pushresult(buffer);
        ffi::lua_pushnumber(state, count as f64);
        2
    }
}

/// Appends the replacement for the match that spans the offsets in `place`.
///
/// # Safety
/// The requirements of [`find`] apply. The replacement must be argument 3, and `kind` must be its
/// type.
unsafe fn add_replacement(
    state: *mut lua_State,
    buffer: *mut ffi::luaL_Buffer,
    kind: c_int,
    text: &[u8],
    captures: &[Capture],
    place: (usize, usize),
) {
    // SAFETY: the caller guarantees that argument 3 has type `kind`, and the stack is kept
    // balanced, as `luaL_Buffer` requires.
    unsafe {
        match kind {
            ffi::LUA_TFUNCTION => {
                guards::charge_call(state);
                ffi::lua_pushvalue(state, 3);
                let count = push_match(state, text, captures, place);
                ffi::lua_call(state, count, 1);
            }
            ffi::LUA_TTABLE => {
                // Charge the script for a function call, because the table's `__index` metamethod
                // may be a C function.
                guards::charge_call(state);
                push_capture(state, text, captures, 0, place);
                ffi::lua_gettable(state, 3);
            }
            _ => return add_text(state, buffer, text, captures, place),
        }
        if ffi::lua_toboolean(state, -1) == 0 {
            ffi::lua_settop(state, -2);
            push_text(state, &text[place.0..place.1]);
        } else if ffi::lua_isstring(state, -1) == 0 {
            let kind = ffi::luaL_typename(state, -1);
            ffi::luaL_error(state, c"invalid replacement value (a %s)".as_ptr(), kind);
        }
        ffi::luaL_addvalue(buffer);
    }
}

/// Appends the replacement string, expanding `%1` to `%9` to the captures and `%0` to the whole
/// match.
///
/// # Safety
/// The requirements of [`add_replacement`] apply.
unsafe fn add_text(
    state: *mut lua_State,
    buffer: *mut ffi::luaL_Buffer,
    text: &[u8],
    captures: &[Capture],
    place: (usize, usize),
) {
    // SAFETY: the caller guarantees that argument 3 is the replacement and that `buffer` is
    // initialized.
    unsafe {
        let mut rest = text_at(state, 3);
        // Charge for the length of the replacement string. Expanding empty captures takes time but
        // produces no output, so the memory limit alone would not bound this work.
        guards::charge_steps(state, SHARED, rest.len());
        while let Some(escape) = memchr::memchr(b'%', rest) {
            append(buffer, &rest[..escape]);
            match rest.get(escape + 1).copied().unwrap_or(0) {
                b'0' => append(buffer, &text[place.0..place.1]),
                digit @ b'1'..=b'9' => {
                    push_capture(state, text, captures, usize::from(digit - b'1'), place);
                    ffi::luaL_addvalue(buffer);
                }
                other => append(buffer, &[other]),
            }
            rest = rest.get(escape + 2..).unwrap_or_default();
        }
        append(buffer, rest);
    }
}

/// Appends `text` to a Lua string buffer.
///
/// # Safety
/// The buffer must be initialized, and no caller may hold a value that needs dropping.
unsafe fn append(buffer: *mut ffi::luaL_Buffer, text: &[u8]) {
    // SAFETY: the caller guarantees that `buffer` is initialized, and that a Lua error would skip
    // no destructor.
    unsafe { ffi::luaL_addlstring(buffer, text.as_ptr().cast(), text.len()) }
}

/// Pushes `number` onto the Lua stack.
///
/// # Safety
/// The stack must have a free slot.
unsafe fn push_number(state: *mut lua_State, number: usize) {
    // SAFETY: the caller guarantees that the Lua stack has a free slot.
    unsafe { ffi::lua_pushnumber(state, number as f64) }
}

/// Pushes a copy of `text` as a Lua string.
///
/// # Safety
/// The stack must have a free slot, and no caller may hold a value that needs dropping.
pub(crate) unsafe fn push_text(state: *mut lua_State, text: &[u8]) {
    // SAFETY: the caller guarantees a free stack slot, and that a Lua error would skip no
    // destructor.
    unsafe {
        ffi::lua_pushlstring(state, text.as_ptr().cast(), text.len());
    }
}

/// Pushes all captures, or the whole match if there are none, and returns the number of values
/// pushed.
///
/// # Safety
/// The requirements of [`find`] apply.
unsafe fn push_match(
    state: *mut lua_State,
    text: &[u8],
    captures: &[Capture],
    place: (usize, usize),
) -> c_int {
    if !captures.is_empty() {
        // SAFETY: the caller guarantees that `state` is running a C function, and that a Lua error
        // would skip no destructor.
        return unsafe { push_captures(state, text, captures) };
    }
    // SAFETY: the caller guarantees that `state` is running a C function, and that a Lua error
    // would skip no destructor.
    unsafe {
        ffi::luaL_checkstack(state, 1, c"too many captures".as_ptr());
        push_text(state, &text[place.0..place.1]);
    }
    1
}

/// Pushes all captures and returns how many there are.
///
/// # Safety
/// The requirements of [`find`] apply.
unsafe fn push_captures(state: *mut lua_State, text: &[u8], captures: &[Capture]) -> c_int {
    let count = captures.len() as c_int;
    // SAFETY: the caller guarantees that `state` is running a C function, and that a Lua error
    // would skip no destructor.
    unsafe {
        ffi::luaL_checkstack(state, count, c"too many captures".as_ptr());
        for number in 0..captures.len() {
            push_capture(state, text, captures, number, (0, 0));
        }
    }
    count
}

/// Pushes the capture with the zero-based index `number`. If the pattern has no captures, index 0
/// refers to the whole match.
///
/// # Safety
/// The requirements of [`find`] apply, and the stack must have a free slot.
unsafe fn push_capture(
    state: *mut lua_State,
    text: &[u8],
    captures: &[Capture],
    number: usize,
    place: (usize, usize),
) {
    let why: &CStr = match captures.get(number) {
        // SAFETY: the caller guarantees a free stack slot, and that a Lua error would skip no
        // destructor.
        None if number == 0 => return unsafe { push_text(state, &text[place.0..place.1]) },
        None => c"invalid capture index",
        Some(Capture { length: CaptureLength::Open, .. }) => c"unfinished capture",
        Some(Capture { start, length: CaptureLength::Position }) => {
            // SAFETY: the caller guarantees that the Lua stack has a free slot.
            return unsafe { push_number(state, start + 1) };
        }
        Some(Capture { start, length: CaptureLength::Bytes(length) }) => {
            // SAFETY: the caller guarantees a free stack slot, and that a Lua error would skip no
            // destructor.
            return unsafe { push_text(state, &text[*start..start + length]) };
        }
    };
    // SAFETY: the caller guarantees that `state` is running a C function, and that a Lua error
    // would skip no destructor.
    unsafe {
        raise_lua_error(state, why);
    }
}
