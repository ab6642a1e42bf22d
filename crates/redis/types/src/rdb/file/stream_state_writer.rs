//! Writes the consumer groups and producers of a stream without holding them in memory.
//!
//! The RDB format lists a group's pending entries twice: in ID order, which is how they are stored,
//! and again for each consumer. To produce the second list, the writer takes as many consumers as
//! fit into a *window* of memory, and collects their IDs in one pass over the pending entries. The
//! window grows with the group, so that the number of passes stays bounded until the window reaches
//! its maximum size. A consumer that exceeds the window is written directly from the store.

use std::io;

use crate::dump::{StoredGroup, StreamStateReader};
use crate::rdb::stream::{self, StreamLayout};
use crate::rdb::string::{write_length, write_string};
use crate::rdb::{Consumer, EntryId};
use crate::validity::ValueValidationError;

/// Bounds on the size of the window, in bytes. Unit tests use a small one to cover several passes.
const MIN_WINDOW: usize = if cfg!(test) { 16 << 10 } else { 2 << 20 };
const MAX_WINDOW: usize = 16 << 20;
/// Within its bounds, the window holds `1 / WINDOW_PART` of a group's consumers and IDs.
const WINDOW_PART: usize = 8;
/// The output is flushed after this many elements have been read, or this many bytes are buffered.
const FLUSH_INTERVAL: usize = 64 << 10;

/// Encodes the part of a stream that follows its counters.
pub(super) struct StreamStateWriter<'w, 'r> {
    state: &'w StreamStateReader<'r>,
    layout: StreamLayout,
    output: &'w mut dyn FnMut(&[u8]) -> io::Result<()>,
    buffer: Vec<u8>,
    elements_since_flush: usize,
}

