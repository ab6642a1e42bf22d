//! `string.find`, `match`, `gmatch` and `gsub`, with the patterns of [`patterns`](crate::patterns).

#![expect(clippy::multiple_unsafe_ops_per_block, reason = "functions of C, line by line")]

use std::ffi::{CStr, c_int};
use std::mem::MaybeUninit;

use memchr::memmem;
use mlua::ffi::{self, lua_State};

use crate::guards::{self, SHARED, raise, shared};
use crate::patterns::{Capture, Length, Matcher};

/// Characters without which a pattern is plain text.
const SPECIALS: &[u8] = b"^$*+?.([%-";
/// Stack usage at which `gsub` is refused, in bytes. Lua allows 200 nested calls, and their buffers
/// would fill the 2 MiB of an ordinary thread.
const MAX_STACK: usize = 1 << 20;

/// An argument or an upvalue that is a string. A number becomes one.
///
/// # Safety
/// A function of C runs in `state`. The value stays where it is as long as the result is used.
pub(crate) unsafe fn text_at<'t>(state: *mut lua_State, index: c_int) -> &'t [u8] {
    // SAFETY: as above. Lua does not move strings.
    unsafe {
        let mut length = 0;
        let start = ffi::luaL_checklstring(state, index, &mut length);
        std::slice::from_raw_parts(start.cast(), length)
    }
}

/// The part of a pattern that counts for Lua 5.1: it ends at the first zero.
fn before_zero(pattern: &[u8]) -> &[u8] {
    &pattern[..memchr::memchr(0, pattern).unwrap_or(pattern.len())]
}

/// The pattern without `^` at its beginning, and whether that was there.
fn unanchored(pattern: &[u8]) -> (&[u8], bool) {
    let pattern = before_zero(pattern);
    pattern.strip_prefix(b"^").map_or((pattern, false), |rest| (rest, true))
}

pub(crate) unsafe extern "C-unwind" fn find(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls this with the upvalues of `guards::in_front_of`. The same holds below. No value
    // of these functions needs to be dropped, so errors of Lua may leave them at any call.
    unsafe { search(state, true) }
}

pub(crate) unsafe extern "C-unwind" fn match_once(state: *mut lua_State) -> c_int {
    // SAFETY: as in `find`.
    unsafe { search(state, false) }
}

/// `string.find(text, pattern, start, is_plain)`, `string.match(text, pattern, start)`
///
/// # Safety
/// As for [`find`].
unsafe fn search(state: *mut lua_State, returns_place: bool) -> c_int {
    // SAFETY: as in `find`.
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
        let mut matcher = Matcher::new(text, pattern, shared(state, SHARED));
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
            Err(why) => raise(state, why),
        }
    }
}

/// `string.gmatch(text, pattern)`
pub(crate) unsafe extern "C-unwind" fn match_all(state: *mut lua_State) -> c_int {
    // SAFETY: as in `find`.
    unsafe {
        // Numbers become strings here.
        text_at(state, 1);
        text_at(state, 2);
        ffi::lua_settop(state, 2);
        // The same place as in other functions.
        ffi::lua_pushvalue(state, SHARED);
        ffi::lua_insert(state, 2);
        ffi::lua_pushnumber(state, 0.0);
        ffi::lua_pushcclosure(state, next_match, 4);
        1
    }
}

/// The iterator of `gmatch`. Its upvalues: the text, the shared state, the pattern, the position.
unsafe extern "C-unwind" fn next_match(state: *mut lua_State) -> c_int {
    const POSITION: c_int = ffi::lua_upvalueindex(4);
    // SAFETY: as in `find`, with the upvalues of `match_all`.
    unsafe {
        let text = text_at(state, ffi::lua_upvalueindex(1));
        let pattern = before_zero(text_at(state, ffi::lua_upvalueindex(3)));
        let position = ffi::lua_tonumber(state, POSITION) as usize;
        let mut matcher = Matcher::new(text, pattern, shared(state, SHARED));
        match matcher.find(position, false) {
            Ok(Some((start, end))) => {
                // After an empty match, it goes on with the next character.
                push_number(state, end + usize::from(start == end));
                ffi::lua_replace(state, POSITION);
                push_match(state, text, matcher.captures(), (start, end))
            }
            Ok(None) => 0,
            Err(why) => raise(state, why),
        }
    }
}

