//! Counts the keys of a database.

use std::collections::HashSet;
use std::ops::ControlFlow;

use crate::Data;
use aryavarth::{Keyspace, ScanPosition};
use aryavarth_resp::Reply;
use aryavarth_topology::Database;

use super::{ScanRequester, each_entry, offload};
use crate::Context;
use crate::error::CommandResult;
use crate::handles::context::CommandMode;
use crate::handles::uncommitted::UncommittedView;
use crate::scope::KeyScope;

/// Replies with the number of keys. Expired keys count until the store has removed them, about 100
/// ms later.
pub fn reply_with_key_count(cx: &mut Context<'_, '_>, reply: &mut Reply<'_>) -> CommandResult {
    let scope = cx.key_scope()?;
    if scope != KeyScope::All {
        return count_shards(cx, scope, reply);
    }
    let keyspace = cx.keyspace();
    let own = scope.reserved_key_count(keyspace)?;
    // Moving a request to another thread runs it again from the start. For a transaction, that is
    // possible only during a non-blocking attempt.
    let can_move = cx.mode == CommandMode::Single || cx.access.non_blocking_attempt().is_running();
    let needs_disk = can_move && keyspace.len_requires_disk_read();
    if !cx.sees_uncommitted_writes() && !needs_disk {
        reply.integer(keyspace.len().saturating_sub(own) as i64);
        return Ok(());
    }
    if cx.spans_multiple_queues() || needs_disk {
        let view = UncommittedView::capture(cx);
        let keyspace = keyspace.clone();
        return offload(cx, reply, move |data, reply| {
            view.await_commit(data)?;
            reply.integer(keyspace.len().saturating_sub(own) as i64);
            Ok(())
        });
    }
    // Batches may be applied while the keys are being counted. That is safe, because those batches
    // only affect keys with uncommitted writes, which are counted separately.
    let keys = uncommitted_keys(cx);
    let mut count = keyspace.len_excluding(keys.iter().map(Vec::as_slice))?;
    for key in &keys {
        count += u64::from(cx.exists(key)?);
    }
    reply.integer(count.saturating_sub(own) as i64);
    Ok(())
}

/// Replies with the number of keys in the shards of `scope`. There are no per-shard counters, so
/// this scans all keys unless the scope covers the whole store.
fn count_shards(cx: &mut Context<'_, '_>, scope: KeyScope, reply: &mut Reply<'_>) -> CommandResult {
    let view = UncommittedView::capture(cx);
    let asker = ScanRequester::from_context(cx);
    let keyspace = cx.keyspace().clone();
    offload(cx, reply, move |data, reply| {
        view.await_commit(data)?;
        let now = data.store.now();
        let at_once =
            if view.is_overlay_empty() { scope.count_without_scan(data, &keyspace)? } else { None };
        let count = match at_once {
            Some(count) => count,
            None => {
                let mut count =
                    view.uncommitted_keys(now).filter(|key| scope.contains(key)).count() as u64;
                each_entry(data, &asker, |entry| {
                    let counts = view.exists_in_overlay(entry.key, now).is_none()
                        && scope.contains(entry.key);
                    count += u64::from(counts);
                    ControlFlow::Continue(())
                })?;
                count
            }
        };
        reply.integer(count as i64);
        Ok(())
    })
}

/// Returns the distinct keys with uncommitted writes in the command's database. The reply is then
/// held until those writes commit.
pub(super) fn uncommitted_keys(cx: &mut Context<'_, '_>) -> HashSet<Vec<u8>> {
    let mut keys = HashSet::new();
    cx.for_each_uncommitted_write(|operation| {
        if !keys.contains(operation.key) {
            keys.insert(operation.key.to_vec());
        }
    });
    keys
}

/// Key statistics for one database, as reported by `INFO`.
pub struct KeyCounts {
    pub database: Database,
    pub keys: u64,
    /// Estimated number of keys with a deadline.
    pub expiring: u64,
    /// Estimated average time to live of the keys that expire, in milliseconds.
    pub average_ttl: u64,
}

/// Whether a key count first verifies blind writes, which update the index without reading the
/// record that they replace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CountAccuracy {
    /// A fast count that may be too low. If a write overwrites the index entry of another key with
    /// the same hash, that key is not counted until the store has verified the write.
    #[default]
    Estimated,
    /// An exact count. It may read much of the log, so it must not run on a worker thread.
    Exact,
}

