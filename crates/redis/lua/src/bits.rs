//! The `bit` library, which provides LuaJIT-compatible bitwise operations on 32-bit integers.

use mlua::{Lua, Table, Value};

use crate::native::{self, Arguments, NativeError, ReturnValues};

/// Converts a float to a 32-bit integer by addition. The sum of a float and this constant has no
/// fractional bits, so the low 32 bits of its representation hold the rounded integer.
const SHIFTER: f64 = 6_755_399_441_055_744.0;

type Unary = fn(u32) -> u32;
type Binary = fn(u32, u32) -> u32;

pub(crate) fn create_bit_library(lua: &Lua) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    let one: [(&str, Unary); 3] =
        [("tobit", |bits| bits), ("bnot", |bits| !bits), ("bswap", u32::swap_bytes)];
    for (name, operation) in one {
        let function = native::wrap_native_function(lua, move |lua, arguments| {
            number(operation(argument(lua, arguments, 1, name)?))
        })?;
        library.raw_set(name, function)?;
    }
    let many: [(&str, Binary); 3] =
        [("band", |a, b| a & b), ("bor", |a, b| a | b), ("bxor", |a, b| a ^ b)];
    for (name, operation) in many {
        let function = native::wrap_native_function(lua, move |lua, arguments| {
            let first = argument(lua, arguments, 1, name)?;
            let all = (2..=arguments.len()).try_fold(first, |bits, index| {
                Ok::<_, NativeError>(operation(bits, argument(lua, arguments, index, name)?))
            });
            number(all?)
        })?;
        library.raw_set(name, function)?;
    }
    let shifts: [(&str, Binary); 5] = [
        ("lshift", |bits, by| bits << by),
        ("rshift", |bits, by| bits >> by),
        ("arshift", |bits, by| (bits.cast_signed() >> by).cast_unsigned()),
        ("rol", u32::rotate_left),
        ("ror", u32::rotate_right),
    ];
    for (name, operation) in shifts {
        let function = native::wrap_native_function(lua, move |lua, arguments| {
            let bits = argument(lua, arguments, 1, name)?;
            number(operation(bits, argument(lua, arguments, 2, name)? & 31))
        })?;
        library.raw_set(name, function)?;
    }
    let to_hex = native::wrap_native_function(lua, |lua, arguments| {
        let bits = argument(lua, arguments, 1, "tohex")?;
        let digits = match arguments.len() {
            1 => 8,
            _ => argument(lua, arguments, 2, "tohex")?.cast_signed(),
        };
        let shown = digits.unsigned_abs().min(8) as usize;
        let text = if digits < 0 { format!("{bits:08X}") } else { format!("{bits:08x}") };
        Ok(ReturnValues::One(Value::String(lua.create_string(&text[8 - shown..])?)))
    })?;
    library.raw_set("tohex", to_hex)?;
    Ok(library)
}

fn argument(
    lua: &Lua,
    arguments: &Arguments,
    index: usize,
    function: &str,
) -> Result<u32, NativeError> {
    Ok((arguments.number(lua, index, function)? + SHIFTER).to_bits() as u32)
}

fn number(bits: u32) -> native::NativeResult {
    Ok(ReturnValues::One(Value::Integer(bits.cast_signed().into())))
}
