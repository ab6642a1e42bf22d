//! What an index needs of the thread that works on it.

use aryavarth::Keyspace;
use aryavarth_keyspace::Data;

use crate::error::Result;
use crate::moment::Moment;

/// The thread that works on an index: a search, or the background thread.
pub trait Supervisor<'m> {
    fn data(&self) -> &Data;

    /// The keyspace of database 0.
    fn keyspace(&self) -> &'m Keyspace;

    /// Takes a snapshot.
    fn moment(&self) -> Result<Moment<'m>>;

    /// Fails if the work must end. It is continued later.
    fn check(&self) -> Result<()>;

    /// Maximum memory of all indexes, in bytes.
    fn memory_limit(&self) -> usize;
}
