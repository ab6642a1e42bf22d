//! The library `cmsgpack`: values of Lua as MessagePack.
//!
//! A table whose keys are 1 to n becomes an array, any other a map. Functions and the like become
//! nil, and so do tables that are nested too deeply.

use std::rc::Rc;

use mlua::{Lua, Table, Value};
use rmp::{Marker, decode, encode};

use crate::native::{self, Arguments, Failure, NativeResult, Returned, as_number, bad_argument};
use crate::redis::Shared;

/// Maximum nesting of tables that are written.
const MAX_WRITTEN_DEPTH: usize = 16;
/// Maximum nesting of arrays and maps that are read.
const MAX_READ_DEPTH: usize = 500;

pub(crate) fn library(lua: &Lua, shared: &Rc<Shared>) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    let limits = Rc::clone(shared);
    library.raw_set("pack", native::function(lua, move |lua, it| pack(lua, it, &limits))?)?;
    for name in ["unpack", "unpack_one", "unpack_limit"] {
        let limits = Rc::clone(shared);
        let unpack = native::function(lua, move |lua, it| unpack(lua, it, name, &limits))?;
        library.raw_set(name, unpack)?;
    }
    // The name and the version are those of the interface, because scripts may check them.
    library.raw_set("_NAME", "cmsgpack")?;
    library.raw_set("_VERSION", "lua-cmsgpack 0.4.0")?;
    library.raw_set("_COPYRIGHT", "Copyright (c) The Aryavarth authors")?;
    library.raw_set("_DESCRIPTION", "Converts values of Lua to and from MessagePack")?;
    Ok(library)
}

fn pack(lua: &Lua, arguments: &Arguments, limits: &Shared) -> NativeResult {
    if arguments.len() == 0 {
        return Err(bad_argument(0, "pack", "MessagePack pack needs input."));
    }
    let mut out = Vec::new();
    for index in 1..=arguments.len() {
        write(&mut out, &arguments.get(index)?, 0, limits)?;
    }
    Ok(Returned::One(Value::String(lua.create_string(&out)?)))
}

fn write(out: &mut Vec<u8>, value: &Value, depth: usize, limits: &Shared) -> Result<(), Failure> {
    limits.visit(out.len())?;
    match value {
        Value::Boolean(yes) => written(encode::write_bool(out, *yes)),
        Value::String(text) => {
            let text = text.as_bytes();
            limits.extend(out.len(), text.len())?;
            written(encode::write_str_len(out, text.len() as u32));
            out.extend_from_slice(&text);
        }
        Value::Table(table) if depth < MAX_WRITTEN_DEPTH => {
            write_table(out, table, depth + 1, limits)?
        }
        other => match as_number(other) {
            Some(number) => write_number(out, number),
            None => written(encode::write_nil(out)),
        },
    }
    Ok(())
}

fn written<T, E: std::fmt::Debug>(outcome: Result<T, E>) {
    outcome.expect("a vector takes all bytes");
}

fn write_table(
    out: &mut Vec<u8>,
    table: &Table,
    depth: usize,
    limits: &Shared,
) -> Result<(), Failure> {
    let (mut count, mut largest, mut is_array) = (0_usize, 0.0_f64, true);
    for pair in table.pairs::<Value, Value>() {
        limits.visit(out.len())?;
        let number = as_number(&pair?.0).filter(|key| *key > 0.0 && key.trunc() == *key);
        is_array &= number.is_some();
        largest = largest.max(number.unwrap_or_default());
        count += 1;
    }
    if is_array && largest == count as f64 {
        written(encode::write_array_len(out, count as u32));
        for index in 1..=count {
            write(out, &table.raw_get::<Value>(index)?, depth, limits)?;
        }
        return Ok(());
    }
    written(encode::write_map_len(out, count as u32));
    for pair in table.pairs::<Value, Value>() {
        let (key, value) = pair?;
        write(out, &key, depth, limits)?;
        write(out, &value, depth, limits)?;
    }
    Ok(())
}

/// Writes a number in the shortest form that keeps its value.
fn write_number(out: &mut Vec<u8>, number: f64) {
    let (integer, short) = (number as i64, number as f32);
    if integer as f64 == number && integer != i64::MAX {
        written(encode::write_sint(out, integer));
    } else if f64::from(short) == number {
        written(encode::write_f32(out, short));
    } else {
        written(encode::write_f64(out, number));
    }
}

