//! The interface through which an index gets snapshots and resource limits from the thread that
//! updates it.

use aryavarth::Keyspace;
use aryavarth_keyspace::Data;

use crate::document_snapshot::DocumentSnapshot;
use crate::error::Result;

/// Gives indexing code access to the store and tells it which limits apply. There are
/// implementations for searches and for the background thread.
pub trait IndexingContext<'m> {
    fn data(&self) -> &Data;

    /// Returns the keyspace of database 0.
    fn keyspace(&self) -> &'m Keyspace;

    /// Takes a snapshot of the store from which documents can be read.
    fn moment(&self) -> Result<DocumentSnapshot<'m>>;

    /// Fails if indexing must be interrupted. The remaining work is resumed later.
    fn check(&self) -> Result<()>;

    /// Returns the memory limit for all indexes combined, in bytes.
    fn memory_limit(&self) -> usize;
}
