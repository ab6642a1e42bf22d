//! Retries a transaction until it commits, escalating from optimistic attempts to exclusive write
//! access.
//!
//! | attempt | reads from | other writers |
//! |---|---|---|
//! | 1, 2 | usually the newest state, aborting at the first newer write | continue |
//! | 3 | a snapshot, so that it runs to completion and can be timed | continue |
//! | later | a snapshot | wait until the transaction's [turn](crate::store::transaction::turns) ends |

use super::commit::LogFingerprint;
use super::{ReadMode, Transaction};
use crate::error::{Error, Result};
use crate::store::KvStore;
use crate::store::transaction::turns::ExclusiveAccessRetryState;

const OPTIMISTIC_ATTEMPTS: u32 = 3;
/// Maximum number of attempts per transaction. A transaction can reach this limit only by
/// conflicting with writes that proceed even while it has exclusive write access, such as writes
/// from replicated logs.
const MAX_ATTEMPTS: u32 = 10_000;
/// Maximum number of retries after the transaction's snapshot has been invalidated. When any
/// snapshot uses too much memory, all snapshots are invalidated, so this transaction may not be at
/// fault and a retry may succeed.
const MAX_ENDED_SNAPSHOTS: u32 = 8;

/// The retry state that a transaction carries between attempts.
struct RetryState<'a> {
    store: &'a KvStore,
    count: u32,
    source: ReadMode,
    ended_snapshots: u32,
    contender: ExclusiveAccessRetryState<'a>,
    /// The state of the log when the previous attempt began, if that attempt had exclusive write
    /// access.
    log_state: Option<LogFingerprint>,
}

/// Calls `run` repeatedly until it completes without a conflict. See [`KvStore::transaction`].
pub fn run<T, E: From<Error>>(
    store: &KvStore,
    mut run: impl FnMut(&mut Transaction) -> std::result::Result<T, E>,
) -> std::result::Result<T, E> {
    let turns = &store.core().writer.turns;
    turns.check_not_in_transaction()?;
    let mut runs = RetryState::new(store);
    loop {
        let mut transaction = runs.begin()?;
        let outcome = turns.with_writes_rejected(|| run(&mut transaction));
        transaction.has_failed = outcome.is_err();
        if runs.end(transaction)? {
            return outcome;
        }
    }
}

impl RetryState<'_> {
    fn new(store: &KvStore) -> RetryState<'_> {
        RetryState {
            store,
            count: 0,
            source: ReadMode::Newest,
            ended_snapshots: 0,
            contender: ExclusiveAccessRetryState::new(
                &store.core().writer.turns,
                &*store.core().options.disk,
            ),
            log_state: None,
        }
    }

    fn begin(&mut self) -> Result<Transaction> {
        let core = self.store.core();
        self.contender.end_attempt();
        self.count += 1;
        match self.count {
            1 => {}
            // Wait while another transaction has exclusive write access, because an attempt made
            // now would probably be wasted.
            2..=OPTIMISTIC_ATTEMPTS => core.writer.turns.wait_for_admission()?,
            MAX_ATTEMPTS.. => return Err(Error::Conflict),
            _ => self.contender.ensure_exclusive_access()?,
        }
        if self.count >= OPTIMISTIC_ATTEMPTS {
            self.source = ReadMode::Snapshot;
            self.contender.begin_attempt();
        }
        let mut run = Transaction::begin(self.store, self.source, self.contender.turn.as_ref())?;
        run.ignores_expiry = run.log_state.is_some() && run.log_state == self.log_state;
        self.log_state = run.log_state;
        Ok(run)
    }

    /// Tries to commit an attempt. Returns `false` if the transaction must be retried.
    fn end(&mut self, transaction: Transaction) -> Result<bool> {
        let mut disk_full = None;
        match transaction.commit(self.store.core(), &mut self.contender.turn, &mut disk_full) {
            Ok(None) => return Ok(true),
            Ok(Some(next)) => self.source = next,
            Err(Error::SnapshotEnded) if self.ended_snapshots < MAX_ENDED_SNAPSHOTS => {
                self.ended_snapshots += 1;
                drop(transaction);
                // Free the old snapshot's history now, or the next write would exceed the memory
                // limit and invalidate the new snapshot too.
                self.store.contents().keyspaces.prune_history();
            }
            Err(Error::SnapshotEnded) => return Err(disk_full.unwrap_or(Error::SnapshotEnded)),
            Err(error) => return Err(error),
        }
        Ok(false)
    }
}
