//! The `cmsgpack` library, which converts between Lua values and MessagePack.
//!
//! A table whose keys are 1 to n is encoded as an array, and any other table as a map. Unsupported
//! types such as functions are encoded as nil, as are tables that are nested too deeply.

use std::ffi::c_int;
use std::ops::ControlFlow;

use mlua::ffi::lua_State;
use mlua::{Lua, Table};
use rmp::{Marker, decode, encode};

use crate::stack::{self, Scalar, Stack, StackSlot, TableSlot};

/// Maximum nesting depth of tables when encoding.
const MAX_WRITTEN_DEPTH: usize = 16;
/// Maximum nesting depth of arrays and maps when decoding.
const MAX_READ_DEPTH: usize = 500;

const TRUNCATED: &str = "Missing bytes in input.";
const BAD_FORMAT: &str = "Bad data format in input.";

pub(crate) fn create_cmsgpack_table(lua: &Lua) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    stack::register_functions(lua, &library, &[("pack", pack), ("unpack", unpack_all)])?;
    stack::register_functions(
        lua,
        &library,
        &[("unpack_one", unpack_one), ("unpack_limit", unpack_limit)],
    )?;
    // Report the name and version of the original library, because scripts may check them.
    library.raw_set("_NAME", "cmsgpack")?;
    library.raw_set("_VERSION", "lua-cmsgpack 0.4.0")?;
    library.raw_set("_COPYRIGHT", "Copyright (c) The Aryavarth authors")?;
    library.raw_set("_DESCRIPTION", "Converts values of Lua to and from MessagePack")?;
    Ok(library)
}

unsafe extern "C-unwind" fn pack(state: *mut lua_State) -> c_int {
    // SAFETY: only scripts call this function, and this library holds no value that needs dropping
    // if a Lua error is raised.
    let (stack, out) = unsafe { Stack::enter(state) };
    if stack.arguments().next().is_none() {
        stack.raise_error("bad argument #0 to 'pack' (MessagePack pack needs input.)");
    }
    for value in stack.arguments() {
        write(stack, out, value, 0);
    }
    stack.push(Scalar::Text(out));
    1
}

fn write(stack: Stack<'_>, out: &mut Vec<u8>, value: StackSlot<'_>, depth: usize) {
    stack.charge_output(out.len(), 0);
    match value.as_scalar() {
        Some(Scalar::Boolean(yes)) => written(encode::write_bool(out, yes)),
        Some(Scalar::Number(number)) => write_number(out, number),
        Some(Scalar::Text(text)) => {
            stack.charge_output(out.len(), text.len());
            written(encode::write_str_len(out, text.len() as u32));
            out.extend_from_slice(text);
        }
        _ => match value.as_table() {
            Some(table) if depth < MAX_WRITTEN_DEPTH => write_table(stack, out, table, depth + 1),
            _ => written(encode::write_nil(out)),
        },
    }
}

fn written<T, E: std::fmt::Debug>(outcome: Result<T, E>) {
    outcome.expect("a vector takes all bytes");
}

fn write_table(stack: Stack<'_>, out: &mut Vec<u8>, table: TableSlot<'_>, depth: usize) {
    let mut count = 0_usize;
    let mut largest = Some(0.0_f64);
    table.for_each(|key, _| {
        stack.charge_output(out.len(), 0);
        count += 1;
        largest = largest.zip(key.as_array_index()).map(|(largest, key)| largest.max(key));
        ControlFlow::Continue(())
    });
    if largest == Some(count as f64) {
        written(encode::write_array_len(out, count as u32));
        for index in 1..=count {
            table.with_element(index, |element| write(stack, out, element, depth));
        }
        return;
    }
    written(encode::write_map_len(out, count as u32));
    table.for_each(|key, value| {
        write(stack, out, key, depth);
        write(stack, out, value, depth);
        ControlFlow::Continue(())
    });
}

/// Writes a number in the shortest form that keeps its value.
fn write_number(out: &mut Vec<u8>, number: f64) {
    let integer = number as i64;
    let short = number as f32;
    if integer as f64 == number && integer != i64::MAX {
        written(encode::write_sint(out, integer));
    } else if f64::from(short) == number {
        written(encode::write_f32(out, short));
    } else {
        written(encode::write_f64(out, number));
    }
}

/// `cmsgpack.unpack(data)`
unsafe extern "C-unwind" fn unpack_all(state: *mut lua_State) -> c_int {
    // SAFETY: only scripts call this function, and this library holds no value that needs dropping
    // if a Lua error is raised.
    let (stack, _) = unsafe { Stack::enter(state) };
    unpack(stack, stack.first_string_argument(), 0.0, 0.0)
}

