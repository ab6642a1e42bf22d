//! Writes imported records in pipelined batches.
//!
//! ```text
//! records ─▶ batch of N ─▶ submit ─▶ … in flight … ─▶ stored
//!                                                       └▶ --acknowledge prints the record count
//! ```
//!
//! Each batch is submitted without waiting for earlier ones to finish. This lets one sync cover
//! many batches, and overlaps reading the input with disk or network I/O.
//!
//! Invariants:
//! - Batches are atomic and are stored in order, so a crash leaves a prefix of the input. There are
//!   two exceptions: a server may reject one record while accepting the rest, and batches are not
//!   atomic in a cluster.
//! - A count is printed only once every record it includes is as durable as `--durability` or the
//!   server promises.

use std::num::NonZeroUsize;

use aryavarth::limits::{MAX_KEY_LENGTH, MAX_VALUE_LENGTH};
use aryavarth_types::catalog::{CatalogEntry, ConflictPolicy};
use serde_json::json;

use super::unreadable::SKIP_UNREADABLE_HINT;
use crate::arguments::ImportArgs;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::formats::Operation;
use crate::output::Output;
use crate::store::{AddEntryOutcome, Batch, BatchOutcome, IngestTarget, RejectedRecord};

/// A batch is submitted once its keys and values total this many bytes.
const BATCH_BYTES: u64 = 4 << 20;
/// Limit on the total size of in-flight batches, in bytes.
const IN_FLIGHT_BYTES: u64 = 16 << 20;

/// Whether to print the number of stored records after each batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AcknowledgeMode {
    EachBatch,
    Nothing,
}

impl AcknowledgeMode {
    /// Returns the mode selected by the `--acknowledge` flag.
    pub fn from_arguments(arguments: &ImportArgs) -> AcknowledgeMode {
        if arguments.acknowledge { AcknowledgeMode::EachBatch } else { AcknowledgeMode::Nothing }
    }
}

/// What to do when the server rejects a record because of its key or value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnRejectedRecord {
    /// Fail the import at the first rejected record.
    Stop,
    /// Skip the rejected record and store the rest.
    Skip,
}

/// Writes records to a store in batches.
pub struct BatchWriter<'a> {
    ingest: IngestTarget,
    output: &'a mut Output,
    acknowledge: AcknowledgeMode,
    batch_length: usize,
    /// Records that have not been submitted yet.
    batch: Batch,
    /// Number of batches in flight.
    in_flight: usize,
    /// Total size of the in-flight batches, in bytes.
    in_flight_bytes: u64,
    pub on_refusal: OnRejectedRecord,
    /// Number of records stored before the first failure.
    pub stored: u64,
    /// Number of records stored after the first failure, or `None` if nothing has failed.
    pub beyond: Option<u64>,
    /// One error per skipped record, naming the key and the reason.
    pub reasons: Vec<Failure>,
    /// Number of stored batches.
    pub batches: u64,
}

