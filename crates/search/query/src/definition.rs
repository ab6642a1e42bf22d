//! A search index definition: a catalog entry together with its parsed and validated schema.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use aryavarth_base::containment::contain_panic;
use aryavarth_base::heap::measure_heap_growth;
use aryavarth_resp::{Args, OwnedRequest};
use aryavarth_types::catalog::{IndexEntry, SynonymPair};
use aryavarth_vectors::VectorIndex;
use sha2::{Digest, Sha256};

use crate::schema::{FieldKind, field_separator_arguments};
use crate::{Schema, SearchError, Synonyms};

/// Maximum length of an index name or alias, in bytes.
const LONGEST_NAME: usize = 1024;
/// Maximum length of an index definition in bytes, which bounds the time that a worker spends
/// parsing it.
const MAX_BYTES: usize = 64 << 10;

#[derive(Clone)]
pub struct IndexDefinition {
    pub name: Vec<u8>,
    pub aliases: BTreeSet<Vec<u8>>,
    /// The arguments of `FT.CREATE` after the name.
    pub words: OwnedRequest,
    pub schema: Arc<Schema>,
    /// A hash of the index name and the `FT.CREATE` arguments, which identifies this definition.
    pub id: u128,
    /// The heap memory of `schema` in bytes, as measured while it was parsed.
    pub schema_bytes: usize,
}

impl fmt::Debug for IndexDefinition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Definition({})", self.name.escape_ascii())
    }
}

impl IndexDefinition {
    /// Creates a definition from an index name and the remaining arguments of `FT.CREATE`.
    ///
    /// # Errors
    /// Fails if the arguments are not a valid schema, or the name is too long.
    pub fn new(name: &[u8], words: OwnedRequest) -> Result<IndexDefinition, SearchError> {
        IndexDefinition::build(name, words, Synonyms::default())
    }

    /// Returns a definition with the same name and aliases, but other arguments and synonyms.
    ///
    /// # Errors
    /// Fails if the arguments are not a valid schema.
    pub fn revised(
        &self,
        words: OwnedRequest,
        synonyms: Synonyms,
    ) -> Result<IndexDefinition, SearchError> {
        let revised = IndexDefinition::build(&self.name, words, synonyms)?;
        Ok(IndexDefinition { aliases: self.aliases.clone(), ..revised })
    }

    fn build(
        name: &[u8],
        words: OwnedRequest,
        synonyms: Synonyms,
    ) -> Result<IndexDefinition, SearchError> {
        IndexDefinition::check_name_length(name)?;
        IndexDefinition::check_definition_size(words.args())?;
        let parse = || {
            let (schema, growth) = measure_heap_growth(|| Schema::parse(words.args()));
            let schema = Arc::new(Schema { synonyms, ..schema? });
            // Create and discard each vector index to check that creating it does not panic. A
            // panic is caught here, but would not be caught later, when every node creates the same
            // index.
            for field in &schema.fields {
                if let FieldKind::Vector(vector) = field.kind {
                    VectorIndex::new(vector.shape);
                }
            }
            Ok((schema, usize::try_from(growth).unwrap_or(0)))
        };
        let (schema, schema_bytes) =
            contain_panic("schema", parse).map_err(|_| SearchError::Panicked)??;
        let id = hash([name].into_iter().chain(words.args().iter()));
        Ok(IndexDefinition {
            name: name.to_vec(),
            aliases: BTreeSet::new(),
            words,
            schema,
            id,
            schema_bytes,
        })
    }

    /// Returns the memory that the definition takes, in bytes.
    pub fn memory_usage(&self) -> usize {
        let words = self.words.args();
        let names: usize = self.aliases.iter().chain([&self.name]).map(Vec::len).sum();
        let schema = self.schema_bytes + self.schema.synonyms.memory_usage();
        schema + names + words.total_bytes() + words.len() * size_of::<Range<usize>>()
    }

    /// Validates the length of an index name or alias.
    ///
    /// # Errors
    /// Fails if the name is too long.
    pub fn check_name_length(name: &[u8]) -> Result<(), SearchError> {
        let error =
            SearchError::Limit { what: "bytes in the name of an index", most: LONGEST_NAME };
        if name.len() > LONGEST_NAME { Err(error) } else { Ok(()) }
    }