impl<'w, 'r> StreamStateWriter<'w, 'r> {
    /// Passes the encoded state to `output` in pieces. During a long pass that produces no bytes,
    /// `output` receives empty pieces, so that it can send a keep-alive or cancel the dump.
    pub fn write(
        state: &'w StreamStateReader<'r>,
        layout: StreamLayout,
        output: &'w mut dyn FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut writer = StreamStateWriter {
            state,
            layout,
            output,
            buffer: Vec::new(),
            elements_since_flush: 0,
        };
        writer.write_count(state.groups(), |_| true)?;
        state.groups().try_for_each(|group| writer.write_group(&group?))?;
        if layout == StreamLayout::Fourth {
            writer.write_producers()?;
        }
        (writer.output)(&writer.buffer)
    }

    fn write_group(&mut self, group: &StoredGroup) -> io::Result<()> {
        let state = self.state;
        stream::write_group_header(&group.header, self.layout, &mut self.buffer);
        let pending_count = self.write_count(state.pending(group), |_| true)?;
        self.scan(state.pending(group), |(_, entry), out| stream::write_pending(&entry, out))?;
        let mut total_bytes = 0_usize;
        self.write_count(state.consumers(group)?, |consumer| {
            total_bytes += window_bytes(consumer);
            true
        })?;
        let capacity = (total_bytes / WINDOW_PART).clamp(MIN_WINDOW, MAX_WINDOW);
        let mut window = Vec::new();
        let mut used = 0;
        let mut assigned = 0;
        for consumer in state.consumers(group)? {
            let consumer = consumer?;
            let bytes = window_bytes(&consumer);
            if used + bytes > capacity {
                assigned += self.write_window(group, &std::mem::take(&mut window))?;
                used = 0;
            }
            if bytes > capacity {
                assigned += self.write_large_consumer(group, &consumer.0)?;
            } else {
                window.push(consumer);
                used += bytes;
            }
        }
        assigned += self.write_window(group, &window)?;
        if assigned != pending_count {
            let defect = ValueValidationError::MissingConsumer;
            return Err(io::Error::new(io::ErrorKind::InvalidData, defect));
        }
        Ok(())
    }

    /// Writes consumers that are sorted by name, and returns the number of their pending entries.
    fn write_window(
        &mut self,
        group: &StoredGroup,
        window: &[(Consumer, usize)],
    ) -> io::Result<u64> {
        let mut lists: Vec<Vec<EntryId>> =
            window.iter().map(|(_, count)| Vec::with_capacity(*count)).collect();
        if !window.is_empty() {
            self.scan(self.state.pending(group), |(owner, entry), _| {
                if let Ok(index) = window.binary_search_by(|(it, _)| it.name.cmp(&owner)) {
                    lists[index].push(entry.id);
                }
            })?;
        }
        for ((consumer, _), ids) in window.iter().zip(&lists) {
            stream::write_consumer(consumer, self.layout, &mut self.buffer);
            write_length(&mut self.buffer, ids.len() as u64);
            self.scan(ids.iter().map(Ok), |id, out| out.extend(stream::id_bytes(*id)))?;
            self.advance()?;
        }
        Ok(lists.iter().map(|ids| ids.len() as u64).sum())
    }

    /// Writes one consumer without buffering its IDs, and returns their number.
    fn write_large_consumer(
        &mut self,
        group: &StoredGroup,
        consumer: &Consumer,
    ) -> io::Result<u64> {
        let state = self.state;
        stream::write_consumer(consumer, self.layout, &mut self.buffer);
        let count = self.write_count(state.pending(group), |(owner, _)| *owner == consumer.name)?;
        self.scan(state.pending(group), |(owner, entry), out| {
            if owner == consumer.name {
                out.extend(stream::id_bytes(entry.id));
            }
        })?;
        Ok(count)
    }

    fn write_producers(&mut self) -> io::Result<()> {
        let state = self.state;
        write_length(&mut self.buffer, state.producers.retention.seconds);
        write_length(&mut self.buffer, state.producers.retention.max_size);
        let mut previous = None::<Vec<u8>>;
        self.write_count(state.messages(), |(message, _)| {
            previous.replace(message.producer.clone()).as_ref() != Some(&message.producer)
        })?;
        // One iterator runs ahead to count the messages of a producer, and the other writes them.
        let mut ahead = state.messages().peekable();
        let mut messages = state.messages();
        while let Some(first) = ahead.next() {
            let producer = first?.0.producer;
            let mut count = 1_usize;
            while ahead.next_if(|it| matches!(it, Ok((it, _)) if it.producer == producer)).is_some()
            {
                count += 1;
            }
            write_string(&mut self.buffer, &producer);
            write_length(&mut self.buffer, count as u64);
            self.scan(messages.by_ref().take(count), |(message, id), out| {
                write_string(out, &message.name);
                write_length(out, id.millis);
                write_length(out, id.sequence);
            })?;
        }
        write_length(&mut self.buffer, state.producers.added);
        write_length(&mut self.buffer, state.producers.duplicates);
        Ok(())
    }

    /// Writes and returns the number of items for which `is_counted` returns `true`.
    fn write_count<T>(
        &mut self,
        items: impl Iterator<Item = io::Result<T>>,
        mut is_counted: impl FnMut(&T) -> bool,
    ) -> io::Result<u64> {
        let mut count = 0;
        self.scan(items, |item, _| count += u64::from(is_counted(&item)))?;
        write_length(&mut self.buffer, count);
        self.advance().map(|()| count)
    }

    /// Calls `visit` with each item and the output buffer.
    fn scan<T>(
        &mut self,
        items: impl Iterator<Item = io::Result<T>>,
        mut visit: impl FnMut(T, &mut Vec<u8>),
    ) -> io::Result<()> {
        for item in items {
            visit(item?, &mut self.buffer);
            self.advance()?;
        }
        Ok(())
    }

    /// Counts one element, and flushes the buffer if that is due.
    fn advance(&mut self) -> io::Result<()> {
        self.elements_since_flush += 1;
        if self.elements_since_flush.max(self.buffer.len()) >= FLUSH_INTERVAL {
            (self.output)(&self.buffer)?;
            self.buffer.clear();
            self.elements_since_flush = 0;
        }
        Ok(())
    }
}

/// Returns the memory that a consumer and the IDs of its pending entries occupy in the window.
fn window_bytes((consumer, pending_count): &(Consumer, usize)) -> usize {
    let ids = (*pending_count).min(MAX_WINDOW) * size_of::<EntryId>();
    2 * size_of::<(Consumer, usize, Vec<EntryId>)>() + consumer.name.len() + ids
}
