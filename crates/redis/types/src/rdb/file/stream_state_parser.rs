//! Converts the consumer groups and producers of a stream in an RDB file into
//! [fragments](crate::rdb::stream_fragments), without holding them in memory.
//!
//! The file lists a group's pending entries before it names their owners, so the entries wait in a
//! temporary file, the [`PendingTable`]. Groups and consumers must be sorted by name, which is how
//! Redis and this server write them, because duplicates could not be detected otherwise.

use std::borrow::Cow;
use std::io::{BufRead, Read, Seek, SeekFrom, Write};

use aryavarth_resp::Command;

use super::input::RdbInput;
use super::{RdbError, SpoolFile, Unparsed, parse_kept};
use crate::rdb::stream::{self, StreamLayout};
use crate::rdb::{Consumer, ConsumerGroup, EntryId, FragmentBuilder, PendingEntry, Stream};
use crate::stream::{IdempotentMessage, MessageRetention, StreamId};

/// The reason why the state of a stream could not be converted.
pub(super) enum StateError {
    /// The value is unusable, but the rest of the file can still be read.
    Value(Unparsed),
    File(RdbError),
}

impl From<RdbError> for StateError {
    fn from(error: RdbError) -> StateError {
        StateError::File(error)
    }
}

impl From<std::io::Error> for StateError {
    fn from(error: std::io::Error) -> StateError {
        StateError::File(error.into())
    }
}

const MALFORMED: StateError = StateError::Value(Unparsed::Malformed);

/// A list in the encoding of a stream.
#[derive(Clone, Copy)]
enum List {
    Groups,
    Consumers,
    OwnedIds,
    ReleasedIds,
    Producers,
    Messages,
}

/// A resumable parser for the part of a stream that follows its counters.
pub(super) struct StreamStateParser<R> {
    input: RdbInput<R>,
    layout: StreamLayout,
    /// The limits on the length and the memory of a name, in bytes.
    limits: (usize, u64),
    /// The nested lists that are being read, each with the indexes of its unread items.
    lists: Vec<(List, std::ops::Range<u64>)>,
    group: Option<Vec<u8>>,
    /// The name of the consumer or producer that was read last.
    owner: Option<Vec<u8>>,
    pending: PendingTable,
    fragments: FragmentBuilder,
}

impl<R: BufRead> StreamStateParser<R> {
    pub fn new(
        key: &[u8],
        mut input: RdbInput<R>,
        layout: StreamLayout,
        limits: (usize, u64),
        spool: Box<dyn SpoolFile>,
    ) -> Result<Self, RdbError> {
        Ok(StreamStateParser {
            lists: vec![(List::Groups, 0..input.read_length()?)],
            input,
            layout,
            limits,
            group: None,
            owner: None,
            pending: PendingTable { spool, pages: Vec::new(), cached: (0, Vec::new()), count: 0 },
            fragments: FragmentBuilder::new(key),
        })
    }

    pub fn is_finished(&self) -> bool {
        self.lists.is_empty()
    }

    /// Returns the command for the next fragment of a stream with these counters and first ID.
    pub fn next_fragment(
        &mut self,
        counters: &Stream,
        first_id: Option<EntryId>,
    ) -> Result<Command, StateError> {
        while let Some((list, unread)) = self.lists.last_mut() {
            let complete = match (*list, unread.next()) {
                (list, None) => self.close_list(list).map(|()| None)?,
                (List::Groups, _) => self.read_group(counters, first_id)?,
                (List::Consumers, _) => self.read_consumer()?,
                (List::OwnedIds, _) => {
                    let entry = self.pending.assign(self.input.read_array()?)?;
                    self.fragments.add_pending(self.owner.as_deref().unwrap_or_default(), entry)
                }
                (List::ReleasedIds, Some(index)) => {
                    let entry = self.pending.assign(self.input.read_array()?)?;
                    self.fragments.add_pending(b"", PendingEntry { delivered_at: index, ..entry })
                }
                (List::Producers, _) => {
                    self.owner = Some(self.read_name()?);
                    self.open_list(List::Messages).map(|()| None)?
                }
                (List::Messages, _) => {
                    let producer = self.owner.clone().unwrap_or_default();
                    let message = IdempotentMessage { producer, name: self.read_name()? };
                    let id = StreamId::new(self.input.read_length()?, self.input.read_length()?);
                    self.fragments.add_message(message, id)
                }
            };
            if let Some(command) = complete {
                return Ok(command);
            }
        }
        Ok(self.fragments.finish_fragment())
    }

    fn open_list(&mut self, list: List) -> Result<(), StateError> {
        self.lists.push((list, 0..self.input.read_length()?));
        Ok(())
    }

