//! The table `redis`: errors, the log, functions. [`commands`] has the functions that run commands.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::ffi::CStr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;

use aryavarth_resp::{OwnedRequest, Protocol};
use mlua::{Function, Lua, Table, Value};

use crate::guards::COPIED_AT_ONCE;
use crate::host::{Host, HostSlot, LogLevel, Verdict};
use crate::json::SharedOptions;
use crate::library::{FunctionInfo, check_name};
use crate::memory::{CHECK_INTERVAL, Memory};
use crate::native::{self, Arguments, Failure, NativeResult, Returned, as_number};
use crate::script::{Flags, sha1_hex};
use crate::{commands, convert};

/// The version of Redis whose scripts run here.
const VERSION: (&str, u32) = ("8.0.0", 0x0008_0000);
const LEVELS: [(&str, LogLevel); 4] = [
    ("LOG_DEBUG", LogLevel::Debug),
    ("LOG_VERBOSE", LogLevel::Verbose),
    ("LOG_NOTICE", LogLevel::Notice),
    ("LOG_WARNING", LogLevel::Warning),
];

/// The error that ends a script when the host has stopped it.
pub(crate) const STOPPED: &CStr = c"the script was stopped";
/// Steps of work after which the host is asked whether the script may go on. A step takes a few
/// nanoseconds.
pub(crate) const WORK_INTERVAL: usize = 100_000;
/// Steps that an element counts for which Rust reads or writes.
const ELEMENT: usize = 20;
/// Bytes that are hashed in one step.
const HASHED_AT_ONCE: usize = 4;
/// Maximum length of a command, in bytes.
const MAX_COMMAND: usize = 1 << 30;
/// Memory for replies that is kept for the next script, in bytes.
const REPLY_KEPT: usize = 1 << 20;
/// Maximum number of functions of a library: `mlua` has references for some thousand values.
const MAX_FUNCTIONS: usize = 1024;
/// Maximum length of a name or a description, in bytes.
const MAX_TEXT: usize = 64 << 10;
/// Maximum length of a message in the log, in characters.
const MAX_LOGGED: usize = 1024;

/// A script has exceeded its limits in Rust.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Exceeded(pub &'static str);

impl From<Exceeded> for Failure {
    fn from(exceeded: Exceeded) -> Failure {
        Failure::Message(exceeded.0.to_owned())
    }
}

/// The state of the running script, which all functions share.
pub(crate) struct Shared {
    pub host: HostSlot,
    /// The protocol that the script has chosen by `redis.setresp`.
    pub protocol: Cell<Protocol>,
    /// The functions of the library that is being loaded.
    pub registered: RefCell<Vec<(FunctionInfo, Function)>>,
    /// Whether the host has stopped the script.
    is_stopped: Cell<bool>,
    /// The panic of the host that has stopped the script.
    pub panic: Cell<Option<Box<dyn Any + Send>>>,
    /// Whether scripts may have written to a table of the sandbox since it was last cleaned.
    pub has_written_raw: Cell<bool>,
    /// Reused for commands.
    pub words: RefCell<OwnedRequest>,
    /// Reused for replies of commands, and by `cjson` and `cmsgpack`.
    pub reply: RefCell<Vec<u8>>,
    /// Steps of work since the host was last asked because of them.
    steps: Cell<usize>,
    /// Instructions since the host was last asked because of them.
    instructions: Cell<usize>,
    pub memory: Memory,
    pub json: SharedOptions,
}

impl Shared {
    pub(crate) fn new(memory: usize) -> Shared {
        Shared {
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
            memory: Memory::new(memory),
            json: SharedOptions::new(),
        }
    }

    /// Maximum length of a command, in bytes.
    pub(crate) fn longest_command(&self) -> usize {
        self.memory.room().min(MAX_COMMAND)
    }

    /// Whether the script must end, and start again elsewhere if the host wants that.
    pub(crate) fn is_stopped(&self) -> bool {
        self.is_stopped.get() || self.memory.has_refused()
    }

    /// Stops the script.
    pub(crate) fn stop(&self) {
        self.is_stopped.set(true);
    }

    /// Ends a script. Returns whether it was stopped.
    pub(crate) fn end(&self) -> bool {
        let is_stopped = self.is_stopped();
        self.memory.end();
        self.is_stopped.set(false);
        is_stopped
    }

    /// Frees the memory that only unusually long commands and replies needed. Must not be called by
    /// a function of Lua.
    pub(crate) fn free_buffers(&self) {
        self.words.borrow_mut().clear();
        let mut reply = self.reply.borrow_mut();
        reply.clear();
        reply.shrink_to(REPLY_KEPT);
    }

