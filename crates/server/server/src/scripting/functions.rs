//! Loads and stores the Lua function libraries managed by `FUNCTION`.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_lua::{FunctionInfo, Interpreter, Library};
use aryavarth_topology::reserved::INDEX_LIBRARY;
use aryavarth_types::catalog::{CatalogEntry, ConflictPolicy};

use super::budget::{CODE_COPIES, CatalogBudget};
use super::counted::MemoryTrackedInterpreter;
use super::loading_host::{CancellationCheck, LoadingHost, NEVER_CANCELLED};

/// Workers load a library themselves only if doing so takes at most this much CPU time.
const LOADING_TIME_ON_WORKER: Duration = Duration::from_millis(2);
/// CPU time limit for compiling and running a client's library.
const LOADING_TIME_OF_NEW: Duration = Duration::from_millis(500);
/// CPU time limit for a library that has already been accepted. It is higher because the library
/// must load on every thread and at every startup, even on a slower machine.
const LOADING_TIME_OF_STORED: Duration = Duration::from_secs(5);
/// Bytes charged for each library in addition to its measured memory. They cover its bookkeeping,
/// and bound the number of libraries that a starting server has to load.
const LIBRARY_OVERHEAD: usize = 4 << 10;
/// Bytes charged for a function's entries in lookup tables, excluding its name.
const FUNCTION_OVERHEAD: usize = 256;

/// A successfully loaded library and the functions that it registers.
#[derive(Debug)]
pub(crate) struct LoadedLibrary {
    pub library: Library,
    pub functions: Vec<FunctionInfo>,
    /// Whether the library takes too long to load on a worker.
    pub is_slow: bool,
    /// The bytes that the library counts against the [`CatalogBudget`].
    memory: usize,
}

/// A function's name in lowercase, the name of its library, and its index in that library.
type LowercaseKey = (Arc<[u8]>, Arc<str>, usize);

impl LoadedLibrary {
    fn lowercase_keys(&self) -> impl Iterator<Item = LowercaseKey> {
        let library = Arc::<str>::from(self.library.name());
        self.functions.iter().enumerate().map(move |(number, info)| {
            let name = Arc::<[u8]>::from(info.name.as_bytes().to_ascii_lowercase());
            (name, Arc::clone(&library), number)
        })
    }
}

/// All libraries, by name.
#[derive(Clone, Debug, Default)]
pub(crate) struct Libraries {
    loaded: BTreeMap<String, Arc<LoadedLibrary>>,
    /// Stored libraries that failed to load, possibly only because of the time limit.
    unloaded: BTreeMap<String, Library>,
    /// Stored libraries that were not loaded because they do not fit into the memory budget.
    over_budget: BTreeMap<String, Library>,
    /// The library and index of each function, by the function's exact name.
    functions: BTreeMap<Arc<[u8]>, (Arc<LoadedLibrary>, usize)>,
    /// All functions, for case-insensitive lookups.
    lowercase: BTreeSet<LowercaseKey>,
    /// An upper bound on the length of the function names, in bytes.
    longest_name: usize,
    /// The total memory of the loaded libraries, in bytes.
    memory: usize,
}

impl Libraries {
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Arc<LoadedLibrary>> {
        self.loaded.values()
    }

    /// Returns the library that defines `function`, and the function's index in it. The lookup is
    /// case-insensitive, but an exact match takes precedence.
    pub fn find(&self, function: &[u8]) -> Option<(&Arc<LoadedLibrary>, usize)> {
        if let Some((library, number)) = self.functions.get(function) {
            return Some((library, *number));
        }
        if function.len() > self.longest_name {
            return None;
        }
        let start: LowercaseKey = (function.to_ascii_lowercase().into(), Arc::from(""), 0);
        let first = self.lowercase.range(start..).next();
        let (_, library, number) = first.filter(|key| key.0.eq_ignore_ascii_case(function))?;
        Some((self.loaded.get(&**library)?, *number))
    }

