//! Sends commands of this server to the shards of its cluster: those of a source, or of a restore.

mod leaders;
mod shards;

use std::io;
use std::sync::Arc;

use aryavarth_topology::Database;

pub(crate) use self::leaders::{Duty, Leaders};
use self::shards::Shards;
use crate::rdb_files::Applier;
use crate::server::Server;

/// An applier that begins in `database`, and reaches all shards.
///
/// # Errors
/// If there are too many open files.
pub(crate) fn applier<'s>(
    server: &'s Arc<Server>,
    database: Database,
    duty: impl Duty + 's,
) -> io::Result<Applier<'s>> {
    match Leaders::of(server, duty) {
        Some(leaders) => Ok(Applier::to(Shards::open(server, leaders, database)?)),
        None => Applier::open_in(&server.workers, database),
    }
}
