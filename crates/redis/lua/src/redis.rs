//! The `redis` table that scripts use for error replies, logging and function registration. The
//! functions that run commands are in [`commands`].

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::ffi::CStr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;

use aryavarth_resp::{OwnedRequest, Protocol};
use mlua::{Function, Lua, Table, Value};

use crate::guards::BYTES_COPIED_PER_STEP;
use crate::host::{Host, HostSlot, LogLevel, ScriptControl};
use crate::json::SharedOptions;
use crate::library::{FunctionInfo, check_name};
use crate::memory::{CHECK_INTERVAL, MemoryTracker};
use crate::native::{self, Arguments, NativeError, NativeResult, ReturnValues, as_number};
use crate::script::{Flags, sha1_hex};
use crate::{commands, convert};

/// The Redis version reported to scripts, as a string and as a number.
const VERSION: (&str, u32) = ("8.0.0", 0x0008_0000);
const LEVELS: [(&str, LogLevel); 4] = [
    ("LOG_DEBUG", LogLevel::Debug),
    ("LOG_VERBOSE", LogLevel::Verbose),
    ("LOG_NOTICE", LogLevel::Notice),
    ("LOG_WARNING", LogLevel::Warning),
];

/// The error raised in a script after the host has stopped it.
pub(crate) const STOPPED: &CStr = c"the script was stopped";
/// The host is asked whether the script may continue each time this many work steps have been
/// charged. A step takes a few nanoseconds.
pub(crate) const WORK_INTERVAL: usize = 100_000;
/// Steps charged for each element that Rust code reads or writes on behalf of a script.
const STEPS_PER_ELEMENT: usize = 20;
/// Hashing this many bytes is charged as one step of work.
const BYTES_HASHED_PER_STEP: usize = 4;
/// Maximum length of a command, in bytes.
const MAX_COMMAND: usize = 1 << 30;
/// Maximum capacity, in bytes, that the reply buffer keeps between scripts.
const REPLY_KEPT: usize = 1 << 20;
/// Maximum number of functions per library, because `mlua` can only hold references to a few
/// thousand values.
const MAX_FUNCTIONS: usize = 1024;
/// Maximum length of a function's name or description, in bytes.
const MAX_TEXT: usize = 64 << 10;
/// Maximum length of a `redis.log` message, in characters.
const MAX_LOGGED: usize = 1024;

/// The error returned when a script exceeds its time or memory limit inside a Rust function.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LimitExceeded(pub &'static str);

impl From<LimitExceeded> for NativeError {
    fn from(exceeded: LimitExceeded) -> NativeError {
        NativeError::Message(exceeded.0.to_owned())
    }
}

/// The state of the running script, shared by all the native functions that it calls.
pub(crate) struct ScriptState {
    pub host: HostSlot,
    /// The protocol version that the script selected with `redis.setresp`.
    pub protocol: Cell<Protocol>,
    /// The functions registered so far by the library that is being loaded.
    pub registered: RefCell<Vec<(FunctionInfo, Function)>>,
    /// Whether the host has stopped the script.
    is_stopped: Cell<bool>,
    /// The payload of a panic in the host, which is resumed once the script has stopped.
    pub panic: Cell<Option<Box<dyn Any + Send>>>,
    /// Whether scripts may have written to a table of the sandbox since it was last cleaned.
    pub has_written_raw: Cell<bool>,
    /// A reusable buffer for command arguments.
    pub words: RefCell<OwnedRequest>,
    /// A reusable buffer for command replies, which `cjson` and `cmsgpack` also use as scratch
    /// space.
    pub reply: RefCell<Vec<u8>>,
    /// Steps of native work done since the host was last asked whether the script may continue.
    steps: Cell<usize>,
    /// Lua instructions executed since the host was last asked whether the script may continue.
    instructions: Cell<usize>,
    pub memory: MemoryTracker,
    pub json: SharedOptions,
}

