//! Reads a change stream, and finds its gaps.

use aryavarth_resp::OwnedRequest;
use aryavarth_topology::{Database, ShardId};
use aryavarth_write_path::Commands;

use super::record::{self, Record};
use super::{ChangeStream, Position, keys_of};

/// One page reads no further record after this number of bytes.
const PAGE_BYTES: usize = 1 << 20;

/// Where reading begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// With the oldest change that is kept.
    Oldest,
    /// After the newest change.
    Newest,
    After(Position),
}

pub struct Query {
    pub shard: ShardId,
    pub start: Start,
    /// Only changes of keys with this prefix, and those of whole databases.
    pub prefix: Vec<u8>,
    /// Maximum number of changes.
    pub count: usize,
}

pub struct Page {
    pub changes: Vec<Change>,
    /// Where the next page begins. It also passes changes of keys without the prefix.
    pub position: Position,
    /// Whether further changes were committed.
    pub has_more: bool,
}

pub struct Change {
    pub position: Position,
    /// The position of the last change that was committed together with it.
    pub batch: Position,
    pub database: Database,
    pub command: OwnedRequest,
    /// Whether it was made while all data was being replaced.
    pub is_of_load: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error(
        "CHANGESLOST Changes after {after} are missing: they were not kept or not recorded, or the position \
         belongs to other data. The stream continues after {resumes_after}"
    )]
    Lost { after: Position, resumes_after: Position },
    #[error("ERR a record of the change stream is malformed")]
    Malformed,
    #[error(transparent)]
    Store(#[from] aryavarth::Error),
}

impl ChangeStream {
    /// The next changes. This node must have all committed ones. `None` if the stream has no valid head.
    ///
    /// # Errors
    /// [`ReadError`]. The changes before a gap are returned first.
    pub fn read(&self, query: &Query) -> Result<Option<Page>, ReadError> {
        // Read before the records, so that no later commit looks like a gap.
        let head = self.head(query.shard)?.filter(|head| !head.is_in_doubt);
        head.map(|head| self.read_until(query, head.last)).transpose()
    }

    fn read_until(&self, query: &Query, end: Position) -> Result<Page, ReadError> {
        let mut page = Page { changes: Vec::new(), position: end, has_more: false };
        let start = match query.start {
            Start::Newest => return Ok(page),
            Start::After(position) if position == end => return Ok(page),
            Start::After(position) => position,
            Start::Oldest => Position::ZERO,
        };
        let mut position = start;
        let mut bytes = 0;
        for entry in self.keyspace.range(record::keys_after(query.shard, start)) {
            let entry = entry?;
            let record = Record::decode(&entry.key, &entry.value).ok_or(ReadError::Malformed)?;
            let follows = position == Position::ZERO || record.follows(position);
            if !follows && bytes == 0 {
                return Err(ReadError::Lost { after: start, resumes_after: record.previous });
            }
            if !follows || bytes >= PAGE_BYTES || page.changes.len() == query.count {
                return Ok(Page { position, has_more: true, ..page });
            }
            position = add_changes(&record, position, query, &mut page.changes);
            if position < record.last {
                return Ok(Page { position, has_more: true, ..page });
            }
            bytes += entry.value.len();
        }
        match position {
            Position::ZERO => Ok(page),
            // The next page reports a gap.
            _ if bytes > 0 => Ok(Page { position, has_more: position < end, ..page }),
            _ if position.is_moment() && end < position => Ok(Page { position, ..page }),
            _ => Err(ReadError::Lost { after: start, resumes_after: end }),
        }
    }
}

/// Adds the wanted changes of a record that follow `after`. Returns the last position that it has passed.
fn add_changes(
    record: &Record<'_>,
    after: Position,
    query: &Query,
    changes: &mut Vec<Change>,
) -> Position {
    let mut database = Database::FIRST;
    let mut passed = after;
    let mut is_of_load = false;
    let mut position = Position { number: record.first.saturating_sub(1), ..record.last };
    let batch = Position { number: record.batch_end, ..record.last };
    Commands::each(record.commands, |command, _| {
        if command.is(0, "SELECT") {
            let number = command.get(1).and_then(|it| str::from_utf8(it).ok()?.parse().ok());
            database = Database(number.unwrap_or(0));
            is_of_load = command.is(2, record::OF_LOAD);
            return;
        }
        position.number += 1;
        if position <= after || changes.len() == query.count {
            return;
        }
        passed = position;
        let mut keys = keys_of(command).peekable();
        if keys.peek().is_none() || keys.any(|key| key.starts_with(&query.prefix)) {
            changes.push(Change {
                position,
                batch,
                database,
                command: OwnedRequest::copy(command),
                is_of_load,
            });
        }
    });
    passed
}
