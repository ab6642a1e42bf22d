//! Reads a stream of any size, in pieces of bounded size.
//!
//! ```text
//!  file     node │ node │ … │ counters │ groups, producers
//!  pieces   Entry: groups, producers │ More: entries │ … │ More: counters, and the deadline of the key
//! ```
//!
//! Only `RESTORE` preserves the full state of consumer groups and producers, and it also creates
//! the key, so that state must be the first piece. Because the file stores it last, the entry nodes
//! are spooled to a temporary file until it has been read.
//!
//! If the groups and producers are large too, they are spooled to a second file. The first piece is
//! then an empty stream, and they follow the entries as [fragments](super::stream_state_parser).

use std::io::{BufRead, BufReader, Cursor, Read, Seek, Write};

use super::extent::{LayoutPart, NODE, skip_parts, visit_fields};
use super::input::RdbInput;
use super::pieces::{ChunkLimits, consume_chunk, encode_count};
use super::stream_state_parser::{StateError, StreamStateParser};
use super::{RdbEntry, RdbError, RdbReader, RdbValue, Unparsed, parse_kept};
use crate::rdb::stream::{self, StreamLayout};
use crate::rdb::{EntryId, Object, Stream, StreamEntries, read};

/// A temporary file that buffers a large stream's nodes while the rest of the stream is read.
pub trait SpoolFile: Read + Write + Seek + Send {}

impl<S: Read + Write + Seek + Send> SpoolFile for S {}

type SpoolReader = BufReader<Box<dyn SpoolFile>>;
type Spooled = RdbInput<SpoolReader>;

/// The groups and producers of a stream are spooled if the number of their fields, multiplied by
/// the length of the longest, exceeds this many bytes. The product bounds their stored size, which
/// repeats the names of the group and the consumer for each pending entry.
const MAX_CAPTURED_STATE: u64 = 1 << 20;
/// Approximate memory for the command that adds an entry, without its key and fields, in bytes.
const COMMAND_OVERHEAD: usize = 128;

/// Where the counters, groups and producers of a stream are held after they have been read.
enum BufferedState {
    /// They are in the capture buffer of the input.
    Captured,
    Spooled(Spooled),
    TooLong,
}

/// The part of a large stream that has not yet been returned to the caller.
pub(super) struct SpooledStream {
    key: Vec<u8>,
    expires_at: Option<u64>,
    nodes: Spooled,
    nodes_left: u64,
    /// The first chunk of the stream's entries. It is read in advance to obtain the stream's first
    /// ID.
    first: Option<StreamEntries>,
    /// Number of entries still expected, according to the count declared in the file.
    entries_left: u64,
    /// The stream's counters, which are returned as the last piece.
    counters: Stream,
    first_id: Option<EntryId>,
    /// The groups and producers, if they were too large for the first piece.
    state: Option<StreamStateParser<SpoolReader>>,
}

