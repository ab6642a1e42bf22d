//! Replays commands from a replication source or a restore on the shards of this server's cluster.

mod leaders;
mod shards;

use std::io;
use std::sync::Arc;

use aryavarth_topology::Database;

pub(crate) use self::leaders::{Duty, Leaders};
use self::shards::Shards;
use crate::rdb_files::Applier;
use crate::server::Server;

/// Returns an applier that can reach all shards and starts with `database` selected.
///
/// # Errors
/// Fails if the process has too many open files.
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
