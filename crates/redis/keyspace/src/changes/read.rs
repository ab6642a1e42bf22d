//! Reads a change stream page by page, and detects gaps in it.

use aryavarth_resp::OwnedRequest;
use aryavarth_topology::{Database, ShardId};
use aryavarth_write_path::EncodedCommands;

use super::record::{self, ChangeRecord};
use super::{ChangeStream, ChangeStreamPosition, command_keys};

/// Soft limit on the record bytes that are read for one page of changes.
const PAGE_BYTES: usize = 1 << 20;

/// The point in the change stream at which a read starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeQueryStart {
    /// Start at the oldest retained change.
    Oldest,
    /// Start after the newest change.
    Newest,
    After(ChangeStreamPosition),
}

pub struct ChangeQuery {
    pub shard: ShardId,
    pub start: ChangeQueryStart,
    /// Restricts the result to keys with this prefix. Changes to whole databases are always
    /// included.
    pub prefix: Vec<u8>,
    /// Maximum number of changes to return.
    pub count: usize,
}

pub struct ChangePage {
    pub changes: Vec<RecordedChange>,
    /// The position at which the next page starts. It also advances past changes that the prefix
    /// filtered out.
    pub position: ChangeStreamPosition,
    /// Whether more committed changes follow this page.
    pub has_more: bool,
}

pub struct RecordedChange {
    pub position: ChangeStreamPosition,
    /// The position of the last change that was committed in the same batch.
    pub batch: ChangeStreamPosition,
    pub database: Database,
    pub command: OwnedRequest,
    /// Whether the change was made while the whole dataset was being replaced.
    pub is_of_load: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error(
        "CHANGESLOST Changes after {after} are missing: they were not kept or not recorded, or the position \
         belongs to other data. The stream continues after {resumes_after}"
    )]
    Lost { after: ChangeStreamPosition, resumes_after: ChangeStreamPosition },
    #[error("ERR a record of the change stream is malformed")]
    Malformed,
    #[error(transparent)]
    Store(#[from] aryavarth::Error),
}

impl ChangeStream {
    /// Returns the next page of changes, or `None` if the stream has no valid head (the record that
    /// marks its current end). This node must have applied all committed changes.
    ///
    /// # Errors
    /// Returns a [`ReadError`] if changes are missing or unreadable. A gap is reported only after
    /// the changes before it have been returned.
    pub fn read(&self, query: &ChangeQuery) -> Result<Option<ChangePage>, ReadError> {
        // Read the stream's end position before its records, so that a concurrent commit is not
        // mistaken for a gap.
        let head = self.head(query.shard)?.filter(|head| !head.is_in_doubt);
        head.map(|head| self.read_until(query, head.last)).transpose()
    }

    fn read_until(
        &self,
        query: &ChangeQuery,
        end: ChangeStreamPosition,
    ) -> Result<ChangePage, ReadError> {
        let mut page = ChangePage { changes: Vec::new(), position: end, has_more: false };
        let start = match query.start {
            ChangeQueryStart::Newest => return Ok(page),
            ChangeQueryStart::After(position) if position == end => return Ok(page),
            ChangeQueryStart::After(position) => position,
            ChangeQueryStart::Oldest => ChangeStreamPosition::ZERO,
        };
        let mut position = start;
        let mut bytes = 0;
        for entry in self.keyspace.range(record::key_range_after(query.shard, start)) {
            let entry = entry?;
            let record =
                ChangeRecord::decode(&entry.key, &entry.value).ok_or(ReadError::Malformed)?;
            let follows = position == ChangeStreamPosition::ZERO || record.continues_from(position);
            if !follows && bytes == 0 {
                return Err(ReadError::Lost { after: start, resumes_after: record.previous });
            }
            if !follows || bytes >= PAGE_BYTES || page.changes.len() == query.count {
                return Ok(ChangePage { position, has_more: true, ..page });
            }
            position = add_changes(&record, position, query, &mut page.changes);
            if position < record.last {
                return Ok(ChangePage { position, has_more: true, ..page });
            }
            bytes += entry.value.len();
        }
        match position {
            ChangeStreamPosition::ZERO => Ok(page),
            // If the records stop short of the stream's end position, reading the next page will
            // report the gap.
            _ if bytes > 0 => Ok(ChangePage { position, has_more: position < end, ..page }),
            _ if position.is_timestamp_only() && end < position => {
                Ok(ChangePage { position, ..page })
            }
            _ => Err(ReadError::Lost { after: start, resumes_after: end }),
        }
    }
}

/// Appends the changes in a record that match the query, skipping those at or before the position
/// given in `after`. Returns the last position examined.
fn add_changes(
    record: &ChangeRecord<'_>,
    after: ChangeStreamPosition,
    query: &ChangeQuery,
    changes: &mut Vec<RecordedChange>,
) -> ChangeStreamPosition {
    let mut database = Database::FIRST;
    let mut passed = after;
    let mut is_of_load = false;
    let mut position =
        ChangeStreamPosition { number: record.first.saturating_sub(1), ..record.last };
    let batch = ChangeStreamPosition { number: record.batch_end, ..record.last };
    EncodedCommands::for_each_command(record.commands, |command, _| {
        if command.matches_keyword(0, "SELECT") {
            let number = command.get(1).and_then(|it| str::from_utf8(it).ok()?.parse().ok());
            database = Database(number.unwrap_or(0));
            is_of_load = command.matches_keyword(2, record::LOADING_MARKER);
            return;
        }
        position.number += 1;
        if position <= after || changes.len() == query.count {
            return;
        }
        passed = position;
        let mut keys = command_keys(command).peekable();
        if keys.peek().is_none() || keys.any(|key| key.starts_with(&query.prefix)) {
            changes.push(RecordedChange {
                position,
                batch,
                database,
                command: OwnedRequest::from_args(command),
                is_of_load,
            });
        }
    });
    passed
}
