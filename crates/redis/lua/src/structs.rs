//! The `struct` library, which packs numbers and strings into the binary layout of a C struct and
//! unpacks them again.
//!
//! | format | meaning |
//! |---|---|
//! | `>` `<` | big-endian or little-endian (the default) |
//! | `!n` | align to at most `n` bytes; initially 1 |
//! | `b` `h` `i` `l` | signed integer of 1, 2, 4 or 8 bytes, unsigned if uppercase; `in` has `n` bytes |
//! | `T` | `size_t`, an unsigned 8-byte integer |
//! | `f` `d` | floating-point number of 4 or 8 bytes |
//! | `s` | NUL-terminated string |
//! | `cn` | string of `n` bytes; `c0` packs the whole string, and unpacks as many bytes as the preceding number specifies |
//! | `x` | a zero padding byte |

use std::rc::Rc;

use mlua::{Lua, Table, Value};

use crate::native::{self, Arguments, NativeError, ReturnValues, as_number, bad_argument_error};
use crate::redis::ScriptState;

/// Maximum size of an integer, in bytes.
const MAX_INTEGER: usize = 32;

pub(crate) fn create_struct_table(lua: &Lua, shared: &Rc<ScriptState>) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    let limits = Rc::clone(shared);
    library.raw_set(
        "pack",
        native::wrap_native_function(lua, move |lua, it| pack(lua, it, &limits))?,
    )?;
    let limits = Rc::clone(shared);
    library.raw_set(
        "unpack",
        native::wrap_native_function(lua, move |lua, it| unpack(lua, it, &limits))?,
    )?;
    library.raw_set("size", native::wrap_native_function(lua, size)?)?;
    Ok(library)
}

/// One field described by a format string.
struct Item {
    kind: u8,
    size: usize,
    /// Number of zero bytes inserted before the field to align it.
    padding: usize,
}

/// A parser for `struct` format strings.
struct Format<'f> {
    rest: &'f [u8],
    function: &'static str,
    is_big: bool,
    alignment: usize,
}

impl<'f> Format<'f> {
    fn new(text: &'f [u8], function: &'static str) -> Format<'f> {
        Format { rest: text, function, is_big: false, alignment: 1 }
    }

    /// Parses a decimal number, or returns `default` if no digits follow.
    fn number(&mut self, default: usize) -> Result<usize, NativeError> {
        let count = self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let (digits, rest) = self.rest.split_at(count);
        self.rest = rest;
        if digits.is_empty() {
            return Ok(default);
        }
        let digits = String::from_utf8_lossy(digits);
        let number = digits.parse::<i32>().ok().and_then(|number| usize::try_from(number).ok());
        number.ok_or_else(|| NativeError::Message("integral size overflow".to_owned()))
    }

    /// Parses the next field and computes its padding for the data offset `position`. Returns
    /// `None` at the end of the format.
    fn next(&mut self, position: usize) -> Result<Option<Item>, NativeError> {
        while let Some((&kind, rest)) = self.rest.split_first() {
            self.rest = rest;
            let size = match kind {
                b'b' | b'B' | b'x' => 1,
                b'h' | b'H' => 2,
                b'f' => 4,
                b'l' | b'L' | b'T' | b'd' => 8,
                b'c' => self.number(1)?,
                b's' => 0,
                b'i' | b'I' => match self.number(4)? {
                    size if size > MAX_INTEGER => {
                        return Err(NativeError::Message(format!(
                            "integral size {size} is larger than limit of {MAX_INTEGER}"
                        )));
                    }
                    size => size,
                },
                _ => {
                    self.control(kind)?;
                    continue;
                }
            };
            return Ok(Some(Item { kind, size, padding: self.padding(kind, size, position) }));
        }
        Ok(None)
    }

    fn padding(&self, kind: u8, size: usize, position: usize) -> usize {
        if size == 0 || kind == b'c' {
            return 0;
        }
        let size = size.min(self.alignment);
        size.wrapping_sub(position & (size - 1)) & (size - 1)
    }

    fn control(&mut self, kind: u8) -> Result<(), NativeError> {
        match kind {
            b' ' => {}
            b'>' => self.is_big = true,
            b'<' => self.is_big = false,
            b'!' => {
                let alignment = self.number(8)?;
                if !alignment.is_power_of_two() {
                    return Err(NativeError::Message(format!(
                        "alignment {alignment} is not a power of 2"
                    )));
                }
                self.alignment = alignment;
            }
            other => {
                let why = format!("invalid format option '{}'", char::from(other));
                return Err(bad_argument_error(1, self.function, &why));
            }
        }
        Ok(())
    }
}

