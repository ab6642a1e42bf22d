//! Records and checks the types of a keyspace.

use crate::error::{Error, Result};
use crate::keyspaces::types::KeyspaceTypes;
use crate::options::StoreAccess;
use crate::store::Keyspace;
use crate::store::keyspace_change::KeyspaceChange;

/// The types of a [`TypedKeyspace`](crate::TypedKeyspace). Methods that take bytes ignore them.
impl Keyspace {
    /// The recorded types. They stay when the keyspace is cleared or renamed.
    pub fn types(&self) -> Option<KeyspaceTypes> {
        self.contents().segments.keyspaces(|catalog| catalog.types(self.number()))
    }

    /// Checks the recorded types. If there are none, records these durably, unless the store is
    /// read-only. [`TypedKeyspace::new`](crate::TypedKeyspace::new) calls this, and so should a program
    /// that copies an [`export`](Keyspace::export) to another keyspace.
    ///
    /// # Errors
    /// [`Error::KeyspaceTypes`], and as [`clear`](Keyspace::clear).
    pub fn require_types(&self, expected: KeyspaceTypes) -> Result<()> {
        if self.types().is_none() && self.core().options.access == StoreAccess::ReadWrite {
            let change = KeyspaceChange::adding(self.core())?;
            // Another thread may have recorded some meanwhile.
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

    /// Removes the recorded types, so that others can be recorded. It converts no entry.
    ///
    /// # Errors
    /// As [`clear`](Keyspace::clear).
    pub fn forget_types(&self) -> Result<()> {
        KeyspaceChange::adding(self.core())?.set_types(self.number(), None)
    }
}
