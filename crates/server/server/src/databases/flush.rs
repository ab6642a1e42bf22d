//! Removes all keys of some databases, and notifies clients and replicas of that.

use std::sync::Arc;

use aryavarth_connections::notify::Notifier;
use aryavarth_keyspace::Data;
use aryavarth_keyspace::error::CommandResult;
use aryavarth_keyspace::handles::all_keys::{Led, remove_all};
use aryavarth_resp::cmd;
use aryavarth_topology::Database;

use crate::server::Server;

/// Removes all keys of these databases. Not for workers.
pub(crate) fn remove(server: &Arc<Server>, databases: &[Database]) -> CommandResult {
    let commands = match databases {
        [only] => vec![cmd("SELECT").number(only.0.into()), cmd("FLUSHDB")],
        _ => vec![cmd("FLUSHALL")],
    };
    server.data.exclusively(|| {
        let remove = || {
            server.notifier.flush(|| remove_all(&server.data, &Led::now(&server.data)?, databases))
        };
        server.checkpoints.note_unlogged_change();
        let feed = &server.primary.feed;
        feed.described_as(&commands, remove)?;
        if feed.is_stored() {
            // Replicas have got `DEL` for each key. This only frees their expired ones, so it may fail.
            let _ = feed.add_change(&server.data, &commands);
        }
        Ok(())
    })
}

/// As [`remove`], but fails unless this node leads these shards all the time.
pub(crate) fn remove_of_shards(
    data: &Data,
    notifier: &Notifier,
    databases: &[Database],
    shards: &[Vec<u8>],
) -> CommandResult {
    data.exclusively(|| {
        let led = Led::with(data, shards)?;
        notifier.flush(|| remove_all(data, &led, databases))
    })
}
