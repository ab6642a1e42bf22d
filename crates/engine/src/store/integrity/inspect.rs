//! Reads every record in the files of a store, for debugging.

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use crate::disk::Disk;
use crate::error::{Error, Result};
use crate::ids::{
    EntryId, EntryIndex, KeyspaceNumber, Position, SegmentId, Sequence, ShardId, UnixMillis,
    ValueTag,
};
use crate::keyspaces::catalog::DEFAULT_NAME;
use crate::kvs1::{self, Command, Kvs1Log};
use crate::log::scan::{ResyncOutcome, Scanner, ScannerStep};
use crate::log::segment::HEADER_LENGTH;
use crate::options::{Create, Options, StoreAccess};
use crate::record::{BatchPosition, Record, RecordKind, ValuePointer};
use crate::recovery::{self, CheckpointTrustPolicy, CorruptionPolicy};
use crate::replicated::codec::{EntryHeader, PayloadKind, ReplicaMetadata, ReplicaPresence};

/// The position of a record in its batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PositionInBatch {
    /// The record is the only one in its batch.
    Single,
    /// More records of the same batch follow.
    Continues,
    /// The record is the last in a batch of several.
    Last,
}

/// The decoded contents of a log record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogOperation {
    /// Sets the value of a key.
    Set {
        /// The key being set.
        key: Vec<u8>,
        /// The key's new value.
        value: Vec<u8>,
    },
    /// Removes a key.
    Remove {
        /// The key being removed.
        key: Vec<u8>,
    },
    /// Changes the expiry time of a key. The value remains in an older record.
    Deadline {
        /// The key whose expiry time is changed.
        key: Vec<u8>,
        /// The position of the record that held the value when this record was written.
        value: Position,
    },
    /// The header of a replicated log entry. The remaining records of the batch are the entry's
    /// writes.
    Entry {
        /// The shard whose log contains the entry.
        shard: ShardId,
        /// The entry's term and index.
        id: EntryId,
        /// The commit index at the time the entry was appended.
        committed: Option<EntryIndex>,
        /// The configuration in the entry, if it has one.
        config: Option<Vec<u8>>,
    },
    /// The state of a replicated log.
    State {
        /// The shard that this state describes.
        shard: ShardId,
        /// Whether the node has a replica of the shard. `false` means that the replica was removed.
        is_here: bool,
        /// The vote, in the format of the Raft implementation.
        vote: Vec<u8>,
        /// The newest purged entry.
        purged: Option<EntryId>,
        /// The newest entry known to be committed.
        committed: Option<EntryId>,
        /// The inclusive sequence ranges of truncated records that may still be in the log.
        dead: Vec<(Sequence, Sequence)>,
    },
    /// A copy of the segment's compression dictionary.
    Dictionary,
    /// A malformed record of a replicated log.
    Unclear {
        /// Description of the error.
        detail: &'static str,
    },
}

impl LogOperation {
    fn of(record: &Record<'_>) -> LogOperation {
        let understood = match record.kind {
            RecordKind::Set => {
                let key = record.key.to_vec();
                let value = record.value.to_vec();
                return LogOperation::Set { key, value };
            }
            RecordKind::Remove => return LogOperation::Remove { key: record.key.to_vec() },
            RecordKind::Dictionary => return LogOperation::Dictionary,
            RecordKind::Deadline => ValuePointer::from_record(record)
                .ok_or("the place of its value is missing")
                .map(|ValuePointer { segment, offset, .. }| LogOperation::Deadline {
                    key: record.key.to_vec(),
                    value: Position { segment, offset },
                }),
            RecordKind::Entry => {
                EntryHeader::decode(record.key).map(|header| LogOperation::Entry {
                    shard: record.shard,
                    id: header.id,
                    committed: header.committed,
                    config: (header.carries == PayloadKind::Config).then(|| record.value.to_vec()),
                })
            }
            RecordKind::State => {
                ReplicaMetadata::decode(record.value).map(|state| LogOperation::State {
                    shard: record.shard,
                    is_here: state.presence == ReplicaPresence::Here,
                    vote: state.vote,
                    purged: state.purged,
                    committed: state.committed,
                    dead: state.dead.iter().map(|dead| (dead.first, dead.last)).collect(),
                })
            }
        };
        understood.unwrap_or_else(|detail| LogOperation::Unclear { detail })
    }
}

/// A record read from the log, which may be live or stale.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogRecord {
    /// Where the record starts.
    pub position: Position,
    /// Length of the record in bytes.
    pub length: u64,
    /// The record's sequence number.
    pub sequence: Sequence,
    /// The record's position within its batch.
    pub batch: PositionInBatch,
    /// When the key expires, if it does.
    pub expires_at: Option<UnixMillis>,
    /// The application-defined tag stored with the value.
    pub tag: ValueTag,
    /// The number of the keyspace that the key belongs to.
    pub keyspace: KeyspaceNumber,
    /// The name of the keyspace. `None` if it was dropped.
    pub keyspace_name: Option<Arc<str>>,
    /// The decoded contents of the record.
    pub operation: LogOperation,
    /// The record's raw bytes as stored on disk.
    pub raw: Vec<u8>,
}