impl<R: BufRead> RdbReader<R> {
    /// Reads a stream's first piece, or the whole stream if all of its nodes (blocks of entries)
    /// fit within `size`. `state` describes the layout of the data that follows the nodes in the
    /// file.
    pub(super) fn read_first_stream_chunk(
        &mut self,
        (key, expires_at): (Vec<u8>, Option<u64>),
        (kind, layout): (u8, StreamLayout),
        state: &[LayoutPart],
        size: ChunkLimits,
    ) -> Result<RdbEntry, RdbError> {
        let count = self.input.read_length()?;
        let mut left = count;
        self.input.start_capture(self.longest);
        consume_chunk(&mut self.input, NODE, &mut left, size)?;
        let (nodes, mut buffered) = if left == 0 {
            let nodes = self.input.finish_capture().map(<[u8]>::to_vec);
            match (nodes, self.buffer_state(state)?) {
                (Some(nodes), BufferedState::Captured) => {
                    self.input.prepend_to_capture(&nodes);
                    drop(nodes);
                    self.input.prepend_to_capture(&encode_count(count));
                    let value = self.kept_value(|reader| read::read_object(kind, reader));
                    return Ok(RdbEntry { key, value, expires_at });
                }
                (nodes, buffered) => {
                    let spool = nodes.map(|it| Box::new(Cursor::new(it)) as Box<dyn SpoolFile>);
                    (spool.map(BufReader::new).map(RdbInput::new), buffered)
                }
            }
        } else {
            (self.spool_nodes(left)?, self.buffer_state(state)?)
        };
        let Some(mut nodes) = nodes else {
            return Ok(RdbEntry { key, value: RdbValue::TooLong, expires_at });
        };
        let mut nodes_left = count;
        let limits = (self.longest, self.memory);
        let parsed = match (self.next_entries(&mut nodes, &mut nodes_left)?, &mut buffered) {
            (Err(why), _) => Err(why),
            (_, BufferedState::TooLong) => Err(Unparsed::TooLong),
            (Ok(first), BufferedState::Captured) => {
                parse_kept(&mut self.input, limits, |it| stream::read_metadata(it, layout, first))
            }
            (Ok(first), BufferedState::Spooled(input)) => {
                let counters = state.iter().take_while(|it| matches!(it, LayoutPart::Number));
                input.start_capture(self.longest);
                skip_parts(&state[..counters.count()], input)?;
                parse_kept(input, limits, |it| stream::read_counters(it, layout, first))
            }
        };
        let (mut counters, entries_left) = match parsed {
            Ok(parsed) => parsed,
            Err(why) => return Ok(RdbEntry { key, value: why.into(), expires_at }),
        };
        let state = match buffered {
            BufferedState::Spooled(input) => {
                let spool = self.create_spool.as_ref().expect("the reader has pieces")()?;
                Some(StreamStateParser::new(&key, input, layout, limits, spool)?)
            }
            BufferedState::Captured | BufferedState::TooLong => None,
        };
        let first_id = counters.entries.first_id();
        let first = Some(std::mem::take(&mut counters.entries));
        let groups = std::mem::take(&mut counters.groups);
        let producers = counters.producers.take();
        let value =
            RdbValue::validated(Object::Stream(Stream { groups, producers, ..Stream::default() }));
        if !matches!(value, RdbValue::Object(_)) {
            return Ok(RdbEntry { key, value, expires_at });
        }
        let entry = RdbEntry { key: key.clone(), value, expires_at: None };
        let rest = SpooledStream {
            key,
            expires_at,
            nodes,
            nodes_left,
            first,
            entries_left,
            counters,
            first_id,
            state,
        };
        self.spooled = Some(Box::new(rest));
        Ok(entry)
    }

    /// Reads the part of a stream that follows its nodes, and spools it if it is large.
    fn buffer_state(&mut self, parts: &[LayoutPart]) -> Result<BufferedState, RdbError> {
        let create_spool = self.create_spool.as_ref().expect("the reader has pieces");
        let longest = self.longest;
        let mut spool = None::<Box<dyn SpoolFile>>;
        let mut is_too_long = false;
        let mut fields = 0_u64;
        let mut longest_field = 0_u64;
        self.input.start_capture(longest);
        visit_fields(parts, &mut self.input, &mut |input: &mut RdbInput<R>, length: u64| {
            fields += 1;
            longest_field = longest_field.max(length);
            if fields.saturating_mul(longest_field) > MAX_CAPTURED_STATE {
                let mut file = match spool.take() {
                    Some(file) => file,
                    None => create_spool()?,
                };
                match input.finish_capture() {
                    Some(bytes) => file.write_all(bytes)?,
                    None => is_too_long = true,
                }
                spool = Some(file);
                input.start_capture(longest);
                fields = 0;
                longest_field = 0;
            }
            Ok(())
        })?;
        let Some(mut spool) = spool else { return Ok(BufferedState::Captured) };
        let Some(rest) = self.input.finish_capture().filter(|_| !is_too_long) else {
            return Ok(BufferedState::TooLong);
        };
        spool.write_all(rest)?;
        spool.rewind()?;
        Ok(BufferedState::Spooled(RdbInput::new(BufReader::new(spool))))
    }

