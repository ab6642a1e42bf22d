//! Repeats a transaction until it commits.
//!
//! | run | reads | other writers |
//! |---|---|---|
//! | 1, 2 | usually the newest state; stops at the first newer write | continue |
//! | 3 | a snapshot, so it runs to its end and shows how long it takes | continue |
//! | later | a snapshot | wait for its [turn](crate::store::turns) |

use std::time::Duration;

use super::{Source, Transaction};
use crate::error::{Error, Result};
use crate::store::KvStore;
use crate::store::turns::Turn;

const RUNS_WITHOUT_TURN: u32 = 3;
/// If so many ever longer turns are revoked, the closure waits for the writer that is in its way.
const MOST_REVOKED_TURNS: u32 = 3;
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
    turn: Option<Turn<'a>>,
    revoked_turns: u32,
    /// When the last run began, if it was timed.
    begun: Option<Duration>,
    longest: Duration,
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
            turn: None,
            revoked_turns: 0,
            begun: None,
            longest: Duration::ZERO,
        }
    }

    fn begin(&mut self) -> Result<Transaction> {
        let core = self.store.core();
        let now = || core.options.disk.monotonic();
        if let Some(begun) = self.begun {
            self.longest = self.longest.max(now().saturating_sub(begun));
        }
        self.count += 1;
        match self.count {
            1 => {}
            // A run during the turn of another transaction would probably be wasted.
            2..=RUNS_WITHOUT_TURN => core.writer.turns.admit()?,
            MOST_RUNS.. => return Err(Error::Conflict),
            _ => self.keep_turn()?,
        }
        if self.count >= RUNS_WITHOUT_TURN {
            (self.source, self.begun) = (Source::Snapshot, Some(now()));
        }
        Transaction::begin(self.store, self.source, self.turn.as_ref())
    }

    fn keep_turn(&mut self) -> Result<()> {
        if self.turn.as_ref().is_some_and(|turn| !turn.is_revoked()) {
            return Ok(());
        }
        self.revoked_turns += u32::from(self.turn.is_some());
        if self.revoked_turns == MOST_REVOKED_TURNS {
            return Err(Error::Conflict);
        }
        self.turn = Some(self.store.core().writer.turns.take(self.longest));
        Ok(())
    }

    /// Commits a run. Returns `false` if the transaction must be repeated.
    fn end(&mut self, transaction: Transaction) -> Result<bool> {
        let mut disk_full = None;
        match transaction.commit(self.store.core(), &mut self.turn, &mut disk_full) {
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
