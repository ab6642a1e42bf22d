//! The entries and storage format of the catalog, which holds the data that belongs to no key:
//! function libraries, search index definitions and spelling dictionaries.
//!
//! ```text
//!  catalog               "CAT1" │ entry │ entry │ …
//!  library               1 │ code
//!  index                 2 │ name │ count │ alias … │ count │ word …
//!  index with synonyms   3 │ name │ count │ alias … │ count │ word … │ count │ term, group …
//!  dictionary            4 │ name │ count │ term …
//! ```
//!
//! Counts are varints, and strings are length-prefixed.

use std::collections::BTreeSet;

use aryavarth::limits::MAX_VALUE_LENGTH;
use aryavarth_resp::{Command, cmd};

use crate::integer::parse_i64;
use crate::packing::{read_bytes, read_length, write_varint};
use crate::rdb::{self, DumpError};

/// Maximum total [size](CatalogEntry::max_encoded_length) of the catalog entries in bytes. A
/// restore has to fit them all into a single base64-encoded value.
pub const MAX_BYTES: usize = MAX_VALUE_LENGTH / 2;
/// Maximum number of strings in a dictionary, or in the [synonyms](SynonymPair) of an index.
pub const MAX_WORD_LIST_STRINGS: usize = 1 << 17;
/// Maximum total length in bytes of the strings in a dictionary, or in the synonyms of an index.
pub const MAX_WORD_LIST_BYTES: usize = 2 << 20;

const MAGIC: &[u8] = b"CAT1";
const LIBRARY: u8 = 1;
const INDEX: u8 = 2;
const INDEX_WITH_SYNONYMS: u8 = 3;
const DICTIONARY: u8 = 4;
const SYNONYMS_KEYWORD: &[u8] = b"SYNONYMS";
const DICTIONARY_KEYWORD: &[u8] = b"DICTIONARY";
/// Upper bound on the encoding overhead per string, in bytes.
const OVERHEAD: usize = 16;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum CatalogEntry {
    /// The source code of a function library.
    Library(Vec<u8>),
    Index(IndexEntry),
    Dictionary(DictionaryEntry),
}

/// The definition of a search index. Its schema is not validated until a server loads it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct IndexEntry {
    pub name: Vec<u8>,
    pub aliases: BTreeSet<Vec<u8>>,
    /// The arguments of `FT.CREATE` that follow the index name.
    pub words: Vec<Vec<u8>>,
    pub synonyms: Vec<SynonymPair>,
}

/// A term, followed by the id of a synonym group that contains it.
pub type SynonymPair = [Vec<u8>; 2];

/// A named list of terms for `FT.SPELLCHECK`, which belongs to no particular index.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct DictionaryEntry {
    pub name: Vec<u8>,
    pub terms: BTreeSet<Vec<u8>>,
}

/// What to do when the catalog already contains an entry with the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConflictPolicy {
    Refuse,
    Replace,
}

impl ConflictPolicy {
    /// Returns the keyword for this policy in `FUNCTION RESTORE` and `FT._RESTORE`.
    pub fn keyword(self) -> &'static str {
        match self {
            ConflictPolicy::Refuse => "APPEND",
            ConflictPolicy::Replace => "REPLACE",
        }
    }
}

impl CatalogEntry {
    /// Returns the entry's name, which is empty if a library does not declare one. Each kind of
    /// entry has its own namespace.
    pub fn name(&self) -> &[u8] {
        match self {
            CatalogEntry::Index(index) => &index.name,
            CatalogEntry::Dictionary(dictionary) => &dictionary.name,
            CatalogEntry::Library(code) => {
                let line = code.split(|byte| *byte == b'\n').next().unwrap_or_default();
                let mut words = line.split(u8::is_ascii_whitespace);
                words.find_map(|word| word.strip_prefix(b"name=")).unwrap_or_default()
            }
        }
    }

    /// Returns whether the entry is an index or a dictionary, which accompany database 0.
    pub fn is_for_search(&self) -> bool {
        matches!(self, CatalogEntry::Index(_) | CatalogEntry::Dictionary(_))
    }

    /// Parses an index or a dictionary in the format of `FT._DUMP`. Returns `None` if it is
    /// malformed.
    pub fn from_arguments<'a>(
        mut arguments: impl Iterator<Item = &'a [u8]>,
    ) -> Option<CatalogEntry> {
        let name = arguments.next()?;
        let kind = arguments.next()?;
        if kind == DICTIONARY_KEYWORD {
            let terms = arguments.map(Vec::from).collect();
            return Some(CatalogEntry::Dictionary(DictionaryEntry { name: name.to_vec(), terms }));
        }
        IndexEntry::from_arguments([name, kind].into_iter().chain(arguments))
            .map(CatalogEntry::Index)
    }

    /// Returns an upper bound on the entry's encoded length in bytes.
    pub fn max_encoded_length(&self) -> usize {
        match self {
            CatalogEntry::Library(code) => code.len() + OVERHEAD,
            CatalogEntry::Index(IndexEntry { name, aliases, words, synonyms }) => {
                let strings = aliases.iter().chain(words).chain(synonyms.as_flattened());
                strings.chain([name]).map(|it| it.len() + OVERHEAD).sum()
            }
            CatalogEntry::Dictionary(DictionaryEntry { name, terms }) => {
                terms.iter().chain([name]).map(|it| it.len() + OVERHEAD).sum()
            }
        }
    }

    /// Returns the command that adds this entry to a server, replacing any entry of the same name.
    pub fn restore_command(&self) -> Command {
        match self {
            CatalogEntry::Library(code) => cmd("FUNCTION").arg("LOAD").arg("REPLACE").arg(code),
            CatalogEntry::Index(index) => index.restore_command(ConflictPolicy::Replace),
            CatalogEntry::Dictionary(it) => it.restore_command(ConflictPolicy::Replace),
        }
    }
}

