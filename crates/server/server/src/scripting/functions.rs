//! Loads and stores the Lua function libraries managed by `FUNCTION`.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_keyspace::RequestOrigin;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_lua::{FunctionInfo, Host, Interpreter, Library, LogLevel, ScriptControl, ScriptRng};
use aryavarth_os::process::thread_cpu_time;
use aryavarth_resp::{OwnedRequest, Reply};
use aryavarth_settings::LiveConfig;
use aryavarth_topology::reserved::INDEX_LIBRARY;
use aryavarth_types::catalog::{CatalogEntry, ConflictPolicy};

use super::with_interpreter;

/// Maximum size of a single allocation made while a library is loading, in bytes.
const LONGEST_BLOCK: usize = 16 << 20;
/// Workers load a library themselves only if doing so takes at most this much CPU time.
const LOADING_TIME_ON_WORKER: Duration = Duration::from_millis(2);

/// Where a library comes from.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LibraryOrigin {
    Client,
    /// The library has already been accepted by a server, and comes from the store, a file, a
    /// backup or a replication stream.
    Stored,
}

impl LibraryOrigin {
    pub fn from_sender(sender: RequestOrigin) -> LibraryOrigin {
        if sender.is_trusted() { LibraryOrigin::Stored } else { LibraryOrigin::Client }
    }

    /// Returns the CPU time limit for loading a library. A library that has already been accepted
    /// and stored gets more time, because it must load successfully on every thread and at every
    /// startup, even on a slower machine. Time spent waiting for a CPU does not count.
    fn loading_time(self) -> Duration {
        match self {
            LibraryOrigin::Client => Duration::from_millis(500),
            LibraryOrigin::Stored => Duration::from_secs(5),
        }
    }
}

/// A successfully loaded library and the functions that it registers.
#[derive(Debug)]
pub(crate) struct LoadedLibrary {
    pub library: Library,
    pub functions: Vec<FunctionInfo>,
    /// Whether the library takes too long to load on a worker.
    pub is_slow: bool,
}

/// All libraries, by name.
#[derive(Clone, Debug, Default)]
pub(crate) struct Libraries {
    loaded: BTreeMap<String, Arc<LoadedLibrary>>,
    /// Stored libraries that failed to load, possibly only because of the time limit.
    unloaded: BTreeMap<String, Library>,
}

impl Libraries {
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Arc<LoadedLibrary>> {
        self.loaded.values()
    }

    /// Returns the library that defines `function`, and the function's index in it. The lookup is
    /// case-insensitive, but an exact match takes precedence.
    pub fn find(&self, function: &[u8]) -> Option<(&Arc<LoadedLibrary>, usize)> {
        self.find_by(|name| name == function)
            .or_else(|| self.find_by(|name| name.eq_ignore_ascii_case(function)))
    }

    fn find_by(&self, is_wanted: impl Fn(&[u8]) -> bool) -> Option<(&Arc<LoadedLibrary>, usize)> {
        self.iter().find_map(|library| {
            let mut functions = library.functions.iter();
            let number = functions.position(|info| is_wanted(info.name.as_bytes()))?;
            Some((library, number))
        })
    }

    pub fn has_library(&self, name: &str) -> bool {
        self.loaded.contains_key(name)
    }

    /// Loads a library and adds it to the set.
    ///
    /// # Errors
    /// Fails if the library cannot be loaded, or if its name or one of its function names is
    /// already taken.
    pub fn add(
        &mut self,
        config: &LiveConfig,
        code: &[u8],
        if_exists: ConflictPolicy,
        origin: LibraryOrigin,
    ) -> CommandResult {
        let library = Library::new(code).map_err(CommandError::from_reason)?;
        let name = library.name().to_owned();
        // This prefix is reserved for index definitions. Otherwise an RDB file could contain two
        // libraries with the same name, which Redis would not load.
        if name.starts_with(INDEX_LIBRARY) {
            return Err(CommandError::text("ERR the definition of an index is malformed"));
        }
        let old = self.loaded.remove(&name);
        if old.is_some() && if_exists == ConflictPolicy::Refuse {
            return Err(CommandError::from_reason(format!("Library '{name}' already exists")));
        }
        let loaded = load(config, library, origin)?;
        let is_taken =
            |info: &&FunctionInfo| self.find_by(|name| name == info.name.as_bytes()).is_some();
        if let Some(info) = loaded.functions.iter().find(is_taken) {
            return Err(CommandError::from_reason(format!(
                "Function {} already exists",
                info.name
            )));
        }
        self.unloaded.remove(&name);
        self.loaded.insert(name, Arc::new(loaded));
        Ok(())
    }

