//! The `cjson` library, which converts between Lua values and JSON.
//!
//! JSON `null` is represented by `cjson.null`. A table whose keys are all positive integers is
//! encoded as an array, and any other table as an object. An empty table becomes `{}`.

mod decode;
mod encode;

use std::cell::Cell;
use std::ffi::c_int;
use std::rc::Rc;

use mlua::ffi::lua_State;
use mlua::{LightUserData, Lua, Table, Value};

use self::decode::Parser;
use self::encode::Writer;
use crate::native::{self, ReturnValues, bad_argument_error};
use crate::stack::{self, Scalar, Stack, StackSlot};

/// The `cjson` settings that a script can change. They are reset when the script finishes.
#[derive(Clone, Copy)]
struct Options {
    /// Whether sparse arrays are encoded as objects instead of being rejected.
    converts_sparse: bool,
    /// An array is sparse if its largest index exceeds both `sparse_above` and this multiple of its
    /// element count.
    sparse_ratio: f64,
    /// An array whose largest index does not exceed this value is never considered sparse.
    sparse_above: f64,
    written_depth: usize,
    read_depth: usize,
    precision: usize,
    invalid_numbers: InvalidNumbers,
}

/// How `cjson.encode` handles infinity and NaN, which JSON cannot represent.
#[derive(Clone, Copy)]
enum InvalidNumbers {
    Refuse,
    /// Writes `inf`, `-inf` or `nan`.
    Write,
    WriteNull,
}

const DEFAULT: Options = Options {
    converts_sparse: false,
    sparse_ratio: 2.0,
    sparse_above: 10.0,
    written_depth: 1000,
    read_depth: 1000,
    precision: 14,
    invalid_numbers: InvalidNumbers::Refuse,
};

/// A shared handle to an interpreter's `cjson` settings.
#[derive(Clone)]
pub(crate) struct SharedOptions(Rc<Cell<Options>>);

impl SharedOptions {
    pub(crate) fn new() -> SharedOptions {
        SharedOptions(Rc::new(Cell::new(DEFAULT)))
    }

    /// Restores the default settings.
    pub(crate) fn reset(&self) {
        self.0.set(DEFAULT);
    }

    fn change(&self, change: impl FnOnce(&mut Options)) {
        let mut options = self.0.get();
        change(&mut options);
        self.0.set(options);
    }
}

fn null() -> Value {
    Value::LightUserData(LightUserData(std::ptr::null_mut()))
}

pub(crate) fn create_cjson_table(lua: &Lua, options: &SharedOptions) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    library.raw_set("null", null())?;
    library.raw_set("_NAME", "cjson")?;
    library.raw_set("_VERSION", "2.1.0")?;
    stack::register_functions(lua, &library, &[("encode", encode), ("decode", decode)])?;
    configure(lua, &library, options)?;
    let all = library.clone();
    let new = native::wrap_native_function(lua, move |lua, _| {
        // Return a copy of the library table, so that changes to it are invisible to other scripts.
        // The copy still shares the interpreter's settings.
        let copy = lua.create_table()?;
        for pair in all.pairs::<Value, Value>() {
            let (name, value) = pair?;
            copy.raw_set(name, value)?;
        }
        Ok(ReturnValues::One(Value::Table(copy)))
    })?;
    library.raw_set("new", new)?;
    Ok(library)
}

unsafe extern "C-unwind" fn encode(state: *mut lua_State) -> c_int {
    // SAFETY: only scripts call this function, and this library holds no value that needs dropping
    // if a Lua error is raised.
    let (stack, out) = unsafe { Stack::enter(state) };
    let value = only_argument(stack, "encode");
    Writer { stack, out, options: stack.shared.json.0.get() }.write(value, 0);
    stack.push(Scalar::Text(out));
    1
}

unsafe extern "C-unwind" fn decode(state: *mut lua_State) -> c_int {
    // SAFETY: only scripts call this function, and this library holds no value that needs dropping
    // if a Lua error is raised.
    let (stack, string) = unsafe { Stack::enter(state) };
    only_argument(stack, "decode");
    let text = stack.first_string_argument();
    if text.len() >= 2 && text[..2].contains(&0) {
        stack.raise_error("JSON parser does not support UTF-16 or UTF-32");
    }
    let max_depth = stack.shared.json.0.get().read_depth;
    Parser { stack, string, text, position: 0, depth: 0, max_depth }.parse_document();
    1
}

