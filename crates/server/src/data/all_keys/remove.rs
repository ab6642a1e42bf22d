//! Removes all keys of some databases.
//!
//! ```text
//!  lock all keys ─▶ scan ─▶ each queue: batches of removals, as few as possible ─▶ committed
//!                                                                 ─▶ sweep expired keys
//! ```
//!
//! No other write runs meanwhile. The reply means that the removals are as durable as any write. If
//! the keys need several batches and the server crashes before the reply, only some of the keys may
//! be gone. In a cluster, the keys of the shards that this node leads are removed. If it loses the
//! leadership of one meanwhile, some of its keys may remain, and the reply says so. Keys that a
//! corrupt record hides remain, too; the reply names the place.

use std::ops::ControlFlow;
use std::sync::Arc;

use aryavarth::{EntryRef, Fullness, KvStore, ScanPosition, WriteBatch};
use aryavarth_resp::cmd;
use aryavarth_topology::{CHANGES, Database, ELEMENTS, ShardId};

use super::{Asker, each_entry};
use crate::config::MAX_CLUSTERED_VALUE;
use crate::data::context::Context;
use crate::data::uncommitted::View;
use crate::error::{CommandError, CommandResult};
use crate::server::Server;
use crate::server::scope::Scope;
use crate::write_path::QueueId;

/// Maximum bytes of records in one batch, as in a cluster.
const MAX_BYTES: usize = MAX_CLUSTERED_VALUE as usize;
/// On a full disk, a batch uses at most this part of the reserved space,
const RESERVED_PART: u64 = 16;
/// but at least this many bytes.
const MIN_BYTES: usize = 4 << 10;
/// Bytes of a removal besides its key, at most.
const REMOVAL: usize = 40;
/// Additional bytes of a record with a deadline.
const DEADLINE: usize = 8;
/// Keys of one step of the scan.
const STEP: usize = 1 << 16;

/// The reply if the leadership of a shard was lost meanwhile.
const LOST: CommandError =
    CommandError::text("TRYAGAIN Leadership of a shard changed; some of its keys may remain");

/// Removes all keys of these databases. Not for workers.
pub(crate) fn remove(server: &Arc<Server>, databases: &[Database]) -> CommandResult {
    let commands = match databases {
        [only] => vec![cmd("SELECT").number(only.0.into()), cmd("FLUSHDB")],
        _ => vec![cmd("FLUSHALL")],
    };
    server.exclusively(|| {
        let remove = || server.notifier.flush(|| remove_all(server, databases));
        server.checkpoints.note_unlogged_change();
        server.feed.described_as(&commands, remove)
    })
}

/// As [`remove`], but fails unless this node leads these shards all the time.
pub(crate) fn remove_of_shards(
    server: &Arc<Server>,
    databases: &[Database],
    shards: &[ShardId],
) -> CommandResult {
    let terms = || {
        let local = &server.cluster.as_ref()?.shards;
        let term = |shard| local.led().find(|led| led == shard).and_then(|it| local.of(it).lease());
        shards.iter().map(|shard| Some(term(shard)?.term)).collect::<Option<Vec<_>>>()
    };
    server.exclusively(|| {
        let before = terms().ok_or(LOST)?;
        server.notifier.flush(|| remove_all(server, databases))?;
        if terms() == Some(before) { Ok(()) } else { Err(LOST) }
    })
}

/// Removes all keys of these databases. The caller must have locked all keys.
fn remove_all(server: &Arc<Server>, databases: &[Database]) -> CommandResult {
    let scope = Scope::led(server);
    if Scope::is_hindered(server) || Scope::led(server) != scope {
        return Err(LOST);
    }
    let write_queues = &server.write_queues;
    // The change stream has a `DEL` for each key, which needs room in the same batch.
    let most = most_at_once(&server.store) / if server.change_stream().is_some() { 4 } else { 1 };
    let mut gathered: Vec<Gathered> =
        write_queues.queue_ids().map(|_| Gathered::default()).collect();
    let mut damage = None;
    for database in databases {
        let (keyspace, mut position) =
            (server.databases.keyspace(*database), Some(ScanPosition::START));
        while let Some(at) = position {
            let scanned = keyspace.scan(at, STEP, |entry| {
                if scope.has(entry.key) {
                    gathered[write_queues.queue_of(entry.key).index()].remove(&entry, most);
                }
            })?;
            (position, damage) = (scanned.next, damage.or(scanned.corruption));
            // All queues together gather no more than one batch may hold.
            let held: usize = gathered.iter().map(|gathered| gathered.bytes).sum();
            if held > most {
                propose_all(server, &mut gathered)?;
            }
        }
    }
    propose_all(server, &mut gathered)?;
    if server.cluster.is_none() && damage.is_none() && have_all_keys(server, databases) {
        // Otherwise the elements of large collections are removed one by one in the background.
        for queue_id in write_queues.queue_ids() {
            write_queues.of(queue_id).lock().clear_summaries();
        }
        server.databases.elements().clear()?;
    }
    // Expired keys count until they are swept.
    server.store.sweep_expired()?;
    damage.map_or(Ok(()), |damage| Err(damage.into()))
}

