//! The libraries of functions. Each thread loads a library when it first needs it.
//!
//! The definition of a search index is stored as a library, too. Only dumps show it as one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use aryavarth_cluster::clock;
use aryavarth_data::error::{CommandError, CommandResult};
use aryavarth_indexer::Definition;
use aryavarth_lua::{FunctionInfo, Host, Interpreter, Library, LogLevel, Random, Verdict};
use aryavarth_resp::{OwnedRequest, Reply};
use aryavarth_settings::LiveConfig;
use aryavarth_values::rdb;

use super::with_interpreter;

/// Maximum size of all libraries, in bytes. In a cluster, the topology has a lower limit.
pub(crate) const MAX_BYTES: usize = 16 << 20;
/// Each write is compared with the prefixes of all indexes.
const MAX_INDEXES: usize = 512;
const TOO_MANY_INDEXES: CommandError =
    CommandError::text("ERR the limit of 512 indexes and aliases is exceeded");
pub(crate) const INDEX_EXISTS: CommandError = CommandError::text("Index already exists");
/// The CPU time that a library may use while it is loaded. Waiting for a CPU does not
/// count: an accepted library must load again on a busy machine, in each thread and at each start.
const LOADING_TIME: Duration = Duration::from_millis(500);

/// A library with its functions.
#[derive(Debug)]
pub(crate) struct Loaded {
    pub library: Library,
    pub functions: Vec<FunctionInfo>,
}

/// All libraries and all definitions of indexes, by name.
#[derive(Clone, Debug, Default)]
pub(crate) struct Libraries {
    loaded: BTreeMap<String, Arc<Loaded>>,
    /// The code of stored libraries that could not be loaded, perhaps only for lack of time.
    unloaded: BTreeMap<String, Vec<u8>>,
    pub indexes: BTreeMap<Vec<u8>, Arc<Definition>>,
}

impl Libraries {
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Arc<Loaded>> {
        self.loaded.values()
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
        self.loaded.contains_key(name)
    }

    /// Adds a library.
    ///
    /// # Errors
    /// If it cannot be loaded, or a name is taken.
    pub fn add(&mut self, config: &LiveConfig, code: &[u8], replaces: bool) -> CommandResult {
        if Definition::is_library(code) {
            let definition = Definition::of_library(code).map_err(CommandError::because)?;
            return match self.indexes.get(&definition.name) {
                Some(known) if !replaces && known.id != definition.id => Err(INDEX_EXISTS),
                Some(known) if !replaces => {
                    let aliases = &known.aliases | &definition.aliases;
                    self.add_index(Definition { aliases, ..definition })
                }
                _ => self.add_index(definition),
            };
        }
        let library = Library::new(code).map_err(CommandError::because)?;
        let name = library.name().to_owned();
        let old = self.loaded.remove(&name);
        if old.is_some() && !replaces {
            return Err(CommandError::because(format!("Library '{name}' already exists")));
        }
        let loaded = load(config, library)?;
        let is_taken =
            |info: &&FunctionInfo| self.find_by(|name| name == info.name.as_bytes()).is_some();
        if let Some(info) = loaded.functions.iter().find(is_taken) {
            return Err(CommandError::because(format!("Function {} already exists", info.name)));
        }
        self.unloaded.remove(&name);
        self.loaded.insert(name, Arc::new(loaded));
        Ok(())
    }

    /// Removes a library. Returns whether there was one.
    pub fn remove(&mut self, name: &str) -> bool {
        self.loaded.remove(name).is_some() || self.unloaded.remove(name).is_some()
    }

    /// Removes all libraries, but no index.
    pub fn clear(&mut self) {
        self.loaded.clear();
        self.unloaded.clear();
    }

    pub fn is_empty(&self) -> bool {
        self.loaded.is_empty() && self.unloaded.is_empty() && self.indexes.is_empty()
    }

    /// The index with this name or alias.
    pub fn find_index(&self, name: &[u8]) -> Option<&Arc<Definition>> {
        self.indexes
            .get(name)
            .or_else(|| self.indexes.values().find(|it| it.aliases.contains(name)))
    }

    /// Adds an index, or replaces the one with its name.
    pub fn add_index(&mut self, definition: Definition) -> CommandResult {
        self.indexes.insert(definition.name.clone(), Arc::new(definition));
        self.check_indexes()
    }

    pub fn check_indexes(&self) -> CommandResult {
        let names: usize = self.indexes.values().map(|it| 1 + it.aliases.len()).sum();
        if names > MAX_INDEXES { Err(TOO_MANY_INDEXES) } else { Ok(()) }
    }

    /// The names and aliases that several indexes have.
    pub fn ambiguous_names(&self) -> BTreeSet<&[u8]> {
        let mut seen = BTreeSet::new();
        let names = self.indexes.values().flat_map(|it| it.aliases.iter().chain([&it.name]));
        names.map(Vec::as_slice).filter(|name| !seen.insert(*name)).collect()
    }

    /// The bytes of `FUNCTION DUMP`.
    pub fn dump(&self) -> Vec<u8> {
        self.dump_with(&BTreeMap::new())
    }

    /// The bytes to store. A change keeps the libraries that could not be loaded.
    pub fn to_stored(&self) -> Vec<u8> {
        self.dump_with(&self.unloaded)
    }

    fn dump_with(&self, others: &BTreeMap<String, Vec<u8>>) -> Vec<u8> {
        let indexes: Vec<Vec<u8>> = self.indexes.values().map(|it| it.to_library()).collect();
        let libraries = self.iter().map(|loaded| loaded.library.code());
        rdb::encode_functions(
            libraries.chain(indexes.iter().chain(others.values()).map(Vec::as_slice)),
        )
    }

    /// Reads stored libraries. Those that cannot be loaded stay stored, but have no functions.
    ///
    /// # Errors
    /// If the payload is corrupt.
    pub fn restore(config: &LiveConfig, payload: &[u8]) -> Result<Libraries, CommandError> {
        let codes = rdb::decode_functions(payload, MAX_BYTES).map_err(CommandError::because)?;
        let mut libraries = Libraries::default();
        for code in codes {
            if let Err(error) = libraries.add(config, &code, true) {
                tracing::error!(%error, "a library of functions cannot be loaded");
                if let Ok(library) = Library::new(&code)
                    && !Definition::is_library(&code)
                {
                    libraries.unloaded.insert(library.name().to_owned(), library.code().to_vec());
                }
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
    cpu_time_before: Duration,
    /// Each thread loads the library, and must get the same numbers.
    random: Random,
}

impl LoadingHost {
    fn new() -> LoadingHost {
        LoadingHost {
            since: clock::monotonic(),
            cpu_time_before: clock::thread_cpu_time(),
            random: Random::default(),
        }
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
        // The monotonic clock is cheaper to read.
        let has_time = clock::monotonic().saturating_sub(self.since) < LOADING_TIME
            || clock::thread_cpu_time().saturating_sub(self.cpu_time_before) < LOADING_TIME;
        if has_time { Verdict::Continue } else { Verdict::Stop }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_of_the_thread_does_not_count_as_loading_time() {
        let mut host = LoadingHost::new();
        host.since = host.since.saturating_sub(LOADING_TIME);
        assert_eq!(host.check(), Verdict::Continue);
    }
}