impl IndexEntry {
    /// Iterates over the index's aliases and its name.
    pub fn name_and_aliases(&self) -> impl Iterator<Item = &Vec<u8>> {
        self.aliases.iter().chain([&self.name])
    }

    pub fn restore_command(&self, if_exists: ConflictPolicy) -> Command {
        restore_command(&self.to_arguments(), if_exists)
    }

    /// Serializes the index as `name [SYNONYMS count term group …] count alias … word …`.
    /// `FT._DUMP` returns this format and `FT._RESTORE` accepts it.
    pub fn to_arguments(&self) -> Vec<Vec<u8>> {
        let mut arguments = vec![self.name.clone()];
        let synonyms = self.synonyms.as_flattened();
        if !synonyms.is_empty() {
            arguments.extend([SYNONYMS_KEYWORD.to_vec(), synonyms.len().to_string().into_bytes()]);
            arguments.extend_from_slice(synonyms);
        }
        arguments.push(self.aliases.len().to_string().into_bytes());
        arguments.extend(self.aliases.iter().chain(&self.words).cloned());
        arguments
    }

    /// Parses the argument list produced by `to_arguments`. Returns `None` if it is malformed.
    pub fn from_arguments<'a>(arguments: impl Iterator<Item = &'a [u8]>) -> Option<IndexEntry> {
        let mut arguments = arguments.peekable();
        let name = arguments.next()?.to_vec();
        let synonyms = match arguments.next_if_eq(&SYNONYMS_KEYWORD) {
            Some(_) => into_pairs(take_counted(&mut arguments)?)?,
            None => Vec::new(),
        };
        let aliases = take_counted(&mut arguments)?.into_iter().collect();
        Some(IndexEntry { name, aliases, words: arguments.map(Vec::from).collect(), synonyms })
    }
}

impl DictionaryEntry {
    pub fn restore_command(&self, if_exists: ConflictPolicy) -> Command {
        restore_command(&self.to_arguments(), if_exists)
    }

    /// Serializes the dictionary as `name DICTIONARY term …`, for `FT._DUMP` and `FT._RESTORE`.
    pub fn to_arguments(&self) -> Vec<Vec<u8>> {
        let start = [self.name.clone(), DICTIONARY_KEYWORD.to_vec()];
        start.into_iter().chain(self.terms.iter().cloned()).collect()
    }
}

fn restore_command(arguments: &[Vec<u8>], if_exists: ConflictPolicy) -> Command {
    arguments.iter().fold(cmd("FT._RESTORE").arg(if_exists.keyword()), Command::arg)
}

/// Consumes a count, and that many arguments.
fn take_counted<'a>(arguments: &mut impl Iterator<Item = &'a [u8]>) -> Option<Vec<Vec<u8>>> {
    let count = usize::try_from(parse_i64(arguments.next()?)?).ok()?;
    (0..count).map(|_| arguments.next().map(Vec::from)).collect()
}

/// Pairs up alternating terms and group ids. Returns `None` if a term is left over.
pub(crate) fn into_pairs(strings: Vec<Vec<u8>>) -> Option<Vec<SynonymPair>> {
    let mut strings = strings.into_iter();
    (0..strings.len().div_ceil(2)).map(|_| Some([strings.next()?, strings.next()?])).collect()
}

/// Returns the command with which a backup replaces the entire catalog. Clients cannot send this
/// command.
pub fn replace_catalog_command(entries: &[CatalogEntry]) -> Command {
    cmd("FUNCTION").arg("RESTORE").arg(encode(entries)).arg("FLUSH")
}

pub fn encode(entries: &[CatalogEntry]) -> Vec<u8> {
    let mut out = MAGIC.to_vec();
    for entry in entries {
        match entry {
            CatalogEntry::Library(code) => {
                out.push(LIBRARY);
                write_string(&mut out, code);
            }
            CatalogEntry::Index(IndexEntry { name, aliases, words, synonyms }) => {
                out.push(if synonyms.is_empty() { INDEX } else { INDEX_WITH_SYNONYMS });
                write_string(&mut out, name);
                write_list(&mut out, aliases.iter());
                write_list(&mut out, words.iter());
                if !synonyms.is_empty() {
                    write_list(&mut out, synonyms.as_flattened().iter());
                }
            }
            CatalogEntry::Dictionary(DictionaryEntry { name, terms }) => {
                out.push(DICTIONARY);
                write_string(&mut out, name);
                write_list(&mut out, terms.iter());
            }
        }
    }
    out
}