impl ScriptState {
    pub(crate) fn new(memory_limit: usize) -> ScriptState {
        ScriptState {
            host: HostSlot::default(),
            protocol: Cell::new(Protocol::Two),
            registered: RefCell::default(),
            is_stopped: Cell::new(false),
            panic: Cell::new(None),
            has_written_raw: Cell::new(false),
            words: RefCell::default(),
            reply: RefCell::default(),
            steps: Cell::new(0),
            instructions: Cell::new(0),
            memory: MemoryTracker::new(memory_limit),
            json: SharedOptions::new(),
        }
    }

    /// Returns the maximum length of a command in bytes, given the memory that is still available.
    pub(crate) fn max_command_len(&self) -> usize {
        self.memory.max_buffer_size().min(MAX_COMMAND)
    }

    /// Returns whether the script must stop. The host may then choose to restart it on another
    /// thread.
    pub(crate) fn is_stopped(&self) -> bool {
        self.is_stopped.get() || self.memory.was_allocation_limit_reached()
    }

    /// Marks the script as stopped, so that it fails at its next check.
    pub(crate) fn stop(&self) {
        self.is_stopped.set(true);
    }

    /// Resets the per-script state, and returns whether the script had been stopped.
    pub(crate) fn finish_script(&self) -> bool {
        let is_stopped = self.is_stopped();
        self.memory.end_script();
        self.is_stopped.set(false);
        is_stopped
    }

    /// Shrinks the buffers after unusually long commands or replies. Must not be called from inside
    /// a Lua function.
    pub(crate) fn free_buffers(&self) {
        self.words.borrow_mut().clear();
        let mut reply = self.reply.borrow_mut();
        reply.clear();
        reply.shrink_to(REPLY_KEPT);
    }

    /// Calls `use_host` with the host. Returns `None` if no script is running or if the host
    /// panics. A panic must not unwind through Lua's frames, so it is caught here and resumed after
    /// the script has stopped.
    pub(crate) fn with_host<R>(&self, use_host: impl FnOnce(&mut dyn Host) -> R) -> Option<R> {
        let used = catch_unwind(AssertUnwindSafe(|| self.host.with_host(use_host)));
        used.unwrap_or_else(|panic| {
            self.panic.set(Some(panic));
            self.stop();
            None
        })
    }

    /// Asks the host whether the script must stop, and returns `true` if so.
    pub(crate) fn poll_should_stop(&self) -> bool {
        if !self.is_stopped() && self.with_host(|host| host.check()) == Some(ScriptControl::Stop) {
            self.stop();
        }
        self.is_stopped()
    }

    /// Charges executed Lua instructions to the script's work budget, and returns whether the
    /// script must stop.
    pub(crate) fn charge_instructions(&self, instructions: usize) -> bool {
        let instructions = self.instructions.get() + instructions;
        if instructions >= CHECK_INTERVAL {
            self.instructions.set(0);
            return self.poll_should_stop();
        }
        self.instructions.set(instructions);
        // The instruction count for a full check has not been reached yet. The hook fires this
        // early only when individual instructions may be slow, so check just the elapsed time.
        self.poll_time_limit()
    }

    /// Asks the host whether the script has run out of time, and returns `true` if it must stop.
    pub(crate) fn poll_time_limit(&self) -> bool {
        if !self.is_stopped()
            && self.with_host(|host| host.check_time()) == Some(ScriptControl::Stop)
        {
            self.stop();
        }
        self.is_stopped()
    }

    /// Charges for work that executes no Lua instructions. Returns whether the script must stop, in
    /// which case the caller must raise an error.
    #[inline]
    pub(crate) fn charge_work(&self, steps: usize) -> bool {
        let steps = self.steps.get().saturating_add(steps);
        if steps < WORK_INTERVAL {
            self.steps.set(steps);
            return self.is_stopped();
        }
        self.steps.set(0);
        self.poll_should_stop()
    }

    /// Checks the script's limits each time Rust code reads or writes a table element.
    /// `written_bytes` is the number of output bytes so far.
    ///
    /// Lua's own limits do not cover this work. For example, a table that contains itself uses
    /// little memory, but serializing it never ends.
    pub(crate) fn charge_element(&self, written_bytes: usize) -> Result<(), LimitExceeded> {
        self.charge_output(written_bytes, 0)
    }