fn only_argument<'s>(stack: Stack<'s>, function: &str) -> StackSlot<'s> {
    let mut arguments = stack.arguments();
    match (arguments.next(), arguments.next()) {
        (Some(only), None) => only,
        _ => {
            stack.raise_error(format_args!("bad argument #1 to '{function}' (expected 1 argument)"))
        }
    }
}

/// Adds the `cjson` configuration functions, each of which returns the current value of its
/// setting.
fn configure(lua: &Lua, library: &Table, options: &SharedOptions) -> mlua::Result<()> {
    type Setting = (&'static str, usize, fn(&mut Options) -> &mut usize);
    let settings: [Setting; 3] = [
        ("encode_max_depth", i32::MAX as usize, |options| &mut options.written_depth),
        ("decode_max_depth", i32::MAX as usize, |options| &mut options.read_depth),
        ("encode_number_precision", 14, |options| &mut options.precision),
    ];
    for (name, largest, field) in settings {
        let options = options.clone();
        let function = native::wrap_native_function(lua, move |lua, arguments| {
            let mut current = options.0.get();
            if arguments.len() > 0 {
                let number = arguments.number(lua, 1, name)?;
                if !(1.0..=largest as f64).contains(&number) {
                    let why = format!("expected integer between 1 and {largest}");
                    return Err(bad_argument_error(1, name, &why));
                }
                // Cap the depth settings at 1000, because deeper nesting would overflow the stack.
                let number = if largest > 14 { number.min(1000.0) } else { number };
                options.change(|options| *field(options) = number as usize);
                current = options.0.get();
            }
            Ok(ReturnValues::One(Value::Number(*field(&mut current) as f64)))
        })?;
        library.raw_set(name, function)?;
    }
    let shared = options.clone();
    let sparse = native::wrap_native_function(lua, move |lua, arguments| {
        let name = "encode_sparse_array";
        let now = shared.0.get();
        let converts = match arguments.get(1)? {
            Value::Nil => now.converts_sparse,
            value => !matches!(value, Value::Boolean(false)),
        };
        let ratio = arguments.number_or_default(lua, 2, name, now.sparse_ratio)?;
        let above = arguments.number_or_default(lua, 3, name, now.sparse_above)?;
        shared.change(|options| {
            options.converts_sparse = converts;
            options.sparse_ratio = ratio;
            options.sparse_above = above;
        });
        let values = lua.create_table()?;
        values.raw_set(1, converts)?;
        values.raw_set(2, ratio)?;
        values.raw_set(3, above)?;
        Ok(ReturnValues::Many(values, 3))
    })?;
    library.raw_set("encode_sparse_array", sparse)?;
    let shared = options.clone();
    let invalid = native::wrap_native_function(lua, move |lua, arguments| {
        let name = "encode_invalid_numbers";
        let choice = match arguments.get(1)? {
            Value::Nil => shared.0.get().invalid_numbers,
            Value::Boolean(false) => InvalidNumbers::Refuse,
            Value::Boolean(true) => InvalidNumbers::Write,
            _ if arguments.string(lua, 1, name)? == "null" => InvalidNumbers::WriteNull,
            _ => return Err(bad_argument_error(1, name, "invalid option")),
        };
        shared.change(|options| options.invalid_numbers = choice);
        Ok(ReturnValues::One(match choice {
            InvalidNumbers::Refuse => Value::Boolean(false),
            InvalidNumbers::Write => Value::Boolean(true),
            InvalidNumbers::WriteNull => Value::String(lua.create_string("null")?),
        }))
    })?;
    library.raw_set("encode_invalid_numbers", invalid)?;
    // These two settings cannot be changed, and always report their default.
    for name in ["encode_keep_buffer", "decode_invalid_numbers"] {
        library.raw_set(name, crate::sandbox::constant_function(lua, Value::Boolean(true))?)?;
    }
    Ok(())
}
