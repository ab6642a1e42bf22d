//! The libraries of functions. Each thread loads a library when it first needs it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use aryavarth_cluster::clock;
use aryavarth_data::error::{CommandError, CommandResult};
use aryavarth_lua::{FunctionInfo, Host, Interpreter, Library, LogLevel, Random, Verdict};
use aryavarth_resp::{OwnedRequest, Reply};
use aryavarth_settings::LiveConfig;
use aryavarth_values::rdb;

use super::with_interpreter;

/// Maximum size of all libraries, in bytes. In a cluster, the topology has a lower limit.
pub(crate) const MAX_BYTES: usize = 16 << 20;
/// How long a library may run while it is loaded.
const LOADING_TIME: Duration = Duration::from_millis(500);

/// A library with its functions.
#[derive(Debug)]
pub(crate) struct Loaded {
    pub library: Library,
    pub functions: Vec<FunctionInfo>,
}

/// All libraries, by name.
#[derive(Clone, Debug, Default)]
pub(crate) struct Libraries(BTreeMap<String, Arc<Loaded>>);

impl Libraries {
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Arc<Loaded>> {
        self.0.values()
    }

    /// The library that has a function, and the number of the function in it. The case of letters
    /// only matters if the names of several functions differ in nothing else.
    pub fn find(&self, function: &[u8]) -> Option<(&Arc<Loaded>, usize)> {
        self.find_by(|name| name == function)
            .or_else(|| self.find_by(|name| name.eq_ignore_ascii_case(function)))
    }

    fn find_by(&self, is_wanted: impl Fn(&[u8]) -> bool) -> Option<(&Arc<Loaded>, usize)> {
        self.iter().find_map(|library| {
            let mut functions = library.functions.iter();
            let number = functions.position(|info| is_wanted(info.name.as_bytes()))?;
            Some((library, number))
        })
    }

    pub fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// Adds a library.
    ///
    /// # Errors
    /// If it cannot be loaded, or a name is taken.
    pub fn add(&mut self, config: &LiveConfig, code: &[u8], replaces: bool) -> CommandResult {
        let library = Library::new(code).map_err(CommandError::because)?;
        let name = library.name().to_owned();
        let old = self.0.remove(&name);
        if old.is_some() && !replaces {
            return Err(CommandError::because(format!("Library '{name}' already exists")));
        }
        let loaded = load(config, library)?;
        let is_taken =
            |info: &&FunctionInfo| self.find_by(|name| name == info.name.as_bytes()).is_some();
        if let Some(info) = loaded.functions.iter().find(is_taken) {
            return Err(CommandError::because(format!("Function {} already exists", info.name)));
        }
        self.0.insert(name, Arc::new(loaded));
        Ok(())
    }

    /// Removes a library. Returns whether there was one.
    pub fn remove(&mut self, name: &str) -> bool {
        self.0.remove(name).is_some()
    }

    /// The bytes of `FUNCTION DUMP`.
    pub fn dump(&self) -> Vec<u8> {
        rdb::encode_functions(self.iter().map(|loaded| loaded.library.code()))
    }

    /// Reads stored libraries. Those that cannot be loaded are left out.
    ///
    /// # Errors
    /// If the payload is corrupt.
    pub fn restore(config: &LiveConfig, payload: &[u8]) -> Result<Libraries, CommandError> {
        let codes = rdb::decode_functions(payload, MAX_BYTES).map_err(CommandError::because)?;
        let mut libraries = Libraries::default();
        for code in codes {
            if let Err(error) = libraries.add(config, &code, true) {
                tracing::error!(%error, "a library of functions cannot be loaded");
            }
        }
        Ok(libraries)
    }
}

fn load(config: &LiveConfig, library: Library) -> Result<Loaded, CommandError> {
    let functions = with_interpreter(config, |interpreter| load_into(interpreter, &library))?;
    Ok(Loaded { functions: functions.map_err(CommandError::because)?, library })
}

fn load_into(
    interpreter: &mut Interpreter,
    library: &Library,
) -> Result<Vec<FunctionInfo>, String> {
    interpreter.load(library, &mut LoadingHost::new())
}

/// Loads a library that another thread has loaded, unless this interpreter has it. That takes as
/// long as it may take for `FUNCTION LOAD`, whatever the time limit of the function.
pub(crate) fn load_again(interpreter: &mut Interpreter, library: &Library) -> Result<(), String> {
    if interpreter.has(library) { Ok(()) } else { load_into(interpreter, library).map(drop) }
}

/// While a library is loaded, it can run no commands.
struct LoadingHost {
    since: Duration,
    /// Each thread loads the library, and must get the same numbers.
    random: Random,
}

impl LoadingHost {
    fn new() -> LoadingHost {
        LoadingHost { since: clock::monotonic(), random: Random::default() }
    }
}

impl Host for LoadingHost {
    fn call(&mut self, _: &OwnedRequest, reply: &mut Reply<'_>) {
        reply.error("ERR This Redis command is not allowed from script");
    }

    fn may_run(&mut self, _: &OwnedRequest) -> Option<bool> {
        None
    }

    fn log(&mut self, _: LogLevel, message: &str) {
        tracing::info!(text = message, "library of functions");
    }

    fn check(&mut self) -> Verdict {
        match clock::monotonic().saturating_sub(self.since) < LOADING_TIME {
            true => Verdict::Continue,
            false => Verdict::Stop,
        }
    }

    fn check_time(&mut self) -> Verdict {
        self.check()
    }

    fn longest_block(&self) -> usize {
        MAX_BYTES
    }

    fn random(&self) -> &Random {
        &self.random
    }
}
