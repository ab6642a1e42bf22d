//! The catalog, which holds function libraries, search index definitions and spelling dictionaries.
//!
//! A published [`Catalog`] is never modified in place. A change edits a copy, which the `store`
//! module then commits atomically. The serialized format is defined in `aryavarth_types::catalog`.
//! All entries share one [`CatalogBudget`].

mod store;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use aryavarth_indexer::{IndexDefinition, command_error};
use aryavarth_keyspace::Data;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_lua::Library;
use aryavarth_query::Dictionary;
use aryavarth_resp::Args;
use aryavarth_types::catalog::{
    CatalogEntry, ConflictPolicy, DictionaryEntry, MAX_BYTES, MAX_WORD_LIST_BYTES,
    MAX_WORD_LIST_STRINGS, decode, encode,
};

pub(crate) use self::store::{CatalogLock, CatalogStore, check_size_for_cluster};
use crate::scripting::budget::CatalogBudget;
use crate::scripting::functions::Libraries;
use crate::scripting::loading_host::{CancellationCheck, NEVER_CANCELLED};

/// Maximum number of indexes and aliases. The limit exists because every write is matched against
/// the prefixes of all indexes.
const MAX_INDEXES: usize = 512;
/// An upper bound, in bytes, on the size of a valid index definition with its aliases and synonyms.
const LONGEST_INDEX: usize = (1 << 20) + MAX_WORD_LIST_BYTES;
/// An upper bound on the number of `FT._RESTORE` arguments that precede those of `FT.CREATE`.
const MAX_LEADING_ARGUMENTS: usize = MAX_INDEXES + MAX_WORD_LIST_STRINGS + 4;
/// Maximum number of dictionaries, which bounds the time to copy and measure a catalog.
const MAX_DICTIONARIES: usize = 512;
const TOO_MANY_DICTIONARIES: CommandError =
    CommandError::limit("ERR the limit of 512 dictionaries is exceeded");
const TOO_MANY_INDEXES: CommandError =
    CommandError::limit("ERR the limit of 512 indexes and aliases is exceeded");
/// Maximum total size of all index definitions, in bytes. Every node keeps them in parsed form,
/// which can take up to 60 times as much memory.
const MAX_DEFINITION_BYTES: usize = 2 << 20;
const LONG_DEFINITIONS: CommandError =
    CommandError::limit("ERR the limit of 2 MiB for the definitions of all indexes is exceeded");
pub(crate) const INDEX_EXISTS: CommandError = CommandError::text("Index already exists");
const TOO_LARGE: CommandError = CommandError::text(
    "ERR the limit of 256 MiB of functions and definitions of indexes is exceeded",
);

#[derive(Clone, Debug, Default)]
pub(crate) struct Catalog {
    pub libraries: Libraries,
    pub indexes: BTreeMap<Vec<u8>, Arc<IndexDefinition>>,
    pub dictionaries: BTreeMap<Vec<u8>, Arc<Dictionary>>,
}

impl Catalog {
    /// Decodes a stored catalog. Libraries that fail to load are retained, but provide no
    /// functions.
    ///
    /// # Errors
    /// Fails if the stored bytes are corrupt.
    pub fn deserialize(data: &Data, stored: &[u8]) -> Result<Catalog, CommandError> {
        let entries = decode(stored).map_err(CommandError::from_reason)?;
        Ok(Catalog::default().successor(data, entries))
    }

    /// Replaces all entries with those of a backup or a primary. Libraries that fail to load are
    /// retained, because the source may hold them in the same state.
    ///
    /// # Errors
    /// Fails if an index definition, a dictionary or the first line of a library is invalid.
    pub fn replace_entries(&mut self, data: &Data, entries: Vec<CatalogEntry>) -> CommandResult {
        let mut checked = Catalog::default();
        for entry in &entries {
            match entry {
                CatalogEntry::Library(code) => {
                    Library::new(code).map_err(CommandError::from_reason)?;
                }
                CatalogEntry::Dictionary(it) => checked.add_dictionary(it.clone())?,
                CatalogEntry::Index(index) => {
                    checked
                        .add_index(IndexDefinition::from_entry(index).map_err(command_error)?)?;
                }
            }
        }
        drop(checked);
        *self = self.successor(data, entries);
        Ok(())
    }

