//! Compiles scripts and libraries once, and runs them. Each thread has an interpreter of its own.

use std::cell::Cell;
use std::collections::{BTreeMap, HashMap};
use std::ffi::c_int;
use std::panic::resume_unwind;
use std::rc::Rc;

use aryavarth_resp::{Args, Protocol, Reply};
use mlua::{ChunkMode, Lua, LuaOptions, RegistryKey, StdLib, String as LuaString, Value, ffi};

use crate::convert;
use crate::host::Host;
use crate::library::{FunctionInfo, Library};
use crate::memory::{self, Allocator};
use crate::native::message;
use crate::redis::{self, Shared};
use crate::run::{Input, RunFailure, Runner};
use crate::sandbox::Sandbox;
use crate::script::{Script, after_first_line};
use crate::{allowed, bits, guards, json, msgpack, random, strings, structs};

/// Maximum number of compiled scripts. Beyond it, all are compiled again when they are needed.
const MAX_COMPILED: usize = 4096;
/// The same for libraries, which includes old versions.
const MAX_LIBRARIES: usize = 1024;
/// Maximum length of a script or a library, in bytes. Nothing can stop the parser of Lua, and it
/// counts some characters as an `int` (CVE-2025-46819).
pub const MAX_CODE: usize = 16 << 20;
/// Bytes of memory that an interpreter keeps between scripts, unless half of its limit is less.
const KEPT: usize = 32 << 20;
/// Strings that always exist. Lua frees the name of a chunk while it reads the chunk, unless
/// something else has the same string (CVE-2025-49844). And it creates these messages where a lack of
/// memory would end the process.
const PINNED: [&str; 6] = [
    "@user_script",
    "@user_function",
    "=sandbox",
    "C stack overflow",
    "cannot resume non-suspended coroutine",
    "error in error handling",
];
/// References that `mlua` has room for from the beginning. It cannot have more than 8000.
const REFERENCES: usize = 7500;
/// Lua collects garbage when the memory in use reaches this percentage of what the last collection
/// left. With the default of 200, garbage could fill the memory before it is collected.
const COLLECT_AT: c_int = 130;
/// Size in bytes of a block that counts as memory in use, and is never touched. Without it, Lua
/// would collect garbage every hundred scripts, and each collection visits all functions of Lua.
const BALLAST: usize = 2 << 20;

/// Why a script has returned nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RunError {
    /// The script has raised an error.
    Raised {
        /// The error reply, with its code.
        text: String,
        /// Whether it is the error of a command, which has been counted.
        is_counted: bool,
    },
    /// The script has reached the limit of its memory, and has ended with this error reply.
    OutOfMemory(String),
    /// The host has stopped the script.
    Stopped,
}

impl RunError {
    fn new(text: String) -> RunError {
        RunError::Raised { text, is_counted: false }
    }
}

/// Runs scripts, one at a time.
pub struct Interpreter {
    pub(crate) shared: Rc<Shared>,
    pub(crate) sandbox: Sandbox,
    /// Compiled scripts by their hash.
    scripts: BTreeMap<String, RegistryKey>,
    /// The functions of each library, by the hash of its code.
    libraries: HashMap<String, HashMap<String, RegistryKey>>,
    runner: Runner,
    /// Where the last error was raised: the chunk and the line.
    place: Rc<Cell<Option<(String, i64)>>>,
    /// Maximum bytes of memory.
    limit: usize,
    _pinned: Vec<LuaString>,
    /// That of `mlua`.
    allocator: Allocator,
    pub(crate) lua: Lua,
}

// SAFETY: all clones of its `Rc`s and all handles of its Lua state are in its own fields or in that
// state, and no public function returns one. So they move together. It uses no thread-local state,
// and refers to a `Host` only during a call that borrows it.
unsafe impl Send for Interpreter {}

impl Drop for Interpreter {
    fn drop(&mut self) {
        // SAFETY: `lua` is dropped after this.
        unsafe { self.allocator.restore() }
    }
}

impl Interpreter {
    /// Creates an interpreter that uses at most `memory` bytes.
    ///
    /// # Errors
    /// If that is too little.
    pub fn new(memory: usize) -> Result<Interpreter, String> {
        Interpreter::create(memory).map_err(|error| error.to_string())
    }

