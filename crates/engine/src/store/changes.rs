//! The change stream: reads the writes of a store from its log, in order.
//!
//! A sequence that is missing between two segments shows that compaction has removed a segment.
//! [`Options::keep_changes`](crate::Options::keep_changes) delays that. Within a segment, a write is
//! missing only if the power failed before it was durable.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::error::{Error, Result};
use crate::ids::{KeyspaceNumber, SegmentId, Sequence, UnixMillis, ValueTag};
use crate::log::Segment;
use crate::log::scan::{Scanner, Step};
use crate::log::segment::HEADER_LENGTH;
use crate::manifest::Role;
use crate::options::Durability;
use crate::reclaim::pin;
use crate::record::{Batch, Kind, Record};
use crate::store::contents::retry_if_file_gone;
use crate::store::{Keyspace, KvStore};
use crate::{WriteBatch, limits};

/// Bytes of records that are read ahead.
const READ_AHEAD: u64 = 256 << 10;
/// Maximum length of a removal besides its key, in bytes.
const REMOVAL: u64 = 40;

/// A write of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change {
    /// The position in the stream. For a new value, also its version.
    pub sequence: Sequence,
    /// The [number](Keyspace::number) of the key's keyspace.
    pub keyspace: KeyspaceNumber,
    /// The key.
    pub key: Vec<u8>,
    /// What has happened to the key.
    pub kind: ChangeKind,
    /// Whether this is the last change of its batch or transaction.
    pub ends_batch: bool,
}

/// What a [`Change`] does to its key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ChangeKind {
    /// Sets the value.
    #[cfg_attr(not(feature = "server"), non_exhaustive)]
    Set {
        /// The value.
        value: Vec<u8>,
        /// The application's tag of the value.
        tag: ValueTag,
        /// The time of day at which the key expires, if it does. The expiry is no further change.
        expires_at: Option<UnixMillis>,
    },
    /// Keeps the value, and sets the time of day at which it expires.
    Deadline(Option<UnixMillis>),
    /// Removes the key, which may have had no value.
    Remove,
}

/// The iterator of [`KvStore::changes`]. After it has returned `None`, it returns later writes.
#[derive(Debug)]
pub struct Changes {
    store: KvStore,
    /// The last sequence that was read from the log.
    last_read: Sequence,
    /// The segment and the offset at which reading continues; `None` if they must be searched.
    place: Option<(SegmentId, u64)>,
    ahead: VecDeque<Change>,
}

impl Changes {
    pub(super) fn new(store: &KvStore, after: Sequence) -> Changes {
        assert!(!store.core().replicas.in_use(), "a replicated log has uncommitted records");
        Changes { store: store.clone(), last_read: after, place: None, ahead: VecDeque::new() }
    }

    /// Reads at least one change, unless there is no newer one.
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
        // After a power failure, other writes would get the sequences of unsynced ones.
        if core.options.durability != Durability::Always {
            core.syncer.sync()?;
        }
        while self.ahead.is_empty() && self.last_read < newest {
            let Some((segment, offset)) = self.find_place()? else {
                return if self.is_in_open_segment() { Ok(()) } else { Err(self.skip_to(newest)) };
            };
            self.read_segment(&segment, offset, newest)?;
        }
        Ok(())
    }

    fn is_in_open_segment(&self) -> bool {
        let segment = self.place.and_then(|(id, _)| self.store.contents().segments.by_id(id));
        segment.is_some_and(|segment| !segment.is_sealed())
    }

    /// The next segment with records to read, and the offset of the first one.
    fn find_place(&self) -> Result<Option<(Arc<Segment>, u64)>> {
        let mut log = self.store.contents().segments.all();
        log.retain(|segment| segment.role == Role::Log && segment.records_length() > 0);
        if let Some((id, offset)) = self.place {
            let start = |segment: &Segment| if segment.id == id { offset } else { HEADER_LENGTH };
            log.retain(|segment| segment.id >= id && start(segment) < segment.end());
            return Ok(log.first().map(|segment| (Arc::clone(segment), start(segment))));
        }
        for segment in log.iter().rev() {
            if segment.header(&pin(), HEADER_LENGTH)?.sequence() <= self.last_read.next() {
                return Ok(Some((Arc::clone(segment), HEADER_LENGTH)));
            }
        }
        Ok(log.first().map(|segment| (Arc::clone(segment), HEADER_LENGTH)))
    }

    /// Reads changes from `offset` on, up to the sequence `newest`.
    fn read_segment(&mut self, segment: &Segment, offset: u64, newest: Sequence) -> Result<()> {
        let file = segment.file();
        let mut scanner = Scanner::new(segment, &*file, offset, segment.end());
        let mut bytes = 0;
        while bytes < READ_AHEAD && self.last_read < newest {
            let start = scanner.offset();
            match scanner.step()? {
                Step::Record { record, .. } if record.sequence <= self.last_read => {}
                Step::Record { record, .. }
                    if start == HEADER_LENGTH && record.sequence > self.last_read.next() =>
                {
                    return Err(self.skip_to(Sequence(record.sequence.0 - 1).min(newest)));
                }
                Step::Record { record, .. } if record.sequence > newest => {
                    self.last_read = newest;
                    break;
                }
                Step::Record { record, length, .. } => {
                    self.ahead.extend(change_of(&self.store, &record));
                    (self.last_read, bytes) = (record.sequence, bytes + length);
                }
                Step::End => break,
                Step::Bad(why) => {
                    return Err(Error::corrupt(&segment.path, start, why.describe()));
                }
            }
            self.place = Some((segment.id, scanner.offset()));
        }
        Ok(())
    }

    /// Continues after `sequence`, and returns the error for the changes that are skipped.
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
            && let Err(error) = retry_if_file_gone(|| self.read_ahead())
            // A corrupt record is found again after the changes before it.
            && self.ahead.is_empty()
        {
            return Some(Err(error));
        }
        self.ahead.pop_front().map(Ok)
    }
}

fn change_of(store: &KvStore, record: &Record<'_>) -> Option<Change> {
    let clock = &store.contents().segments.clock;
    let expires_at = record.expires_at.map(|deadline| clock.time_of_day(deadline));
    let kind = match record.kind {
        Kind::Set => ChangeKind::Set { value: record.value.to_vec(), tag: record.tag, expires_at },
        Kind::Deadline => ChangeKind::Deadline(expires_at),
        Kind::Remove => ChangeKind::Remove,
        Kind::Entry | Kind::State | Kind::Dictionary => return None,
    };
    let sequence = record.sequence;
    let keyspace = record.keyspace;
    let key = record.key.to_vec();
    Some(Change { sequence, keyspace, key, kind, ends_batch: record.batch == Batch::Ends })
}

/// Removes all keys with a record for each, in as few batches as possible. A change of the manifest would
/// not be in the change stream.
pub(super) fn remove_each_key(keyspace: &Keyspace) -> Result<()> {
    let mut batch = WriteBatch::new();
    for key in keyspace.keys() {
        batch.remove(key?);
        if batch.bytes() + batch.len() as u64 * REMOVAL > limits::MAX_SEGMENT_SIZE / 2 {
            keyspace.write(&std::mem::take(&mut batch))?;
        }
    }
    keyspace.write(&batch).map(drop)
}