    /// Calls `use_host` with the host. Returns `None` if no script runs, or if the host panics. As
    /// a panic must not unwind the frames of Lua, it first stops the script, and is resumed after
    /// it.
    pub(crate) fn with_host<R>(&self, use_host: impl FnOnce(&mut dyn Host) -> R) -> Option<R> {
        let used = catch_unwind(AssertUnwindSafe(|| self.host.with(use_host)));
        used.unwrap_or_else(|panic| {
            self.panic.set(Some(panic));
            self.stop();
            None
        })
    }

    /// Asks the host whether the script must end.
    pub(crate) fn is_over(&self) -> bool {
        if !self.is_stopped() && self.with_host(|host| host.check()) == Some(Verdict::Stop) {
            self.stop();
        }
        self.is_stopped()
    }

    /// Counts instructions of Lua. Returns whether the script must end.
    pub(crate) fn executes(&self, instructions: usize) -> bool {
        let instructions = self.instructions.get() + instructions;
        if instructions >= CHECK_INTERVAL {
            self.instructions.set(0);
            return self.is_over();
        }
        self.instructions.set(instructions);
        // Each of them may have taken long.
        if !self.is_stopped() && self.with_host(|host| host.check_time()) == Some(Verdict::Stop) {
            self.stop();
        }
        self.is_stopped()
    }

    /// Counts work that takes no instructions of Lua. Returns whether the script must end. The
    /// caller must raise an error then.
    #[inline]
    pub(crate) fn works(&self, steps: usize) -> bool {
        let steps = self.steps.get().saturating_add(steps);
        if steps < WORK_INTERVAL {
            self.steps.set(steps);
            return self.is_stopped();
        }
        self.steps.set(0);
        self.is_over()
    }

    /// Called for each element that Rust reads or writes for a script, with the bytes written so
    /// far. The limits of Lua do not apply there: a table that contains itself twice takes little
    /// memory, and its text has no end.
    pub(crate) fn visit(&self, written: usize) -> Result<(), Exceeded> {
        self.extend(written, 0)
    }

    /// Called for each element that `struct` creates. No instruction runs meanwhile, and `mlua`
    /// leaves several times its size as garbage.
    pub(crate) fn collect_if_due(&self, lua: &Lua) -> mlua::Result<()> {
        match self.memory.is_collection_due() {
            true => self.memory.collecting(|| lua.gc_collect()),
            false => Ok(()),
        }
    }

    /// As [`visit`](Shared::visit), for an element that adds `more` bytes.
    pub(crate) fn extend(&self, written: usize, more: usize) -> Result<(), Exceeded> {
        let length = written.saturating_add(more);
        if self.memory.refuses(length) {
            self.stop();
        }
        if self.works(ELEMENT + more / COPIED_AT_ONCE) {
            return Err(Exceeded("the script was stopped"));
        }
        // Small blocks are never refused.
        if self.memory.is_exceeded() {
            return Err(Exceeded("not enough memory"));
        }
        if length > self.memory.room() {
            self.memory.note_lack();
            return Err(Exceeded("the result is longer than script-memory-limit allows"));
        }
        Ok(())
    }
}

/// The table `redis` for scripts and functions.
pub(crate) fn for_scripts(lua: &Lua, shared: &Rc<Shared>) -> mlua::Result<Table> {
    let table = common(lua, shared)?;
    commands::install(lua, &table, shared)?;
    let choosing = Rc::clone(shared);
    let choose = native::function(lua, move |lua, it| set_protocol(lua, it, &choosing))?;
    table.raw_set("setresp", choose)?;
    let hashing = Rc::clone(shared);
    table.raw_set("sha1hex", native::function(lua, move |lua, it| sha1(lua, it, &hashing))?)?;
    table.raw_set("error_reply", native::function(lua, |lua, it| single_field(lua, it, "err"))?)?;
    table.raw_set("status_reply", native::function(lua, |lua, it| single_field(lua, it, "ok"))?)?;
    table.raw_set("set_repl", native::function(lua, set_replication)?)?;
    for (name, flags) in
        [("REPL_NONE", 0), ("REPL_AOF", 1), ("REPL_SLAVE", 2), ("REPL_REPLICA", 2), ("REPL_ALL", 3)]
    {
        table.raw_set(name, flags)?;
    }
    // The effects of a script are always replicated, and there is no debugger.
    for (name, value) in [
        ("replicate_commands", Value::Boolean(true)),
        ("breakpoint", Value::Boolean(false)),
        ("debug", Value::Nil),
    ] {
        table.raw_set(name, crate::sandbox::constant(lua, value)?)?;
    }
    Ok(table)
}