    fn create(limit: usize) -> mlua::Result<Interpreter> {
        let libraries = StdLib::TABLE | StdLib::STRING | StdLib::MATH | StdLib::OS;
        let lua = Lua::new_with(libraries, LuaOptions::default())?;
        let names = PINNED.iter().map(|name| lua.create_string(name));
        let pinned = names.collect::<mlua::Result<Vec<LuaString>>>()?;
        reserve_memory(&lua)?;
        let shared = Rc::new(Shared::new(limit));
        let globals = lua.globals();
        allowed::restrict(&lua, &shared)?;
        let place = Rc::new(Cell::new(None));
        let noted = Rc::clone(&place);
        let handler = lua.create_function(move |lua, error: Value| {
            noted.set(place_of_error(lua));
            Ok(error)
        })?;
        random::install(&lua, &globals.raw_get("math")?, &shared)?;
        let libraries = vec![
            ("redis", redis::for_scripts(&lua, &shared)?),
            ("cjson", json::library(&lua, &shared.json)?),
            ("cmsgpack", msgpack::library(&lua)?),
            ("struct", structs::library(&lua, &shared)?),
            ("bit", bits::library(&lua)?),
        ];
        let loading = redis::for_loading(&lua, &shared)?;
        let sandbox = Sandbox::new(&lua, libraries, loading)?;
        let runner = Runner::new(&lua, sandbox.visible(), &handler)?;
        add_ballast(&lua)?;
        lua.gc_set_pause(COLLECT_AT);
        // SAFETY: the state is valid.
        unsafe { ffi::lua_atpanic(runner.state(), unprotected_error) };
        // SAFETY: `shared` does not move, and the interpreter stops to use it when it is dropped.
        let allocator = unsafe {
            let used = lua.used_memory().saturating_sub(BALLAST);
            memory::install(runner.state(), &shared, used)
        };
        // SAFETY: the state is valid.
        unsafe { guards::watch(runner.state()) };
        Ok(Interpreter {
            shared,
            sandbox,
            scripts: BTreeMap::new(),
            libraries: HashMap::new(),
            runner,
            place,
            limit,
            _pinned: pinned,
            allocator,
            lua,
        })
    }

    /// Bytes of memory that scripts and their functions use.
    pub fn memory(&self) -> usize {
        self.shared.memory.used()
    }

    /// Whether it uses too much memory to keep it for further scripts.
    pub fn is_large(&self) -> bool {
        self.memory() > KEPT.min(self.limit / 2)
    }

    /// Whether the last script has reached the limit of its memory, even if it has caught the error.
    #[inline]
    pub fn has_lacked_memory(&self) -> bool {
        self.shared.memory.has_lacked()
    }

    /// Compiles a script.
    ///
    /// # Errors
    /// The message of the compiler.
    pub fn compile(&mut self, script: &Script) -> Result<(), String> {
        self.compiled(script).map(drop)
    }

    /// The place of a compiled script in the registry.
    fn compiled(&mut self, script: &Script) -> Result<c_int, String> {
        if let Some(key) = self.scripts.get(script.sha()) {
            return Ok(key.id());
        }
        check_length(script.code())?;
        if self.scripts.len() >= MAX_COMPILED {
            self.scripts.clear();
            self.lua.expire_registry_values();
        }
        let chunk = self.lua.load(script.code()).set_name("@user_script");
        let compiled = chunk.set_mode(ChunkMode::Text).into_function();
        let key = compiled.and_then(|function| self.lua.create_registry_value(function));
        let key = key.map_err(|error| {
            format!("Error compiling script (new function): {}", message(&error))
        })?;
        let place = key.id();
        self.scripts.insert(script.sha().to_owned(), key);
        Ok(place)
    }

    /// Runs a script, and writes its reply.
    ///
    /// # Errors
    /// As the script has left it, the reply may be incomplete then.
    pub fn eval(
        &mut self,
        script: &Script,
        (keys, args): (Args<'_>, Args<'_>),
        host: &mut dyn Host,
        reply: &mut Reply<'_>,
    ) -> Result<(), RunError> {
        let function = self.compiled(script);
        let function = function.map_err(|text| RunError::new(format!("ERR {text}")))?;
        self.run((function, Input::Globals(keys, args)), script.sha(), host, reply)
    }

