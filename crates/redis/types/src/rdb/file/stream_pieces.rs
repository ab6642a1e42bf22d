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

use std::io::{BufRead, BufReader, Read, Seek, Write};

use super::extent::{LayoutPart, NODE, skip_parts};
use super::input::RdbInput;
use super::pieces::{ChunkLimits, consume_chunk, encode_count};
use super::{RdbEntry, RdbError, RdbReader, RdbValue, Unparsed, parse_kept};
use crate::rdb::stream::{self, StreamLayout};
use crate::rdb::{Object, Stream, StreamEntries, read};

/// A temporary file that buffers a large stream's nodes while the rest of the stream is read.
pub trait SpoolFile: Read + Write + Seek + Send {}

impl<S: Read + Write + Seek + Send> SpoolFile for S {}

type Spooled = RdbInput<BufReader<Box<dyn SpoolFile>>>;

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
        if left == 0 {
            skip_parts(state, &mut self.input)?;
            self.input.prepend_to_capture(&encode_count(count));
            let value = self.kept_value(|reader| read::read_object(kind, reader));
            return Ok(RdbEntry { key, value, expires_at });
        }
        let nodes = self.spool_nodes(left)?;
        self.input.start_capture(self.longest);
        skip_parts(state, &mut self.input)?;
        let Some(mut nodes) = nodes else {
            return Ok(RdbEntry { key, value: RdbValue::TooLong, expires_at });
        };
        let mut nodes_left = count;
        let limits = (self.longest, self.memory);
        let parsed = self.next_entries(&mut nodes, &mut nodes_left)?.and_then(|first| {
            parse_kept(&mut self.input, limits, |it| stream::read_metadata(it, layout, first))
        });
        let (mut counters, entries_left) = match parsed {
            Ok(parsed) => parsed,
            Err(why) => return Ok(RdbEntry { key, value: why.into(), expires_at }),
        };
        let first = Some(std::mem::take(&mut counters.entries));
        let groups = std::mem::take(&mut counters.groups);
        let producers = counters.producers.take();
        let value =
            RdbValue::validated(Object::Stream(Stream { groups, producers, ..Stream::default() }));
        if !matches!(value, RdbValue::Object(_)) {
            return Ok(RdbEntry { key, value, expires_at });
        }
        let entry = RdbEntry { key: key.clone(), value, expires_at: None };
        let rest =
            SpooledStream { key, expires_at, nodes, nodes_left, first, entries_left, counters };
        self.spooled = Some(Box::new(rest));
        Ok(entry)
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
        let count = consume_chunk(nodes, NODE, left, self.next_chunk_limits())?;
        nodes.prepend_to_capture(&encode_count(count));
        Ok(parse_kept(nodes, (self.longest, self.memory), stream::read_nodes))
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
            None => {
                let value = RdbValue::Object(Object::Stream(rest.counters));
                return Ok(RdbEntry { key: rest.key, value, expires_at: rest.expires_at });
            }
        };
        let counted = entries.and_then(|entries| {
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
