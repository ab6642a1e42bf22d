//! Implements `SWAPDB`.
//!
//! A standalone server simply exchanges the names of two keyspaces. The nodes of a replicated
//! server cannot do that, because log entries refer to keyspaces by number, so the keys of both
//! databases are moved in a single batch instead. For a large collection, only its two metadata
//! records (root and owner) are rewritten.

use std::collections::BTreeSet;
use std::sync::Arc;

use aryavarth::{Keyspace, KeyspaceNumber, ScanPosition, WriteBatch};
use aryavarth_keyspace::Data;
use aryavarth_keyspace::databases::copy_entry;
use aryavarth_keyspace::error::{CommandError, CommandResult, LEADERSHIP_LOST};
use aryavarth_keyspace::handles::batch_limits::RECORD_OVERHEAD;
use aryavarth_keyspace::scope::KeyScope;
use aryavarth_resp::{Command, cmd};
use aryavarth_settings::MAX_CLUSTERED_VALUE;
use aryavarth_topology::Database;
use aryavarth_write_path::{BatchAnnotation, EncodedCommands, QueueId, QueueState};

use crate::psync::primary::state::Primary;
use crate::server::Server;

/// Number of keys read in each step of the scan.
const STEP: usize = 1024;

const TOO_LARGE: CommandError = CommandError::text(
    "ERR SWAPDB of a replicated server writes both databases as one entry of at most 64 MiB; nothing \
     was changed",
);

/// Exchanges the keys of two databases. This blocks, so it must not be called on a worker thread.
pub(crate) fn swap_databases(server: &Arc<Server>, databases: [Database; 2]) -> CommandResult {
    let command = cmd("SWAPDB").number_arg(databases[0].0.into()).number_arg(databases[1].0.into());
    // Treat the swap like a database flush, so that client-side caches are invalidated.
    server.data.with_all_keys_locked(|| {
        server.replica.offset_tracker.prepare_unlogged_change(&server.data)?;
        server.checkpoints.record_unlogged_change();
        server.notifier.with_flush_invalidation(|| match server.replicated {
            Some(_) => swap_keys(&server.data, &server.primary, databases, &command),
            None => swap_keyspaces(&server.data, &server.primary, databases, &command),
        })
    })
}

/// Exchanges the keys of two databases in one batch. Replicas receive the command `description`
/// instead of the individual writes. The caller must have locked all keys.
///
/// # Errors
/// Fails without writing anything if the databases are too large, a record is corrupt, or this node
/// is not the leader.
fn swap_keys(
    data: &Data,
    primary: &Primary,
    databases: [Database; 2],
    description: &Command,
) -> CommandResult {
    let led_in = |state: &mut QueueState| data.prepare_write_if_leader(state).then(|| state.term());
    let term = led_in(&mut data.lock_queue(QueueId::FIRST)).ok_or(LEADERSHIP_LOST)?;
    let [one, other] = databases.map(|database| data.databases().keyspace(database));
    let mut batch = WriteBatch::new();
    let of_one = copy_all(one, other.number(), &mut batch)?;
    let of_other = copy_all(other, one.number(), &mut batch)?;
    for (keyspace, own, copied) in [(one, &of_one, &of_other), (other, &of_other, &of_one)] {
        for key in own.difference(copied) {
            batch.in_keyspace(keyspace.number()).remove(key);
        }
    }
    check_size(&batch)?;
    batch.set_space_claim(aryavarth::SpaceClaim::Update);
    let mut state = data.lock_queue(QueueId::FIRST);
    // Another leader may have written since the scan began.
    if led_in(&mut state) != Some(term) {
        return Err(LEADERSHIP_LOST);
    }
    if batch.is_empty() {
        return Ok(());
    }
    primary.feed.run_and_replicate_commands(std::slice::from_ref(description), || {
        let notes =
            if data.change_stream().is_some() { notes(description, &batch) } else { Vec::new() };
        let proposed = state.propose_with_annotations(batch, notes);
        drop(state);
        Ok(data.await_commit(proposed)?)
    })
}

/// Exchanges the keyspaces of two databases on a standalone server, and records `description` for
/// replicas and the change stream. The caller must have locked all keys.
///
/// # Errors
/// Fails if the manifest or the change stream cannot be written.
fn swap_keyspaces(
    data: &Data,
    primary: &Primary,
    [one, other]: [Database; 2],
    description: &Command,
) -> CommandResult {
    primary.feed.run_and_replicate_commands(std::slice::from_ref(description), || {
        let Some(stream) = data.change_stream() else {
            if data.may_have_change_stream() {
                // Delete the record of the change stream's latest position, so that consumers see a
                // gap if the server is later restarted with `changes-keep` enabled.
                let proposed =
                    data.lock_queue(QueueId::FIRST).propose_change_stream_head(Vec::new());
                data.await_commit(proposed)?;
            }
            return Ok(data.swap_databases(one, other)?);
        };
        let [before, after] = stream.unbatched_change_markers(QueueId::FIRST.shard())?;
        data.commit_locked(before, Vec::new())?;
        data.swap_databases(one, other)?;
        let notes = notes(description, &after);
        if let Err(error) = data.commit_locked(after, notes) {
            tracing::warn!(?error, "change stream interrupted: SWAPDB is not recorded");
            primary.feed.restart("SWAPDB is not recorded");
        }
        Ok(())
    })
}

/// Builds annotations that describe all the writes in `batch` as one command, `description`.
fn notes(description: &Command, batch: &WriteBatch) -> Vec<BatchAnnotation> {
    let keyspace = KeyspaceNumber::DEFAULT;
    let commands = EncodedCommands::from_command(description);
    let covered = (0..batch.len()).map(|operation| BatchAnnotation::Covered { operation });
    [BatchAnnotation::Described { keyspace, commands, operations: 0 }]
        .into_iter()
        .chain(covered)
        .collect()
}

/// Adds writes to `batch` that copy every key from one keyspace to another. Returns the copied
/// keys.
fn copy_all(
    from: &Keyspace,
    to: KeyspaceNumber,
    batch: &mut WriteBatch,
) -> Result<BTreeSet<Vec<u8>>, CommandError> {
    let mut keys = BTreeSet::new();
    let mut position = Some(ScanPosition::START);
    while let Some(at) = position {
        let scanned = from.scan(at, STEP, |entry| {
            if KeyScope::All.contains(entry.key)
                && check_size(batch).is_ok()
                && keys.insert(entry.key.to_vec())
            {
                copy_entry(&entry, to, batch);
            }
        })?;
        scanned.corruption.map_or(Ok(()), Err)?;
        check_size(batch)?;
        position = scanned.next;
    }
    Ok(keys)
}

fn check_size(batch: &WriteBatch) -> CommandResult {
    let size = batch.bytes() + batch.len() as u64 * RECORD_OVERHEAD;
    if size <= MAX_CLUSTERED_VALUE { Ok(()) } else { Err(TOO_LARGE) }
}