/// Returns whether an [estimated](CountAccuracy::Estimated) count may currently miss keys.
pub fn has_unverified_writes(data: &Data) -> bool {
    data.databases.all().any(|database| data.databases.keyspace(database).len_requires_disk_read())
}

/// Returns the number of keys that clients have stored in a database. In a cluster, this includes
/// the keys of every shard that has a replica on this node.
pub fn key_count(data: &Data, database: Database, accuracy: CountAccuracy) -> u64 {
    let keyspace = data.databases.keyspace(database);
    let records = match accuracy {
        CountAccuracy::Estimated => keyspace.estimated_len(),
        CountAccuracy::Exact => keyspace.len(),
    };
    if records == 0 {
        return 0;
    }
    // Subtract the server's reserved keys from the count. If they cannot be read, subtract nothing.
    records.saturating_sub(KeyScope::local_shards(data).reserved_key_count(keyspace).unwrap_or(0))
}

/// Returns the [`key_count`] and expiration statistics of each non-empty database.
pub fn key_counts(data: &Data, accuracy: CountAccuracy) -> Vec<KeyCounts> {
    let counts = data.databases.all().filter_map(|database| {
        let keys = key_count(data, database, accuracy);
        (keys > 0).then(|| {
            let (expiring, average_ttl) = expiring(data, data.databases.keyspace(database), keys);
            KeyCounts { database, keys, expiring, average_ttl }
        })
    });
    counts.collect()
}

/// Scans all keys in the command's scope, and calls `show` to write the exact counts to the reply.
pub fn reply_with_keyspace_stats(
    cx: &mut Context<'_, '_>,
    reply: &mut Reply<'_>,
    show: fn(Vec<KeyCounts>, &mut Reply<'_>),
) -> CommandResult {
    let scope = cx.key_scope()?;
    let view = UncommittedView::capture(cx);
    let mut asker = ScanRequester::from_context(cx);
    offload(cx, reply, move |data, reply| {
        view.await_commit(data)?;
        let now = data.store.clock().unclamped_now();
        let mut all = Vec::new();
        for database in data.databases.all() {
            asker.keyspace = data.databases.keyspace(database).clone();
            if asker.keyspace.is_empty() {
                continue;
            }
            let mut counts = KeyCounts { database, keys: 0, expiring: 0, average_ttl: 0 };
            let mut time = 0;
            each_entry(data, &asker, |entry| {
                if scope.contains(entry.key) {
                    counts.keys += 1;
                    counts.expiring += u64::from(entry.expires_at.is_some());
                    time += u128::from(entry.expires_at.map_or(0, |at| at.0.saturating_sub(now.0)));
                }
                ControlFlow::Continue(())
            })?;
            counts.average_ttl =
                u128::checked_div(time, counts.expiring.into()).unwrap_or(0) as u64;
            all.push(counts);
        }
        all.retain(|counts| counts.keys > 0);
        show(all, reply);
        Ok(())
    })
}

/// Returns whether [`key_counts`] samples keys for their expiration times, which may block on the
/// disk.
pub fn needs_expiry_sampling(data: &Data) -> bool {
    data.store.may_have_expiring_keys()
}

/// Estimates how many of a keyspace's `keys` expire, and their average time to live in
/// milliseconds. No counter tracks this, so it samples the first keys in hash order.
fn expiring(data: &Data, keyspace: &Keyspace, keys: u64) -> (u64, u64) {
    const SAMPLE: usize = 1000;
    if !needs_expiry_sampling(data) {
        return (0, 0);
    }
    let now = data.store.clock().unclamped_now();
    let mut found = 0_u64;
    let mut total = 0_u64;
    let next = keyspace.scan_deadlines(ScanPosition::START, SAMPLE, |_, deadline| {
        found += 1;
        total = total.saturating_add(deadline.0.saturating_sub(now.0));
    });
    let expires = match next {
        Ok(Some(_)) => (found as f64 / SAMPLE as f64 * keys as f64) as u64,
        // The sample covered all keys, so there is no need to extrapolate.
        _ => found,
    };
    (expires.min(keys), total.checked_div(found).unwrap_or(0))
}