/// `string.gsub(text, pattern, replacement, most)`
pub(crate) unsafe extern "C-unwind" fn replace(state: *mut lua_State) -> c_int {
    // SAFETY: as in `find`. The buffer of Lua is initialised before it is used, and has no
    // destructor.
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
        if shared(state, SHARED).memory.stack_used() > MAX_STACK {
            return raise(state, c"C stack overflow");
        }
        let mut buffer = MaybeUninit::<ffi::luaL_Buffer>::uninit();
        let buffer = buffer.as_mut_ptr();
        ffi::luaL_buffinit(state, buffer);
        let (pattern, is_anchored) = unanchored(pattern);
        let mut matcher = Matcher::new(text, pattern, shared(state, SHARED));
        let mut position = 0;
        let mut count = 0;
        while count < most {
            let found = match matcher.match_at(position) {
                Ok(found) => found,
                Err(why) => return raise(state, why),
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

/// Appends what replaces the match at `place`.
///
/// # Safety
/// As for [`find`]. The replacement is argument 3, and `kind` is its type.
unsafe fn add_replacement(
    state: *mut lua_State,
    buffer: *mut ffi::luaL_Buffer,
    kind: c_int,
    text: &[u8],
    captures: &[Capture],
    place: (usize, usize),
) {
    // SAFETY: as above. The values on the stack are those that the buffer expects.
    unsafe {
        match kind {
            ffi::LUA_TFUNCTION => {
                guards::count_call(state);
                ffi::lua_pushvalue(state, 3);
                let count = push_match(state, text, captures, place);
                ffi::lua_call(state, count, 1);
            }
            ffi::LUA_TTABLE => {
                // Its `__index` may be a function of C.
                guards::count_call(state);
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

/// Appends the replacement text, in which `%1` is the first capture and `%0` the whole match.
///
/// # Safety
/// As for [`add_replacement`].
unsafe fn add_text(
    state: *mut lua_State,
    buffer: *mut ffi::luaL_Buffer,
    text: &[u8],
    captures: &[Capture],
    place: (usize, usize),
) {
    // SAFETY: as above.
    unsafe {
        let mut rest = text_at(state, 3);
        // Empty captures take time, but no memory.
        guards::count(state, SHARED, rest.len());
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

/// # Safety
/// The buffer is initialised, and no value of the callers needs to be dropped.
unsafe fn append(buffer: *mut ffi::luaL_Buffer, text: &[u8]) {
    // SAFETY: as above.
    unsafe { ffi::luaL_addlstring(buffer, text.as_ptr().cast(), text.len()) }
}

/// # Safety
/// The stack has a free slot.
unsafe fn push_number(state: *mut lua_State, number: usize) {
    // SAFETY: as above.
    unsafe { ffi::lua_pushnumber(state, number as f64) }
}

/// # Safety
/// The stack has a free slot, and no value of the callers needs to be dropped.
pub(crate) unsafe fn push_text(state: *mut lua_State, text: &[u8]) {
    // SAFETY: as above.
    unsafe {
        ffi::lua_pushlstring(state, text.as_ptr().cast(), text.len());
    }
}

/// Pushes all captures, or the whole match if there are none. Returns how many values these are.
///
/// # Safety
/// As for [`find`].
unsafe fn push_match(
    state: *mut lua_State,
    text: &[u8],
    captures: &[Capture],
    place: (usize, usize),
) -> c_int {
    if !captures.is_empty() {
        // SAFETY: as above.
        return unsafe { push_captures(state, text, captures) };
    }
    // SAFETY: as above.
    unsafe {
        ffi::luaL_checkstack(state, 1, c"too many captures".as_ptr());
        push_text(state, &text[place.0..place.1]);
    }
    1
}

/// # Safety
/// As for [`find`].
unsafe fn push_captures(state: *mut lua_State, text: &[u8], captures: &[Capture]) -> c_int {
    let count = captures.len() as c_int;
    // SAFETY: as above.
    unsafe {
        ffi::luaL_checkstack(state, count, c"too many captures".as_ptr());
        for number in 0..captures.len() {
            push_capture(state, text, captures, number, (0, 0));
        }
    }
    count
}

/// Pushes a capture. The first one is the whole match if there are none.
///
/// # Safety
/// As for [`find`]. The stack has a free slot.
unsafe fn push_capture(
    state: *mut lua_State,
    text: &[u8],
    captures: &[Capture],
    number: usize,
    place: (usize, usize),
) {
    let why: &CStr = match captures.get(number) {
        // SAFETY: as above.
        None if number == 0 => return unsafe { push_text(state, &text[place.0..place.1]) },
        None => c"invalid capture index",
        Some(Capture { length: Length::Open, .. }) => c"unfinished capture",
        Some(Capture { start, length: Length::Position }) => {
            // SAFETY: as above.
            return unsafe { push_number(state, start + 1) };
        }
        Some(Capture { start, length: Length::Bytes(length) }) => {
            // SAFETY: as above.
            return unsafe { push_text(state, &text[*start..start + length]) };
        }
    };
    // SAFETY: as above.
    unsafe {
        raise(state, why);
    }
}
