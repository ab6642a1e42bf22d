//! Bulk-loads data into a cluster by sending each write to the leader of its key's slot.
//!
//! Each batch is split into one pipeline per node. A write that is redirected or temporarily
//! rejected is retried, together with any later writes to the same key.
//!
//! ```text
//!  batch ─┬─▶ node 1   SET SET …      a pipeline for each node
//!         ├─▶ node 2   SET …
//!         └─▶ node 3   SET SET …      MOVED, TRYAGAIN ─▶ retry
//! ```
//!
//! Invariants:
//! - A batch is sent only after the previous one has been answered, so the writes to each key stay
//!   in order.
//! - Batches are not atomic. After a crash, any subset of a batch's writes may have been applied.

use std::collections::BTreeSet;

use aryavarth_client::{RETRY_DELAY, parse_moved_target};
use aryavarth_resp::{ErrorKind, ErrorReply, Value};
use aryavarth_types::catalog::{CatalogEntry, ConflictPolicy};

use super::cluster::SlotLeaders;
use super::ingest::{PayloadFormat, build_write_command};
use super::link::{CommandAccess, ServerConnection};
use super::replies::describe_rejected_write;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::formats::Operation;
use crate::store::{AddEntryOutcome, Batch, BatchOutcome, RejectedRecord};

/// Maximum number of attempts for a write that no node accepts. All attempts together take about
/// ten seconds.
const MAX_TRIES: usize = 100;

pub struct ClusterIngest {
    leaders: SlotLeaders,
    /// A connection to each leader.
    links: Vec<ServerConnection>,
    payloads: PayloadFormat,
    sent: Option<Sent>,
}

struct Sent {
    batch: Batch,
    /// For each leader's connection, the error that broke it, if any.
    broken: Vec<Option<Failure>>,
}

/// The writes of a batch that were not executed.
#[derive(Default)]
struct Unwritten<'b> {
    /// Writes to retry, with their positions in the batch.
    postponed: Vec<(usize, &'b Operation)>,
    refused: Vec<RejectedRecord>,
}

impl ClusterIngest {
    /// Starts a bulk load into the cluster that `link` is connected to. Returns `None` if the
    /// server is not part of a cluster.
    pub fn connect(link: &mut ServerConnection) -> Result<Option<ClusterIngest>> {
        let Some(leaders) = SlotLeaders::fetch(link)? else { return Ok(None) };
        let open = leaders.addresses().iter().map(|place| link.connect_to_node(place));
        let links = open.collect::<Result<_>>()?;
        let payloads = PayloadFormat::detect(link);
        Ok(Some(ClusterIngest { leaders, links, payloads, sent: None }))
    }

    /// Switches every connection to another database. No batch may be in flight.
    pub fn select(&mut self, database: u64) -> Result<()> {
        self.links.iter_mut().try_for_each(|link| link.select(database))
    }

    /// Adds a function library or index definition on every leader. No batch may be in flight.
    pub fn add_catalog_entry(
        &mut self,
        entry: &CatalogEntry,
        if_exists: ConflictPolicy,
    ) -> Result<AddEntryOutcome> {
        for link in &mut self.links {
            if super::catalog::add(link, entry, if_exists)? == AddEntryOutcome::NameIsTaken {
                return Ok(AddEntryOutcome::NameIsTaken);
            }
        }
        Ok(AddEntryOutcome::Yes)
    }

    /// Sends a batch to the leaders. Panics if the previous batch is still in flight.
    pub fn submit(&mut self, batch: Batch) {
        assert!(self.sent.is_none(), "one batch at a time");
        let mut packed = vec![Vec::new(); self.links.len()];
        for operation in batch.operations() {
            let owner = self.leaders.leader_index(operation.key());
            build_write_command(operation, self.payloads).encode_into(&mut packed[owner]);
        }
        let send = |(link, packed): (&mut ServerConnection, Vec<u8>)| {
            let sent = if packed.is_empty() { Ok(()) } else { link.send(&packed) };
            sent.err().map(|broken| link.connection_lost_error(&broken, CommandAccess::Writes))
        };
        let broken = self.links.iter_mut().zip(packed).map(send).collect();
        self.sent = Some(Sent { batch, broken });
    }

