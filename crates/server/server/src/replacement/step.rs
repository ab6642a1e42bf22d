//! Deletes or moves keys in each phase of a dataset replacement. Each shard's leader does this for
//! its own keys.

use std::sync::Arc;

use aryavarth::{Keyspace, WriteBatch};
use aryavarth_keyspace::Data;
use aryavarth_keyspace::databases::copy_entry;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_keyspace::handles::all_keys::{self, LeaderShards};
use aryavarth_resp::cmd;
use aryavarth_settings::Switch;
use aryavarth_topology::Database;

use super::TICK;
use super::mark::{self, ReplacementMarker, ReplacementPhase};
use crate::proxy::replay::{ShardLeaders, WritePermit};
use crate::server::Server;

/// Maximum total size of the keys and values moved in one batch, in bytes. A larger value is moved
/// on its own.
const MOVED_AT_ONCE: usize = 4 << 20;

const OTHER_PHASE: CommandError =
    CommandError::text("TRYAGAIN This node knows another phase of the replacement");
const STILL_READ: CommandError = CommandError::text("TRYAGAIN A command still reads the old data");
const STOPS: CommandError = CommandError::text("TRYAGAIN The server stops");

/// A permit that allows a dataset replacement to send requests to other shard leaders. It is valid
/// only while the replacement is in the phase recorded in `mark`.
pub(super) struct ReplacementWritePermit<'s> {
    pub server: &'s Server,
    pub mark: ReplacementMarker,
}

impl WritePermit for ReplacementWritePermit<'_> {
    fn check(&self) -> Result<(), String> {
        mark::check_marker_is_current(
            self.server.cluster.as_deref(),
            &self.server.loading,
            &self.mark,
        )
        .map_err(|error| error.to_string())
    }

    fn has_ended(&self) -> bool {
        self.server.data.shutdown_signal().is_requested()
            || ReplacementMarker::current(self.server.cluster.as_deref(), &self.server.loading)
                .as_ref()
                != Some(&self.mark)
    }
}

/// Runs the dataset replacement phase indicated by `marker` on all shards.
pub(super) fn run_on_all_shards(server: &Arc<Server>, marker: &ReplacementMarker) -> CommandResult {
    let duty = ReplacementWritePermit { server, mark: marker.clone() };
    let Some(leaders) = ShardLeaders::for_server(server, duty) else {
        return run(server, marker, &all_keys::all_shard_descriptors(&server.data));
    };
    let request = cmd("REPLACEDATA").arg("STEP").arg(marker.name());
    leaders.send_to_each_leader(&request, Database::FIRST).map_err(CommandError::from_reason)
}

/// Performs one step of a dataset replacement at the request of another node.
///
/// # Errors
/// Fails if this node sees the replacement in a different phase than the requesting node does, or
/// does not lead the given shards throughout the step.
pub(crate) fn run_requested_step(
    server: &Arc<Server>,
    name: &[u8],
    shards: &[Vec<u8>],
) -> CommandResult {
    let mark = mark::enforce_current_phase(server).filter(|mark| mark.name().as_bytes() == name);
    run(server, &mark.ok_or(OTHER_PHASE)?, shards)
}

fn run(server: &Arc<Server>, mark: &ReplacementMarker, shards: &[Vec<u8>]) -> CommandResult {
    let views = &server.loading.views;
    while views.is_older_view_pinned() {
        if server.data.shutdown_signal().wait_timeout(TICK) {
            return Err(STOPS);
        }
    }
    server.data.with_all_keys_locked(|| {
        // Check again, because a transaction may have pinned an older view while this thread was
        // waiting for the lock.
        if views.is_older_view_pinned() {
            return Err(STILL_READ);
        }
        let led = LeaderShards::capture_with_required_shards(&server.data, shards)?;
        // Confirm the phase under the lock, so that a delayed request cannot delete keys that a
        // later phase has already moved. The phase cannot advance while this node holds the lock
        // and remains the leader.
        mark::check_marker_is_current(server.cluster.as_deref(), &server.loading, mark)?;
        let staged = server.data.databases().staged_databases();
        match mark.phase {
            ReplacementPhase::Staging => Err(OTHER_PHASE),
            ReplacementPhase::Preparing | ReplacementPhase::Discarding => {
                remove(&server.data, &led, &staged)
            }
            ReplacementPhase::Removing => run_and_invalidate(server, || {
                remove(&server.data, &led, &server.data.databases().all().collect::<Vec<_>>())
            }),
            ReplacementPhase::Moving => {
                run_and_invalidate(server, || move_staged(&server.data, &led, &staged))
            }
        }
    })
}

/// Runs `work`. Forces a full resync of replicas, and invalidates the caches of clients.
fn run_and_invalidate(server: &Server, work: impl FnOnce() -> CommandResult) -> CommandResult {
    server.primary.feed.restart("the data is replaced");
    server.checkpoints.record_unlogged_change();
    // Schedule a save, because a Redis replica also has an up-to-date RDB file after a full
    // resynchronization.
    server.checkpoints.request_save();
    server.notifier.with_flush_invalidation(work)
}

fn remove(data: &Data, led: &LeaderShards, databases: &[Database]) -> CommandResult {
    // A corrupt record needs only a warning, because its key is being deleted and nothing can read
    // it again.
    if let Some(error) = all_keys::clear_leader_shards(data, led, databases)? {
        tracing::warn!(%error, "corrupt record among the replaced data");
    }
    Ok(())
}

fn move_staged(data: &Data, led: &LeaderShards, staged: &[Database]) -> CommandResult {
    let move_key = |from: &Keyspace, key: &[u8], batch: &mut WriteBatch| {
        if data.shutdown_signal().is_requested() {
            return Err(STOPS);
        }
        let to = data.databases().keyspace(Database(from.number().0).unstaged()).number();
        // Write the new key before deleting the staged one. Readers rely on this order, because a
        // node applies a large batch in several steps.
        from.reader().read(key, |entry| copy_entry(&entry, to, batch))?;
        batch.in_keyspace(from.number()).remove(key);
        Ok(())
    };
    match led.rewrite_keys(data, staged, MOVED_AT_ONCE, move_key)? {
        None => Ok(()),
        Some(error) if data.config().snapshot().skip_unreadable == Switch::Yes => {
            tracing::warn!(%error, "skipped a corrupt record in the new data");
            Ok(())
        }
        Some(error) => Err(CommandError::from_reason(format!(
            "{error}; to go on without this record, set skip-unreadable"
        ))),
    }
}
