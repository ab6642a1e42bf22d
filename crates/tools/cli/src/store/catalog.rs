//! Reads and updates the catalog of function libraries and search indexes in a local store, in the
//! form that a server expects.

use std::collections::BTreeSet;
use std::mem::discriminant;

use aryavarth::KvStore;
use aryavarth_query::{Dictionary, IndexDefinition};
use aryavarth_topology::reserved::FUNCTIONS;
use aryavarth_types::catalog::{self, CatalogEntry, ConflictPolicy, MAX_BYTES};

use crate::exit::Exit;
use crate::failure::{Failure, Result};

/// The outcome of adding a function library or index definition to a catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddEntryOutcome {
    Yes,
    /// Nothing was added, because a different entry already uses the same name or alias.
    NameIsTaken,
}

/// Decodes a stored catalog. Returns an empty list if the store has none.
pub fn catalog_entries(stored: Option<Vec<u8>>) -> Result<Vec<CatalogEntry>> {
    stored.map_or(Ok(Vec::new()), |stored| catalog::decode(&stored)).map_err(|error| {
        Failure::new(Exit::Corrupt, format!("the stored functions and indexes: {error}"))
    })
}

/// Fails with [`Exit::Input`] if the entry is an index or dictionary that a server would reject.
pub fn validate_index_definition(entry: &CatalogEntry) -> Result<()> {
    let (kind, checked) = match entry {
        CatalogEntry::Library(_) => return Ok(()),
        CatalogEntry::Index(it) => ("search index", IndexDefinition::from_entry(it).map(drop)),
        CatalogEntry::Dictionary(it) => ("dictionary", Dictionary::new(it.clone()).map(drop)),
    };
    checked.map_err(|error| {
        let name = entry.name().escape_ascii();
        let why = error.to_string();
        let text = format!("the {kind} \"{name}\" is invalid: {}", why.escape_debug());
        Failure::new(Exit::Input, text)
    })
}

/// Adds a catalog entry following the rules of `FT._RESTORE`. If an identical index already exists,
/// their aliases and synonyms are merged, as are the terms of dictionaries with the same name.
pub(super) fn add(
    store: &KvStore,
    entry: &CatalogEntry,
    if_exists: ConflictPolicy,
) -> Result<AddEntryOutcome> {
    validate_index_definition(entry)?;
    let mut entries = catalog_entries(store.get(FUNCTIONS)?)?;
    let has_name =
        |it: &CatalogEntry| discriminant(it) == discriminant(entry) && it.name() == entry.name();
    let known = entries.iter().position(has_name).map(|place| entries.remove(place));
    let mut entry = entry.clone();
    match (known.filter(|_| if_exists == ConflictPolicy::Refuse), &mut entry) {
        (Some(CatalogEntry::Index(known)), CatalogEntry::Index(new))
            if known.words == new.words =>
        {
            new.aliases.extend(known.aliases);
            let mut seen = BTreeSet::new();
            new.synonyms.splice(..0, known.synonyms);
            new.synonyms.retain(|pair| seen.insert(pair.clone()));
        }
        (Some(CatalogEntry::Dictionary(known)), CatalogEntry::Dictionary(new)) => {
            new.terms.extend(known.terms);
        }
        (Some(known), new) if known != *new => return Ok(AddEntryOutcome::NameIsTaken),
        _ => {}
    }
    // Validate again, because merging may have exceeded a limit.
    validate_index_definition(&entry)?;
    if entries.iter().any(|other| share_a_name(other, &entry)) {
        return Ok(AddEntryOutcome::NameIsTaken);
    }
    entries.push(entry);
    if entries.iter().map(CatalogEntry::max_encoded_length).sum::<usize>() > MAX_BYTES {
        return Err(Failure::new(Exit::Input, "the functions and indexes exceed 256 MiB"));
    }
    store.set(FUNCTIONS, catalog::encode(&entries))?;
    Ok(AddEntryOutcome::Yes)
}

fn share_a_name(one: &CatalogEntry, other: &CatalogEntry) -> bool {
    let (CatalogEntry::Index(one), CatalogEntry::Index(other)) = (one, other) else { return false };
    one.name_and_aliases().any(|name| other.name == *name || other.aliases.contains(name))
}
