//! The change stream, which reads a store's writes from its log in order.
//!
//! A gap in the sequence numbers between two segments means that compaction has removed a segment,
//! which [`Options::keep_changes`](crate::Options::keep_changes) can delay. Within a segment, a
//! write can be missing only if the power failed before it became durable.

#[cfg(feature = "server")]
pub mod bookmark;
pub mod meter;
pub mod watcher;

use std::collections::VecDeque;
use std::sync::Arc;

use crate::error::{Error, Result};
use crate::ids::{KeyspaceNumber, SegmentId, Sequence, UnixMillis, ValueTag};
use crate::log::Segment;
use crate::log::scan::{Scanner, ScannerStep};
use crate::log::segment::HEADER_LENGTH;
use crate::manifest::SegmentRole;
use crate::options::Durability;
use crate::reclaim::pin;
use crate::record::{BatchPosition, Record, RecordKind};
use crate::store::contents::retry_if_file_missing;
use crate::store::{Keyspace, KvStore};
use crate::{WriteBatch, limits};

/// Number of bytes of records to read from the log at a time.
const READ_AHEAD: u64 = 256 << 10;
/// Maximum size of a tombstone record in bytes, excluding its key.
const REMOVAL: u64 = 40;

/// A write to a single key, as reported by the change stream.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change {
    /// The change's position in the stream. If the change sets a value, this is also the value's
    /// version.
    pub sequence: Sequence,
    /// The [number](Keyspace::number) of the key's keyspace.
    pub keyspace: KeyspaceNumber,
    /// The key that was changed.
    pub key: Vec<u8>,
    /// The operation that was performed on the key.
    pub kind: ChangeKind,
    /// Whether this is the last change of its batch or transaction.
    pub ends_batch: bool,
}

/// What a [`Change`] does to its key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ChangeKind {
    /// The key was set to a new value.
    #[cfg_attr(not(feature = "server"), non_exhaustive)]
    Set {
        /// The key's new value.
        value: Vec<u8>,
        /// The application-defined tag stored with the value.
        tag: ValueTag,
        /// The wall-clock time at which the key expires, if any. The expiry itself is not reported
        /// as a separate change.
        expires_at: Option<UnixMillis>,
    },
    /// The key's wall-clock expiry time was set or cleared, leaving its value unchanged.
    Deadline(Option<UnixMillis>),
    /// The key was removed. It may not have existed beforehand.
    Remove,
}

/// The iterator returned by [`KvStore::changes`]. It is not fused: after returning `None`, it can
/// be polled again for later writes.
#[derive(Debug)]
pub struct Changes {
    store: KvStore,
    /// The sequence number of the last record read from the log.
    last_read: Sequence,
    /// The segment and offset at which to resume reading, or `None` if that position must first be
    /// located.
    place: Option<(SegmentId, u64)>,
    ahead: VecDeque<Change>,
}

impl Changes {
    pub(super) fn new(store: &KvStore, after: Sequence) -> Changes {
        assert!(!store.core().replicas.is_in_use(), "a replicated log has uncommitted records");
        Changes { store: store.clone(), last_read: after, place: None, ahead: VecDeque::new() }
    }

    /// Buffers at least one more change, unless the stream has caught up with the log.
    fn read_ahead(&mut self) -> Result<()> {
        let core = self.store.core();
        core.contents.check_open()?;
        let newest = self.store.last_change();
        if self.last_read == newest {
            return Ok(());
        }
        if self.last_read > newest {
            return Err(self.skip_to(newest));
        }
        // Report only durable changes. After a power failure, the sequence numbers of unsynced
        // writes would be reused for different writes.
        if core.options.durability != Durability::Always {
            core.syncer.sync()?;
        }
        while self.ahead.is_empty() && self.last_read < newest {
            let Some((segment, offset)) = self.find_read_position()? else {
                return if self.is_in_open_segment() { Ok(()) } else { Err(self.skip_to(newest)) };
            };
            self.read_segment(&segment, offset, newest)?;
        }
        Ok(())
    }

    fn is_in_open_segment(&self) -> bool {
        let segment = self.place.and_then(|(id, _)| self.store.contents().segments.get_by_id(id));
        segment.is_some_and(|segment| !segment.is_sealed())
    }

