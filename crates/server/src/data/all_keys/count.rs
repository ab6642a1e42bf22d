//! Counts the keys of a database.

use std::collections::HashSet;
use std::ops::ControlFlow;

use super::{Asker, each_entry};
use crate::data::context::Context;
use crate::data::uncommitted::View;
use crate::error::CommandResult;
use crate::resp::Reply;
use crate::server::scope::Scope;

/// Replies with the number of keys. Expired keys count until the store has removed them, about 100 ms later.
pub(crate) fn show_count(cx: &mut Context<'_, '_>, reply: &mut Reply<'_>) -> CommandResult {
    let scope = Scope::of(cx.server(), cx.session.reads);
    if scope != Scope::All {
        return count_shards(cx, scope, reply);
    }
    let keyspace = cx.keyspace();
    let own = scope.own_keys(keyspace)?;
    if !cx.sees_uncommitted() {
        reply.integer(keyspace.len().saturating_sub(own) as i64);
        return Ok(());
    }
    if cx.is_spread() {
        let (view, keyspace) = (View::of(cx), keyspace.clone());
        return cx.offload(reply, move |server, reply| {
            view.await_commit(server)?;
            reply.integer(keyspace.len().saturating_sub(own) as i64);
            Ok(())
        });
    }
    // Batches may be applied meanwhile. That changes only which of these keys the store has.
    let keys = uncommitted_keys(cx);
    let mut count = keyspace.len_without(keys.iter().map(Vec::as_slice))?;
    for key in &keys {
        count += u64::from(cx.exists(key)?);
    }
    reply.integer(count.saturating_sub(own) as i64);
    Ok(())
}

/// Counts in a cluster. There is no count for each shard, so all keys are scanned, unless the
/// scope is the whole store.
fn count_shards(cx: &mut Context<'_, '_>, scope: Scope, reply: &mut Reply<'_>) -> CommandResult {
    let (view, asker, keyspace) = (View::of(cx), Asker::of(cx), cx.keyspace().clone());
    cx.offload(reply, move |server, reply| {
        view.await_commit(server)?;
        let now = server.store.now();
        let at_once = if view.is_bare() { scope.count_at_once(server, &keyspace)? } else { None };
        let count = match at_once {
            Some(count) => count,
            None => {
                let mut count = view.uncommitted(now).filter(|key| scope.has(key)).count() as u64;
                each_entry(server, &asker, |entry| {
                    let counts = view.fate(entry.key, now).is_none() && scope.has(entry.key);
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

/// The keys of all uncommitted writes to its database, each once. The reply then waits for these
/// writes.
pub(super) fn uncommitted_keys(cx: &mut Context<'_, '_>) -> HashSet<Vec<u8>> {
    let mut keys = HashSet::new();
    cx.each_uncommitted(|operation| {
        if !keys.contains(operation.key) {
            keys.insert(operation.key.to_vec());
        }
    });
    keys
}
