//! Repeats a transaction until it commits.
//!
//! | run | reads | other writers |
//! |---|---|---|
//! | 1, 2 | usually the newest state; stops at the first newer write | continue |
//! | 3 | a snapshot, so it runs to its end and shows how long it takes | continue |
//! | later | a snapshot | wait for its [turn](crate::store::turns) |

use super::commit::LogState;
use super::{Source, Transaction};
use crate::error::{Error, Result};
use crate::store::KvStore;
use crate::store::turns::Contender;

const RUNS_WITHOUT_TURN: u32 = 3;
/// Only for conflicts with writes that wait for no turn, such as those of replicated logs.
const MOST_RUNS: u32 = 10_000;
/// How often a transaction is repeated because its snapshot has ended. If one snapshot needs too much
/// memory, all end.
const MOST_ENDED_SNAPSHOTS: u32 = 8;

/// The state of a transaction between its runs.
struct Runs<'a> {
    store: &'a KvStore,
    count: u32,
    source: Source,
    ended_snapshots: u32,
    contender: Contender<'a>,
    /// The state of the log when the last run began, if it had a turn.
    log_state: Option<LogState>,
}

/// Runs `run` until no other write is in its way. See [`KvStore::transaction`].
pub fn run<T, E: From<Error>>(
    store: &KvStore,
    mut run: impl FnMut(&mut Transaction) -> std::result::Result<T, E>,
) -> std::result::Result<T, E> {
    let turns = &store.core().writer.turns;
    turns.check_outside_transaction()?;
    let mut runs = Runs::new(store);
    loop {
        let mut transaction = runs.begin()?;
        let outcome = turns.refusing_writes(|| run(&mut transaction));
        transaction.has_failed = outcome.is_err();
        if runs.end(transaction)? {
            return outcome;
        }
    }
}

impl Runs<'_> {
    fn new(store: &KvStore) -> Runs<'_> {
        Runs {
            store,
            count: 0,
            source: Source::Newest,
            ended_snapshots: 0,
            contender: Contender::new(&store.core().writer.turns, &*store.core().options.disk),
            log_state: None,
        }
    }

    fn begin(&mut self) -> Result<Transaction> {
        let core = self.store.core();
        self.contender.end_run();
        self.count += 1;
        match self.count {
            1 => {}
            // A run during the turn of another transaction would probably be wasted.
            2..=RUNS_WITHOUT_TURN => core.writer.turns.admit()?,
            MOST_RUNS.. => return Err(Error::Conflict),
            _ => self.contender.keep_turn()?,
        }
        if self.count >= RUNS_WITHOUT_TURN {
            self.source = Source::Snapshot;
            self.contender.begin_run();
        }
        let mut run = Transaction::begin(self.store, self.source, self.contender.turn.as_ref())?;
        run.ignores_expiry = run.log_state.is_some() && run.log_state == self.log_state;
        self.log_state = run.log_state;
        Ok(run)
    }

    /// Commits a run. Returns `false` if the transaction must be repeated.
    fn end(&mut self, transaction: Transaction) -> Result<bool> {
        let mut disk_full = None;
        match transaction.commit(self.store.core(), &mut self.contender.turn, &mut disk_full) {
            Ok(None) => return Ok(true),
            Ok(Some(next)) => self.source = next,
            Err(Error::SnapshotEnded) if self.ended_snapshots < MOST_ENDED_SNAPSHOTS => {
                self.ended_snapshots += 1;
                drop(transaction);
                // Until this memory is free, the next write would end the next snapshot, too.
                self.store.contents().keyspaces.free_history();
            }
            Err(Error::SnapshotEnded) => return Err(disk_full.unwrap_or(Error::SnapshotEnded)),
            Err(error) => return Err(error),
        }
        Ok(false)
    }
}