    /// Waits for the outcome of the in-flight batch. Returns `None` if there is none.
    pub fn wait(&mut self) -> Option<BatchOutcome> {
        let Sent { batch, mut broken } = self.sent.take()?;
        let Unwritten { postponed, mut refused } = self.read_replies(&batch, &mut broken);
        if !postponed.is_empty() {
            self.refresh_leaders();
        }
        let result: Result<()> = match broken.into_iter().flatten().next() {
            Some(failure) => Err(failure),
            None => postponed.into_iter().try_for_each(|(number, operation)| {
                refused.extend(self.retry_write(number, operation)?);
                Ok(())
            }),
        };
        refused.sort_by_key(|record| record.before);
        let records = batch.len() as u64;
        let bytes = batch.size_bytes();
        let is_alone = records == 1;
        let result = result.map(|()| refused).map_err(|failure| {
            if is_alone {
                failure
            } else {
                failure.with_partial_progress("an unknown part of its batch")
            }
        });
        Some(BatchOutcome { records, bytes, result })
    }

    fn read_replies<'b>(
        &mut self,
        batch: &'b Batch,
        broken: &mut [Option<Failure>],
    ) -> Unwritten<'b> {
        let mut unwritten = Unwritten::default();
        let mut keys = BTreeSet::new();
        for (number, operation) in batch.operations().iter().enumerate() {
            let owner = self.leaders.leader_index(operation.key());
            if broken[owner].is_some() {
                continue;
            }
            let link = &mut self.links[owner];
            match link.read_reply(CommandAccess::Writes) {
                Ok(Value::Error(error)) if is_transient(&error) => {
                    keys.insert(operation.key());
                    unwritten.postponed.push((number, operation));
                }
                Ok(Value::Error(error)) => {
                    let record =
                        describe_rejected_write(number, operation, &error, link.endpoint());
                    unwritten.refused.push(record);
                }
                // This write succeeded, but an earlier write to the same key will be retried, so
                // repeat it as well to preserve the order.
                Ok(_) if keys.contains(operation.key()) => {
                    unwritten.postponed.push((number, operation));
                }
                Ok(_) => {}
                Err(failure) => broken[owner] = Some(failure),
            }
        }
        unwritten
    }

    /// Retries a write until a leader accepts or definitively rejects it.
    fn retry_write(
        &mut self,
        number: usize,
        operation: &Operation,
    ) -> Result<Option<RejectedRecord>> {
        let mut tries = 0;
        loop {
            tries += 1;
            let owner = self.leaders.leader_index(operation.key());
            let link = &mut self.links[owner];
            let failure = match link
                .query_leader(&build_write_command(operation, self.payloads), CommandAccess::Writes)
            {
                Ok(Value::Error(error)) => {
                    let record =
                        describe_rejected_write(number, operation, &error, link.endpoint());
                    if !record.failure.has_exit_code(Exit::Unreachable) {
                        return Ok(Some(record));
                    }
                    record.failure
                }
                Ok(_) => return Ok(None),
                Err(failure) => failure,
            };
            if !failure.has_exit_code(Exit::Unreachable) || tries == MAX_TRIES {
                return Err(failure);
            }
            std::thread::sleep(RETRY_DELAY);
            self.refresh_leaders();
        }
    }

    /// Refreshes the slot map and the connections from the first node that responds.
    fn refresh_leaders(&mut self) {
        let known =
            self.links.iter_mut().find_map(|link| ClusterIngest::connect(link).ok().flatten());
        if let Some(known) = known {
            *self = known;
        }
    }
}

/// Returns whether the error is transient, meaning that the write was not applied and can be
/// retried.
fn is_transient(error: &ErrorReply) -> bool {
    parse_moved_target(error).is_some()
        || matches!(error.kind(), ErrorKind::TryAgain | ErrorKind::ClusterDown | ErrorKind::Loading)
}
