//! Compiles, caches and runs scripts and function libraries. Each thread has its own interpreter.

use std::cell::Cell;
use std::collections::{BTreeMap, HashMap};
use std::ffi::c_int;
use std::panic::resume_unwind;
use std::rc::Rc;

use aryavarth_resp::{Args, Protocol, Reply};
use mlua::{Function, Lua, LuaOptions, RegistryKey, StdLib, String as LuaString, Value, ffi};

use crate::convert;
use crate::host::Host;
use crate::library::{FunctionInfo, Library};
use crate::memory::{self, OriginalAllocator};
use crate::native::error_message;
use crate::redis::{self, ScriptState};
use crate::run::{RunFailure, Runner, ScriptInput};
use crate::sandbox::Sandbox;
use crate::script::{Script, skip_first_line};
use crate::{allowed, bits, guards, json, msgpack, random, strings, structs};

/// Maximum number of cached compiled scripts. When the cache is full, it is cleared and scripts are
/// recompiled on demand.
const MAX_COMPILED: usize = 4096;
/// Maximum number of cached libraries, including superseded versions. The cache is cleared when it
/// is full.
const MAX_LIBRARIES: usize = 1024;
/// Maximum length of a script or library, in bytes. Lua's parser counts some characters in an `int`
/// that can overflow (CVE-2025-46819).
pub const MAX_CODE_LEN: usize = 16 << 20;
/// Maximum memory that an interpreter retains between scripts, in bytes. It is further capped at
/// half of the interpreter's limit.
const MAX_RETAINED_MEMORY: usize = 32 << 20;
/// Strings that are kept interned for the lifetime of the interpreter.
///
/// Chunk names are pinned because Lua can otherwise free one while it is still parsing the chunk
/// (CVE-2025-49844). Error messages are pinned because Lua creates them at points where a failed
/// allocation would abort the process.
const PINNED: [&str; 6] = [
    "@user_script",
    "@user_function",
    "=sandbox",
    "C stack overflow",
    "cannot resume non-suspended coroutine",
    "error in error handling",
];
/// Number of `mlua` reference slots that are preallocated. `mlua` supports at most 8000.
const REFERENCES: usize = 7500;
/// Lua starts a garbage collection when memory usage reaches this percentage of its level after the
/// previous one. With the default of 200, garbage could exhaust the limit before being collected.
const COLLECT_AT: c_int = 130;
/// Size in bytes of a ballast allocation that is never touched, but makes garbage collection less
/// frequent. Without it, Lua would run a collection after every hundred scripts, and each
/// collection visits all Lua functions.
const BALLAST: usize = 2 << 20;

/// The reason why a script failed to return a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RunError {
    /// The script raised an error.
    Raised {
        /// The error reply, including its error code.
        text: String,
        /// Whether the error came from a command and is therefore already counted in the error
        /// statistics.
        is_counted: bool,
    },
    /// The script reached its memory limit and failed with this error reply.
    OutOfMemory(String),
    /// The host stopped the script.
    Stopped,
}

impl RunError {
    fn new(text: String) -> RunError {
        RunError::Raised { text, is_counted: false }
    }
}

/// A sandboxed Lua interpreter that runs one script at a time.
pub struct Interpreter {
    pub(crate) shared: Rc<ScriptState>,
    pub(crate) sandbox: Sandbox,
    /// Compiled scripts, keyed by their SHA-1 hash.
    scripts: BTreeMap<String, RegistryKey>,
    /// The functions of each loaded library, keyed by the hash of the library's code.
    libraries: HashMap<String, HashMap<String, RegistryKey>>,
    /// Total length of the function names in `libraries`, which Lua's allocator does not see.
    name_bytes: usize,
    runner: Runner,
    /// The chunk name and line number at which the last error was raised.
    place: Rc<Cell<Option<(String, i64)>>>,
    /// The memory limit, in bytes.
    limit: usize,
    _pinned: Vec<LuaString>,
    /// The original `mlua` allocator, which is restored when the interpreter is dropped.
    allocator: OriginalAllocator,
    pub(crate) lua: Lua,
}

// SAFETY: every clone of the interpreter's `Rc`s and every handle to its Lua state is stored in its
// own fields or in that state, and no public function returns one, so they all move together. The
// interpreter uses no thread-local state, and refers to a `Host` only during a call that borrows
// it.
unsafe impl Send for Interpreter {}

impl Drop for Interpreter {
    fn drop(&mut self) {
        // SAFETY: the Lua state is still alive, because `self.lua` is dropped after this function
        // returns.
        unsafe { self.allocator.restore() }
    }
}