    /// Returns the next segment with unread records, and the offset at which to start reading.
    fn find_read_position(&self) -> Result<Option<(Arc<Segment>, u64)>> {
        let mut log = self.store.contents().segments.all();
        log.retain(|segment| segment.role == SegmentRole::Log && segment.total_record_bytes() > 0);
        if let Some((id, offset)) = self.place {
            let start = |segment: &Segment| if segment.id == id { offset } else { HEADER_LENGTH };
            log.retain(|segment| segment.id >= id && start(segment) < segment.end_offset());
            return Ok(log.first().map(|segment| (Arc::clone(segment), start(segment))));
        }
        for segment in log.iter().rev() {
            if segment.read_header(&pin(), HEADER_LENGTH)?.sequence() <= self.last_read.next() {
                return Ok(Some((Arc::clone(segment), HEADER_LENGTH)));
            }
        }
        Ok(log.first().map(|segment| (Arc::clone(segment), HEADER_LENGTH)))
    }

    /// Reads changes starting at `offset`, stopping at the sequence number `newest`.
    fn read_segment(&mut self, segment: &Segment, offset: u64, newest: Sequence) -> Result<()> {
        let file = segment.file();
        let mut scanner = Scanner::new(segment, &*file, offset, segment.end_offset());
        let mut bytes = 0;
        while bytes < READ_AHEAD && self.last_read < newest {
            let start = scanner.offset();
            match scanner.step()? {
                ScannerStep::Record { record, .. } if record.sequence <= self.last_read => {}
                ScannerStep::Record { record, .. }
                    if start == HEADER_LENGTH && record.sequence > self.last_read.next() =>
                {
                    return Err(self.skip_to(Sequence(record.sequence.0 - 1).min(newest)));
                }
                ScannerStep::Record { record, .. } if record.sequence > newest => {
                    self.last_read = newest;
                    break;
                }
                ScannerStep::Record { record, length, .. } => {
                    self.ahead.extend(change_of(&self.store, &record));
                    (self.last_read, bytes) = (record.sequence, bytes + length);
                }
                ScannerStep::End => break,
                ScannerStep::Bad(why) => {
                    return Err(Error::corrupt(&segment.path, start, why.describe()));
                }
            }
            self.place = Some((segment.id, scanner.offset()));
        }
        Ok(())
    }

    /// Repositions the stream after `sequence`, and returns an error that describes the skipped
    /// changes.
    fn skip_to(&mut self, sequence: Sequence) -> Error {
        let after = std::mem::replace(&mut self.last_read, sequence);
        self.place = None;
        Error::ChangesLost { after, resumes_after: sequence }
    }
}

impl Iterator for Changes {
    type Item = Result<Change>;

    fn next(&mut self) -> Option<Result<Change>> {
        if self.ahead.is_empty()
            && let Err(error) = retry_if_file_missing(|| self.read_ahead())
            // Deliver the buffered changes first. The error will recur when reading resumes at the
            // corrupt record.
            && self.ahead.is_empty()
        {
            return Some(Err(error));
        }
        self.ahead.pop_front().map(Ok)
    }
}

fn change_of(store: &KvStore, record: &Record<'_>) -> Option<Change> {
    let clock = &store.contents().segments.clock;
    let expires_at = record.expires_at.map(|deadline| clock.to_wall_time(deadline));
    let kind = match record.kind {
        RecordKind::Set => {
            ChangeKind::Set { value: record.value.to_vec(), tag: record.tag, expires_at }
        }
        RecordKind::Deadline => ChangeKind::Deadline(expires_at),
        RecordKind::Remove => ChangeKind::Remove,
        RecordKind::Entry | RecordKind::State | RecordKind::Dictionary => return None,
    };
    let sequence = record.sequence;
    let keyspace = record.keyspace;
    let key = record.key.to_vec();
    Some(Change { sequence, keyspace, key, kind, ends_batch: record.batch == BatchPosition::Ends })
}

/// Clears a keyspace by writing a tombstone for each key, in as few batches as possible. Clearing
/// it through the manifest would not appear in the change stream.
pub(super) fn clear_with_tombstones(keyspace: &Keyspace) -> Result<()> {
    let mut batch = WriteBatch::new();
    for key in keyspace.keys() {
        batch.remove(key?);
        if batch.bytes() + batch.len() as u64 * REMOVAL > limits::MAX_SEGMENT_SIZE / 2 {
            keyspace.write(&std::mem::take(&mut batch))?;
        }
    }
    keyspace.write(&batch).map(drop)
}