    /// Returns whether `entries` contains any library that this catalog has not loaded.
    fn lacks_libraries(&self, entries: &[CatalogEntry]) -> bool {
        let known = self.libraries.index_by_source_code();
        entries
            .iter()
            .any(|it| matches!(it, CatalogEntry::Library(code) if !known.contains_key(&**code)))
    }

    /// Builds a new catalog from stored entries, reusing the libraries that this catalog has
    /// already loaded. Index definitions are kept even above the budget, because an index without a
    /// definition would be deleted. New libraries get the memory that remains.
    fn successor(&self, data: &Data, entries: Vec<CatalogEntry>) -> Catalog {
        let log_failure = |entry: &CatalogEntry, error: &CommandError| {
            let name = entry.name().escape_ascii();
            tracing::error!(%error, %name, "failed to load a function library or search index");
        };
        let mut catalog = Catalog::default();
        let known = self.libraries.index_by_source_code();
        let mut new_libraries = Vec::new();
        for entry in &entries {
            match entry {
                CatalogEntry::Library(code) => match known.get(&**code) {
                    Some(loaded) => catalog.libraries.insert_loaded(loaded),
                    None => new_libraries.push((entry, code)),
                },
                CatalogEntry::Dictionary(dictionary) => {
                    if let Err(error) = catalog.add_dictionary(dictionary.clone()) {
                        log_failure(entry, &error);
                    }
                }
                CatalogEntry::Index(index) => {
                    let definition = IndexDefinition::from_entry(index).map_err(command_error);
                    if let Err(error) = definition.and_then(|it| catalog.add_index(it)) {
                        log_failure(entry, &error);
                    }
                }
            }
        }
        let budget = CatalogBudget::for_stored(data);
        let index_bytes = catalog.index_memory();
        for (entry, code) in new_libraries {
            if let Err(error) = catalog.libraries.add(
                code,
                ConflictPolicy::Replace,
                budget,
                index_bytes,
                NEVER_CANCELLED,
            ) {
                log_failure(entry, &error);
                catalog.libraries.insert_unloadable_library(code, &error);
            }
        }
        catalog
    }

    /// Returns the bytes that count against the [`CatalogBudget`].
    pub fn memory_usage(&self) -> usize {
        self.libraries.memory_usage() + self.index_memory()
    }

    fn index_memory(&self) -> usize {
        let dictionaries = self.dictionaries.values().map(|it| it.memory_usage());
        self.indexes.values().map(|it| it.memory_usage()).chain(dictionaries).sum()
    }

    /// Serializes the catalog for storage.
    ///
    /// # Errors
    /// Fails if the catalog exceeds the size limit.
    pub fn serialize(&self) -> Result<Vec<u8>, CommandError> {
        let entries = self.entries();
        check_size(entries.iter().map(CatalogEntry::max_encoded_length).sum())?;
        Ok(encode(&entries))
    }

    /// Returns all entries, including the libraries that failed to load.
    pub fn entries(&self) -> Vec<CatalogEntry> {
        let indexes = self.indexes.values().map(|it| CatalogEntry::Index(it.to_entry()));
        let dictionaries =
            self.dictionaries.values().map(|it| CatalogEntry::Dictionary(it.entry().clone()));
        self.libraries.entries().chain(indexes).chain(dictionaries).collect()
    }