    /// Returns the loaded libraries, keyed by their source code.
    pub fn index_by_source_code(&self) -> HashMap<&[u8], &Arc<LoadedLibrary>> {
        self.iter().map(|loaded| (loaded.library.code(), loaded)).collect()
    }

    /// Adds a library that was already loaded for an earlier version of the catalog.
    pub fn insert_loaded(&mut self, loaded: &Arc<LoadedLibrary>) {
        self.loaded.insert(loaded.library.name().to_owned(), Arc::clone(loaded));
    }

    /// Removes a library. Returns whether there was one.
    pub fn remove(&mut self, name: &str) -> bool {
        self.loaded.remove(name).is_some() || self.unloaded.remove(name).is_some()
    }

    /// Retains the code of a stored library that cannot be loaded. Its functions are unavailable.
    pub fn insert_unloadable_library(&mut self, code: &[u8]) {
        if let Ok(library) = Library::new(code) {
            self.unloaded.insert(library.name().to_owned(), library);
        }
    }

    pub fn loaded_entries(&self) -> impl Iterator<Item = CatalogEntry> {
        self.iter().map(|loaded| CatalogEntry::Library(loaded.library.code().to_vec()))
    }

    pub fn unloaded_entries(&self) -> impl Iterator<Item = CatalogEntry> {
        self.unloaded.values().map(|library| CatalogEntry::Library(library.code().to_vec()))
    }
}

fn load(
    config: &LiveConfig,
    library: Library,
    origin: LibraryOrigin,
) -> Result<LoadedLibrary, CommandError> {
    with_interpreter(config, |interpreter| {
        let mut host = LoadingHost::new(origin);
        let functions =
            interpreter.load_library(&library, &mut host).map_err(CommandError::from_reason)?;
        Ok(LoadedLibrary { functions, library, is_slow: host.has_used(LOADING_TIME_ON_WORKER) })
    })?
}

/// Loads a library into this interpreter, unless it is already loaded. The server must have
/// accepted the library earlier. Loading is not subject to the time limit of the Lua function that
/// is being called.
pub(super) fn ensure_loaded(
    interpreter: &mut Interpreter,
    library: &Library,
) -> Result<(), String> {
    if interpreter.has_library(library) {
        return Ok(());
    }
    interpreter.load_library(library, &mut LoadingHost::new(LibraryOrigin::Stored)).map(drop)
}

/// The script host used while a library is loading, which rejects all commands.
struct LoadingHost {
    limit: Duration,
    since: Duration,
    cpu_time_before: Duration,
    /// A fresh random generator, so that every thread that loads the library sees the same numbers.
    random: ScriptRng,
}

impl LoadingHost {
    fn new(origin: LibraryOrigin) -> LoadingHost {
        LoadingHost {
            limit: origin.loading_time(),
            since: clock::monotonic_now(),
            cpu_time_before: thread_cpu_time(),
            random: ScriptRng::default(),
        }
    }

    fn has_used(&self, cpu_time: Duration) -> bool {
        // Check the monotonic clock first, because it is cheaper to read than the CPU time.
        clock::monotonic_now().saturating_sub(self.since) >= cpu_time
            && thread_cpu_time().saturating_sub(self.cpu_time_before) >= cpu_time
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
        tracing::info!(text = message, "function library");
    }

    fn check(&mut self) -> ScriptControl {
        if self.has_used(self.limit) { ScriptControl::Stop } else { ScriptControl::Continue }
    }

    fn check_time(&mut self) -> ScriptControl {
        self.check()
    }

    fn longest_block(&self) -> usize {
        LONGEST_BLOCK
    }

    fn random(&self) -> &ScriptRng {
        &self.random
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_of_the_thread_does_not_count_as_loading_time() {
        let mut host = LoadingHost::new(LibraryOrigin::Client);
        host.since = host.since.saturating_sub(host.limit);
        assert_eq!(host.check(), ScriptControl::Continue);
    }
}
