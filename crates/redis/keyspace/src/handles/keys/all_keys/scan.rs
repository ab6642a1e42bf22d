//! Lists the keys of a database, either all that match a pattern (`KEYS`) or one page at a time
//! (`SCAN`).

use std::cell::Cell;
use std::ops::ControlFlow;

use crate::Data;
use aryavarth::{EntryRef, Error, ScanPosition};
use aryavarth_resp::{Reply, ReplyItemBuffer};
use aryavarth_types::glob::{self, LiteralPrefix, Pattern, PatternTooComplex};
use aryavarth_types::integer;
use aryavarth_types::types::ValueType;

use super::{LONGEST_STEP, ScanRequester, each_entry, each_key_of_snapshot, offload};
use crate::Context;
use crate::error::CommandResult;
use crate::handles::context::CommandMode;
use crate::handles::uncommitted::UncommittedView;
use crate::scope::KeyScope;

/// Number of cursor bits that hold the scan position. Even with a 16-bit tag added, a cursor can
/// still be represented exactly as a double, which is how JavaScript and Lua store numbers.
pub const POSITION_BITS: u32 = 36;
/// The largest `COUNT` that a worker serves itself. Larger scans run as background jobs.
const MAX_COUNT_ON_WORKER: usize = 1000;
/// Maximum number of extra keys that `SCAN` reads per requested key in order to fill its page.
const SPARE_READS: usize = 9;
/// Key count above which every `SCAN` runs as a background job, because each call sorts one index
/// table, which holds 1/4096 of all keys.
const LARGE_STORE: u64 = 1 << 24;

/// Replies with all keys that match a pattern, from a snapshot if possible.
pub fn reply_with_matching_keys(
    cx: &mut Context<'_, '_>,
    pattern: &[u8],
    reply: &mut Reply<'_>,
) -> CommandResult {
    let scope = cx.key_scope_for_pattern(pattern)?;
    if let LiteralPrefix::Exact(key) = glob::literal_prefix(pattern) {
        // A pattern without wildcards needs only a single lookup instead of a full scan.
        cx.switch_to_key_queue(key);
        let found = scope.contains(key) && cx.exists(key)?;
        reply.array_header(usize::from(found));
        if found {
            reply.bulk(key);
        }
        return Ok(());
    }
    let matches = PatternFilter::new(Some(pattern))?;
    expect_keys(cx, &matches, cx.keyspace().estimated_len())?;
    let view = UncommittedView::capture(cx);
    let asker = ScanRequester::from_context(cx);
    offload(cx, reply, move |data, reply| {
        view.await_commit(data)?;
        let now = data.store.now();
        let accept = |key: &[u8]| scope.contains(key) && matches.matches(key);
        let mut found = ReplyItemBuffer::new(reply);
        let add = |key: &[u8]| {
            if accept(key) {
                found.next_item().bulk(key);
            }
        };
        // A transaction needs no snapshot because it excludes other writers. A snapshot is also
        // unsuitable when expired keys must be hidden, because the snapshot would still list those
        // keys.
        let wants_snapshot = asker.mode == CommandMode::Single && asker.hidden_until.is_none();
        let is_complete = wants_snapshot && each_key_of_snapshot(data, &asker, add)?;
        if !is_complete {
            found = ReplyItemBuffer::new(reply);
            view.uncommitted_keys(now)
                .filter(|key| accept(key))
                .for_each(|key| found.next_item().bulk(key));
            each_entry(data, &asker, |entry| {
                if view.exists_in_overlay(entry.key, now).is_none() && accept(entry.key) {
                    found.next_item().bulk(entry.key);
                }
                ControlFlow::Continue(())
            })?;
        }
        found.write_array(reply);
        Ok(())
    })
}

/// Moves a script or transaction off its worker thread if matching `count` keys would take too long
/// there.
fn expect_keys(cx: &mut Context<'_, '_>, matches: &PatternFilter, count: u64) -> CommandResult {
    match cx.mode {
        CommandMode::Single => Ok(()),
        CommandMode::Transaction if matches.is_slow() => cx.work_budget().declare_slow_operation(),
        CommandMode::Transaction => cx.work_budget().declare_element_reads(count),
    }
}

/// The parameters of one `SCAN` call.
pub struct KeyScanRequest {
    pub from: ScanPosition,
    pub count: usize,
    pub pattern: Option<Vec<u8>>,
    pub types: TypeFilter,
    pub on_corruption: CorruptionPolicy,
    /// The value added to the next scan position to form the cursor returned to the client.
    pub cursor_base: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum CorruptionPolicy {
    /// Skip the corrupt key. An error reply carries no cursor, so it would keep the client from
    /// reaching later keys.
    Skip,
    Fail,
}

/// The value types selected by the `TYPE` option of `SCAN`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum TypeFilter {
    All,
    One(ValueType),
    /// The type name is unknown, so no key matches. As in Redis, this is not an error.
    None,
}

impl TypeFilter {
    fn accept(self, found: Option<ValueType>) -> bool {
        match self {
            TypeFilter::All => true,
            TypeFilter::One(value_type) => found == Some(value_type),
            TypeFilter::None => false,
        }
    }
}

