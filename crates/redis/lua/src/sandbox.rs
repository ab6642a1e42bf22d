//! The read-only global environment of scripts, which keeps one script from changing what another
//! sees.
//!
//! ```text
//!  x = 1 ─▶ environment: always empty ─ write ─▶ "Attempt to modify a readonly table"
//!                    │ read
//!                    ▼
//!               visible: KEYS ARGV redis string … ─ missing ─▶ "… nonexistent global variable 'x'"
//!                                   │
//!                                   ▼ each library has its own empty proxy table
//! ```
//!
//! Lua 5.1 has no read-only tables, so scripts see empty proxy tables whose metatables forward
//! reads and reject writes. Functions such as `rawset` bypass metatables, so the proxies are
//! cleared after any script that has used such a function on them.

use std::rc::Rc;

use mlua::{Function, Lua, String as LuaString, Table, Value};

use crate::native::{self, NativeError, ReturnValues};
use crate::redis::ScriptState;

/// How many times longer it takes to compile source text than to read a string of the same length.
const COMPILE_COST_FACTOR: usize = 16;

/// Lua source for the sandbox's replacements of built-in functions:
///
/// - `pcall` returns a `redis.call` error as a string, as it did before Redis 7.
/// - `xpcall` calls its handler after the failed call has returned, because hooks are disabled
///   while a hook is raising an error.
/// - `load` and `loadstring` reject bytecode, and can be stopped. Lua's parser needs quadratic time
///   for some inputs, such as a long chain of `and`, and runs no hook. It therefore receives the
///   text in pieces, and the host is asked between them whether it may continue.
/// - `collectgarbage` cannot stop the collector.
///
/// Lua copies a chunk's name up to the first NUL byte, but does not keep that copy alive while
/// parsing (CVE-2025-49844). The name is therefore truncated at that byte beforehand. The copy is
/// then the same string as the argument of `loadstring`, which keeps it alive.
const REPLACEMENTS: &str = r#"
local check_compilation = ...
local load = load
local pcall, loadstring, collectgarbage, type = pcall, loadstring, collectgarbage, type
local byte, find, sub, concat = string.byte, string.find, string.sub, table.concat

local function caught(ok, problem, ...)
  if ok then return ok, problem, ... end
  if type(problem) == 'table' and type(problem.err) == 'string' then
    return false, problem.err
  end
  return false, problem
end

local function handled(handler, ok, ...)
  if ok then return ok, ... end
  local returned, result = pcall(handler, (...))
  if returned then return false, result end
  return false, 'error in error handling'
end

local function before_zero(text)
  local zero = type(text) == 'string' and find(text, '\0', 1, true)
  return zero and sub(text, 1, zero - 1) or text
end

local PIECE = 1024

local function pieces(text)
  local read = 0
  return function()
    check_compilation(text)
    read = read + PIECE
    return sub(text, read - PIECE + 1, read)
  end
end

local function load_text(text, name)
  if name == nil then name = text end
  if type(text) == 'string' then
    if byte(text, 1) == 27 then return nil, 'bytecode is not loaded' end
    if #text >= 2^24 then return nil, 'chunk is too long' end
    if #text > PIECE then return load(pieces(text), before_zero(name)) end
  end
  return loadstring(text, before_zero(name))
end