    /// Collects garbage if a collection is due.
    ///
    /// The `struct` library calls this for every value that it creates. Each value leaves several
    /// times its size in garbage, and the instruction hook that normally triggers collections does
    /// not fire in Rust code.
    pub(crate) fn run_gc_if_due(&self, lua: &Lua) -> mlua::Result<()> {
        match self.memory.is_gc_due() {
            true => self.memory.run_gc(|| lua.gc_collect()),
            false => Ok(()),
        }
    }

    /// Like [`charge_element`](ScriptState::charge_element), for an element that adds
    /// `additional_bytes` bytes to the output.
    pub(crate) fn charge_output(
        &self,
        written: usize,
        additional_bytes: usize,
    ) -> Result<(), LimitExceeded> {
        let length = written.saturating_add(additional_bytes);
        if self.memory.exceeds_allocation_limit(length) {
            self.stop();
        }
        if self.charge_work(STEPS_PER_ELEMENT + additional_bytes / BYTES_COPIED_PER_STEP) {
            return Err(LimitExceeded("the script was stopped"));
        }
        // Check the memory limit explicitly, because the allocator never rejects small blocks.
        if self.memory.is_over_limit() {
            return Err(LimitExceeded("not enough memory"));
        }
        if length > self.memory.max_buffer_size() {
            self.memory.record_out_of_memory();
            return Err(LimitExceeded("the result is longer than script-memory-limit allows"));
        }
        Ok(())
    }
}

/// Builds the `redis` table that running scripts and functions see.
pub(crate) fn create_runtime_redis_table(
    lua: &Lua,
    shared: &Rc<ScriptState>,
) -> mlua::Result<Table> {
    let table = common(lua, shared)?;
    commands::install(lua, &table, shared)?;
    let choosing = Rc::clone(shared);
    let choose =
        native::wrap_native_function(lua, move |lua, it| set_protocol(lua, it, &choosing))?;
    table.raw_set("setresp", choose)?;
    let hashing = Rc::clone(shared);
    table.raw_set(
        "sha1hex",
        native::wrap_native_function(lua, move |lua, it| sha1(lua, it, &hashing))?,
    )?;
    table.raw_set(
        "error_reply",
        native::wrap_native_function(lua, |lua, it| single_field(lua, it, "err"))?,
    )?;
    table.raw_set(
        "status_reply",
        native::wrap_native_function(lua, |lua, it| single_field(lua, it, "ok"))?,
    )?;
    table.raw_set("set_repl", native::wrap_native_function(lua, set_replication)?)?;
    for (name, flags) in
        [("REPL_NONE", 0), ("REPL_AOF", 1), ("REPL_SLAVE", 2), ("REPL_REPLICA", 2), ("REPL_ALL", 3)]
    {
        table.raw_set(name, flags)?;
    }
    // These functions are stubs, because a script's effects are always replicated and there is no
    // debugger.
    for (name, value) in [
        ("replicate_commands", Value::Boolean(true)),
        ("breakpoint", Value::Boolean(false)),
        ("debug", Value::Nil),
    ] {
        table.raw_set(name, crate::sandbox::constant_function(lua, value)?)?;
    }
    Ok(table)
}

/// Builds the restricted `redis` table that a library sees while it is being loaded.
pub(crate) fn create_load_time_redis_table(
    lua: &Lua,
    shared: &Rc<ScriptState>,
) -> mlua::Result<Table> {
    let table = common(lua, shared)?;
    let shared = Rc::clone(shared);
    let register = native::wrap_native_function(lua, move |lua, arguments| {
        match register(lua, arguments, &shared) {
            Ok(()) => Ok(ReturnValues::One(Value::Nil)),
            Err(Refusal::Message(message)) => raise(lua, &message),
            Err(Refusal::Lua(error)) => Err(error.into()),
        }
    })?;
    table.raw_set("register_function", register)?;
    Ok(table)
}

fn common(lua: &Lua, shared: &Rc<ScriptState>) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    table.raw_set("REDIS_VERSION", VERSION.0)?;
    table.raw_set("REDIS_VERSION_NUM", VERSION.1)?;
    for (number, (name, _)) in LEVELS.iter().enumerate() {
        table.raw_set(*name, number)?;
    }
    let shared = Rc::clone(shared);
    table
        .raw_set("log", native::wrap_native_function(lua, move |lua, it| log(lua, it, &shared))?)?;
    Ok(table)
}

