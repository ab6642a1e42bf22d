//! Writes records in batches, for `import`.
//!
//! ```text
//! records ─▶ batch of N ─▶ submit ─▶ … in flight … ─▶ stored
//!                                                       └▶ (--acknowledge) the count so far
//! ```
//!
//! Batches are submitted without waiting for earlier ones. So one sync serves many batches, and
//! records are read while the disk or the network is busy.
//!
//! Invariants:
//! - After a crash, a batch is stored as a whole or not at all. Batches are stored in order, so the
//!   first part of the records remains. (A server may refuse a record and accept all others. In a
//!   cluster, batches are not atomic.)
//! - A count is printed only when all records that it includes are as durable as `--durability` or
//!   the server promises.

use std::num::NonZeroUsize;

use aryavarth::limits::{MAX_KEY_LENGTH, MAX_VALUE_LENGTH};
use aryavarth_types::catalog::{Entry, IfExists};
use serde_json::json;

use super::unreadable::ADVICE;
use crate::arguments::Import;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::formats::Operation;
use crate::output::Output;
use crate::store::{Added, Batch, Ingest, Outcome, Refused};

/// Length of keys and values that ends a batch, in bytes.
const BATCH_BYTES: u64 = 4 << 20;
/// Maximum length of the batches in flight, in bytes.
const IN_FLIGHT_BYTES: u64 = 16 << 20;

/// Whether to print the number of stored records after each batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acknowledge {
    EachBatch,
    Nothing,
}

impl Acknowledge {
    /// What `--acknowledge` asks for.
    pub fn of(arguments: &Import) -> Acknowledge {
        if arguments.acknowledge { Acknowledge::EachBatch } else { Acknowledge::Nothing }
    }
}

/// What to do with a record that the server refuses because of its key or value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnRefusal {
    /// Fail.
    Stop,
    /// Store all others.
    Skip,
}

/// Writes records to a store in batches.
pub struct Filler<'a> {
    ingest: Ingest,
    output: &'a mut Output,
    acknowledge: Acknowledge,
    batch_length: usize,
    /// Records that are not submitted yet.
    batch: Batch,
    /// Number of batches in flight.
    in_flight: usize,
    /// Length of the batches in flight, in bytes.
    in_flight_bytes: u64,
    pub on_refusal: OnRefusal,
    /// Number of stored records before the first failure.
    pub stored: u64,
    /// Number of stored records after the first failure, if there is one.
    pub beyond: Option<u64>,
    /// The reason for each skipped record, with its key.
    pub reasons: Vec<Failure>,
    /// Number of stored batches.
    pub batches: u64,
}