    /// Returns whether a library is stored, even if it could not be loaded.
    pub fn has_library(&self, name: &str) -> bool {
        self.loaded.contains_key(name)
            || self.unloaded.contains_key(name)
            || self.over_budget.contains_key(name)
    }

    /// Returns the error for an unknown function, which may belong to a library that is not loaded.
    pub fn unknown_function_error(&self) -> CommandError {
        match (self.over_budget_advice(), self.unloaded.keys().next()) {
            (Some(advice), _) => CommandError::from_reason(format!("Function not found; {advice}")),
            (None, None) => CommandError::text("ERR Function not found"),
            (None, Some(name)) => CommandError::from_reason(format!(
                "Function not found; the stored library '{name:.128}' failed to load: see the log, \
                 and use FUNCTION LOAD REPLACE or FUNCTION DELETE"
            )),
        }
    }

    /// Returns the memory of the loaded libraries, in bytes.
    pub fn memory_usage(&self) -> usize {
        self.memory
    }

    /// Returns the number of stored libraries that do not fit into the memory budget.
    pub fn over_budget_count(&self) -> usize {
        self.over_budget.len()
    }

    /// Fails with advice for the operator if a stored library does not fit into the memory budget.
    fn check_all_fit(&self) -> CommandResult {
        self.over_budget_advice().map_or(Ok(()), |advice| Err(CommandError::from_reason(advice)))
    }

    /// Describes the stored libraries that do not fit into the memory budget, if there are any.
    fn over_budget_advice(&self) -> Option<String> {
        let name = self.over_budget.keys().next()?;
        let count = self.over_budget_count();
        Some(format!(
            "stored libraries exceed the memory budget and are not loaded ({count} in total, \
             including '{name:.128}'; the log names all): restart with a higher \
             script-memory-limit and enough memory, or remove them with FUNCTION DELETE"
        ))
    }

    /// Loads a library and adds it to the set. `index_bytes` is the part of `budget` that index
    /// definitions use.
    ///
    /// # Errors
    /// Fails if the library cannot be loaded, or if its name or one of its function names is
    /// already taken. Returns a [limit](CommandError::Limit) error if it exceeds the budget.
    pub fn add(
        &mut self,
        code: &[u8],
        if_exists: ConflictPolicy,
        budget: CatalogBudget,
        index_bytes: usize,
        check_cancelled: CancellationCheck<'_>,
    ) -> CommandResult {
        let library = Library::new(code).map_err(CommandError::from_reason)?;
        let name = library.name().to_owned();
        // This prefix is reserved for index definitions. Otherwise an RDB file could contain two
        // libraries with the same name, which Redis would not load.
        if name.starts_with(INDEX_LIBRARY) {
            return Err(CommandError::text("ERR the definition of an index is malformed"));
        }
        let is_over_budget = self.over_budget.contains_key(&name);
        if self.has_library(&name) && if_exists == ConflictPolicy::Refuse {
            return Err(CommandError::from_reason(format!("Library '{name}' already exists")));
        }
        // At the next start, a library that is over budget now could displace the new one.
        if budget.is_for_client() && !is_over_budget {
            self.check_all_fit()?;
        }
        let before = index_bytes + self.memory;
        self.remove(&name);
        let others = index_bytes + self.memory;
        budget.check_change(before, others + source_memory(&library))?;
        let loaded = load(library, budget, check_cancelled)?;
        budget.check_change(before, others + loaded.memory)?;
        let is_taken = |info: &&FunctionInfo| self.functions.contains_key(info.name.as_bytes());
        if let Some(info) = loaded.functions.iter().find(is_taken) {
            return Err(CommandError::from_reason(format!(
                "Function {} already exists",
                info.name
            )));
        }
        self.insert_loaded(&Arc::new(loaded));
        Ok(())
    }

    /// Returns the loaded libraries, keyed by their source code.
    pub fn index_by_source_code(&self) -> HashMap<&[u8], &Arc<LoadedLibrary>> {
        self.iter().map(|loaded| (loaded.library.code(), loaded)).collect()
    }

