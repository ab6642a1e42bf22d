//! Removes all keys from one or more databases.
//!
//! ```text
//!  lock all keys ─▶ scan ─▶ remove the keys in as few batches as possible ───────▶ committed
//!                                                                 ─▶ sweep expired keys
//! ```
//!
//! No other write runs concurrently, and once the reply is sent, the removals are as durable as any
//! other write. The operation is not atomic if it needs several batches: a crash before the reply
//! may leave some of the keys.
//!
//! In a cluster, only the shards that this node leads are emptied. If it loses leadership of one
//! during the operation, some keys may remain, and the reply says so. Keys hidden by a corrupt
//! record also remain, in which case the reply gives the record's location.

use std::ops::ControlFlow;

use crate::Data;
use aryavarth_settings::MAX_CLUSTERED_VALUE;
use aryavarth_topology::{CHANGES, Database, ELEMENTS};

use super::rewrite::{LeaderShards, RECORD_OVERHEAD};
use super::{ScanRequester, each_entry};
use crate::Context;
use crate::error::{CommandError, CommandResult};
use crate::handles::uncommitted::UncommittedView;
use crate::scope::KeyScope;

/// Maximum size of the records in one batch, in bytes. This matches the limit in a cluster.
const MAX_BYTES: usize = MAX_CLUSTERED_VALUE as usize;
/// Extra bytes that a record needs to store an expiration time.
const DEADLINE: usize = 8;

/// Removes all keys of `databases` from the shards in `leader_shards`. The caller must have locked
/// all keys.
pub fn remove_all(
    data: &Data,
    leader_shards: &LeaderShards,
    databases: &[Database],
) -> CommandResult {
    clear_leader_shards(data, leader_shards, databases)?
        .map_or(Ok(()), |corruption| Err(corruption.into()))
}

/// Removes all keys of `databases` from the shards in `led`. Returns the first corruption error, if
/// any, because a corrupt record may hide keys.
pub fn clear_leader_shards(
    data: &Data,
    led: &LeaderShards,
    databases: &[Database],
) -> Result<Option<aryavarth::Error>, CommandError> {
    let write_queues = &data.write_queues;
    let corruption = led.rewrite_keys(data, databases, MAX_BYTES, |keyspace, key, batch| {
        batch.in_keyspace(keyspace.number()).remove(key);
        Ok(())
    })?;
    if data.cluster.is_none() && corruption.is_none() && have_all_keys(data, databases) {
        // No keys remain, so drop all collection elements in one step instead of leaving them to
        // the background sweep.
        for queue_id in write_queues.queue_ids() {
            write_queues.get(queue_id).lock().close_all_collections();
        }
        // Both `sync` and `clear` make the removals durable. Prefer `sync` if there are no elements
        // to clear, because `clear` writes a new manifest, which costs two more syncs.
        let elements = data.databases.elements_keyspace();
        if elements.is_empty() { data.store.sync() } else { elements.clear() }?;
    }
    // Sweep now, because expired keys would otherwise still appear in the key count.
    data.store.sweep_expired()?;
    Ok(corruption)
}

/// Returns whether all keyspaces outside `databases` are empty, including those of databases that
/// clients cannot select.
fn have_all_keys(data: &Data, databases: &[Database]) -> bool {
    let names = databases.iter().map(|database| data.databases.keyspace(*database).name());
    let names: Vec<Option<String>> = names.collect();
    let internal = [ELEMENTS.name, CHANGES.name];
    let mut others = data.store.keyspaces().into_iter().filter(|it| !internal.contains(&&*it.name));
    others.all(|it| it.len == 0 || names.contains(&Some(it.name)))
}

/// Removes all keys of `databases` as part of the current transaction. The removals must fit into
/// its batch and belong to its write queue.
pub fn remove_all_in_transaction(
    cx: &mut Context<'_, '_>,
    databases: &[Database],
) -> CommandResult {
    if cx.data().write_queues.has_multiple_queues() {
        return Err(CommandError::limit(
            "ERR a transaction removes keys of one shard; use FLUSHALL outside of MULTI",
        ));
    }
    let (operations, gathered) = cx.queue().open_batch_size();
    let mut bytes = gathered as usize + operations * (RECORD_OVERHEAD + DEADLINE);
    let mut found = Vec::new();
    for database in databases {
        found.push(cx.with_database(*database, |cx| keys_in_transaction(cx, &mut bytes))?);
    }
    for (database, keys) in databases.iter().zip(found) {
        cx.with_database(*database, |cx| {
            keys.iter().for_each(|key| cx.remove_with_events(key, &[]))
        });
    }
    Ok(())
}

/// Returns all keys of the database as the transaction sees them, and adds the size of their
/// removal records to `bytes`.
fn keys_in_transaction(
    cx: &mut Context<'_, '_>,
    bytes: &mut usize,
) -> Result<Vec<Vec<u8>>, CommandError> {
    let view = UncommittedView::capture(cx);
    let now = cx.now();
    let data = cx.data();
    let mut keys: Vec<Vec<u8>> = view.uncommitted_keys(now).map(<[u8]>::to_vec).collect();
    *bytes += keys.iter().map(|key| key.len() + RECORD_OVERHEAD).sum::<usize>();
    let mut charged = Ok(());
    each_entry(data, &ScanRequester::from_context(cx), |entry| {
        if KeyScope::All.contains(entry.key) && view.exists_in_overlay(entry.key, now).is_none() {
            *bytes += entry.key.len() + RECORD_OVERHEAD;
            charged = cx.check_memory_budget();
            keys.push(entry.key.to_vec());
        }
        if *bytes <= MAX_BYTES && charged.is_ok() {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    })?;
    charged?;
    if *bytes > MAX_BYTES {
        return Err(CommandError::limit(
            "ERR there are more keys than one transaction can remove; use FLUSHALL outside of MULTI",
        ));
    }
    Ok(keys)
}