/// `cmsgpack.unpack_one(data, [offset])`
unsafe extern "C-unwind" fn unpack_one(state: *mut lua_State) -> c_int {
    // SAFETY: only scripts call this function, and this library holds no value that needs dropping
    // if a Lua error is raised.
    let (stack, _) = unsafe { Stack::enter(state) };
    unpack(stack, stack.first_string_argument(), 1.0, stack.number_argument(2, Some(0.0)))
}

/// `cmsgpack.unpack_limit(data, limit, [offset])`
unsafe extern "C-unwind" fn unpack_limit(state: *mut lua_State) -> c_int {
    // SAFETY: only scripts call this function, and this library holds no value that needs dropping
    // if a Lua error is raised.
    let (stack, _) = unsafe { Stack::enter(state) };
    let data = stack.first_string_argument();
    let limit = stack.number_argument(2, None);
    unpack(stack, data, limit, stack.number_argument(3, Some(0.0)))
}

/// Decodes values from `data` onto the Lua stack and returns the number of results. If a limit or
/// offset is given, the first result is the offset at which to continue.
fn unpack(stack: Stack<'_>, data: &[u8], limit: f64, offset: f64) -> c_int {
    let length = data.len();
    if limit < 0.0 || offset < 0.0 {
        stack.raise_error(format_args!(
            "Invalid request to unpack with offset of {offset} and limit of {length}."
        ));
    }
    let Some(rest) = data.get(offset as usize..) else {
        stack
            .raise_error(format_args!("Start offset {offset} greater than input length {length}."));
    };
    let decodes_all = limit == 0.0 && offset == 0.0;
    let mut reader = Reader { stack, rest };
    let mut count = 0;
    while !reader.rest.is_empty() && (decodes_all || count < limit as c_int) {
        stack.reserve_slots();
        reader.value(0);
        count += 1;
    }
    if !decodes_all {
        let next = if reader.rest.is_empty() { -1.0 } else { (length - reader.rest.len()) as f64 };
        stack.push(Scalar::Number(next));
        count += 1;
        stack.move_top_to_first_result(count);
    }
    count
}

struct Reader<'d> {
    stack: Stack<'d>,
    rest: &'d [u8],
}

impl<'d> Reader<'d> {
    /// Decodes the next item with `decoder`. Its marker has already been checked, so a failure
    /// means that the input is truncated.
    fn read<T, E>(&mut self, decoder: fn(&mut &'d [u8]) -> Result<T, E>) -> T {
        decoder(&mut self.rest).ok().unwrap_or_else(|| self.stack.raise_error(TRUNCATED))
    }

    /// Decodes the next value and pushes it onto the Lua stack.
    fn value(&mut self, depth: usize) {
        let stack = self.stack;
        stack.charge_decoded_value();
        let Some(marker) = self.rest.first() else { stack.raise_error(TRUNCATED) };
        stack.push(match Marker::from_u8(*marker) {
            Marker::Null => {
                self.read(decode::read_nil);
                Scalar::Nil
            }
            Marker::True | Marker::False => Scalar::Boolean(self.read(decode::read_bool)),
            Marker::F32 => Scalar::Number(self.read(decode::read_f32).into()),
            Marker::F64 => Scalar::Number(self.read(decode::read_f64)),
            Marker::FixPos(_)
            | Marker::U8
            | Marker::U16
            | Marker::U32
            | Marker::U64
            | Marker::FixNeg(_)
            | Marker::I8
            | Marker::I16
            | Marker::I32
            | Marker::I64 => Scalar::Number(self.read(decode::read_int)),
            Marker::FixStr(_) | Marker::Str8 | Marker::Str16 | Marker::Str32 => {
                let length = self.read(decode::read_str_len) as usize;
                Scalar::Text(
                    self.rest.split_off(..length).unwrap_or_else(|| stack.raise_error(TRUNCATED)),
                )
            }
            Marker::FixArray(_) | Marker::Array16 | Marker::Array32 if depth < MAX_READ_DEPTH => {
                return stack.push_table(|table| self.array(table, depth + 1));
            }
            Marker::FixMap(_) | Marker::Map16 | Marker::Map32 if depth < MAX_READ_DEPTH => {
                return stack.push_table(|table| self.map(table, depth + 1));
            }
            _ => stack.raise_error(BAD_FORMAT),
        });
    }

    fn array(&mut self, table: TableSlot<'_>, depth: usize) {
        for index in 1..=self.read(decode::read_array_len) {
            self.stack.push(Scalar::Number(index.into()));
            self.value(depth);
            table.set_field_from_stack();
        }
    }

    fn map(&mut self, table: TableSlot<'_>, depth: usize) {
        for _ in 0..self.read(decode::read_map_len) {
            self.value(depth);
            let has_key = self.stack.has_valid_key_on_top();
            self.value(depth);
            if !has_key {
                self.stack.raise_error(BAD_FORMAT);
            }
            table.set_field_from_stack();
        }
    }
}
