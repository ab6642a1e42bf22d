//! Function libraries, and the metadata in their shebang line.
//!
//! ```text
//!  #!lua name=mylib
//!  redis.register_function('f', function(keys, args) … end)
//! ```

use std::sync::Arc;

use crate::script::{Flags, sha1_hex, split_first_line};

/// The name and source code of a function library.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Library {
    name: String,
    code: Arc<[u8]>,
    /// The SHA-1 hash of the source code, in hexadecimal.
    pub(crate) sha: String,
}

/// A function that a library has registered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FunctionInfo {
    pub name: String,
    pub description: Option<String>,
    pub flags: Flags,
}

impl FunctionInfo {
    /// Returns the size of this value and its strings, in bytes.
    pub fn memory_usage(&self) -> usize {
        let description = self.description.as_ref().map_or(0, String::capacity);
        size_of::<FunctionInfo>() + self.name.capacity() + description
    }
}

impl Library {
    /// Creates a library from its source code, taking the name from the shebang line.
    ///
    /// # Errors
    /// Fails if the shebang line is missing or invalid.
    pub fn new(code: &[u8]) -> Result<Library, String> {
        if !code.starts_with(b"#!") {
            return Err("Missing library metadata".to_owned());
        }
        let words = split_first_line(code).ok_or("Invalid library metadata")?;
        let (engine, options) = words.split_first().ok_or("Invalid library metadata")?;
        let engine = &engine[2..];
        let mut name = None;
        for word in options {
            let Some(value) = word.strip_prefix("name=") else {
                return Err(format!("Invalid metadata value given: {word}"));
            };
            if name.replace(value).is_some() {
                let why = "Invalid metadata value, name argument was given multiple times";
                return Err(why.to_owned());
            }
        }
        let name = name.ok_or("Library name was not given")?;
        check_name(name)?;
        if !engine.eq_ignore_ascii_case("lua") {
            return Err(format!("Engine '{engine}' not found"));
        }
        Ok(Library { name: name.to_owned(), code: code.into(), sha: sha1_hex(code) })
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the complete source code, including the shebang line.
    pub fn code(&self) -> &[u8] {
        &self.code
    }
}

/// Checks that a library or function name is non-empty and contains only letters, digits and
/// underscores.
pub(crate) fn check_name(name: &str) -> Result<(), String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    if !name.is_empty() && name.bytes().all(is_allowed) {
        return Ok(());
    }
    let why = "Library names can only contain letters, numbers, or underscores(_) and must be at \
               least one character long";
    Err(why.to_owned())
}
