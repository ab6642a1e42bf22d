//! Applies the commands received from a master, and acknowledges them once they have been committed
//! locally.

use std::io;
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_resp::cmd;
use aryavarth_types::append_only::AofCommandReader;
use aryavarth_types::integer;

use super::Master;
use super::follow::{ReplicationFailure, check_apply_result};
use super::link::{HeartbeatKind, MasterConnection};
use super::round::ReplicationAttempt;
use super::stored_offset::{COMMAND_BOUNDARY_MARKER, OffsetTracker};
use crate::psync::position::{OffsetAccuracy, ReplicationPosition};
use crate::rdb_files::{
    AddedAfterFlush, CommandApplier, IndexFlushDetector, drop_indexes_except, input_memory_limit,
};
use crate::server::Server;

/// The encoded prefix of `REPLCONF GETACK *`, with which the source requests an acknowledgement.
const GETACK: &[u8] = b"*3\r\n$8\r\nREPLCONF\r\n";
/// Minimum interval between saves of the replication offset, when only commands that write nothing
/// (such as `PING`) have advanced it.
const STORE_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct MasterStream<'s> {
    server: &'s Server,
    master: &'s Master,
    offset_tracker: Option<&'s OffsetTracker>,
    /// The index of this master within the source cluster, if the source has several masters.
    number_in_cluster: Option<usize>,
    commands: AofCommandReader<MasterConnection>,
    applier: CommandApplier<'s>,
    /// The position up to which all commands have been applied or are in flight.
    position: &'s mut ReplicationPosition,
    /// The offset up to which commands were sent to the applier's destination.
    sent: u64,
    /// When the position was last persisted, on the monotonic clock.
    stored_at: Duration,
}

/// An additional action that a replicated command or transaction requires from the stream reader.
enum Demand {
    Nothing,
    Acknowledgement,
    /// Drop all search indexes except the listed ones.
    KeepIndexes(AddedAfterFlush),
}

impl<'s> MasterStream<'s> {
    /// Creates a reader for the stream of `master`, where `number` is its index among the source's
    /// masters.
    pub fn new(
        round: &'s ReplicationAttempt<'s>,
        (master, number): (&'s Master, usize),
        input: MasterConnection,
        mut applier: CommandApplier<'s>,
        position: &'s mut ReplicationPosition,
    ) -> MasterStream<'s> {
        applier.add(&cmd("SELECT").number_arg(position.database), position.offset);
        MasterStream {
            server: round.server,
            master,
            offset_tracker: round.offset_tracker(),
            number_in_cluster: (round.masters > 1).then_some(number),
            commands: AofCommandReader::new(input, position.offset)
                .with_memory_limit(input_memory_limit()),
            applier,
            sent: position.offset,
            position,
            stored_at: clock::monotonic_now(),
        }
    }

    /// Applies commands until the stream fails, and returns the reason. No command is still running
    /// when this returns.
    pub fn run(mut self) -> Result<(), ReplicationFailure> {
        let outcome = match self.receive() {
            // Apply the commands that arrived before the connection broke, despite the failure.
            Err(ReplicationFailure::Broken(why)) => {
                self.flush(0).and(Err(ReplicationFailure::Broken(why)))
            }
            outcome => outcome,
        };
        if let Some(offset_tracker) = self.offset_tracker {
            self.applier.discard_unsent();
            if matches!(outcome, Err(ReplicationFailure::Differs(_))) {
                offset_tracker.mark_diverged();
            }
        }
        outcome
    }

    fn receive(&mut self) -> Result<(), ReplicationFailure> {
        // Apply the initial `SELECT` now, to verify that the database exists before any writes are
        // applied.
        self.flush(0)?;
        // Send an acknowledgement now, because the master does not send commands until it has
        // received one.
        self.commands.get_mut().get_mut().send_heartbeat()?;
        loop {
            if self.commands.get_mut().buffer().is_empty() {
                self.flush(0)?;
                self.commands.get_mut().get_mut().record_applied();
            } else if self.applier.is_full() {
                self.flush(1)?;
            }
            let (demand, end) = self.read_unit()?;
            if let Demand::KeepIndexes(kept) = &demand {
                self.flush(0)?;
                drop_indexes_except(self.server, kept).map_err(|error| {
                    ReplicationFailure::Differs(format!("its indexes were not dropped: {error}"))
                })?;
            }
            *self.position = end;
            if matches!(demand, Demand::Acknowledgement) {
                // Flush before acknowledging, so that a `WAIT` on the source counts this server
                // only once the replicated writes are durable here.
                self.flush(0)?;
                self.commands.get_mut().get_mut().send_heartbeat()?;
            }
        }
    }