/// Calls `visit` for every record of the store in `directory`, segment by segment, until it returns
/// `Break`. The store is not modified. For an unconverted KVS1 store, each line is reported as a
/// record and each file as a segment.
///
/// # Errors
/// Returns [`Error::NoStore`], [`Error::Locked`] or [`Error::Io`] if the store cannot be read. If
/// the log is damaged, all intact records are visited, and then the first corruption is returned as
/// [`Error::Corrupt`] or [`Error::Kvs1`].
pub fn read_log(
    directory: impl AsRef<Path>,
    options: &Options,
    mut visit: impl FnMut(LogRecord) -> ControlFlow<()>,
) -> Result<()> {
    let directory = directory.as_ref();
    let options = options.clone().create(Create::Never).access(StoreAccess::ReadOnly);
    let (names, _lock) = recovery::lock(&options, directory)?;
    let kvs1_logs = kvs1::unconverted_logs(&*options.disk, &names)?;
    if !kvs1_logs.is_empty() {
        return read_kvs1(&*options.disk, &kvs1_logs, visit);
    }
    let found = recovery::recover(
        &options,
        &names,
        CorruptionPolicy::Skip,
        CheckpointTrustPolicy::RecordsOnly,
    )?;
    let mut named = None;
    for segment in found.segments.all() {
        let file = segment.file();
        let mut scanner = Scanner::new(&segment, &*file, HEADER_LENGTH, segment.end_offset());
        scanner.skip_unreadable_pages();
        let mut in_batch = false;
        loop {
            match scanner.step()? {
                ScannerStep::Record { offset, length, record } => {
                    let batch = match (record.batch, in_batch) {
                        (BatchPosition::Continues, _) => PositionInBatch::Continues,
                        (BatchPosition::Ends, true) => PositionInBatch::Last,
                        (BatchPosition::Ends, false) => PositionInBatch::Single,
                    };
                    in_batch = record.batch == BatchPosition::Continues;
                    let operation = LogOperation::of(&record);
                    let sequence = record.sequence;
                    let expires_at = record.expires_at;
                    let tag = record.tag;
                    let keyspace = record.keyspace;
                    let keyspace_name = match &named {
                        Some((known, name)) if *known == keyspace => Option::clone(name),
                        _ => found
                            .segments
                            .with_catalog(|catalog| catalog.name(keyspace))
                            .map(Arc::from),
                    };
                    named = Some((keyspace, keyspace_name.clone()));
                    let raw = file.read_copy(offset, length as usize);
                    let raw = raw.map_err(|error| segment.map_read_error(offset, error))?;
                    let position = Position { segment: segment.id, offset };
                    let shown = LogRecord {
                        position,
                        length,
                        sequence,
                        batch,
                        expires_at,
                        tag,
                        keyspace,
                        keyspace_name,
                        operation,
                        raw,
                    };
                    if visit(shown).is_break() {
                        return Ok(());
                    }
                }
                ScannerStep::End => break,
                ScannerStep::Bad(_) => match scanner.search_past_corruption(|_, _| true)? {
                    ResyncOutcome::Record { offset, .. } => scanner.seek(offset),
                    _ => break,
                },
            }
        }
    }
    match found.corruption.into_iter().next() {
        Some(corruption) => Err(corruption),
        None => Ok::<_, Error>(()),
    }
}

fn read_kvs1(
    disk: &dyn Disk,
    logs: &[Kvs1Log],
    mut visit: impl FnMut(LogRecord) -> ControlFlow<()>,
) -> Result<()> {
    let mut sequence = Sequence(0);
    let mut corruption = Ok(());
    let mut flow = ControlFlow::Continue(());
    for log in logs {
        let read = log.for_each_line(disk, |line| {
            let operation = match line.command {
                Ok(command) => LogOperation::from(command),
                Err(error) => {
                    corruption = corruption.clone().and(Err(error));
                    return ControlFlow::Continue(());
                }
            };
            sequence = sequence.next();
            flow = visit(LogRecord {
                position: Position { segment: SegmentId(log.number()), offset: line.offset },
                length: line.bytes.len() as u64,
                sequence,
                batch: PositionInBatch::Single,
                expires_at: None,
                tag: ValueTag::PLAIN,
                keyspace: KeyspaceNumber::DEFAULT,
                keyspace_name: Some(Arc::from(DEFAULT_NAME)),
                operation,
                raw: line.bytes.to_vec(),
            });
            flow
        });
        if flow.is_break() {
            return Ok(());
        }
        corruption = corruption.and(read);
    }
    corruption
}

impl From<Command> for LogOperation {
    fn from(command: Command) -> LogOperation {
        match command {
            Command::Set { key, value } => {
                LogOperation::Set { key: key.into_bytes(), value: value.into_bytes() }
            }
            Command::Remove { key } => LogOperation::Remove { key: key.into_bytes() },
        }
    }
}
