//! The key and value type names of a keyspace, which are stored in its [catalog](super::catalog)
//! entry.
//!
//! ```text
//!  +-----------+------------------+-----------+--------------------+
//!  | length u8 | type of the keys | length u8 | type of the values |
//!  +-----------+------------------+-----------+--------------------+
//! ```

use std::fmt;

use crate::error::{Error, Result};
use crate::limits::MAX_TYPE_NAME_LENGTH;

/// The names of the types with which a [`TypedKeyspace`](crate::TypedKeyspace) was first opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyspaceTypes {
    key: Box<str>,
    value: Box<str>,
}

impl KeyspaceTypes {
    /// Creates the pair from the names of the key type and the value type.
    ///
    /// # Errors
    /// Returns [`Error::TooLarge`] if a name is empty or too long.
    pub fn new(key_type: &str, value_type: &str) -> Result<KeyspaceTypes> {
        let checked = |name: &str| match name.len() {
            1..=MAX_TYPE_NAME_LENGTH => Ok(name.into()),
            length => Err(Error::TooLarge {
                what: "name of the type",
                actual: length as u64,
                minimum: 1,
                maximum: MAX_TYPE_NAME_LENGTH as u64,
            }),
        };
        Ok(KeyspaceTypes { key: checked(key_type)?, value: checked(value_type)? })
    }

    /// Returns the name of the key type. See [`FromKey::key_type`](crate::FromKey::key_type).
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Returns the name of the value type. See
    /// [`StoredValue::value_type`](crate::StoredValue::value_type).
    pub fn value(&self) -> &str {
        &self.value
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        for name in [&self.key, &self.value] {
            out.push(name.len() as u8);
            out.extend_from_slice(name.as_bytes());
        }
    }

    /// Decodes the type names from the front of `rest` and advances past them.
    pub(super) fn decode(rest: &mut &[u8]) -> Option<KeyspaceTypes> {
        let mut name = || {
            let length = usize::from(*rest.split_off_first()?);
            str::from_utf8(rest.split_off(..length)?).ok()
        };
        KeyspaceTypes::new(name()?, name()?).ok()
    }
}

impl fmt::Display for KeyspaceTypes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "<{}, {}>", self.key, self.value)
    }
}