impl Interpreter {
    /// Creates an interpreter that uses at most `memory_limit` bytes.
    ///
    /// # Errors
    /// Fails if there is not enough memory to initialize it.
    pub fn new(memory_limit: usize) -> Result<Interpreter, String> {
        Interpreter::create(memory_limit).map_err(|error| error.to_string())
    }

    fn create(limit: usize) -> mlua::Result<Interpreter> {
        let libraries = StdLib::TABLE | StdLib::STRING | StdLib::MATH | StdLib::OS;
        let lua = Lua::new_with(libraries, LuaOptions::default())?;
        let names = PINNED.iter().map(|name| lua.create_string(name));
        let pinned = names.collect::<mlua::Result<Vec<LuaString>>>()?;
        reserve_memory(&lua)?;
        let shared = Rc::new(ScriptState::new(limit));
        let globals = lua.globals();
        allowed::restrict_globals(&lua, &shared)?;
        let place = Rc::new(Cell::new(None));
        let noted = Rc::clone(&place);
        let handler = lua.create_function(move |lua, error: Value| {
            noted.set(error_location(lua));
            Ok(error)
        })?;
        random::install(&lua, &globals.raw_get("math")?, &shared)?;
        let libraries = vec![
            ("redis", redis::create_runtime_redis_table(&lua, &shared)?),
            ("cjson", json::create_cjson_table(&lua, &shared.json)?),
            ("cmsgpack", msgpack::create_cmsgpack_table(&lua)?),
            ("struct", structs::create_struct_table(&lua, &shared)?),
            ("bit", bits::create_bit_library(&lua)?),
        ];
        let loading = redis::create_load_time_redis_table(&lua, &shared)?;
        let sandbox = Sandbox::new(&lua, &shared, libraries, loading)?;
        let runner = Runner::new(&lua, sandbox.visible_globals(), &handler)?;
        add_ballast(&lua)?;
        lua.gc_set_pause(COLLECT_AT);
        // SAFETY: `runner.main_thread()` is valid for as long as `lua` is alive.
        unsafe { ffi::lua_atpanic(runner.main_thread(), unprotected_error) };
        // SAFETY: `shared` has a stable address, and the interpreter uninstalls this allocator when
        // it is dropped.
        let allocator = unsafe {
            let used = lua.used_memory().saturating_sub(BALLAST);
            memory::install_allocator(runner.main_thread(), &shared, used)
        };
        // SAFETY: the state is the interpreter's main thread, and our allocator has just been
        // installed.
        unsafe { guards::install_interrupt_hook(runner.main_thread()) };
        Ok(Interpreter {
            shared,
            sandbox,
            scripts: BTreeMap::new(),
            libraries: HashMap::new(),
            name_bytes: 0,
            runner,
            place,
            limit,
            _pinned: pinned,
            allocator,
            lua,
        })
    }

    /// Returns the memory used by scripts and their functions, in bytes.
    pub fn memory_usage(&self) -> usize {
        self.shared.memory.used_bytes() + self.name_bytes
    }

    /// Frees all garbage, and returns the remaining [memory usage](Interpreter::memory_usage).
    pub fn measure_live_memory(&self) -> usize {
        self.lua.expire_registry_values();
        // One collection only halves Lua's oversized stack, string table and string buffer.
        loop {
            let before = self.memory_usage();
            let collected = self.shared.memory.run_gc(|| self.lua.gc_collect());
            if collected.is_err() || self.memory_usage() >= before {
                return self.memory_usage();
            }
        }
    }

    /// Returns whether the interpreter uses too much memory to be kept for later scripts.
    pub fn is_oversized(&self) -> bool {
        self.memory_usage() > MAX_RETAINED_MEMORY.min(self.limit / 2)
    }

    /// Returns whether the last script hit its memory limit, even if it caught the resulting error.
    #[inline]
    pub fn was_memory_limit_reached(&self) -> bool {
        self.shared.memory.was_limit_reached()
    }

    /// Compiles a script and caches the result.
    ///
    /// # Errors
    /// Fails if the script is invalid or the host stops the compilation.
    pub fn compile(&mut self, script: &Script, host: &mut dyn Host) -> Result<(), RunError> {
        self.compiled(script, host).map(drop)
    }