return {
  pcall = function(...) return caught(pcall(...)) end,
  xpcall = function(call, handler) return handled(handler, pcall(call)) end,
  loadstring = load_text,
  load = function(reader, name)
    if type(reader) ~= 'function' then
      error("bad argument #1 to 'load' (function expected, got " .. type(reader) .. ")", 2)
    end
    local parts = {}
    while true do
      local part = reader()
      if part == nil or part == '' then break end
      parts[#parts + 1] = part
    end
    return load_text(concat(parts), name or '=(load)')
  end,
  collectgarbage = function(option, size)
    option = before_zero(option)
    if option == 'stop' or option == 'setpause' or option == 'setstepmul' then return 0 end
    return collectgarbage(option, size)
  end,
}
"#;

/// The global tables that scripts and functions see.
pub(crate) struct Sandbox {
    /// The table that holds the actual values of the globals.
    visible: Table,
    /// The global environment of library functions, which is separate from that of scripts.
    functions: Table,
    /// The metatable of `functions`.
    functions_meta: Table,
    /// The globals that are available while a library is being loaded.
    loading: Table,
    /// The read-only proxy tables, which must stay empty.
    fronts: Vec<Table>,
}

impl Sandbox {
    /// Replaces the interpreter's globals with the sandboxed environment. `libraries` lists
    /// additional tables to expose, and `loading` is the `redis` table to use while a library is
    /// being loaded.
    pub(crate) fn new(
        lua: &Lua,
        shared: &Rc<ScriptState>,
        libraries: Vec<(&str, Table)>,
        loading: Table,
    ) -> mlua::Result<Sandbox> {
        let globals = lua.globals();
        let mut fronts = Vec::new();
        let read_only = native::wrap_native_function(lua, |_, _| {
            Err(NativeError::Message("Attempt to modify a readonly table".to_owned()))
        })?;
        let missing = native::wrap_native_function(lua, |_, arguments| {
            let name = match arguments.get(2)? {
                Value::String(name) => name.to_string_lossy(),
                // Report only the key's type, because a script could control its conversion to a
                // string.
                other => native::type_name(&other).to_owned(),
            };
            Err(NativeError::Message(format!(
                "Script attempted to access nonexistent global variable '{name}'"
            )))
        })?;
        let visible = lua.create_table()?;
        let mut tables: Vec<(String, Table)> =
            libraries.into_iter().map(|(name, table)| (name.to_owned(), table)).collect();
        for pair in globals.pairs::<String, Value>() {
            match pair? {
                (name, Value::Table(library)) => tables.push((name, library)),
                (name, value) => visible.raw_set(name, value)?,
            }
        }
        let check = compilation_check(lua, shared)?;
        let replacements: Table = lua.load(REPLACEMENTS).set_name("=sandbox").call(check)?;
        for pair in replacements.pairs::<Value, Value>() {
            let (name, function) = pair?;
            visible.raw_set(name, function)?;
        }
        for (name, library) in tables {
            let (front, _) = read_only_proxy(lua, &library, &read_only)?;
            visible.raw_set(name, &front)?;
            fronts.push(front);
        }
        let end = lua.create_table()?;
        end.raw_set("__index", &missing)?;
        visible.set_metatable(Some(end.clone()))?;
        let (environment, _) = read_only_proxy(lua, &visible, &read_only)?;
        visible.raw_set("_G", &environment)?;
        let (functions, functions_meta) = read_only_proxy(lua, &visible, &read_only)?;
        loading.set_metatable(Some(end.clone()))?;
        let (redis, _) = read_only_proxy(lua, &loading, &read_only)?;
        let loading = lua.create_table()?;
        loading.raw_set("redis", &redis)?;
        loading.set_metatable(Some(end))?;
        fronts.extend([environment.clone(), functions.clone(), redis]);
        // Hide the string metatable, or a script could change the methods of all strings.
        if let Some(strings) = lua.type_metatable::<LuaString>() {
            strings.raw_set("__metatable", false)?;
        }
        lua.set_globals(environment)?;
        Ok(Sandbox { visible, functions, functions_meta, loading, fronts })
    }

    /// Compiles source text with the sandbox's `loadstring`, which the current host can stop.
    pub(crate) fn compile(&self, lua: &Lua, code: &[u8], name: &str) -> mlua::Result<Function> {
        let loadstring: Function = self.visible.raw_get("loadstring")?;
        let (function, message): (Option<Function>, Option<LuaString>) =
            loadstring.call((lua.create_string(code)?, name))?;
        let message = message.map(|text| text.to_string_lossy()).unwrap_or_default();
        function.ok_or(mlua::Error::RuntimeError(message))
    }

    /// Returns the global environment of function libraries.
    pub(crate) fn function_globals(&self) -> &Table {
        &self.functions
    }

    /// Returns the underlying table that holds the global variables visible to scripts. `KEYS` and
    /// `ARGV` are set in this table.
    pub(crate) fn visible_globals(&self) -> &Table {
        &self.visible
    }

    /// Switches libraries between the restricted globals used during loading and the full globals
    /// used when a function runs.
    pub(crate) fn set_loading(&self, is_loading: bool) -> mlua::Result<()> {
        let visible = if is_loading { &self.loading } else { &self.visible };
        self.functions_meta.raw_set("__index", visible)
    }

    /// Clears any fields that scripts wrote to the proxy tables by bypassing their metatables.
    pub(crate) fn clear_proxy_tables(&self) -> mlua::Result<()> {
        self.fronts.iter().filter(|front| !front.is_empty()).try_for_each(clear)
    }
}

/// Creates the function that raises an error if the compilation of its argument must stop.
fn compilation_check(lua: &Lua, shared: &Rc<ScriptState>) -> mlua::Result<Function> {
    let shared = Rc::clone(shared);
    native::wrap_native_function(lua, move |_, arguments| {
        let length = arguments.get(1)?.as_string().map_or(0, |text| text.as_bytes().len());
        if shared.memory.exceeds_allocation_limit(length.saturating_mul(COMPILE_COST_FACTOR)) {
            shared.stop();
        }
        match shared.poll_time_limit() {
            true => Err(NativeError::Message("the script was stopped".to_owned())),
            false => Ok(ReturnValues::One(Value::Nil)),
        }
    })
}

/// Removes all fields of `table`. `Table::clear` is avoided because it leaves the table on the Lua
/// stack, which would overflow after a few thousand scripts.
fn clear(table: &Table) -> mlua::Result<()> {
    table.pairs::<Value, Value>().try_for_each(|pair| table.raw_set(pair?.0, Value::Nil))
}

/// Creates an empty, read-only proxy for `table`, and returns the proxy and its metatable.
fn read_only_proxy(lua: &Lua, table: &Table, read_only: &Function) -> mlua::Result<(Table, Table)> {
    let front = lua.create_table()?;
    let meta = lua.create_table()?;
    meta.raw_set("__index", table)?;
    meta.raw_set("__newindex", read_only)?;
    meta.raw_set("__metatable", false)?;
    front.set_metatable(Some(meta.clone()))?;
    Ok((front, meta))
}

/// Creates a Lua function that ignores its arguments and always returns `value`.
pub(crate) fn constant_function(lua: &Lua, value: Value) -> mlua::Result<Function> {
    native::wrap_native_function(lua, move |_, _| Ok(ReturnValues::One(value.clone())))
}