    /// Calls a function of a library, and writes its reply. The library must have been loaded.
    pub fn call(
        &mut self,
        (library, name): (&Library, &str),
        (keys, args): (Args<'_>, Args<'_>),
        host: &mut dyn Host,
        reply: &mut Reply<'_>,
    ) -> Result<(), RunError> {
        let key = self.libraries.get(&library.sha).and_then(|functions| functions.get(name));
        let key = key.ok_or_else(|| RunError::new("ERR Function not found".to_owned()))?;
        self.run((key.id(), Input::Tables(keys, args)), name, host, reply)
    }

    fn run(
        &self,
        call: (c_int, Input<'_>),
        name: &str,
        host: &mut dyn Host,
        reply: &mut Reply<'_>,
    ) -> Result<(), RunError> {
        let outcome = self.protected(call, host, Some(reply)).map_err(|error| match error {
            RunError::Raised { text, is_counted } => {
                let text = match self.place.take() {
                    Some((source, line)) => format!("{text} script: {name}, on {source}:{line}."),
                    None => text,
                };
                match self.shared.memory.has_lacked() {
                    true => RunError::OutOfMemory(text),
                    false => RunError::Raised { text, is_counted },
                }
            }
            other => other,
        });
        self.clean();
        outcome
    }

    /// Calls the function at a place of the registry, and writes its first result.
    fn protected(
        &self,
        call: (c_int, Input<'_>),
        host: &mut dyn Host,
        reply: Option<&mut Reply<'_>>,
    ) -> Result<(), RunError> {
        self.shared.protocol.set(Protocol::Two);
        self.place.set(None);
        self.shared.memory.begin(host.longest_block());
        let outcome = self.shared.host.lend(host, || {
            // SAFETY: the function is in the registry of `lua`. No other function runs, as that
            // would borrow the interpreter.
            unsafe { self.runner.run(&self.lua, &self.shared, call, reply) }
        });
        let is_stopped = self.shared.end();
        if let Some(panic) = self.shared.panic.take() {
            resume_unwind(panic);
        }
        if is_stopped {
            return Err(RunError::Stopped);
        }
        outcome.map_err(|failure| match failure {
            RunFailure::Raised(error) => raised(&error),
            RunFailure::Message(message) => RunError::new(format!("ERR {message}")),
        })
    }

    /// Removes what a script has left behind.
    fn clean(&self) {
        self.shared.json.reset();
        // It may take long until this thread runs another script.
        self.shared.free_buffers();
        if self.is_large() {
            // Lua does not collect garbage when an allocation exceeds the limit.
            let _ = self.lua.gc_collect();
            self.shared.memory.release_free_blocks();
        }
        if self.shared.has_written_raw.replace(false) && self.sandbox.clean().is_err() {
            // Without memory, this is tried again after the next script.
            self.shared.has_written_raw.set(true);
        }
    }

    /// Loads a library, unless that was done before. Returns the functions that it registers.
    ///
    /// # Errors
    /// Why it cannot be loaded.
    pub fn load(
        &mut self,
        library: &Library,
        host: &mut dyn Host,
    ) -> Result<Vec<FunctionInfo>, String> {
        check_length(library.code())?;
        let chunk = self.lua.load(after_first_line(library.code())).set_name("@user_function");
        let chunk = chunk.set_mode(ChunkMode::Text);
        let chunk = chunk.set_environment(self.sandbox.functions().clone());
        let function = chunk.into_function();
        let function =
            function.map_err(|error| format!("Error compiling function: {}", message(&error)))?;
        let function = self.lua.create_registry_value(function);
        let function = function.map_err(|error| error.to_string())?;
        self.shared.registered.borrow_mut().clear();
        self.sandbox.set_loading(true).map_err(|error| error.to_string())?;
        let outcome = self.protected((function.id(), Input::Nothing), host, None);
        let shown = self.sandbox.set_loading(false);
        self.clean();
        let registered = self.shared.registered.take();
        shown.map_err(|error| error.to_string())?;
        outcome.map_err(|error| match error {
            RunError::Raised { text, .. } | RunError::OutOfMemory(text) => {
                format!("Error registering functions: {text}")
            }
            RunError::Stopped => {
                "Error registering functions: ERR FUNCTION LOAD timeout".to_owned()
            }
        })?;
        if registered.is_empty() {
            return Err("No functions registered".to_owned());
        }
        if self.libraries.len() >= MAX_LIBRARIES {
            self.libraries.clear();
            self.lua.expire_registry_values();
        }
        let mut functions = HashMap::new();
        let mut infos = Vec::new();
        for (info, callback) in registered {
            let key =
                self.lua.create_registry_value(callback).map_err(|error| error.to_string())?;
            functions.insert(info.name.clone(), key);
            infos.push(info);
        }
        self.libraries.insert(library.sha.clone(), functions);
        Ok(infos)
    }

    /// Whether a library is loaded.
    pub fn has(&self, library: &Library) -> bool {
        self.libraries.contains_key(&library.sha)
    }
}

impl std::fmt::Debug for Interpreter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Interpreter").field("scripts", &self.scripts.len()).finish_non_exhaustive()
    }
}

