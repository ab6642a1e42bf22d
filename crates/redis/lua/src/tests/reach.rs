//! Audits every value that is reachable from the sandbox's globals. The walk also follows paths
//! that scripts cannot: protected metatables, function environments and the upvalues of Lua
//! functions.

use std::collections::{BTreeSet, HashSet};

use mlua::{Function, Lua, StdLib, Table, Value, ffi};

use super::*;

/// The built-in C functions that are exposed without a guard. Read a function's source before
/// adding it here.
const UNGUARDED: &str = "\
    abs acos asin assert atan atan2 byte ceil char clock cos cosh create deg error exp floor fmod \
    frexp gcinfo getmetatable getn ipairs ldexp len log log10 max maxn min mod modf next pairs pow \
    rad rawequal rawget running select setmetatable setn sin sinh sqrt status sub tan tanh tonumber \
    tostring type yield";
/// The functions that this crate implements or guards.
const OURS: &str = "\
    __index __newindex acl_check_cmd arshift band bnot bor breakpoint bswap bxor call \
    collectgarbage concat debug decode decode_invalid_numbers decode_max_depth dump encode \
    encode_invalid_numbers encode_keep_buffer encode_max_depth encode_number_precision \
    encode_sparse_array error_reply find foreach foreachi format gfind gmatch gsub insert load \
    loadstring log lower lshift match new pack pcall random randomseed rawset register_function \
    remove rep replicate_commands resume reverse rol ror rshift set_repl setresp sha1hex size sort \
    status_reply tobit tohex unpack unpack_limit unpack_one upper wrap xpcall";

/// Returns the values that a function references, and its code address if it is a C function.
#[expect(clippy::multiple_unsafe_ops_per_block, reason = "functions of C, line by line")]
fn inspect(lua: &Lua, function: &Function) -> (Vec<Value>, Option<usize>) {
    let mut code = None;
    // SAFETY: the function is the only value on a stack with 20 free slots, and no function has
    // more upvalues than that.
    let held: mlua::MultiValue = unsafe {
        lua.exec_raw(function, |state| {
            code = ffi::lua_tocfunction(state, 1).map(|code| code as usize);
            ffi::lua_getfenv(state, 1);
            let mut number = 1;
            while code.is_none() && !ffi::lua_getupvalue(state, 1, number).is_null() {
                number += 1;
            }
            ffi::lua_remove(state, 1);
        })
        .unwrap()
    };
    (held.into_vec(), code)
}

/// Returns every function reachable from `roots`. Each is given as a pair of the table key under
/// which it was found, if any, and its code address.
fn functions(lua: &Lua, roots: Vec<Table>) -> Vec<(Option<String>, Option<usize>)> {
    let mut open: Vec<_> = roots.into_iter().map(|root| (None, Value::Table(root))).collect();
    let mut seen = HashSet::new();
    let mut found = Vec::new();
    while let Some((name, value)) = open.pop() {
        if !seen.insert((name.clone(), value.to_pointer())) {
            continue;
        }
        match value {
            Value::Table(table) => {
                open.extend(table.metatable().map(|meta| (None, Value::Table(meta))));
                open.extend(table.pairs::<Option<String>, Value>().map(Result::unwrap));
            }
            Value::Function(function) => {
                let (held, code) = inspect(lua, &function);
                open.extend(held.into_iter().map(|value| (None, value)));
                found.push((name, code));
            }
            Value::Boolean(_) | Value::Integer(_) | Value::Number(_) | Value::String(_) => {}
            other => assert_eq!(other, Value::NULL, "{name:?}"),
        }
    }
    found
}

#[test]
fn scripts_reach_only_the_listed_functions() {
    let libraries = StdLib::TABLE | StdLib::STRING | StdLib::MATH | StdLib::OS;
    let plain = Lua::new_with(libraries, Default::default()).unwrap();
    let of_lua = functions(&plain, vec![plain.globals()]);
    let interpreter = interpreter();
    let lua = &interpreter.lua;
    let sandbox = &interpreter.sandbox;
    sandbox.set_loading(true).unwrap();
    let of_types = [
        lua.type_metatable::<mlua::String>(),
        lua.type_metatable::<bool>(),
        lua.type_metatable::<mlua::Number>(),
        lua.type_metatable::<Function>(),
        lua.type_metatable::<mlua::Thread>(),
        lua.type_metatable::<mlua::LightUserData>(),
    ];
    let roots =
        of_types.into_iter().flatten().chain([lua.globals(), sandbox.function_globals().clone()]);
    let mut unguarded = BTreeSet::new();
    let mut ours = BTreeSet::new();
    for (name, code) in functions(lua, roots.collect()) {
        // Identify built-in functions by code address, so that an alias cannot hide one.
        let names: Vec<_> = of_lua.iter().filter(|it| code.is_some() && it.1 == code).collect();
        unguarded.extend(names.iter().filter_map(|(name, _)| name.clone()));
        ours.extend(name.filter(|_| names.is_empty()));
    }
    assert_eq!(Vec::from_iter(unguarded).join(" "), UNGUARDED);
    assert_eq!(Vec::from_iter(ours).join(" "), OURS);
}