/// Replies to `SCAN` with the next cursor and a page of keys.
pub fn reply_with_scan_page(
    cx: &mut Context<'_, '_>,
    scope: KeyScope,
    asked: KeyScanRequest,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let matches = PatternFilter::new(asked.pattern.as_deref())?;
    let stored = cx.keyspace().estimated_len();
    let count = stored.min(asked.count as u64);
    expect_keys(cx, &matches, count)?;
    let view = UncommittedView::capture(cx);
    let asker = ScanRequester::from_context(cx);
    let is_short = asked.count.max(spare_reads(cx.data(), &asked)) <= MAX_COUNT_ON_WORKER
        && stored <= LARGE_STORE
        && !matches.is_slow();
    if is_short && !view.must_wait_for_commit() {
        let page = || scan_page((cx.data(), &asker), &view, &scope, (&asked, &matches), reply);
        return cx.access.non_blocking_attempt().disk_wait_policy().run_with_policy(page);
    }
    offload(cx, reply, move |data, reply| {
        view.await_commit(data)?;
        scan_page((data, &asker), &view, &scope, (&asked, &matches), reply)
    })
}

/// Returns how many extra keys a `SCAN` call may read to make up for keys that are expired or
/// belong to other nodes' shards.
fn spare_reads(data: &Data, asked: &KeyScanRequest) -> usize {
    let most = asked.count.saturating_mul(SPARE_READS);
    if data.is_sharded() { most } else { most.min(MAX_COUNT_ON_WORKER) }
}

/// Scans one page of keys and writes it to the reply. Nothing is written on failure.
fn scan_page(
    (data, asker): (&Data, &ScanRequester),
    view: &UncommittedView,
    scope: &KeyScope,
    (asked, matches): (&KeyScanRequest, &PatternFilter),
    reply: &mut Reply<'_>,
) -> CommandResult {
    let accept = |key: &[u8], found| {
        asked.types.accept(found) && scope.contains(key) && matches.matches(key)
    };
    let now = data.store.now();
    let is_first = asked.from == ScanPosition::START;
    let mut found = ReplyItemBuffer::new(reply);
    if is_first {
        let shown = view.keys_with_types(now).filter(|(key, found)| accept(key, *found));
        shown.for_each(|(key, _)| found.next_item().bulk(key));
    }
    // As in Redis, keys filtered out by `MATCH` or `TYPE` still count towards `COUNT`.
    let missing = Cell::new(asked.count);
    let mut show = |entry: EntryRef<'_>| {
        let is_there = match view.exists_in_overlay(entry.key, now) {
            None => true,
            // On the first page, skip the keys that have uncommitted writes, because they have
            // already been added to the reply.
            Some(is_there) => is_there && !is_first,
        };
        if is_there && asker.sees(&entry) && scope.contains(entry.key) {
            missing.set(missing.get().saturating_sub(1));
            if accept(entry.key, ValueType::from_record(entry.tag, entry.value)) {
                found.next_item().bulk(entry.key);
            }
        }
    };
    let mut next = Some(asked.from);
    let mut left = asked.count;
    let mut spare = spare_reads(data, asked);
    let mut factor = 1_usize;
    while let (Some(position), step @ 1..) = (next, left.min(LONGEST_STEP)) {
        if position != asked.from {
            asker.check(data)?;
        }
        let scanned = asker.keyspace.scan(position, step, &mut show)?;
        if let Some(error) = scanned.corruption {
            if asked.on_corruption == CorruptionPolicy::Fail || matches!(error, Error::NotInMemory)
            {
                return Err(error.into());
            }
            tracing::error!(%error, "SCAN skipped an unreadable key");
        }
        (next, left) = (scanned.next, left - step);
        if left == 0 {
            // Each scan step has to sort an index table, so make the steps progressively larger in
            // order to need fewer of them.
            left = missing.get().saturating_mul(factor).min(spare);
            (spare, factor) = (spare - left, factor.saturating_mul(2));
        }
    }
    reply.array_header(2);
    let cursor = next.map_or(0, |next| asked.cursor_base + next.number());
    reply.bulk(integer::IntegerText::from_u64(cursor).as_bytes());
    found.write_array(reply);
    Ok(())
}

/// An optional glob pattern for filtering keys. Without a pattern, every key matches.
#[derive(Clone, Default)]
pub struct PatternFilter(Option<Pattern>);

impl PatternFilter {
    /// Compiles a client's glob pattern. `None` matches every key.
    ///
    /// # Errors
    /// Fails if the pattern is too complex.
    pub fn new(pattern: Option<&[u8]>) -> Result<PatternFilter, PatternTooComplex> {
        let pattern =
            pattern.filter(|pattern| glob::literal_prefix(pattern) != LiteralPrefix::Every);
        pattern.map(Pattern::new_checked).transpose().map(PatternFilter)
    }

    /// Returns whether matching the pattern against long names could take too long for a worker
    /// thread.
    pub fn is_slow(&self) -> bool {
        self.0.as_ref().is_some_and(Pattern::is_expensive_to_match)
    }

    pub fn matches(&self, key: &[u8]) -> bool {
        self.0.as_ref().is_none_or(|pattern| pattern.matches(key))
    }
}