/// Decodes a stored catalog. A `FUNCTION DUMP` payload is accepted too, because stores and backups
/// may contain one.
///
/// # Errors
/// Fails if the bytes are malformed.
pub fn decode(stored: &[u8]) -> Result<Vec<CatalogEntry>, DumpError> {
    decode_with_limit(stored, MAX_VALUE_LENGTH)
}

/// Decodes a stored catalog, or a `FUNCTION DUMP` payload that expands to at most `max_bytes`.
///
/// # Errors
/// Fails if the bytes are malformed, or with [`DumpError::Unsupported`] if they expand further.
pub fn decode_with_limit(stored: &[u8], max_bytes: usize) -> Result<Vec<CatalogEntry>, DumpError> {
    let Some(mut rest) = stored.strip_prefix(MAGIC) else {
        return rdb::decode_functions(stored, max_bytes);
    };
    let mut entries = Vec::new();
    while !rest.is_empty() {
        entries.push(read_entry(&mut rest).ok_or(DumpError::Format)?);
    }
    Ok(entries)
}

fn write_string(out: &mut Vec<u8>, string: &[u8]) {
    write_varint(out, string.len() as u64);
    out.extend_from_slice(string);
}

fn write_list<'s>(out: &mut Vec<u8>, strings: impl ExactSizeIterator<Item = &'s Vec<u8>>) {
    write_varint(out, strings.len() as u64);
    strings.for_each(|string| write_string(out, string));
}

fn read_entry(from: &mut &[u8]) -> Option<CatalogEntry> {
    match read_bytes(from, 1)? {
        [LIBRARY] => read_string(from).map(CatalogEntry::Library),
        &[kind @ (INDEX | INDEX_WITH_SYNONYMS)] => Some(CatalogEntry::Index(IndexEntry {
            name: read_string(from)?,
            aliases: read_list(from)?,
            words: read_list(from)?,
            synonyms: if kind == INDEX { Vec::new() } else { into_pairs(read_list(from)?)? },
        })),
        [DICTIONARY] => Some(CatalogEntry::Dictionary(DictionaryEntry {
            name: read_string(from)?,
            terms: read_list(from)?,
        })),
        _ => None,
    }
}

fn read_string(from: &mut &[u8]) -> Option<Vec<u8>> {
    let length = read_length(from)?;
    read_bytes(from, length).map(Vec::from)
}

fn read_list<L: FromIterator<Vec<u8>>>(from: &mut &[u8]) -> Option<L> {
    (0..read_length(from)?).map(|_| read_string(from)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn index() -> IndexEntry {
        let odd: Vec<u8> = (0..=255).chain(*b"\\123").collect();
        let words = vec![b"PREFIX".to_vec(), odd.clone(), Vec::new()];
        let synonyms = vec![[odd.clone(), Vec::new()]];
        IndexEntry { name: odd.clone(), aliases: BTreeSet::from([odd]), words, synonyms }
    }

    #[test]
    fn each_form_keeps_all_bytes() {
        let dictionary = DictionaryEntry { name: index().name, terms: index().aliases };
        let entries = [
            CatalogEntry::Library(b"#!lua  name=one\r\n--".to_vec()),
            CatalogEntry::Index(index()),
            CatalogEntry::Dictionary(dictionary.clone()),
            CatalogEntry::Index(IndexEntry { synonyms: Vec::new(), ..index() }),
        ];
        assert_eq!(entries[0].name(), b"one");
        assert_eq!(decode(&encode(&entries)).unwrap(), entries);
        assert_eq!(decode(&rdb::encode_functions(&entries)).unwrap(), entries);
        let arguments = index().to_arguments();
        assert_eq!(IndexEntry::from_arguments(arguments.iter().map(Vec::as_slice)), Some(index()));
        let arguments = dictionary.to_arguments();
        let parsed = CatalogEntry::from_arguments(arguments.iter().map(Vec::as_slice));
        assert_eq!(parsed, Some(CatalogEntry::Dictionary(dictionary)));
    }

    #[test]
    fn the_limit_of_a_payload_covers_all_entries_including_empty_ones() {
        for (count, length) in [(10, 1000), (100, 0)] {
            let entries = vec![CatalogEntry::Library(vec![b'-'; length]); count];
            let payload = rdb::encode_functions(&entries);
            assert_eq!(decode_with_limit(&payload, 20_000).unwrap(), entries);
            assert!(matches!(decode_with_limit(&payload, 2000), Err(DumpError::Unsupported)));
        }
    }

    #[test]
    fn entries_match_the_documented_layout_and_truncation_is_rejected() {
        let arguments = ["i", "1", "a", "SCHEMA"].map(str::as_bytes);
        let entry = CatalogEntry::Index(IndexEntry::from_arguments(arguments.into_iter()).unwrap());
        let stored = encode(&[entry]);
        assert_eq!(stored, b"CAT1\x02\x01i\x01\x01a\x01\x06SCHEMA");
        assert!((MAGIC.len() + 1..stored.len()).all(|end| decode(&stored[..end]).is_err()));
    }
}
