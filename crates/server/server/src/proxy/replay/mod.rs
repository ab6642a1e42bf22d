//! Replays commands from a replication source or a restore on the shards of this server's cluster.

mod leaders;
mod shards;

use std::io;
use std::sync::Arc;

use aryavarth_topology::Database;

pub(crate) use self::leaders::{ShardLeaders, WritePermit};
use self::shards::ShardedDestination;
use crate::rdb_files::CommandApplier;
use crate::server::Server;

/// Returns an applier that can reach all shards and starts with `database` selected.
///
/// # Errors
/// Fails if the process has too many open files.
pub(crate) fn open_command_applier<'s>(
    server: &'s Arc<Server>,
    database: Database,
    duty: impl WritePermit + 's,
) -> io::Result<CommandApplier<'s>> {
    match ShardLeaders::for_server(server, duty) {
        Some(leaders) => Ok(CommandApplier::with_destination(ShardedDestination::open(
            server, leaders, database,
        )?)),
        None => CommandApplier::open_with_database(&server.workers, database),
    }
}