    /// Adds an entry. Unless it replaces the existing one, a dictionary or an index with the same
    /// schema keeps its terms, aliases and synonyms.
    ///
    /// # Errors
    /// Fails if the entry is invalid, exceeds the budget, or has a name that is already in use.
    pub fn add(
        &mut self,
        entry: &CatalogEntry,
        if_exists: ConflictPolicy,
        budget: CatalogBudget,
        check_cancelled: CancellationCheck<'_>,
    ) -> CommandResult {
        check_cancelled()?;
        match entry {
            CatalogEntry::Library(code) => {
                let index_bytes = self.index_memory();
                self.libraries.add(code, if_exists, budget, index_bytes, check_cancelled)
            }
            CatalogEntry::Index(index) => {
                let mut definition = IndexDefinition::from_entry(index).map_err(command_error)?;
                match (self.indexes.get(&definition.name), if_exists) {
                    (None, _) | (_, ConflictPolicy::Replace) => {}
                    (Some(known), _) if known.id != definition.id => return Err(INDEX_EXISTS),
                    (Some(known), _) => {
                        let mut merged = known.to_entry();
                        merged.aliases.extend(index.aliases.iter().cloned());
                        merged.synonyms.extend_from_slice(&index.synonyms);
                        definition = IndexDefinition::from_entry(&merged).map_err(command_error)?;
                    }
                }
                let before = self.memory_usage();
                let replaced = self.indexes.get(&definition.name).map_or(0, |it| it.memory_usage());
                budget.check_change(before, before - replaced + definition.memory_usage())?;
                self.add_index(definition)
            }
            CatalogEntry::Dictionary(dictionary) => {
                let mut merged = dictionary.clone();
                if if_exists == ConflictPolicy::Refuse
                    && let Some(known) = self.dictionaries.get(&merged.name)
                {
                    merged.terms.extend(known.entry().terms.iter().cloned());
                }
                let replaced =
                    self.dictionaries.get(&merged.name).map_or(0, |it| it.memory_usage());
                let dictionary = Dictionary::new(merged).map_err(command_error)?;
                let before = self.memory_usage();
                budget.check_change(before, before - replaced + dictionary.memory_usage())?;
                self.insert_dictionary(dictionary)
            }
        }
    }

    /// Adds a dictionary, replacing any existing dictionary of the same name.
    pub fn add_dictionary(&mut self, entry: DictionaryEntry) -> CommandResult {
        self.insert_dictionary(Dictionary::new(entry).map_err(command_error)?)
    }

    fn insert_dictionary(&mut self, dictionary: Dictionary) -> CommandResult {
        let name = &dictionary.entry().name;
        if self.dictionaries.len() >= MAX_DICTIONARIES && !self.dictionaries.contains_key(name) {
            return Err(TOO_MANY_DICTIONARIES);
        }
        self.dictionaries.insert(name.clone(), Arc::new(dictionary));
        Ok(())
    }

    /// Looks up an index by name or alias.
    pub fn find_index(&self, name: &[u8]) -> Option<&Arc<IndexDefinition>> {
        self.indexes
            .get(name)
            .or_else(|| self.indexes.values().find(|it| it.aliases.contains(name)))
    }

    /// Adds an index, replacing any existing index of the same name.
    pub fn add_index(&mut self, definition: IndexDefinition) -> CommandResult {
        self.indexes.insert(definition.name.clone(), Arc::new(definition));
        self.check_index_limits()
    }

    pub fn check_index_limits(&self) -> CommandResult {
        let names: usize = self.indexes.values().map(|it| 1 + it.aliases.len()).sum();
        if names > MAX_INDEXES {
            return Err(TOO_MANY_INDEXES);
        }
        let words = self.indexes.values().map(|it| it.words.args());
        let bytes: usize = words.map(|words| words.total_bytes() + words.len()).sum();
        if bytes > MAX_DEFINITION_BYTES { Err(LONG_DEFINITIONS) } else { Ok(()) }
    }

    /// Returns the names and aliases that refer to more than one index.
    pub fn ambiguous_names(&self) -> BTreeSet<&[u8]> {
        let mut seen = BTreeSet::new();
        let names = self.indexes.values().flat_map(|it| it.aliases.iter().chain([&it.name]));
        names.map(Vec::as_slice).filter(|name| !seen.insert(*name)).collect()
    }
}

/// Parses an index or dictionary from the arguments after `APPEND` or `REPLACE` in `FT._RESTORE`.
pub(crate) fn parse_index_entry(args: Args<'_>) -> Result<CatalogEntry, CommandError> {
    // Check the size limits before copying the arguments.
    if args.len() > MAX_LEADING_ARGUMENTS {
        IndexDefinition::check_definition_size(args.starting_at(MAX_LEADING_ARGUMENTS))
            .map_err(command_error)?;
    }
    if args.total_bytes() > LONGEST_INDEX {
        return Err(CommandError::text("ERR the definition of the index is too long"));
    }
    CatalogEntry::from_arguments(args.iter()).ok_or(CommandError::Syntax)
}

/// Checks the catalog's total size. Changes and restores share this limit, so that every backup can
/// be restored.
pub(crate) fn check_size(encoded_bytes: usize) -> CommandResult {
    if encoded_bytes > MAX_BYTES { Err(TOO_LARGE) } else { Ok(()) }
}