    /// Returns the Lua registry index of a script, compiling it first if it is not cached.
    fn compiled(&mut self, script: &Script, host: &mut dyn Host) -> Result<c_int, RunError> {
        if let Some(key) = self.scripts.get(script.sha()) {
            return Ok(key.id());
        }
        check_length(script.code()).map_err(|text| RunError::new(format!("ERR {text}")))?;
        if self.scripts.len() >= MAX_COMPILED {
            self.scripts.clear();
            self.lua.expire_registry_values();
        }
        let compiled = self.parse(script.code(), "@user_script", host).ok_or(RunError::Stopped)?;
        let key = compiled.and_then(|function| self.lua.create_registry_value(function));
        let key = key.map_err(|error| {
            let message = error_message(&error);
            RunError::new(format!("ERR Error compiling script (new function): {message}"))
        })?;
        let place = key.id();
        self.scripts.insert(script.sha().to_owned(), key);
        Ok(place)
    }

    /// Compiles source text. Returns `None` if the host stops the compilation.
    fn parse(
        &self,
        code: &[u8],
        name: &str,
        host: &mut dyn Host,
    ) -> Option<mlua::Result<Function>> {
        self.shared.memory.begin_script(usize::MAX);
        self.supervised(host, || self.sandbox.compile(&self.lua, code, name))
    }

    /// Runs `work` under the control of `host`. Returns `None` if the work was stopped.
    #[inline]
    fn supervised<R>(&self, host: &mut dyn Host, work: impl FnOnce() -> R) -> Option<R> {
        let outcome = self.shared.host.set_scoped(host, work);
        let is_stopped = self.shared.finish_script();
        if let Some(panic) = self.shared.panic.take() {
            resume_unwind(panic);
        }
        (!is_stopped).then_some(outcome)
    }

    /// Runs a script and writes its reply.
    ///
    /// # Errors
    /// Fails if the script does not compile, raises an error or is stopped. `reply` may then
    /// contain incomplete output.
    pub fn eval(
        &mut self,
        script: &Script,
        (keys, args): (Args<'_>, Args<'_>),
        host: &mut dyn Host,
        reply: &mut Reply<'_>,
    ) -> Result<(), RunError> {
        let function = self.compiled(script, host)?;
        self.run((function, ScriptInput::Globals(keys, args)), script.sha(), host, reply)
    }

    /// Calls a function of a library, and writes its reply. The library must have been loaded.
    pub fn call_function(
        &mut self,
        (library, name): (&Library, &str),
        (keys, args): (Args<'_>, Args<'_>),
        host: &mut dyn Host,
        reply: &mut Reply<'_>,
    ) -> Result<(), RunError> {
        let key = self.libraries.get(&library.sha).and_then(|functions| functions.get(name));
        let key = key.ok_or_else(|| RunError::new("ERR Function not found".to_owned()))?;
        self.run((key.id(), ScriptInput::Tables(keys, args)), name, host, reply)
    }

    fn run(
        &self,
        call: (c_int, ScriptInput<'_>),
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
                match self.shared.memory.was_limit_reached() {
                    true => RunError::OutOfMemory(text),
                    false => RunError::Raised { text, is_counted },
                }
            }
            other => other,
        });
        self.clean();
        outcome
    }

    /// Calls the function at a registry index in protected mode, and writes its first result to
    /// `reply`.
    fn protected(
        &self,
        call: (c_int, ScriptInput<'_>),
        host: &mut dyn Host,
        reply: Option<&mut Reply<'_>>,
    ) -> Result<(), RunError> {
        self.shared.protocol.set(Protocol::Two);
        self.place.set(None);
        self.shared.memory.begin_script(host.longest_block());
        let outcome = self.supervised(host, || {
            // SAFETY: the function is in the registry of `lua`, and no other function is running,
            // because that would require a borrow of the interpreter.
            unsafe { self.runner.run(&self.lua, &self.shared, call, reply) }
        });
        outcome.ok_or(RunError::Stopped)?.map_err(|failure| match failure {
            RunFailure::Raised(error) => raised(&error),
            RunFailure::Message(message) => RunError::new(format!("ERR {message}")),
        })
    }

    /// Resets the state that a script has left behind, so that the next script does not see it.
    fn clean(&self) {
        self.shared.json.reset();
        // Free large buffers now, because this thread may not run another script for a long time.
        self.shared.free_buffers();
        if self.is_oversized() {
            // Run the garbage collector explicitly, because Lua does not run it when an allocation
            // hits the memory limit.
            let _ = self.lua.gc_collect();
            self.shared.memory.release_free_blocks();
        }
        if self.shared.has_written_raw.replace(false) && self.sandbox.clear_proxy_tables().is_err()
        {
            // Cleaning the sandbox failed for lack of memory, so retry after the next script.
            self.shared.has_written_raw.set(true);
        }
    }

    /// Loads a library by running its code, and returns the functions that it registers.
    ///
    /// # Errors
    /// Fails if the library does not compile, raises an error, times out or registers no functions.
    pub fn load_library(
        &mut self,
        library: &Library,
        host: &mut dyn Host,
    ) -> Result<Vec<FunctionInfo>, String> {
        check_length(library.code())?;
        let function = self
            .parse(skip_first_line(library.code()), "@user_function", host)
            .ok_or("Error compiling function: FUNCTION LOAD timeout")?
            .map_err(|error| format!("Error compiling function: {}", error_message(&error)))?;
        let globals = self.sandbox.function_globals().clone();
        function.set_environment(globals).map_err(|error| error.to_string())?;
        let function = self.lua.create_registry_value(function);
        let function = function.map_err(|error| error.to_string())?;
        self.shared.registered.borrow_mut().clear();
        self.sandbox.set_loading(true).map_err(|error| error.to_string())?;
        let outcome = self.protected((function.id(), ScriptInput::Nothing), host, None);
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
            self.name_bytes = 0;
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
        self.name_bytes += infos.iter().map(|info| info.name.len()).sum::<usize>();
        self.libraries.insert(library.sha.clone(), functions);
        Ok(infos)
    }

    /// Returns whether `library` is loaded in this interpreter.
    pub fn has_library(&self, library: &Library) -> bool {
        self.libraries.contains_key(&library.sha)
    }
}