impl<'a> Filler<'a> {
    /// `output` receives the acknowledgements.
    pub fn new(
        ingest: Ingest,
        batch: NonZeroUsize,
        acknowledge: Acknowledge,
        output: &'a mut Output,
    ) -> Filler<'a> {
        Filler {
            ingest,
            output,
            acknowledge,
            batch_length: batch.get(),
            batch: Batch::default(),
            in_flight: 0,
            in_flight_bytes: 0,
            on_refusal: OnRefusal::Stop,
            stored: 0,
            beyond: None,
            reasons: Vec::new(),
            batches: 0,
        }
    }

    /// Writes to another database from now on, once all earlier writes are stored.
    pub fn select(&mut self, database: u64) -> Result<()> {
        self.submit()?;
        self.await_commits()?;
        self.ingest.select(database)
    }

    /// Adds an entry of the catalog, once all earlier writes are stored.
    pub fn add_entry(&mut self, entry: &Entry, if_exists: IfExists) -> Result<Added> {
        self.submit()?;
        self.await_commits()?;
        self.ingest.add_entry(entry, if_exists)
    }

    /// Adds a write to the batch. A large write starts a new batch, so that it is alone in it.
    pub fn add(&mut self, operation: Operation) -> Result<()> {
        if operation.value().len() as u64 >= BATCH_BYTES {
            self.submit()?;
        }
        self.batch.add(operation);
        Ok(())
    }

    /// Whether the batch has reached its maximum size.
    pub fn is_full(&self) -> bool {
        self.batch.len() >= self.batch_length || self.batch.bytes() >= BATCH_BYTES
    }

    /// Submits the batch, and waits while too many bytes are in flight. The error may be that of an
    /// earlier batch.
    pub fn submit(&mut self) -> Result<()> {
        if !self.batch.is_empty() {
            let batch = std::mem::take(&mut self.batch);
            self.in_flight += 1;
            self.in_flight_bytes += batch.bytes();
            self.ingest.submit(batch);
        }
        while let Some(outcome) = self.ingest.poll() {
            self.note_outcome(outcome)?;
        }
        while self.is_too_much_in_flight() {
            let outcome = self.ingest.wait();
            self.note_outcome(outcome)?;
        }
        Ok(())
    }

    /// Waits until all submitted batches are stored.
    pub fn await_commits(&mut self) -> Result<()> {
        let mut committed = Ok(());
        while self.in_flight > 0 {
            let outcome = self.ingest.wait();
            committed = committed.and(self.note_outcome(outcome));
        }
        committed
    }

    /// Closes the store. No batch may be in flight.
    pub fn close(self) -> Result<()> {
        self.ingest.close()
    }

    fn is_too_much_in_flight(&self) -> bool {
        let most = match self.acknowledge {
            // The process that reads the count may wait for it before it sends the next line.
            Acknowledge::EachBatch => 1,
            Acknowledge::Nothing => self.ingest.window(),
        };
        self.in_flight >= most || self.in_flight_bytes >= IN_FLIGHT_BYTES
    }

    fn note_outcome(&mut self, outcome: Outcome) -> Result<()> {
        self.in_flight -= 1;
        self.in_flight_bytes -= outcome.bytes;
        let mut refused = match outcome.result {
            Ok(refused) => refused,
            Err(failure) => {
                self.beyond.get_or_insert(0);
                return Err(failure);
            }
        };
        let stored = outcome.records - refused.len() as u64;
        let is_skipped = |record: &&Refused| self.on_refusal == OnRefusal::Skip && record.is_unfit;
        let skipped = refused.iter().take_while(is_skipped).count();
        let failed = refused.drain(skipped..).next();
        self.reasons.extend(refused.into_iter().map(|record| record.failure));
        if let Some(Refused { before, failure, is_unfit }) = failed {
            let before = before - skipped as u64;
            self.count(before);
            *self.beyond.get_or_insert(0) += stored - before;
            return Err(if is_unfit {
                failure.hinted_if_bare(Exit::Refused, ADVICE)
            } else {
                failure
            });
        }
        self.count(stored);
        if self.beyond.is_some() {
            return Ok(());
        }
        self.batches += 1;
        self.report_stored()
    }

    /// Counts stored records. `stored` must not include those after a failure, as the user
    /// continues from there.
    fn count(&mut self, records: u64) {
        *self.beyond.as_mut().unwrap_or(&mut self.stored) += records;
    }

    fn report_stored(&mut self) -> Result<()> {
        if self.acknowledge == Acknowledge::Nothing {
            return Ok(());
        }
        let stored = self.stored;
        let json = json!({ "acknowledged": stored });
        let reported =
            self.output.result(&json, &stored.to_string()).and_then(|()| self.output.flush());
        // The reader has closed the output. The import continues, as only the acknowledgements are
        // lost.
        if let Err(Failure::ReaderGone) = reported {
            self.acknowledge = Acknowledge::Nothing;
            return Ok(());
        }
        reported
    }
}

/// Why a record cannot be stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unfit {
    /// The key is too long.
    Key(usize),
    /// The value is too long.
    Value(usize),
}

impl Unfit {
    /// Checks the lengths of the key and the value.
    pub fn of(operation: &Operation) -> Option<Unfit> {
        let key = operation.key().len();
        let value = operation.value().len();
        if key > MAX_KEY_LENGTH {
            Some(Unfit::Key(key))
        } else {
            (value > MAX_VALUE_LENGTH).then_some(Unfit::Value(value))
        }
    }

    /// The error message.
    pub fn detail(self) -> String {
        let (what, length, maximum) = match self {
            Unfit::Key(length) => ("key", length, MAX_KEY_LENGTH),
            Unfit::Value(length) => ("value", length, MAX_VALUE_LENGTH),
        };
        format!("the {what} is {length} bytes; allowed: 0 to {maximum}")
    }
}