fn pack(lua: &Lua, arguments: &Arguments, limits: &ScriptState) -> native::NativeResult {
    let text = arguments.string(lua, 1, "pack")?;
    let text = text.as_bytes();
    let mut format = Format::new(&text, "pack");
    let mut out = Vec::new();
    let mut index = 1;
    while let Some(Item { kind, size, padding }) = format.next(out.len())? {
        limits.charge_output(out.len(), padding + size)?;
        out.resize(out.len() + padding, 0);
        if kind == b'x' {
            out.push(0);
            continue;
        }
        index += 1;
        if matches!(kind, b's' | b'c') {
            let value = arguments.string(lua, index, "pack")?;
            let value = value.as_bytes();
            let length = if size == 0 { value.len() } else { size };
            let Some(value) = value.get(..length) else {
                return Err(bad_argument_error(index + 1, "pack", "string too short"));
            };
            limits.charge_output(out.len(), length)?;
            out.extend_from_slice(value);
            if kind == b's' {
                out.push(0);
            }
            continue;
        }
        let number = match arguments.get(index)? {
            Value::Nil => {
                return Err(bad_argument_error(index, "pack", "number expected, got nil"));
            }
            _ => arguments.number(lua, index, "pack")?,
        };
        let mut bytes = match kind {
            b'f' => (number as f32).to_le_bytes().to_vec(),
            b'd' => number.to_le_bytes().to_vec(),
            _ => {
                let bits =
                    if number < 0.0 { (number as i64).cast_unsigned() } else { number as u64 };
                let mut bytes = bits.to_le_bytes().to_vec();
                bytes.resize(size, 0);
                bytes
            }
        };
        if format.is_big {
            bytes.reverse();
        }
        out.extend_from_slice(&bytes);
    }
    Ok(ReturnValues::One(Value::String(lua.create_string(&out)?)))
}

fn unpack(lua: &Lua, arguments: &Arguments, limits: &ScriptState) -> native::NativeResult {
    let short = || bad_argument_error(2, "unpack", "data string too short");
    let text = arguments.string(lua, 1, "unpack")?;
    let text = text.as_bytes();
    let data = arguments.string(lua, 2, "unpack")?;
    let data = data.as_bytes();
    let start = arguments.number_or_default(lua, 3, "unpack", 1.0)?;
    if start < 1.0 || start.is_nan() {
        return Err(bad_argument_error(3, "unpack", "offset must be 1 or greater"));
    }
    let mut position = start as usize - 1;
    let mut format = Format::new(&text, "unpack");
    let values = lua.create_table()?;
    let mut count = 0;
    while let Some(Item { kind, mut size, padding }) = format.next(position)? {
        position = position.saturating_add(padding);
        limits.run_gc_if_due(lua)?;
        limits.charge_element(0)?;
        let rest = data.get(position..).ok_or_else(short)?;
        let bytes = rest.get(..size).ok_or_else(short)?;
        let value = match kind {
            b'x' => None,
            b's' => {
                let end = rest.iter().position(|byte| *byte == 0);
                let end = end
                    .ok_or_else(|| NativeError::Message("unfinished string in data".to_owned()))?;
                size = end + 1;
                Some(Value::String(lua.create_string(&rest[..end])?))
            }
            b'c' if size == 0 => {
                let last = if count == 0 { Value::Nil } else { values.raw_get(count)? };
                let Some(length) = as_number(&last) else {
                    return Err(NativeError::Message(
                        "format 'c0' needs a previous size".to_owned(),
                    ));
                };
                count -= 1;
                size = length as usize;
                let bytes = rest.get(..size).ok_or_else(short)?;
                Some(Value::String(lua.create_string(bytes)?))
            }
            b'c' => Some(Value::String(lua.create_string(bytes)?)),
            _ => Some(Value::Number(read_number(kind, bytes, format.is_big))),
        };
        if let Some(value) = value {
            count += 1;
            values.raw_set(count, value)?;
        }
        position += size;
    }
    count += 1;
    values.raw_set(count, position + 1)?;
    Ok(ReturnValues::Many(values, count))
}

fn read_number(kind: u8, bytes: &[u8], is_big: bool) -> f64 {
    let mut little = bytes.to_vec();
    if is_big {
        little.reverse();
    }
    let size = little.len();
    little.resize(size.max(8), 0);
    let mut low = [0; 8];
    low.copy_from_slice(&little[..8]);
    let bits = u64::from_le_bytes(low);
    match kind {
        b'f' => f32::from_bits(bits as u32).into(),
        b'd' => f64::from_bits(bits),
        _ if kind.is_ascii_lowercase() && (1..=8).contains(&size) => {
            let unused = 64 - 8 * size as u32;
            ((bits << unused).cast_signed() >> unused) as f64
        }
        _ => bits as f64,
    }
}

fn size(lua: &Lua, arguments: &Arguments) -> native::NativeResult {
    let text = arguments.string(lua, 1, "size")?;
    let text = text.as_bytes();
    let mut format = Format::new(&text, "size");
    let mut total = 0_usize;
    while let Some(Item { kind, size, padding }) = format.next(total)? {
        if kind == b's' || (kind == b'c' && size == 0) {
            let option = if kind == b's' { "s" } else { "c0" };
            let why = format!("option '{option}' has no fixed size");
            return Err(bad_argument_error(1, "size", &why));
        }
        total = total.saturating_add(padding + size);
    }
    Ok(ReturnValues::One(Value::Number(total as f64)))
}