/// Raises `message` as an error table, the way Redis does.
fn raise(lua: &Lua, message: &str) -> NativeResult {
    Err(NativeError::Value(message_table(lua, message)?))
}

fn message_table(lua: &Lua, message: &str) -> mlua::Result<Value> {
    let table = lua.create_table()?;
    table.raw_set("err", format!("ERR {message}"))?;
    Ok(Value::Table(table))
}

/// `redis.setresp(version)`
fn set_protocol(lua: &Lua, arguments: &Arguments, shared: &ScriptState) -> NativeResult {
    if arguments.len() != 1 {
        return raise(lua, "redis.setresp() requires one argument.");
    }
    let protocol = match as_number(&arguments.get(1)?) {
        Some(2.0) => Protocol::Two,
        Some(3.0) => Protocol::Three,
        _ => return raise(lua, "RESP version must be 2 or 3."),
    };
    shared.protocol.set(protocol);
    Ok(ReturnValues::One(Value::Nil))
}

/// `redis.sha1hex(text)`
fn sha1(lua: &Lua, arguments: &Arguments, shared: &ScriptState) -> NativeResult {
    if arguments.len() != 1 {
        return raise(lua, "wrong number of arguments");
    }
    let text = lua.coerce_string(arguments.get(1)?)?;
    if shared
        .charge_work(text.as_ref().map_or(0, |text| text.as_bytes().len() / BYTES_HASHED_PER_STEP))
    {
        return Err(LimitExceeded("the script was stopped").into());
    }
    let sha = text.map_or_else(|| sha1_hex(b""), |text| sha1_hex(&text.as_bytes()));
    Ok(ReturnValues::One(Value::String(lua.create_string(sha)?)))
}

/// `redis.error_reply(text)`, `redis.status_reply(text)`
fn single_field(lua: &Lua, arguments: &Arguments, field: &str) -> NativeResult {
    let (1, Value::String(text)) = (arguments.len(), arguments.get(1)?) else {
        return Ok(ReturnValues::One(message_table(lua, "wrong number or type of arguments")?));
    };
    let table = lua.create_table()?;
    match field {
        "err" => table.raw_set(field, convert::ensure_error_code(&text.to_string_lossy()))?,
        _ => table.raw_set(field, text)?,
    }
    Ok(ReturnValues::One(Value::Table(table)))
}

/// Implements `redis.set_repl(flags)`. The flags are validated but ignored, because all effects are
/// always replicated.
fn set_replication(lua: &Lua, arguments: &Arguments) -> NativeResult {
    if arguments.len() != 1 {
        return raise(lua, "redis.set_repl() requires one argument.");
    }
    let flags = as_number(&arguments.get(1)?).unwrap_or_default();
    if !(0.0..4.0).contains(&flags) {
        let why = "Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.";
        return raise(lua, why);
    }
    Ok(ReturnValues::One(Value::Nil))
}

/// `redis.log(level, text, …)`
fn log(lua: &Lua, arguments: &Arguments, shared: &ScriptState) -> NativeResult {
    if arguments.len() < 2 {
        return raise(lua, "redis.log() requires two arguments or more.");
    }
    let Some(level) = lua.coerce_number(arguments.get(1)?)? else {
        return raise(lua, "First argument must be a number (log level).");
    };
    let level = if level < 0.0 { None } else { LEVELS.get(level as usize) };
    let Some((_, level)) = level else { return raise(lua, "Invalid debug level.") };
    let mut message = String::new();
    for index in 2..=arguments.len() {
        if let Some(text) = lua.coerce_string(arguments.get(index)?)? {
            if !message.is_empty() {
                message.push(' ');
            }
            let left = MAX_LOGGED.saturating_sub(message.chars().count());
            message.extend(text.to_string_lossy().chars().take(left));
        }
    }
    shared.host.with_host(|host| host.log(*level, &message));
    Ok(ReturnValues::One(Value::Nil))
}