impl std::fmt::Debug for Interpreter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Interpreter").field("scripts", &self.scripts.len()).finish_non_exhaustive()
    }
}

/// Panics with the message of a Lua error raised outside a protected call. If this handler
/// returned, Lua would exit the process silently.
unsafe extern "C-unwind" fn unprotected_error(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: Lua calls the panic handler with the error on top of the stack.
    let is_text = unsafe { ffi::lua_type(state, -1) } == ffi::LUA_TSTRING;
    // SAFETY: the value on top of the stack is a string, so reading it does not allocate.
    let text = if is_text { unsafe { strings::text_at(state, -1) } } else { b"" };
    panic!("unprotected error of Lua: {}", text.escape_ascii());
}

/// Preallocates the memory that `mlua` would otherwise allocate outside protected calls. A failure
/// there would abort the process, so this runs before the memory limit is installed.
fn reserve_memory(lua: &Lua) -> mlua::Result<()> {
    // Grow the reference stack of `mlua`, which never shrinks.
    drop(vec![lua.create_table()?; REFERENCES]);
    // The first call from Lua to a Rust function allocates memory. Make that call now, because it
    // could otherwise happen while handling an out-of-memory error.
    lua.create_function(|_, ()| Ok(()))?.call::<()>(())?;
    // Create the registry's free list.
    drop(lua.create_registry_value(true)?);
    lua.expire_registry_values();
    Ok(())
}

/// Allocates [`BALLAST`] bytes and keeps them alive in the registry.
fn add_ballast(lua: &Lua) -> mlua::Result<()> {
    let add = |state: *mut ffi::lua_State| {
        // SAFETY: the state is valid, and its stack has free slots.
        unsafe { ffi::lua_newuserdata(state, BALLAST) };
        // SAFETY: the state is valid, and `luaL_ref` pops the userdata that was just pushed.
        unsafe { ffi::luaL_ref(state, ffi::LUA_REGISTRYINDEX) };
    };
    // SAFETY: `add` leaves the stack as it was.
    unsafe { lua.exec_raw((), add) }
}

fn check_length(code: &[u8]) -> Result<(), String> {
    if code.len() < MAX_CODE_LEN { Ok(()) } else { Err("The code has 16 MiB or more".to_owned()) }
}

/// Returns the chunk name and line number at which the current error was raised. Must be called
/// from an error handler.
fn error_location(lua: &Lua) -> Option<(String, i64)> {
    // Skip level 0, which is the error handler, and any library functions, which are not written in
    // Lua.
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

/// Converts the value that a script raised into a `RunError`.
fn raised(error: &Value) -> RunError {
    match error {
        Value::Table(table) => {
            let text = match table.raw_get::<Value>("err") {
                Ok(Value::String(text)) => text.to_string_lossy(),
                _ => "ERR unknown error".to_owned(),
            };
            let is_counted = table.raw_get::<bool>(convert::ALREADY_COUNTED_FIELD).unwrap_or(false);
            RunError::Raised { text, is_counted }
        }
        Value::String(text) => RunError::new(format!("ERR {}", text.to_string_lossy())),
        other => RunError::new(format!("ERR {}", other.to_string().unwrap_or_default())),
    }
}