fn unpack(lua: &Lua, arguments: &Arguments, function: &str, limits: &Shared) -> NativeResult {
    let data = arguments.string(lua, 1, function)?;
    let data = data.as_bytes();
    let length = data.len();
    let (limit, offset) = match function {
        "unpack" => (0.0, 0.0),
        "unpack_one" => (1.0, arguments.number_or(lua, 2, function, 0.0)?),
        _ => (arguments.number(lua, 2, function)?, arguments.number_or(lua, 3, function, 0.0)?),
    };
    if limit < 0.0 || offset < 0.0 {
        return Err(Failure::Message(format!(
            "Invalid request to unpack with offset of {offset} and limit of {length}."
        )));
    }
    let Some(rest) = data.get(offset as usize..) else {
        return Err(Failure::Message(format!(
            "Start offset {offset} greater than input length {length}."
        )));
    };
    let decodes_all = limit == 0.0 && offset == 0.0;
    let limit = if decodes_all { usize::MAX } else { limit as usize };
    let mut reader = Reader { lua, limits, rest };
    // The first place is for the offset.
    let (values, mut count) = (lua.create_table()?, usize::from(!decodes_all));
    let first = count;
    while !reader.rest.is_empty() && count - first < limit {
        count += 1;
        values.raw_set(count, reader.value(0)?)?;
    }
    if !decodes_all {
        let next = if reader.rest.is_empty() { -1 } else { (length - reader.rest.len()) as i64 };
        values.raw_set(1, next)?;
    }
    Ok(Returned::Many(values, count))
}

struct Reader<'d> {
    lua: &'d Lua,
    limits: &'d Shared,
    rest: &'d [u8],
}

impl<'d> Reader<'d> {
    /// Runs the decoder for the next marker, which can only fail at the end of the input.
    fn read<T, E>(&mut self, decoder: fn(&mut &'d [u8]) -> Result<T, E>) -> Result<T, Failure> {
        decoder(&mut self.rest).map_err(|_| truncated())
    }

    fn value(&mut self, depth: usize) -> Result<Value, Failure> {
        self.limits.collect_if_due(self.lua)?;
        self.limits.visit(0)?;
        Ok(match Marker::from_u8(*self.rest.first().ok_or_else(truncated)?) {
            Marker::Null => self.read(decode::read_nil).map(|()| Value::Nil)?,
            Marker::True | Marker::False => Value::Boolean(self.read(decode::read_bool)?),
            Marker::F32 => Value::Number(self.read(decode::read_f32)?.into()),
            Marker::F64 => Value::Number(self.read(decode::read_f64)?),
            Marker::FixPos(_)
            | Marker::U8
            | Marker::U16
            | Marker::U32
            | Marker::U64
            | Marker::FixNeg(_)
            | Marker::I8
            | Marker::I16
            | Marker::I32
            | Marker::I64 => Value::Number(self.read(decode::read_int)?),
            Marker::FixStr(_) | Marker::Str8 | Marker::Str16 | Marker::Str32 => {
                let length = self.read(decode::read_str_len)?;
                let text = self.rest.split_off(..length as usize).ok_or_else(truncated)?;
                Value::String(self.lua.create_string(text)?)
            }
            Marker::FixArray(_) | Marker::Array16 | Marker::Array32 => {
                let length = self.read(decode::read_array_len)?;
                self.array(length, depth)?
            }
            Marker::FixMap(_) | Marker::Map16 | Marker::Map32 => {
                let length = self.read(decode::read_map_len)?;
                self.map(length, depth)?
            }
            _ => return Err(bad_format()),
        })
    }

    fn array(&mut self, length: u32, depth: usize) -> Result<Value, Failure> {
        let table = self.nested(depth)?;
        for index in 1..=length {
            table.raw_set(index, self.value(depth + 1)?)?;
        }
        Ok(Value::Table(table))
    }

    fn map(&mut self, length: u32, depth: usize) -> Result<Value, Failure> {
        let table = self.nested(depth)?;
        for _ in 0..length {
            let (key, value) = (self.value(depth + 1)?, self.value(depth + 1)?);
            // Lua has no such keys.
            if key.is_nil() || as_number(&key).is_some_and(f64::is_nan) {
                return Err(bad_format());
            }
            table.raw_set(key, value)?;
        }
        Ok(Value::Table(table))
    }

    fn nested(&self, depth: usize) -> Result<Table, Failure> {
        if depth < MAX_READ_DEPTH { Ok(self.lua.create_table()?) } else { Err(bad_format()) }
    }
}

fn truncated() -> Failure {
    Failure::Message("Missing bytes in input.".to_owned())
}

fn bad_format() -> Failure {
    Failure::Message("Bad data format in input.".to_owned())
}
