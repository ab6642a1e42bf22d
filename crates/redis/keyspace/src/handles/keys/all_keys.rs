//! Operations on all keys of a database: counting, listing, random selection and removal. Scans
//! proceed in many short steps.

mod count;
mod random;
mod remove;
mod rewrite;
mod scan;
mod slot;

use std::ops::ControlFlow;
use std::sync::Arc;

use crate::Data;
use aryavarth::{EntryRef, Error, Keyspace, ScanPosition, UnixMillis};
use aryavarth_resp::Reply;

pub use self::count::{
    CountAccuracy, KeyCounts, has_unverified_writes, key_count, key_counts, needs_expiry_sampling,
    reply_with_key_count, reply_with_keyspace_stats,
};
pub use self::random::reply_with_random_key;
pub use self::remove::{clear_leader_shards, remove_all, remove_all_in_transaction};
pub use self::rewrite::{LeaderShards, all_shard_descriptors};
pub use self::scan::{
    CorruptionPolicy, KeyScanRequest, POSITION_BITS, PatternFilter, TypeFilter,
    reply_with_matching_keys, reply_with_scan_page,
};
pub use self::slot::{reply_with_slot_key_count, reply_with_slot_keys};
use crate::ClientFlags;
use crate::Context;
use crate::error::{CommandError, CommandResult};
use crate::handles::access::is_hidden_by_expiry;
use crate::handles::context::CommandMode;
use crate::handles::work::check_not_cancelled;

/// Number of keys read in the first step of a scan. This small step is enough for a caller that
/// only needs one arbitrary key.
const FIRST_STEP: usize = 1 << 8;
/// Maximum number of keys in one step of a scan.
const LONGEST_STEP: usize = 1 << 16;

const ENDING: CommandError = CommandError::retry("TRYAGAIN This node is shutting down");

/// The command and client on whose behalf a database is being scanned.
#[derive(Clone)]
struct ScanRequester {
    mode: CommandMode,
    /// Whether the command is part of a transaction or script that is cancelled when its connection
    /// closes.
    is_in_stoppable_unit: bool,
    keyspace: Keyspace,
    client: Arc<ClientFlags>,
    hidden_until: Option<UnixMillis>,
}

impl ScanRequester {
    fn from_context(cx: &mut Context<'_, '_>) -> ScanRequester {
        let client = Arc::clone(cx.caller.flags);
        let hidden_until = cx.access.expiry_cutoff();
        let is_in_stoppable_unit = cx.work_budget().is_cancellable();
        let keyspace = cx.keyspace().clone();
        ScanRequester { mode: cx.mode, is_in_stoppable_unit, keyspace, client, hidden_until }
    }

    fn sees(&self, entry: &EntryRef<'_>) -> bool {
        !is_hidden_by_expiry(entry.expires_at, self.hidden_until)
    }

    /// Fails if the scan should be cancelled because the server is closing or the client has
    /// disconnected. A transaction on a worker is never cancelled, so that it is not left half
    /// done.
    fn check(&self, data: &Data) -> CommandResult {
        match self.mode {
            CommandMode::Transaction if !self.is_in_stoppable_unit => Ok(()),
            CommandMode::Single if data.shutdown.is_closing() => Err(ENDING),
            _ => check_not_cancelled(&self.client),
        }
    }
}

/// Moves a job that reads many keys to another thread. Inside a transaction or script, the job runs
/// inline instead and may block on the disk. If the request is being attempted with non-blocking
/// reads, that attempt is therefore abandoned first.
fn offload(
    cx: &mut Context<'_, '_>,
    reply: &mut Reply<'_>,
    job: impl FnOnce(&Data, &mut Reply<'_>) -> CommandResult + Send + 'static,
) -> CommandResult {
    if cx.mode == CommandMode::Transaction {
        cx.access.non_blocking_attempt().require_blocking_reads()?;
    }
    cx.offload(reply, job)
}

/// Calls `show` for every entry in the command's database until it returns `Break`.
///
/// # Errors
/// Fails if the server is closing or the client has disconnected. A corrupt key is reported only
/// after all other keys have been visited.
fn each_entry(
    data: &Data,
    asker: &ScanRequester,
    mut show: impl FnMut(EntryRef<'_>) -> ControlFlow<()>,
) -> CommandResult {
    let mut position = Some(ScanPosition::START);
    let mut corruption = None;
    let mut step = FIRST_STEP;
    while let Some(at) = position {
        asker.check(data)?;
        let mut flow = ControlFlow::Continue(());
        let scanned = asker.keyspace.scan(at, step, |entry| {
            if flow.is_continue() && asker.sees(&entry) {
                flow = show(entry);
            }
        })?;
        if flow.is_break() {
            return Ok(());
        }
        corruption = corruption.or(scanned.corruption);
        position = scanned.next;
        step = (step * 2).min(LONGEST_STEP);
    }
    corruption.map_or(Ok(()), |corruption| Err(corruption.into()))
}

/// Calls `show` for every key in a snapshot of the command's database. Returns `false` if the
/// snapshot is invalidated early, for example on a full disk. Fails like [`each_entry`].
fn each_key_of_snapshot(
    data: &Data,
    asker: &ScanRequester,
    mut show: impl FnMut(&[u8]),
) -> Result<bool, CommandError> {
    let mut corruption = None;
    for (number, key) in data.store.snapshot()?.iter(&asker.keyspace).keys().enumerate() {
        if number.is_multiple_of(FIRST_STEP) {
            asker.check(data)?;
        }
        match key {
            Ok(key) => show(&key),
            Err(Error::SnapshotEnded) => return Ok(false),
            Err(error) => corruption = corruption.or(Some(error)),
        }
    }
    corruption.map_or(Ok(true), |error| Err(error.into()))
}
