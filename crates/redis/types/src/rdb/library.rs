//! Encodes search index definitions as Lua function libraries. The RDB format offers no other place
//! for them, and any Redis 7 can load such a library and later return it unchanged.
//!
//! ```text
//!  #!lua name=aryavarth_index_HASH
//!  -- …
//!  local aliases = {"a"}
//!  local command = {"FT.CREATE", "books", "SCHEMA", "title", "TEXT"}
//!  redis.register_function{…}          a function that returns `aliases` and `command`
//! ```
//!
//! An index with synonyms also has the line `local synonyms = {"term", "group", …}`. A spelling
//! dictionary has only `local dictionary = {"name", "term", …}`.

use std::borrow::Cow;
use std::fmt::Write;

use aryavarth_topology::reserved::INDEX_LIBRARY;
use xxhash_rust::xxh3::xxh3_128;

use crate::catalog::{
    CatalogEntry, DictionaryEntry, IndexEntry, MAX_WORD_LIST_BYTES, MAX_WORD_LIST_STRINGS,
    into_pairs,
};

const HEADER: &str = "#!lua name=";
const ALIASES: &str = "local aliases = ";
const COMMAND: &str = "local command = ";
const SYNONYMS: &str = "local synonyms = ";
const DICTIONARY: &str = "local dictionary = ";
/// Maximum size in bytes of a function library that encodes an index definition. It suffices even
/// if the index has the maximum number of aliases and synonyms, and every byte is escaped.
const LONGEST: usize = (4 << 20) + 4 * (MAX_WORD_LIST_BYTES + MAX_WORD_LIST_STRINGS);
/// An upper bound on the number of strings in one list of a valid index definition or dictionary.
const MAX_STRINGS: usize = MAX_WORD_LIST_STRINGS + 1;

/// Converts library code into a catalog entry, recognizing libraries that encode an index
/// definition or a dictionary.
pub fn catalog_entry_from_library(code: Vec<u8>) -> CatalogEntry {
    read_entry(&code).unwrap_or(CatalogEntry::Library(code))
}

pub(super) fn encode_as_library(entry: &CatalogEntry) -> Cow<'_, [u8]> {
    let index = match entry {
        CatalogEntry::Library(code) => return Cow::Borrowed(code),
        CatalogEntry::Index(index) => index,
        CatalogEntry::Dictionary(dictionary) => return Cow::Owned(encode_dictionary(dictionary)),
    };
    let hash = format!("{:032x}", xxh3_128(&index.name));
    let aliases = list(index.aliases.iter().map(Vec::as_slice));
    let words = index.words.iter().map(Vec::as_slice);
    let command = list([b"FT.CREATE", &*index.name].into_iter().chain(words));
    let synonyms = match index.synonyms.as_flattened() {
        [] => String::new(),
        strings => format!("{SYNONYMS}{}\n", list(strings.iter().map(Vec::as_slice))),
    };
    let code = format!(
        "{HEADER}{INDEX_LIBRARY}{hash}\n\
         -- A search index of Aryavarth. The function returns the command that creates it, and its aliases.\n\
         {ALIASES}{aliases}\n\
         {COMMAND}{command}\n\
         {synonyms}\
         redis.register_function{{function_name = 'aryavarth_index_{hash}', flags = {{'no-writes'}}, \
         callback = function() return {{command, aliases}} end}}\n"
    );
    Cow::Owned(code.into_bytes())
}

fn encode_dictionary(dictionary: &DictionaryEntry) -> Vec<u8> {
    let name = format!("{INDEX_LIBRARY}dictionary_{:032x}", xxh3_128(&dictionary.name));
    let strings = list([&dictionary.name].into_iter().chain(&dictionary.terms).map(Vec::as_slice));
    let code = format!(
        "{HEADER}{name}\n\
         -- A spelling dictionary of Aryavarth. The function returns its name and its terms.\n\
         {DICTIONARY}{strings}\n\
         redis.register_function{{function_name = '{name}', flags = {{'no-writes'}}, \
         callback = function() return dictionary end}}\n"
    );
    code.into_bytes()
}

fn read_entry(code: &[u8]) -> Option<CatalogEntry> {
    let code = code.strip_prefix(HEADER.as_bytes())?;
    let code = code.strip_prefix(INDEX_LIBRARY.as_bytes()).filter(|it| it.len() <= LONGEST)?;
    let code = str::from_utf8(code).ok()?;
    let find = |start: &str| code.lines().find_map(|line| line.strip_prefix(start));
    let strings = |list: &str| {
        let literals = list.split('"').skip(1).step_by(2);
        if literals.clone().count() > MAX_STRINGS {
            return None;
        }
        literals.map(unescape).collect::<Option<Vec<Vec<u8>>>>()
    };
    if let Some(list) = find(DICTIONARY) {
        let mut terms = strings(list)?.into_iter();
        let name = terms.next()?;
        return Some(CatalogEntry::Dictionary(DictionaryEntry { name, terms: terms.collect() }));
    }
    let aliases = strings(find(ALIASES)?)?.into_iter().collect();
    let synonyms = into_pairs(strings(find(SYNONYMS).unwrap_or_default())?)?;
    let mut command = strings(find(COMMAND)?)?.into_iter();
    let name = command.nth(1)?;
    Some(CatalogEntry::Index(IndexEntry { name, aliases, words: command.collect(), synonyms }))
}

/// Formats strings as a single-line Lua table. Quotes are escaped numerically, so none appear
/// inside a string literal.
fn list<'w>(words: impl Iterator<Item = &'w [u8]>) -> String {
    let quoted = words.map(|word| {
        let mut text = String::new();
        for &byte in word {
            match byte {
                b' '..=b'~' if !b"\"\\".contains(&byte) => text.push(byte.into()),
                _ => write!(text, "\\{byte:03}").expect("a string takes everything"),
            }
        }
        format!("\"{text}\"")
    });
    format!("{{{}}}", quoted.collect::<Vec<_>>().join(", "))
}

fn unescape(text: &str) -> Option<Vec<u8>> {
    let mut parts = text.split('\\');
    let mut bytes = Vec::from(parts.next()?);
    for part in parts {
        let (digits, rest) = part.split_at_checked(3)?;
        bytes.push(digits.parse().ok()?);
        bytes.extend(rest.bytes());
    }
    Some(bytes)
}