    /// Writes a stream's nodes to a temporary file, first the buffered ones and then the unread
    /// ones. `left` is the number of unread nodes. Returns `None` if a node is too long.
    fn spool_nodes(&mut self, mut left: u64) -> Result<Option<Spooled>, RdbError> {
        let mut spool = self.create_spool.as_ref().expect("the reader has pieces")()?;
        let size = self.next_chunk_limits();
        while let Some(nodes) = self.input.finish_capture() {
            spool.write_all(nodes)?;
            if left == 0 {
                spool.rewind()?;
                return Ok(Some(RdbInput::new(BufReader::new(spool))));
            }
            self.input.start_capture(self.longest);
            consume_chunk(&mut self.input, NODE, &mut left, size)?;
        }
        (0..left).try_for_each(|_| skip_parts(NODE, &mut self.input)).map(|()| None)
    }

    fn next_entries(
        &self,
        nodes: &mut Spooled,
        left: &mut u64,
    ) -> Result<Result<StreamEntries, Unparsed>, RdbError> {
        nodes.start_capture(self.longest);
        // Read a single node, because each entry becomes a command that repeats the key and the
        // field names, which the node stores only once.
        let size = ChunkLimits { elements: 1, ..self.next_chunk_limits() };
        let count = consume_chunk(nodes, NODE, left, size)?;
        nodes.prepend_to_capture(&encode_count(count));
        Ok(parse_kept(nodes, (self.longest, self.memory), stream::read_nodes))
    }

    /// Returns the next fragment of a stream's groups and producers, or finally its counters.
    fn read_next_state_chunk(
        &mut self,
        mut rest: Box<SpooledStream>,
    ) -> Result<RdbEntry, RdbError> {
        let Some(state) = rest.state.as_mut().filter(|it| !it.is_finished()) else {
            let value = RdbValue::Object(Object::Stream(rest.counters));
            return Ok(RdbEntry { key: rest.key, value, expires_at: rest.expires_at });
        };
        let key = rest.key.clone();
        let value = match state.next_fragment(&rest.counters, rest.first_id) {
            Ok(command) => {
                self.spooled = Some(rest);
                RdbValue::Commands(vec![command])
            }
            Err(StateError::Value(why)) => why.into(),
            Err(StateError::File(error)) => return Err(error),
        };
        Ok(RdbEntry { key, value, expires_at: None })
    }

    pub(super) fn read_next_stream_chunk(
        &mut self,
        mut rest: Box<SpooledStream>,
    ) -> Result<RdbEntry, RdbError> {
        let entries = match rest.first.take() {
            Some(first) => Ok(first),
            None if rest.nodes_left > 0 => {
                self.next_entries(&mut rest.nodes, &mut rest.nodes_left)?
            }
            None if rest.entries_left > 0 => Err(Unparsed::Malformed),
            None => return self.read_next_state_chunk(rest),
        };
        let counted = entries.and_then(|entries| {
            let mut room = self.memory;
            for entry in entries.iter() {
                let fields = entry.fields.iter().map(|(name, value)| name.len() + value.len());
                let length = COMMAND_OVERHEAD + rest.key.len() + fields.sum::<usize>();
                room = room.checked_sub(length as u64).ok_or(Unparsed::TooLong)?;
            }
            let left = rest.entries_left.checked_sub(entries.len() as u64);
            rest.entries_left = left.ok_or(Unparsed::Malformed)?;
            Ok(Object::Stream(Stream { entries, ..Stream::default() }))
        });
        let key = rest.key.clone();
        self.spooled = counted.is_ok().then_some(rest);
        Ok(RdbEntry {
            key,
            value: counted.map_or_else(RdbValue::from, RdbValue::Object),
            expires_at: None,
        })
    }
}