/// The table `redis` while a library is loaded.
pub(crate) fn for_loading(lua: &Lua, shared: &Rc<Shared>) -> mlua::Result<Table> {
    let table = common(lua, shared)?;
    let shared = Rc::clone(shared);
    let register =
        native::function(lua, move |lua, arguments| match register(lua, arguments, &shared) {
            Ok(()) => Ok(Returned::One(Value::Nil)),
            Err(Refusal::Message(message)) => raise(lua, &message),
            Err(Refusal::Lua(error)) => Err(error.into()),
        })?;
    table.raw_set("register_function", register)?;
    Ok(table)
}

fn common(lua: &Lua, shared: &Rc<Shared>) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    table.raw_set("REDIS_VERSION", VERSION.0)?;
    table.raw_set("REDIS_VERSION_NUM", VERSION.1)?;
    for (number, (name, _)) in LEVELS.iter().enumerate() {
        table.raw_set(*name, number)?;
    }
    let shared = Rc::clone(shared);
    table.raw_set("log", native::function(lua, move |lua, it| log(lua, it, &shared))?)?;
    Ok(table)
}

/// Raises a table with the message, as the functions of Redis do.
fn raise(lua: &Lua, message: &str) -> NativeResult {
    Err(Failure::Value(message_table(lua, message)?))
}

fn message_table(lua: &Lua, message: &str) -> mlua::Result<Value> {
    let table = lua.create_table()?;
    table.raw_set("err", format!("ERR {message}"))?;
    Ok(Value::Table(table))
}

/// `redis.setresp(version)`
fn set_protocol(lua: &Lua, arguments: &Arguments, shared: &Shared) -> NativeResult {
    if arguments.len() != 1 {
        return raise(lua, "redis.setresp() requires one argument.");
    }
    let protocol = match as_number(&arguments.get(1)?) {
        Some(2.0) => Protocol::Two,
        Some(3.0) => Protocol::Three,
        _ => return raise(lua, "RESP version must be 2 or 3."),
    };
    shared.protocol.set(protocol);
    Ok(Returned::One(Value::Nil))
}

/// `redis.sha1hex(text)`
fn sha1(lua: &Lua, arguments: &Arguments, shared: &Shared) -> NativeResult {
    if arguments.len() != 1 {
        return raise(lua, "wrong number of arguments");
    }
    let text = lua.coerce_string(arguments.get(1)?)?;
    if shared.works(text.as_ref().map_or(0, |text| text.as_bytes().len() / HASHED_AT_ONCE)) {
        return Err(Exceeded("the script was stopped").into());
    }
    let sha = text.map_or_else(|| sha1_hex(b""), |text| sha1_hex(&text.as_bytes()));
    Ok(Returned::One(Value::String(lua.create_string(sha)?)))
}

/// `redis.error_reply(text)`, `redis.status_reply(text)`
fn single_field(lua: &Lua, arguments: &Arguments, field: &str) -> NativeResult {
    let (1, Value::String(text)) = (arguments.len(), arguments.get(1)?) else {
        return Ok(Returned::One(message_table(lua, "wrong number or type of arguments")?));
    };
    let table = lua.create_table()?;
    match field {
        "err" => table.raw_set(field, convert::error_text(&text.to_string_lossy()))?,
        _ => table.raw_set(field, text)?,
    }
    Ok(Returned::One(Value::Table(table)))
}

/// `redis.set_repl(flags)`: all effects are replicated, whatever the flags.
fn set_replication(lua: &Lua, arguments: &Arguments) -> NativeResult {
    if arguments.len() != 1 {
        return raise(lua, "redis.set_repl() requires one argument.");
    }
    let flags = as_number(&arguments.get(1)?).unwrap_or_default();
    if !(0.0..4.0).contains(&flags) {
        let why = "Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.";
        return raise(lua, why);
    }
    Ok(Returned::One(Value::Nil))
}

/// `redis.log(level, text, …)`
fn log(lua: &Lua, arguments: &Arguments, shared: &Shared) -> NativeResult {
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
    shared.host.with(|host| host.log(*level, &message));
    Ok(Returned::One(Value::Nil))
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

/// `redis.register_function(name, callback)`, or with a table of named arguments.
fn register(lua: &Lua, arguments: &Arguments, shared: &Shared) -> Result<(), Refusal> {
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
                    let flag = text_of(lua, name?)?.and_then(|name| Flags::named(&name));
                    flags = flags.with(flag.ok_or("unknown flag given")?);
                }
            }
            _ => return Err("unknown argument given to redis.register_function".into()),
        }
    }
    let name = name.ok_or("redis.register_function must get a function name argument")?;
    let callback = callback.ok_or("redis.register_function must get a callback argument")?;
    Ok((FunctionInfo { name, description, flags }, callback))
}