    /// Validates the total size of the arguments of an index definition.
    ///
    /// # Errors
    /// Fails if the arguments exceed the size limit.
    pub fn check_definition_size(words: Args<'_>) -> Result<(), SearchError> {
        let error =
            SearchError::Limit { what: "bytes in the definition of an index", most: MAX_BYTES };
        if words.total_bytes() + words.len() > MAX_BYTES { Err(error) } else { Ok(()) }
    }

    /// Returns a hash of the index name and key prefixes, which determine who may read the index.
    /// `FT.ALTER` does not change it.
    pub fn access_scope_hash(&self) -> u128 {
        let prefixes = self.schema.prefixes.iter().map(Vec::as_slice);
        hash([&*self.name].into_iter().chain(prefixes))
    }

    /// Returns whether this definition only adds fields to the one with the arguments `old_words`
    /// and the schema `old`, so that both select the same keys and agree on their common fields.
    pub fn extends(&self, old_words: Args<'_>, old: &Schema) -> bool {
        let words = self.words.args();
        let starts_field = |word: &[u8]| field_separator_arguments(word).is_empty();
        // The name of an added field can change the value that `FILTER` refers to.
        let mut filtered = old.filter.iter().flat_map(|(_, filter)| filter.referenced_properties());
        words.get(old_words.len()).is_some_and(starts_field)
            && words.iter().take(old_words.len()).eq(old_words.iter())
            && filtered.all(|name| self.schema.find_field(name) == old.find_field(name))
    }

    /// Returns whether this is the definition that has the given `id` and `word_count` arguments,
    /// or the result of appending arguments to it, as `FT.ALTER` does.
    pub fn descends_from(&self, id: u128, word_count: usize) -> bool {
        let words = self.words.args();
        self.id == id || hash([&*self.name].into_iter().chain(words.iter().take(word_count))) == id
    }

    pub fn to_entry(&self) -> IndexEntry {
        self.to_entry_with(self.schema.synonyms.to_pairs())
    }

    /// Returns the catalog entry for this definition, with `synonyms` instead of its own.
    pub fn to_entry_with(&self, synonyms: Vec<SynonymPair>) -> IndexEntry {
        let words = self.words.args().iter().map(Vec::from).collect();
        IndexEntry { name: self.name.clone(), aliases: self.aliases.clone(), words, synonyms }
    }

    /// Creates a definition from a stored catalog entry.
    ///
    /// # Errors
    /// Fails for the same reasons as [`new`](IndexDefinition::new), or if an alias or the list of
    /// synonyms is too long.
    pub fn from_entry(entry: &IndexEntry) -> Result<IndexDefinition, SearchError> {
        entry.aliases.iter().try_for_each(|alias| IndexDefinition::check_name_length(alias))?;
        let words = OwnedRequest::from_arguments(entry.words.iter().map(Vec::as_slice));
        let mut synonyms = Synonyms::default();
        entry.synonyms.iter().try_for_each(|[term, group]| synonyms.insert(term, group))?;
        Ok(IndexDefinition {
            aliases: entry.aliases.clone(),
            ..IndexDefinition::build(&entry.name, words, synonyms)?
        })
    }
}

/// Hashes `words` cryptographically, because a forged ID would give access to another user's index.
fn hash<'w>(words: impl Iterator<Item = &'w [u8]>) -> u128 {
    let mut hasher = Sha256::new();
    for word in words {
        hasher.update(word.len().to_le_bytes());
        hasher.update(word);
    }
    hasher.finalize().iter().take(16).fold(0, |id, byte| id << 8 | u128::from(*byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_collide_in_xxh3_have_different_ids() {
        // The constants cancel XXH3's secret, so only the sum of the two variable bytes matters.
        let [one, other] = [1, 2].map(|number: u8| {
            let mut name = [b'x'; 292];
            name[56..61].copy_from_slice(&[0x7c, 0x01, 0x81, 0x2c, number]);
            name[120..125].copy_from_slice(&[0xde, 0xd4, 0x6d, 0xe9, 3 - number]);
            hash([name.as_slice()].into_iter())
        });
        assert_ne!(one, other);
    }
}