// --- registering functions ---

enum Refusal {
    Message(String),
    Lua(mlua::Error),
}

impl From<mlua::Error> for Refusal {
    fn from(error: mlua::Error) -> Refusal {
        Refusal::Lua(error)
    }
}

impl From<&str> for Refusal {
    fn from(message: &str) -> Refusal {
        Refusal::Message(message.to_owned())
    }
}

/// Implements `redis.register_function`, which takes either a name and a callback, or a table of
/// named arguments.
fn register(lua: &Lua, arguments: &Arguments, shared: &ScriptState) -> Result<(), Refusal> {
    let (info, callback) = match arguments.len() {
        1 => match arguments.get(1)? {
            Value::Table(named) => named_arguments(lua, &named)?,
            _ => {
                return Err("calling redis.register_function with a single argument is only \
                            applicable to Lua table (representing named arguments)."
                    .into());
            }
        },
        2 => {
            let name = text_of(lua, arguments.get(1)?)?
                .ok_or("first argument to redis.register_function must be a string")?;
            let Value::Function(callback) = arguments.get(2)? else {
                return Err("second argument to redis.register_function must be a function".into());
            };
            (FunctionInfo { name, description: None, flags: Flags::default() }, callback)
        }
        _ => return Err("wrong number of arguments to redis.register_function".into()),
    };
    check_name(&info.name).map_err(Refusal::Message)?;
    let mut registered = shared.registered.borrow_mut();
    if registered.iter().any(|(known, _)| known.name == info.name) {
        return Err("Function already exists in the library".into());
    }
    if registered.len() == MAX_FUNCTIONS {
        return Err("A library can register 1024 functions at most".into());
    }
    // Lua stores equal strings once, whereas each function gets its own copy outside of Lua.
    let copied: usize = registered.iter().map(|(known, _)| known.memory_usage()).sum();
    if copied + info.memory_usage() > shared.memory.remaining_bytes() {
        shared.memory.record_out_of_memory();
        return Err("not enough memory".into());
    }
    registered.push((info, callback));
    Ok(())
}

fn text_of(lua: &Lua, value: Value) -> Result<Option<String>, Refusal> {
    match lua.coerce_string(value)? {
        Some(text) if text.as_bytes().len() > MAX_TEXT => {
            Err("names and descriptions have 64 KiB at most".into())
        }
        text => Ok(text.map(|text| text.to_string_lossy())),
    }
}

fn named_arguments(lua: &Lua, named: &Table) -> Result<(FunctionInfo, Function), Refusal> {
    let mut name = None;
    let mut description = None;
    let mut callback = None;
    let mut flags = Flags::default();
    for pair in named.pairs::<Value, Value>() {
        let (key, value) = pair?;
        let Value::String(key) = key else {
            return Err(
                "named argument key given to redis.register_function is not a string".into()
            );
        };
        match key.to_string_lossy().to_ascii_lowercase().as_str() {
            "function_name" => {
                let text = text_of(lua, value)?;
                name = Some(text.ok_or(
                    "function_name argument given to redis.register_function must be a string",
                )?);
            }
            "description" => {
                let text = text_of(lua, value)?;
                description = Some(text.ok_or(
                    "description argument given to redis.register_function must be a string",
                )?);
            }
            "callback" => {
                let Value::Function(function) = value else {
                    return Err("callback argument given to redis.register_function must be a \
                                function"
                        .into());
                };
                callback = Some(function);
            }
            "flags" => {
                let Value::Table(names) = value else {
                    return Err("flags argument to redis.register_function must be a table \
                                representing function flags"
                        .into());
                };
                for name in names.sequence_values::<Value>() {
                    let flag = text_of(lua, name?)?.and_then(|name| Flags::from_name(&name));
                    flags = flags.union(flag.ok_or("unknown flag given")?);
                }
            }
            _ => return Err("unknown argument given to redis.register_function".into()),
        }
    }
    let name = name.ok_or("redis.register_function must get a function name argument")?;
    let callback = callback.ok_or("redis.register_function must get a callback argument")?;
    Ok((FunctionInfo { name, description, flags }, callback))
}
