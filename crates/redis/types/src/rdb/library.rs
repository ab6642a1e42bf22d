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

use std::borrow::Cow;
use std::fmt::Write;

use aryavarth_topology::reserved::INDEX_LIBRARY;
use xxhash_rust::xxh3::xxh3_128;

use crate::catalog::{CatalogEntry, IndexEntry};

const HEADER: &str = "#!lua name=";
const ALIASES: &str = "local aliases = ";
const COMMAND: &str = "local command = ";
/// Maximum size in bytes of a function library that encodes an index definition. It suffices even
/// if the index has the maximum number of aliases and every byte is escaped.
const LONGEST: usize = 4 << 20;
/// An upper bound on the number of arguments or aliases of a valid index definition.
const MAX_STRINGS: usize = 1 << 17;

/// Converts library code into a catalog entry, recognizing libraries that encode an index
/// definition.
pub fn catalog_entry_from_library(code: Vec<u8>) -> CatalogEntry {
    read_index(&code).map_or(CatalogEntry::Library(code), CatalogEntry::Index)
}

pub(super) fn encode_as_library(entry: &CatalogEntry) -> Cow<'_, [u8]> {
    let index = match entry {
        CatalogEntry::Library(code) => return Cow::Borrowed(code),
        CatalogEntry::Index(index) => index,
    };
    let hash = format!("{:032x}", xxh3_128(&index.name));
    let aliases = list(index.aliases.iter().map(Vec::as_slice));
    let words = index.words.iter().map(Vec::as_slice);
    let command = list([b"FT.CREATE", &*index.name].into_iter().chain(words));
    let code = format!(
        "{HEADER}{INDEX_LIBRARY}{hash}\n\
         -- A search index of Aryavarth. The function returns the command that creates it, and its aliases.\n\
         {ALIASES}{aliases}\n\
         {COMMAND}{command}\n\
         redis.register_function{{function_name = 'aryavarth_index_{hash}', flags = {{'no-writes'}}, \
         callback = function() return {{command, aliases}} end}}\n"
    );
    Cow::Owned(code.into_bytes())
}

fn read_index(code: &[u8]) -> Option<IndexEntry> {
    let code = code.strip_prefix(HEADER.as_bytes())?;
    let code = code.strip_prefix(INDEX_LIBRARY.as_bytes()).filter(|it| it.len() <= LONGEST)?;
    let strings = |start: &str| {
        let mut lines = str::from_utf8(code).ok()?.lines();
        let list = lines.find_map(|line| line.strip_prefix(start))?;
        let literals = list.split('"').skip(1).step_by(2);
        if literals.clone().count() > MAX_STRINGS {
            return None;
        }
        literals.map(unescape).collect::<Option<Vec<Vec<u8>>>>()
    };
    let aliases = strings(ALIASES)?.into_iter().collect();
    let mut command = strings(COMMAND)?.into_iter();
    Some(IndexEntry { name: command.nth(1)?, aliases, words: command.collect() })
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