/// Whether all other keyspaces are empty, including those of databases that clients cannot select.
fn have_all_keys(server: &Server, databases: &[Database]) -> bool {
    let names = databases.iter().map(|database| server.databases.keyspace(*database).name());
    let names: Vec<Option<String>> = names.collect();
    let internal = [ELEMENTS.name, CHANGES.name];
    let mut others =
        server.store.keyspaces().into_iter().filter(|it| !internal.contains(&&*it.name));
    others.all(|it| it.len == 0 || names.contains(&Some(it.name)))
}

/// Maximum bytes of removals that are written at once. On a nearly full disk, compaction must free
/// space before the next ones.
fn most_at_once(store: &KvStore) -> usize {
    match store.space() {
        Ok(space) if space.fullness > Fullness::Ample => {
            let part = usize::try_from(space.reserved / RESERVED_PART).unwrap_or(MAX_BYTES);
            part.clamp(MIN_BYTES, MAX_BYTES)
        }
        _ => MAX_BYTES,
    }
}

/// Proposes what was gathered for each queue, and waits until it is committed.
fn propose_all(server: &Arc<Server>, gathered: &mut [Gathered]) -> CommandResult {
    for (queue_id, gathered) in server.write_queues.queue_ids().zip(gathered) {
        for batch in std::mem::take(gathered).batches {
            propose(server, queue_id, batch)?;
        }
    }
    Ok(())
}

fn propose(server: &Arc<Server>, queue_id: QueueId, batch: WriteBatch) -> CommandResult {
    let proposed = {
        let mut state = server.write_queues.of(queue_id).lock();
        if !server.leads(&mut state) {
            return Err(LOST);
        }
        state.propose(batch)
    };
    Ok(server.await_commit(proposed)?)
}

/// Removals, split into batches that the log accepts.
#[derive(Default)]
struct Gathered {
    batches: Vec<WriteBatch>,
    /// Bytes of the last one.
    last: usize,
    /// Bytes of all.
    bytes: usize,
}

impl Gathered {
    fn remove(&mut self, entry: &EntryRef<'_>, most: usize) {
        let record = entry.key.len() + REMOVAL;
        if self.batches.is_empty() || self.last + record > most {
            self.batches.push(WriteBatch::new());
            self.last = 0;
        }
        self.last += record;
        self.bytes += record;
        let batch = self.batches.last_mut().expect("there is one");
        batch.in_keyspace(entry.keyspace).remove(entry.key);
    }
}

/// Removes all keys of these databases in the batch of the transaction. They must fit into it, and
/// belong to its queue.
pub(crate) fn remove_in_transaction(
    cx: &mut Context<'_, '_>,
    databases: &[Database],
) -> CommandResult {
    if cx.server().write_queues.are_several() {
        return Err(CommandError::text(
            "ERR a transaction removes keys of one shard; use FLUSHALL outside of MULTI",
        ));
    }
    let (operations, gathered) = cx.queue().gathered();
    let mut bytes = gathered as usize + operations * (REMOVAL + DEADLINE);
    let mut found = Vec::new();
    for database in databases {
        found.push(cx.in_database(*database, |cx| keys_in_transaction(cx, &mut bytes))?);
    }
    for (database, keys) in databases.iter().zip(found) {
        cx.in_database(*database, |cx| keys.iter().for_each(|key| cx.remove_noting(key, &[])));
    }
    Ok(())
}

/// All keys of the database, as the transaction sees them. Adds the size of their removals to
/// `bytes`.
fn keys_in_transaction(
    cx: &mut Context<'_, '_>,
    bytes: &mut usize,
) -> Result<Vec<Vec<u8>>, CommandError> {
    let (view, now, server) = (View::of(cx), cx.now(), Arc::clone(cx.server()));
    let mut keys: Vec<Vec<u8>> = view.uncommitted(now).map(<[u8]>::to_vec).collect();
    *bytes += keys.iter().map(|key| key.len() + REMOVAL).sum::<usize>();
    each_entry(&server, &Asker::of(cx), |entry| {
        if Scope::All.has(entry.key) && view.fate(entry.key, now).is_none() {
            *bytes += entry.key.len() + REMOVAL;
            keys.push(entry.key.to_vec());
        }
        if *bytes <= MAX_BYTES { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    if *bytes > MAX_BYTES {
        return Err(CommandError::text(
            "ERR there are more keys than one transaction can remove; use FLUSHALL outside of MULTI",
        ));
    }
    Ok(keys)
}