    /// Adds a library that is already loaded, replacing any library of the same name.
    pub fn insert_loaded(&mut self, loaded: &Arc<LoadedLibrary>) {
        self.remove(loaded.library.name());
        for (number, info) in loaded.functions.iter().enumerate() {
            self.functions.insert(info.name.as_bytes().into(), (Arc::clone(loaded), number));
            self.longest_name = self.longest_name.max(info.name.len());
        }
        self.lowercase.extend(loaded.lowercase_keys());
        self.memory += loaded.memory;
        self.loaded.insert(loaded.library.name().to_owned(), Arc::clone(loaded));
    }

    /// Removes a library. Returns whether there was one.
    pub fn remove(&mut self, name: &str) -> bool {
        let Some(loaded) = self.loaded.remove(name) else {
            return self.unloaded.remove(name).is_some() || self.over_budget.remove(name).is_some();
        };
        for info in &loaded.functions {
            self.functions.remove(info.name.as_bytes());
        }
        for key in loaded.lowercase_keys() {
            self.lowercase.remove(&key);
        }
        self.memory -= loaded.memory;
        true
    }

    /// Retains the code of a stored library for which [`add`](Libraries::add) returned `error`. Its
    /// functions are unavailable.
    pub fn insert_unloadable_library(&mut self, code: &[u8], error: &CommandError) {
        let libraries = match error {
            CommandError::Limit(_) => &mut self.over_budget,
            _ => &mut self.unloaded,
        };
        if let Ok(library) = Library::new(code) {
            libraries.insert(library.name().to_owned(), library);
        }
    }

    /// Returns the source code of all libraries, starting with those that are loaded.
    pub fn source_code(&self) -> impl Iterator<Item = &[u8]> {
        let loaded = self.iter().map(|loaded| &loaded.library);
        loaded.chain(self.over_budget.values()).chain(self.unloaded.values()).map(Library::code)
    }

    pub fn entries(&self) -> impl Iterator<Item = CatalogEntry> {
        self.source_code().map(|code| CatalogEntry::Library(code.to_vec()))
    }
}

/// Returns the part of a library's memory that is known before it is loaded, in bytes.
fn source_memory(library: &Library) -> usize {
    LIBRARY_OVERHEAD + CODE_COPIES * (library.code().len() + library.name().len())
}

/// Loads a library into an empty interpreter to find its functions and to measure its memory.
fn load(
    library: Library,
    budget: CatalogBudget,
    check_cancelled: CancellationCheck<'_>,
) -> Result<LoadedLibrary, CommandError> {
    let time = if budget.is_for_client() { LOADING_TIME_OF_NEW } else { LOADING_TIME_OF_STORED };
    // Twice the budget leaves room for garbage. It is at most half of `script-memory-limit`, which
    // every interpreter has available when it loads the library later.
    MemoryTrackedInterpreter::with_limit(2 * budget.bytes())?.run(|interpreter| {
        let empty = interpreter.measure_live_memory();
        let mut host = LoadingHost::new(time, check_cancelled);
        let functions = interpreter.load_library(&library, &mut host);
        let is_slow = host.has_used(LOADING_TIME_ON_WORKER);
        check_cancelled()?;
        if interpreter.was_memory_limit_reached() {
            return Err(budget.exceeded());
        }
        let functions = functions.map_err(CommandError::from_reason)?;
        let size =
            |info: &FunctionInfo| info.memory_usage() + 2 * info.name.len() + FUNCTION_OVERHEAD;
        let memory = source_memory(&library)
            + functions.iter().map(size).sum::<usize>()
            + interpreter.measure_live_memory().saturating_sub(empty);
        Ok(LoadedLibrary { library, functions, is_slow, memory })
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
    let mut host = LoadingHost::new(LOADING_TIME_OF_STORED, NEVER_CANCELLED);
    interpreter.load_library(library, &mut host).map(drop)
}