    /// Adds the next command or transaction to the batch. Returns any additional action that it
    /// requires, and its end position.
    fn read_unit(&mut self) -> Result<(Demand, ReplicationPosition), ReplicationFailure> {
        let MasterStream {
            server,
            offset_tracker,
            number_in_cluster,
            commands,
            applier,
            position,
            ..
        } = self;
        let mut demand = Demand::Nothing;
        let mut end = ReplicationPosition { fit: OffsetAccuracy::Exact, ..position.clone() };
        applier.add_encoded_commands(position.offset, |batch| {
            let before = batch.len();
            batch.extend_from_slice(if offset_tracker.is_some() {
                COMMAND_BOUNDARY_MARKER
            } else {
                &[]
            });
            let start = batch.len();
            let count = match commands.read_next_command(batch) {
                Ok(0) => Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
                read => read.map_err(ReplicationFailure::from),
            };
            let count = count.inspect_err(|_| batch.truncate(before))?;
            let unit = &batch[start..];
            end.offset = commands.offset();
            server.primary.feed.relay_command(position.offset..end.offset, unit);
            if unit.get(..GETACK.len()).is_some_and(|it| it.eq_ignore_ascii_case(GETACK)) {
                demand = Demand::Acknowledgement;
                batch.truncate(before);
                return Ok(0);
            }
            let mut flushes = IndexFlushDetector { has_search: end.has_search };
            demand = flushes.detect_flush(unit).map_or(Demand::Nothing, Demand::KeepIndexes);
            end.has_search = flushes.has_search;
            end.database = selected_by(server, unit).unwrap_or(end.database);
            offset_tracker.iter().for_each(|tracker| tracker.push_expected_position(&end));
            match number_in_cluster {
                Some(number) => filter_of_cluster(batch, start, *number),
                None => Ok(count),
            }
        })?;
        Ok((demand, end))
    }

    /// Sends the batch and waits for batches to be applied. `in_flight` is the number of batches
    /// that may still be outstanding on return.
    fn flush(&mut self, in_flight: usize) -> Result<(), ReplicationFailure> {
        check_apply_result(&self.server.config, self.applier.flush(in_flight))?;
        let applied = if in_flight == 0 { self.position.offset } else { self.sent };
        self.sent = self.position.offset;
        if let Some(offset_tracker) = self.offset_tracker.filter(|_| in_flight == 0) {
            offset_tracker.record_success(self.position);
            let now = clock::monotonic_now();
            if offset_tracker.is_stored_position_stale()
                || now.saturating_sub(self.stored_at) >= STORE_INTERVAL
            {
                offset_tracker.persist_position(&self.server.data);
                self.stored_at = now;
            }
        }
        self.server.primary.feed.record_applied_offset(applied);
        self.master.status.lock().offset = Some(applied);
        self.commands.get_mut().get_mut().set_heartbeat(HeartbeatKind::Offset(applied));
        Ok(())
    }
}

/// Returns the last valid database selected by a command or transaction, if any.
fn selected_by(server: &Server, unit: &[u8]) -> Option<u64> {
    let mut selected = None;
    aryavarth_write_path::EncodedCommands::for_each_command(unit, |words, _| {
        if words.matches_keyword(0, "SELECT") {
            let number = words.get(1).and_then(integer::parse_i64);
            selected = number.and_then(|it| server.data.databases().find(it)).or(selected);
        }
    });
    selected.map(|database| database.0.into())
}

/// Returns whether a command belongs to the search module and is not one of the data type commands,
/// such as `FT.SUGADD`, whose keys exist on only one master.
fn is_index_command(name: &[u8]) -> bool {
    let mut data_commands = aryavarth_commands::FAMILIES.iter().flat_map(|family| family.commands);
    name.get(..3).is_some_and(|prefix| prefix.eq_ignore_ascii_case(b"FT."))
        && !data_commands.any(|it| name.eq_ignore_ascii_case(it.name.as_bytes()))
}

/// Filters the commands in `batch[start..]`, which come from one of several masters, and returns
/// how many remain.
///
/// All masters have the same functions and indexes, so commands that change functions or indexes
/// are kept only if they come from the first master.
fn filter_of_cluster(
    batch: &mut Vec<u8>,
    start: usize,
    master: usize,
) -> Result<u64, ReplicationFailure> {
    let mut kept = Vec::new();
    let mut count = 0;
    let mut outdated = None;
    aryavarth_write_path::EncodedCommands::for_each_command(&batch[start..], |words, packed| {
        if words.matches_keyword(0, "FLUSHALL") || words.matches_keyword(0, "FLUSHDB") {
            outdated = Some("a master of its cluster has removed all its keys");
        } else if words.matches_keyword(0, "RESTORE-ASKING") {
            // A key that is migrating between masters cannot be replicated safely, because the old
            // master's deletion of the key could arrive after the new master's `RESTORE-ASKING`.
            outdated = Some("slots of its cluster are moving");
        } else if master == 0
            || !(words.matches_keyword(0, "FUNCTION") || is_index_command(&words[0]))
        {
            kept.extend_from_slice(packed);
            count += 1;
        }
    });
    batch.splice(start.., kept);
    outdated.map_or(Ok(count), |why| Err(ReplicationFailure::Outdated(why)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggestions_of_every_master_are_kept() {
        let mut batch = Vec::new();
        cmd("FT.SUGADD").arg("key").arg("text").arg("1").encode_into(&mut batch);
        let expected = batch.clone();
        cmd("FT._DROPINDEXIFX").arg("index").encode_into(&mut batch);
        assert!(matches!(filter_of_cluster(&mut batch, 0, 1), Ok(1)));
        assert_eq!(batch, expected);
    }
}
