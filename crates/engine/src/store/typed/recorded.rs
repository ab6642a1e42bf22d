//! Persists the key and value types of a keyspace, and checks that they match the requested types.

use crate::error::{Error, Result};
use crate::keyspaces::types::KeyspaceTypes;
use crate::options::StoreAccess;
use crate::store::Keyspace;
use crate::store::keyspace::keyspace_change::KeyspaceChange;

/// Managing the key and value types recorded for a [`TypedKeyspace`](crate::TypedKeyspace). Methods
/// that take raw bytes ignore these types.
impl Keyspace {
    /// Returns the recorded key and value types, if any. They are preserved when the keyspace is
    /// cleared or renamed.
    pub fn types(&self) -> Option<KeyspaceTypes> {
        self.contents().segments.with_catalog(|catalog| catalog.types(self.number()))
    }

    /// Checks that the recorded types match `expected`. If none are recorded and the store is
    /// writable, durably records `expected`.
    ///
    /// [`TypedKeyspace::new`](crate::TypedKeyspace::new) calls this automatically. A program that
    /// copies an [`export`](Keyspace::export) into another keyspace should call it too.
    ///
    /// # Errors
    /// Returns [`Error::KeyspaceTypes`] if the types differ, and can otherwise fail like
    /// [`clear`](Keyspace::clear).
    pub fn require_types(&self, expected: KeyspaceTypes) -> Result<()> {
        if self.types().is_none() && self.core().options.access == StoreAccess::ReadWrite {
            let change = KeyspaceChange::begin_additive_change(self.core())?;
            // Check again under the lock, because another thread may have just recorded types.
            if self.types().is_none() {
                return change.set_types(self.number(), Some(expected));
            }
        }
        match self.types() {
            Some(actual) if actual != expected => Err(Error::KeyspaceTypes {
                name: self.name().unwrap_or_default(),
                actual: Box::new(actual),
                expected: Box::new(expected),
            }),
            _ => Ok(()),
        }
    }

    /// Removes the recorded types so that different ones can be recorded. Existing entries are not
    /// converted.
    ///
    /// # Errors
    /// Returns the same errors as [`clear`](Keyspace::clear).
    pub fn forget_types(&self) -> Result<()> {
        KeyspaceChange::begin_additive_change(self.core())?.set_types(self.number(), None)
    }
}
