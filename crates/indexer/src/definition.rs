//! The definition of an index, and its stored form: a library of functions.
//!
//! ```text
//!  #!lua name=aryavarth_index_HASH
//!  -- …
//!  local aliases = {"a"}
//!  local command = {"FT.CREATE", "books", "SCHEMA", "title", "TEXT"}
//!  redis.register_function{…}          returns both
//! ```
//!
//! So a definition takes each way that libraries take: to the nodes of a cluster, into backups, exports and
//! RDB files. Redis 7 loads such a library, and gives it back unchanged.

use std::collections::BTreeSet;
use std::fmt::{self, Write};
use std::sync::Arc;

use aryavarth_resp::{Args, OwnedRequest};
use aryavarth_search::{Schema, SearchError};
use aryavarth_topology::reserved::INDEX_LIBRARY;
use xxhash_rust::xxh3::xxh3_128;

const ALIASES: &str = "local aliases = ";
const COMMAND: &str = "local command = ";
/// Maximum length of a name or an alias, in bytes.
const LONGEST_NAME: usize = 1024;
/// Maximum length of a definition, in bytes. A worker parses it.
const MAX_BYTES: usize = 64 << 10;

#[derive(Clone)]
pub struct Definition {
    pub name: Vec<u8>,
    pub aliases: BTreeSet<Vec<u8>>,
    /// The arguments of `FT.CREATE` after the name.
    pub words: OwnedRequest,
    pub schema: Arc<Schema>,
    /// A hash of the name and the words.
    pub id: u128,
}

impl fmt::Debug for Definition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Definition({})", self.name.escape_ascii())
    }
}

impl Definition {
    /// # Errors
    /// If the words are no valid schema, or the name is too long.
    pub fn new(name: &[u8], words: OwnedRequest) -> Result<Definition, SearchError> {
        Definition::check_name(name)?;
        Definition::check_length(words.args())?;
        let schema = Arc::new(Schema::parse(words.args())?);
        let id = xxh3_128(list([name].into_iter().chain(words.args().iter())).as_bytes());
        Ok(Definition { name: name.to_vec(), aliases: BTreeSet::new(), words, schema, id })
    }

    /// # Errors
    /// If a name or an alias is too long.
    pub fn check_name(name: &[u8]) -> Result<(), SearchError> {
        let error =
            SearchError::Limit { what: "bytes in the name of an index", most: LONGEST_NAME };
        if name.len() > LONGEST_NAME { Err(error) } else { Ok(()) }
    }

    /// # Errors
    /// If the words are too long for a definition.
    pub fn check_length(words: Args<'_>) -> Result<(), SearchError> {
        let error =
            SearchError::Limit { what: "bytes in the definition of an index", most: MAX_BYTES };
        if words.bytes() + words.len() > MAX_BYTES { Err(error) } else { Ok(()) }
    }

    /// A hash of the name and the prefixes, which decide who may read the index. `FT.ALTER` keeps it.
    pub fn scope(&self) -> u128 {
        let prefixes = self.schema.prefixes.iter().map(Vec::as_slice);
        xxh3_128(list([&*self.name].into_iter().chain(prefixes)).as_bytes())
    }

    /// Whether a library stores a definition.
    pub fn is_library(code: &[u8]) -> bool {
        code.starts_with(INDEX_LIBRARY.as_bytes())
    }

    pub fn to_library(&self) -> Vec<u8> {
        let hash = format!("{:032x}", xxh3_128(&self.name));
        let aliases = list(self.aliases.iter().map(Vec::as_slice));
        let command = list([b"FT.CREATE", &*self.name].into_iter().chain(self.words.args().iter()));
        let code = format!(
            "{INDEX_LIBRARY}{hash}\n\
             -- A search index of Aryavarth. The function returns the command that creates it, and its aliases.\n\
             {ALIASES}{aliases}\n\
             {COMMAND}{command}\n\
             redis.register_function{{function_name = 'aryavarth_index_{hash}', flags = {{'no-writes'}}, \
             callback = function() return {{command, aliases}} end}}\n"
        );
        code.into_bytes()
    }

    /// # Errors
    /// Unless [`to_library`](Definition::to_library) has written the code.
    pub fn of_library(code: &[u8]) -> Result<Definition, SearchError> {
        let malformed =
            || SearchError::Invalid("ERR the definition of an index is malformed".into());
        let words = |start: &str| {
            let mut lines = str::from_utf8(code).ok()?.lines();
            let list = lines.find_map(|line| line.strip_prefix(start))?;
            list.split('"').skip(1).step_by(2).map(unescape).collect::<Option<Vec<Vec<u8>>>>()
        };
        let (aliases, command) = words(ALIASES).zip(words(COMMAND)).ok_or_else(malformed)?;
        let [_, name, words @ ..] = &command[..] else { return Err(malformed()) };
        aliases.iter().try_for_each(|alias| Definition::check_name(alias))?;
        let definition = Definition::new(name, OwnedRequest::of(words.iter().map(Vec::as_slice)))?;
        Ok(Definition { aliases: aliases.into_iter().collect(), ..definition })
    }
}

/// A table of strings in Lua, on one line. No string contains a quote.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_library_keeps_all_bytes() {
        let odd: Vec<u8> = (0..=255).chain(*b"\\123").collect();
        let words = [b"PREFIX", &b"2"[..], &odd, b"", b"SCHEMA", b"a", b"TEXT"];
        let mut definition = Definition::new(&odd, OwnedRequest::of(words)).unwrap();
        definition.aliases.insert(odd.clone());
        let code = definition.to_library();
        let read = Definition::of_library(&code).unwrap();
        assert!(Definition::is_library(&code));
        assert_eq!((read.id, read.name, read.aliases), (definition.id, odd, definition.aliases));
        assert!(Definition::of_library(&code[..100]).is_err());
    }
}