    /// Leaves a list whose items have all been read, and reads the fields that follow it.
    fn close_list(&mut self, list: List) -> Result<(), StateError> {
        self.lists.pop();
        match list {
            List::Consumers if self.layout == StreamLayout::Fifth => {
                self.open_list(List::ReleasedIds)
            }
            List::Consumers | List::ReleasedIds if !self.pending.is_assigned() => Err(MALFORMED),
            List::Groups if self.layout >= StreamLayout::Fourth => {
                let retention =
                    MessageRetention::new(self.input.read_length()?, self.input.read_length()?);
                self.fragments.producers.retention = retention.ok_or(MALFORMED)?;
                self.open_list(List::Producers)
            }
            List::Producers => {
                self.fragments.producers.added = self.input.read_length()?;
                self.fragments.producers.duplicates = self.input.read_length()?;
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn read_group(
        &mut self,
        counters: &Stream,
        first_id: Option<EntryId>,
    ) -> Result<Option<Command>, StateError> {
        let name = self.read_name()?;
        if self.group.replace(name.clone()).is_some_and(|previous| previous >= name) {
            return Err(MALFORMED);
        }
        self.owner = None;
        let last_id = EntryId::new(self.input.read_length()?, self.input.read_length()?);
        let entries_read = match self.layout {
            StreamLayout::First => stream::entries_up_to(counters, first_id, last_id),
            _ => Some(self.input.read_length()?).filter(|count| *count != u64::MAX),
        };
        self.pending.fill(&mut self.input, self.limits.1)?;
        self.open_list(List::Consumers)?;
        Ok(self.fragments.add_group(ConsumerGroup::empty(name, last_id, entries_read)))
    }

    fn read_consumer(&mut self) -> Result<Option<Command>, StateError> {
        let name = self.read_name()?;
        if self.owner.replace(name.clone()).is_some_and(|previous| previous >= name) {
            return Err(MALFORMED);
        }
        let seen_at = u64::from_le_bytes(self.input.read_array()?);
        let active_at = match self.layout >= StreamLayout::Third {
            true => Some(u64::from_le_bytes(self.input.read_array()?)).filter(|at| *at != u64::MAX),
            false => Some(seen_at),
        };
        self.open_list(List::OwnedIds)?;
        Ok(self.fragments.add_consumer(Consumer { name, seen_at, active_at }))
    }

    fn read_name(&mut self) -> Result<Vec<u8>, StateError> {
        self.input.start_capture(self.limits.0);
        self.input.skip_string()?;
        parse_kept(&mut self.input, self.limits, |it| it.read_string().map(Cow::into_owned))
            .map_err(StateError::Value)
    }
}

/// An entry ID in big-endian form, whose byte order is the order of the IDs.
type RawId = [u8; 16];
/// A pending entry in the table: its ID, followed by its delivery time and count.
type Row = [[u8; 16]; 2];

/// Number of rows in a page of the table, which is the number of bits in [`Page::unassigned`].
const PAGE_ROWS: u64 = u128::BITS as u64;

/// The pending entries of one group, in a temporary file. The table needs two bits of memory for
/// each entry, and at most one read for each lookup.
struct PendingTable {
    spool: Box<dyn SpoolFile>,
    pages: Vec<Page>,
    /// The index and the rows of the page that was used last.
    cached: (usize, Vec<Row>),
    count: u64,
}

struct Page {
    first_id: RawId,
    /// One bit for each row, which is set until the entry's owner has been found.
    unassigned: u128,
}

impl PendingTable {
    /// Replaces the content of the table with the pending list at the start of `input`.
    fn fill(&mut self, input: &mut RdbInput<impl BufRead>, memory: u64) -> Result<(), StateError> {
        self.count = input.read_length()?;
        if self.count / PAGE_ROWS > memory / (2 * size_of::<Page>() as u64) {
            return Err(StateError::Value(Unparsed::TooLong));
        }
        self.pages.clear();
        self.spool.rewind()?;
        let mut previous = RawId::default();
        for start in (0..self.count).step_by(PAGE_ROWS as usize) {
            let length = PAGE_ROWS.min(self.count - start);
            let mut rows = Vec::<Row>::new();
            for _ in 0..length {
                let id: RawId = input.read_array()?;
                if std::mem::replace(&mut previous, id) >= id {
                    return Err(MALFORMED);
                }
                let delivered_at = u128::from(u64::from_le_bytes(input.read_array()?));
                let delivery = (delivered_at << 64) | u128::from(input.read_length()?);
                rows.push([id, delivery.to_be_bytes()]);
            }
            self.spool.write_all(rows.as_flattened().as_flattened())?;
            let page = Page { first_id: rows[0][0], unassigned: u128::MAX >> (PAGE_ROWS - length) };
            self.cached = (self.pages.len(), rows);
            self.pages.push(page);
        }
        Ok(())
    }

    /// Returns the entry with this ID. Fails if there is none, or if it already has an owner.
    fn assign(&mut self, id: RawId) -> Result<PendingEntry, StateError> {
        let following = self.pages.partition_point(|page| page.first_id <= id);
        let index = following.checked_sub(1).ok_or(MALFORMED)?;
        let (cached_index, rows) = &mut self.cached;
        if std::mem::replace(cached_index, index) != index {
            let start = index as u64 * PAGE_ROWS;
            rows.resize(PAGE_ROWS.min(self.count - start) as usize, Row::default());
            self.spool.seek(SeekFrom::Start(start * size_of::<Row>() as u64))?;
            self.spool.read_exact(rows.as_flattened_mut().as_flattened_mut())?;
        }
        let row = rows.binary_search_by_key(&id, |row| row[0]).map_err(|_| MALFORMED)?;
        let bit = 1_u128 << row;
        if self.pages[index].unassigned & bit == 0 {
            return Err(MALFORMED);
        }
        self.pages[index].unassigned ^= bit;
        let [(millis, number), (delivered_at, deliveries)] =
            rows[row].map(u128::from_be_bytes).map(|pair| ((pair >> 64) as u64, pair as u64));
        Ok(PendingEntry { id: EntryId::new(millis, number), consumer: 0, delivered_at, deliveries })
    }

    /// Returns whether every entry has an owner.
    fn is_assigned(&self) -> bool {
        self.pages.iter().all(|page| page.unassigned == 0)
    }
}
