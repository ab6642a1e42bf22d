//! Flushes databases, and notifies clients and replicas.

use std::sync::Arc;

use aryavarth_connections::notify::Notifier;
use aryavarth_keyspace::Data;
use aryavarth_keyspace::error::CommandResult;
use aryavarth_keyspace::handles::all_keys::{LeaderShards, remove_all};
use aryavarth_resp::cmd;
use aryavarth_topology::Database;

use crate::server::Server;

/// Removes all keys from `databases`. This blocks, so it must not be called on a worker thread.
pub(crate) fn flush_databases(server: &Arc<Server>, databases: &[Database]) -> CommandResult {
    let commands = match databases {
        [only] => vec![cmd("SELECT").number_arg(only.0.into()), cmd("FLUSHDB")],
        _ => vec![cmd("FLUSHALL")],
    };
    server.data.with_all_keys_locked(|| {
        let remove = || {
            server.notifier.with_flush_invalidation(|| {
                remove_all(&server.data, &LeaderShards::capture(&server.data)?, databases)
            })
        };
        server.checkpoints.record_unlogged_change();
        let feed = &server.primary.feed;
        feed.run_and_replicate_commands(&commands, remove)?;
        if feed.is_persistent() {
            // Replicas have already received a `DEL` for every live key. This command only frees
            // their expired keys, so a failure is harmless.
            let _ = feed.add_change(&server.data, &commands);
        }
        Ok(())
    })
}

/// Flushes `databases` like [`flush_databases`], but fails unless this node leads `shards` for the whole
/// operation.
pub(crate) fn flush_as_leader(
    data: &Data,
    notifier: &Notifier,
    databases: &[Database],
    shards: &[Vec<u8>],
) -> CommandResult {
    data.with_all_keys_locked(|| {
        let led = LeaderShards::capture_with_required_shards(data, shards)?;
        notifier.with_flush_invalidation(|| remove_all(data, &led, databases))
    })
}