impl<'a> BatchWriter<'a> {
    /// Creates a writer that submits up to `batch` records at a time and prints any
    /// acknowledgements to `output`.
    pub fn new(
        ingest: IngestTarget,
        batch: NonZeroUsize,
        acknowledge: AcknowledgeMode,
        output: &'a mut Output,
    ) -> BatchWriter<'a> {
        BatchWriter {
            ingest,
            output,
            acknowledge,
            batch_length: batch.get(),
            batch: Batch::default(),
            in_flight: 0,
            in_flight_bytes: 0,
            on_refusal: OnRejectedRecord::Stop,
            stored: 0,
            beyond: None,
            reasons: Vec::new(),
            batches: 0,
        }
    }

    /// Waits for all earlier writes to be stored, then switches to another database.
    pub fn select(&mut self, database: u64) -> Result<()> {
        self.submit()?;
        self.await_commits()?;
        self.ingest.select(database)
    }

    /// Waits for all earlier writes to be stored, then adds a function library or index definition.
    pub fn add_catalog_entry(
        &mut self,
        entry: &CatalogEntry,
        if_exists: ConflictPolicy,
    ) -> Result<AddEntryOutcome> {
        self.submit()?;
        self.await_commits()?;
        self.ingest.add_catalog_entry(entry, if_exists)
    }

    /// Adds a write to the current batch. A large value is given a batch of its own.
    pub fn add(&mut self, operation: Operation) -> Result<()> {
        if operation.value().len() as u64 >= BATCH_BYTES {
            self.submit()?;
        }
        self.batch.add(operation);
        Ok(())
    }

    /// Returns whether the current batch has reached its record or byte limit.
    pub fn is_full(&self) -> bool {
        self.batch.len() >= self.batch_length || self.batch.size_bytes() >= BATCH_BYTES
    }

    /// Submits the current batch, and blocks while too much data is in flight. A returned error may
    /// come from an earlier batch.
    pub fn submit(&mut self) -> Result<()> {
        if !self.batch.is_empty() {
            let batch = std::mem::take(&mut self.batch);
            self.in_flight += 1;
            self.in_flight_bytes += batch.size_bytes();
            self.ingest.submit(batch);
        }
        while let Some(outcome) = self.ingest.poll() {
            self.record_outcome(outcome)?;
        }
        while self.is_too_much_in_flight() {
            let outcome = self.ingest.wait();
            self.record_outcome(outcome)?;
        }
        Ok(())
    }

    /// Waits until all submitted batches are stored.
    pub fn await_commits(&mut self) -> Result<()> {
        let mut committed = Ok(());
        while self.in_flight > 0 {
            let outcome = self.ingest.wait();
            committed = committed.and(self.record_outcome(outcome));
        }
        committed
    }

    /// Closes the store. No batch may be in flight.
    pub fn close(self) -> Result<()> {
        self.ingest.close()
    }

    fn is_too_much_in_flight(&self) -> bool {
        let most = match self.acknowledge {
            // Do not pipeline, because the producer may wait for each acknowledgement before it
            // sends the next line.
            AcknowledgeMode::EachBatch => 1,
            AcknowledgeMode::Nothing => self.ingest.max_in_flight_batches(),
        };
        self.in_flight >= most || self.in_flight_bytes >= IN_FLIGHT_BYTES
    }

    fn record_outcome(&mut self, outcome: BatchOutcome) -> Result<()> {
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
        let is_skipped =
            |record: &&RejectedRecord| self.on_refusal == OnRejectedRecord::Skip && record.is_unfit;
        let skipped = refused.iter().take_while(is_skipped).count();
        let failed = refused.drain(skipped..).next();
        self.reasons.extend(refused.into_iter().map(|record| record.failure));
        if let Some(RejectedRecord { before, failure, is_unfit }) = failed {
            let before = before - skipped as u64;
            self.count(before);
            *self.beyond.get_or_insert(0) += stored - before;
            return Err(if is_unfit {
                failure.with_default_hint_if_exit_code(Exit::Refused, SKIP_UNREADABLE_HINT)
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

    /// Adds to the count of stored records. Records stored after a failure are counted separately,
    /// because `stored` must remain the position from which the user can resume the import.
    fn count(&mut self, records: u64) {
        *self.beyond.as_mut().unwrap_or(&mut self.stored) += records;
    }

    fn report_stored(&mut self) -> Result<()> {
        if self.acknowledge == AcknowledgeMode::Nothing {
            return Ok(());
        }
        let stored = self.stored;
        let json = json!({ "acknowledged": stored });
        let reported =
            self.output.print_result(&json, &stored.to_string()).and_then(|()| self.output.flush());
        // If the reader has closed the output, keep importing, because only the acknowledgements
        // are lost.
        if let Err(Failure::ReaderGone) = reported {
            self.acknowledge = AcknowledgeMode::Nothing;
            return Ok(());
        }
        reported
    }
}

/// Why a record cannot be stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OversizedRecord {
    /// The key is too long.
    Key(usize),
    /// The value is too long.
    Value(usize),
}

impl OversizedRecord {
    /// Returns which size limit the operation's key or value exceeds, or `None` if both fit.
    pub fn from_operation(operation: &Operation) -> Option<OversizedRecord> {
        let key = operation.key().len();
        let value = operation.value().len();
        if key > MAX_KEY_LENGTH {
            Some(OversizedRecord::Key(key))
        } else {
            (value > MAX_VALUE_LENGTH).then_some(OversizedRecord::Value(value))
        }
    }

    /// Returns an error message that states the actual and maximum lengths.
    pub fn error_message(self) -> String {
        let (what, length, maximum) = match self {
            OversizedRecord::Key(length) => ("key", length, MAX_KEY_LENGTH),
            OversizedRecord::Value(length) => ("value", length, MAX_VALUE_LENGTH),
        };
        format!("the {what} is {length} bytes; allowed: 0 to {maximum}")
    }
}
