//! The source code of a script, and the flags in its optional shebang line.
//!
//! ```text
//!  #!lua flags=no-writes,allow-oom
//!  return redis.call('GET', KEYS[1])
//! ```

use std::sync::Arc;

use aryavarth_resp::split_inline;
use sha1::{Digest, Sha1};

/// Maximum number of words in a shebang line. A parsed word takes far more memory than its text.
const MAX_SHEBANG_WORDS: usize = 64;

/// The flags that a script or function declares, such as `no-writes`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flags(u8);

impl Flags {
    pub const NO_WRITES: Flags = Flags(1);
    pub const ALLOW_OOM: Flags = Flags(1 << 1);
    pub const ALLOW_STALE: Flags = Flags(1 << 2);
    pub const NO_CLUSTER: Flags = Flags(1 << 3);
    pub const ALLOW_CROSS_SLOT_KEYS: Flags = Flags(1 << 4);

    const NAMES: [(&str, Flags); 5] = [
        ("no-writes", Flags::NO_WRITES),
        ("allow-oom", Flags::ALLOW_OOM),
        ("allow-stale", Flags::ALLOW_STALE),
        ("no-cluster", Flags::NO_CLUSTER),
        ("allow-cross-slot-keys", Flags::ALLOW_CROSS_SLOT_KEYS),
    ];

    pub fn contains(self, other: Flags) -> bool {
        self.0 & other.0 == other.0
    }

    /// Returns whether a script or function with these flags may start while the data exceeds
    /// `maxmemory`.
    pub fn may_run_above_maxmemory(self) -> bool {
        self.contains(Flags::ALLOW_OOM) || self.contains(Flags::NO_WRITES)
    }

    pub(crate) fn union(self, other: Flags) -> Flags {
        Flags(self.0 | other.0)
    }

    pub(crate) fn from_name(name: &str) -> Option<Flags> {
        Flags::NAMES.iter().find(|(known, _)| *known == name).map(|(_, flag)| *flag)
    }

    pub fn names(self) -> impl Iterator<Item = &'static str> {
        Flags::NAMES.iter().filter(move |(_, flag)| self.contains(*flag)).map(|(name, _)| *name)
    }
}

/// A script for `EVAL`.
#[derive(Clone, Debug)]
pub struct Script {
    sha: String,
    body: Arc<[u8]>,
    /// The declared flags, or `None` if there is no shebang line, in which case the rules from
    /// before Redis 7 apply.
    flags: Option<Flags>,
}

impl Script {
    /// Creates a script from its source code.
    ///
    /// # Errors
    /// Fails if the script has an invalid shebang line.
    pub fn new(body: &[u8]) -> Result<Script, String> {
        let flags = shebang_flags(body)?;
        Ok(Script { sha: sha1_hex(body), body: body.into(), flags })
    }

    /// Returns the flags that `body` declares, or `None` if it has no valid shebang line.
    pub fn parse_shebang_flags(body: &[u8]) -> Option<Flags> {
        shebang_flags(body).ok().flatten()
    }

    /// Returns the SHA-1 hash of the source code, as 40 hexadecimal digits.
    pub fn sha(&self) -> &str {
        &self.sha
    }

    pub fn body(&self) -> &[u8] {
        &self.body
    }

    pub fn flags(&self) -> Option<Flags> {
        self.flags
    }

    /// Returns the Lua code without the shebang line. That line's newline is kept, so that errors
    /// report the right line numbers.
    pub(crate) fn code(&self) -> &[u8] {
        match self.flags {
            Some(_) => skip_first_line(&self.body),
            None => &self.body,
        }
    }
}

pub fn sha1_hex(text: &[u8]) -> String {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let digit = |number: u8| char::from(DIGITS[usize::from(number)]);
    Sha1::digest(text).iter().flat_map(|byte| [digit(byte >> 4), digit(byte & 15)]).collect()
}

/// Returns the rest of `text`, starting at its first newline.
pub(crate) fn skip_first_line(text: &[u8]) -> &[u8] {
    &text[text.iter().position(|byte| *byte == b'\n').unwrap_or(text.len())..]
}

/// Splits the first line into arguments, honoring quotes and ignoring trailing whitespace such as a
/// Windows line ending. Returns `None` if the text has only one line, a quote is unterminated, or
/// there are too many words.
pub(crate) fn split_first_line(text: &[u8]) -> Option<Vec<String>> {
    let rest = skip_first_line(text);
    let mut words = Vec::new();
    let add = |word: &[u8]| {
        if words.len() <= MAX_SHEBANG_WORDS {
            words.push(String::from_utf8_lossy(word).into_owned());
        }
    };
    split_inline(&text[..text.len() - rest.len()], add).ok()?;
    (!rest.is_empty() && words.len() <= MAX_SHEBANG_WORDS).then_some(words)
}

fn shebang_flags(body: &[u8]) -> Result<Option<Flags>, String> {
    if !body.starts_with(b"#!") {
        return Ok(None);
    }
    let words = split_first_line(body).ok_or("Invalid script shebang")?;
    let (engine, options) = words.split_first().ok_or("Invalid script shebang")?;
    if engine != "#!lua" {
        return Err(format!("Unexpected engine in script shebang: {engine}"));
    }
    let mut flags = Flags::default();
    for word in options {
        let Some(names) = word.strip_prefix("flags=") else {
            return Err(format!("Unknown lua shebang option: {word}"));
        };
        for name in names.split(',').filter(|name| !name.is_empty()) {
            let flag = Flags::from_name(name);
            flags = flags
                .union(flag.ok_or_else(|| format!("Unexpected flag in script shebang: {name}"))?);
        }
    }
    Ok(Some(flags))
}