/// Called for an error outside of a protected call. If this returned, Lua would end the process
/// without a message.
unsafe extern "C-unwind" fn unprotected_error(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: the error is on the stack.
    let is_text = unsafe { ffi::lua_type(state, -1) } == ffi::LUA_TSTRING;
    // SAFETY: as above. A string is read without an allocation.
    let text = if is_text { unsafe { strings::text_at(state, -1) } } else { b"" };
    panic!("unprotected error of Lua: {}", text.escape_ascii());
}

/// Allocates what `mlua` allocates outside of protected calls. If that fails, Lua ends the process, so
/// it is done before there is a limit.
fn reserve_memory(lua: &Lua) -> mlua::Result<()> {
    // The stack of references, which does not shrink.
    drop(vec![lua.create_table()?; REFERENCES]);
    // What the first call of a function in Rust needs. That may be the handler of a lack of memory.
    lua.create_function(|_, ()| Ok(()))?.call::<()>(())?;
    // The list of free places in the registry.
    drop(lua.create_registry_value(true)?);
    lua.expire_registry_values();
    Ok(())
}

/// Allocates the block of [`BALLAST`].
fn add_ballast(lua: &Lua) -> mlua::Result<()> {
    let add = |state: *mut ffi::lua_State| {
        // SAFETY: the state is valid, and its stack has free slots.
        unsafe { ffi::lua_newuserdata(state, BALLAST) };
        // SAFETY: as above. This takes the value from the stack.
        unsafe { ffi::luaL_ref(state, ffi::LUA_REGISTRYINDEX) };
    };
    // SAFETY: `add` leaves the stack as it was.
    unsafe { lua.exec_raw((), add) }
}

fn check_length(code: &[u8]) -> Result<(), String> {
    if code.len() < MAX_CODE { Ok(()) } else { Err("The code has 16 MiB or more".to_owned()) }
}

/// The chunk and the line in which an error is raised, for an error handler.
fn place_of_error(lua: &Lua) -> Option<(String, i64)> {
    // Level 0 is the handler. The functions of libraries are not in Lua.
    for level in 1..5 {
        let place = lua.inspect_stack(level, |debug| {
            let source = debug.source();
            let line = debug.current_line().map_or(-1, |line| line as i64);
            (source.what != "C").then(|| (source.source.unwrap_or_default().into_owned(), line))
        })?;
        if place.is_some() {
            return place;
        }
    }
    None
}

/// The error for a value that a script has raised.
fn raised(error: &Value) -> RunError {
    match error {
        Value::Table(table) => {
            let text = match table.raw_get::<Value>("err") {
                Ok(Value::String(text)) => text.to_string_lossy(),
                _ => "ERR unknown error".to_owned(),
            };
            let is_counted = table.raw_get::<bool>(convert::COUNTED).unwrap_or(false);
            RunError::Raised { text, is_counted }
        }
        Value::String(text) => RunError::new(format!("ERR {}", text.to_string_lossy())),
        other => RunError::new(format!("ERR {}", other.to_string().unwrap_or_default())),
    }
}
