//! Selects a key from a database uniformly at random.

use std::collections::HashSet;
use std::ops::ControlFlow;

use crate::Data;
use aryavarth_resp::Reply;

use super::count::uncommitted_keys;
use super::{ScanRequester, each_entry, offload};
use crate::Context;
use crate::error::{CommandError, CommandResult};
use crate::handles::uncommitted::UncommittedView;
use crate::random::random;
use crate::scope::KeyScope;

/// Number of random picks that may hit expired or removed keys before falling back to a full scan.
const TRIES: usize = 100;

/// Replies with a random key, or with null if there are no keys. An uncommitted key is returned
/// only if there are no others.
pub fn reply_with_random_key(cx: &mut Context<'_, '_>, reply: &mut Reply<'_>) -> CommandResult {
    let scope = cx.key_scope()?;
    // Run the command on another thread. If it were restarted after a cache miss instead, it would
    // pick a different random key and miss the cache again.
    if cx.spans_multiple_queues() || cx.access.non_blocking_attempt().is_running() {
        let view = UncommittedView::capture(cx);
        let asker = ScanRequester::from_context(cx);
        return offload(cx, reply, move |data, reply| {
            view.await_commit(data)?;
            reply.bulk_or_null(committed_key(data, &asker, &scope)?.as_deref());
            Ok(())
        });
    }
    let keyspace = cx.keyspace();
    for _ in 0..TRIES {
        let Some(key) = keyspace.random_key(random)? else { break };
        if scope.contains(&key) && cx.exists(&key)? {
            reply.bulk(&key);
            return Ok(());
        }
    }
    let mut removed = HashSet::new();
    if cx.sees_uncommitted_writes() {
        for key in uncommitted_keys(cx) {
            if scope.contains(&key) && cx.exists(&key)? {
                reply.bulk(&key);
                return Ok(());
            }
            removed.insert(key);
        }
    }
    if keyspace.is_empty() {
        reply.null();
        return Ok(());
    }
    // Fall back to a scan. Random sampling found nothing, so nearly all keys must be expired,
    // removed, or outside the scope.
    let asker = ScanRequester::from_context(cx);
    offload(cx, reply, move |data, reply| {
        reply.bulk_or_null(first_key(data, &asker, &scope, &removed)?.as_deref());
        Ok(())
    })
}

/// Returns a random committed key within `scope`.
fn committed_key(
    data: &Data,
    asker: &ScanRequester,
    scope: &KeyScope,
) -> Result<Option<Vec<u8>>, CommandError> {
    let keyspace = &asker.keyspace;
    for _ in 0..TRIES {
        let Some(key) = keyspace.random_key(random)? else { break };
        if scope.contains(&key) && keyspace.reader().read(&key, |it| asker.sees(&it))? == Some(true)
        {
            return Ok(Some(key));
        }
    }
    first_key(data, asker, scope, &HashSet::new())
}

/// Scans for the first key that is within `scope` and not in `removed`.
fn first_key(
    data: &Data,
    asker: &ScanRequester,
    scope: &KeyScope,
    removed: &HashSet<Vec<u8>>,
) -> Result<Option<Vec<u8>>, CommandError> {
    let mut found = None;
    each_entry(data, asker, |entry| {
        if !scope.contains(entry.key) || removed.contains(entry.key) {
            return ControlFlow::Continue(());
        }
        found = Some(entry.key.to_vec());
        ControlFlow::Break(())
    })?;
    Ok(found)
}
