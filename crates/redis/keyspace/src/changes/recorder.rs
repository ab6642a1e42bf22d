//! Creates the change stream records that describe a batch's writes, and appends them to that
//! batch.

use std::borrow::Cow;
use std::sync::atomic::Ordering;

use aryavarth::limits::MAX_SEGMENT_SIZE;
use aryavarth::{Operation, UnixMillis, ValueTag, WriteBatch, WriteEffect};
use aryavarth_resp::cmd;
use aryavarth_topology::reserved::change_stream_head_key;
use aryavarth_topology::{CHANGES, Database, ShardId, log_group};
use aryavarth_write_path::{BatchAnnotation, ChangeRecorder, EncodedCommands};

use super::record::{self, ChangeRecord, ChangeStreamHead};
use super::{ChangeStream, ChangeStreamPosition, command_keys};
use crate::changes::translate;

/// Size in bytes at which a change record is closed and a new one is started.
const RECORD_LENGTH: usize = 64 << 10;
/// Maximum size of a batch, in bytes, after its change stream records have been added.
const MAX_DESCRIBED_BATCH_BYTES: u64 = 64 << 20;
/// Bytes in each batch that are reserved for change stream records. Commands always stay this far
/// below the store's batch size limit.
const RESERVED_DESCRIPTION_BYTES: u64 = 512 << 10;
/// Maximum overhead of a batch operation in addition to its key and value, in bytes.
const OPERATION_OVERHEAD: u64 = 48;
/// If a batch's changes are too large to record, those above a size threshold are replaced with
/// short `CHANGED` notices. These thresholds, in bytes, are tried in order until the changes fit.
const SHORTENED_ABOVE: [usize; 3] = [1 << 20, 1 << 10, 0];

type Change<'n> = (Database, Cow<'n, EncodedCommands>);

/// The writes of one batch, described as Redis commands.
pub(super) struct BatchChanges<'n> {
    pub of_keys: Vec<Change<'n>>,
    /// Encoded commands that change function libraries. They are sent only to replicas.
    pub of_functions: Vec<u8>,
    /// Whether a replica would be unable to replay these changes, because some were replaced with a
    /// `CHANGED` notice or are part of a dataset load.
    pub are_inexact: bool,
    is_of_load: bool,
}

impl BatchChanges<'_> {
    pub fn is_empty(&self) -> bool {
        self.of_keys.is_empty() && self.of_functions.is_empty()
    }
}

impl ChangeRecorder for ChangeStream {
    fn record(
        &self,
        shard: ShardId,
        in_flight: Option<WriteEffect<'_>>,
        batch: &mut WriteBatch,
        notes: &[BatchAnnotation],
    ) {
        if !self.is_enabled() && self.keyspace.is_empty() {
            return;
        }
        let head = || match restored_head(batch, shard).or(in_flight) {
            Some(WriteEffect::Set { value, .. }) => ChangeStreamHead::decode(value),
            Some(WriteEffect::Remove) => None,
            None => self.head(shard).ok().flatten(),
        };
        let changes = match self.is_enabled() {
            true => self.changes(batch, notes),
            false if head().is_none() => return,
            false => None,
        };
        let mut added = WriteBatch::new();
        added.in_keyspace(CHANGES.number);
        match changes {
            Some(changes) if changes.is_empty() && !asks_for_head(batch, shard) => return,
            Some(changes) => {
                let before = self.head_or_start(shard, head());
                let mut head = self.add_records(shard, before, &changes, &mut added);
                head.cursor =
                    self.add_replication_span(before, head.last, &changes, notes, &mut added);
                added.set(change_stream_head_key(shard), head.encode());
            }
            None => {
                log_group!(WARN, shard, "change stream interrupted: a write is not recorded");
                added.remove(change_stream_head_key(shard));
            }
        }
        append(batch, &added);
    }

    fn committed(&self) {
        self.news.notify_commit();
    }
}

impl ChangeStream {
    pub(super) fn head(&self, shard: ShardId) -> aryavarth::Result<Option<ChangeStreamHead>> {
        Ok(self
            .keyspace
            .get(change_stream_head_key(shard))?
            .as_deref()
            .and_then(ChangeStreamHead::decode))
    }

    /// Returns two marker batches for a change that is not made through a write batch. Commit the
    /// first one before making the change. Commit the second one afterwards, together with the
    /// change's description. A crash between the two commits leaves a gap in the change stream.
    ///
    /// # Errors
    /// Fails if the stream's head cannot be read.
    pub fn unbatched_change_markers(&self, shard: ShardId) -> aryavarth::Result<[WriteBatch; 2]> {
        let head = self.head_or_start(shard, self.head(shard)?);
        Ok([ChangeStreamHead { is_in_doubt: true, ..head }, head].map(|head| {
            let mut batch = WriteBatch::new();
            batch.in_keyspace(CHANGES.number).set(change_stream_head_key(shard), head.encode());
            batch.set_space_claim(aryavarth::SpaceClaim::Update);
            batch
        }))
    }

    /// Describes the writes of a batch as commands. Returns `None` if a write cannot be described
    /// or the descriptions do not fit into the batch.
    fn changes<'n>(
        &self,
        batch: &WriteBatch,
        notes: &'n [BatchAnnotation],
    ) -> Option<BatchChanges<'n>> {
        let mut changes = Vec::new();
        let mut of_functions = Vec::new();
        for (keyspace, commands) in translate::batch_to_commands(&self.store, batch, notes)? {
            match keyspace {
                Some(keyspace) => {
                    changes.push((self.databases.database_for_keyspace(keyspace)?, commands))
                }
                None => of_functions.extend_from_slice(&commands.packed),
            }
        }
        let room =
            MAX_DESCRIBED_BATCH_BYTES.saturating_sub(length(batch)).max(RESERVED_DESCRIPTION_BYTES);
        let fits = |changes: &[Change<'_>]| {
            changes.iter().map(|(_, it)| it.packed.len() as u64).sum::<u64>() <= room
        };
        let is_of_load = self.is_loading.load(Ordering::Relaxed);
        let mut are_inexact = is_of_load && !changes.is_empty();
        for longest in SHORTENED_ABOVE {
            if fits(&changes) {
                break;
            }
            are_inexact = true;
            for (_, commands) in changes.iter_mut().filter(|(_, it)| it.packed.len() > longest) {
                *commands = Cow::Owned(shortened(commands));
            }
        }
        fits(&changes).then_some(BatchChanges {
            of_keys: changes,
            of_functions,
            are_inexact,
            is_of_load,
        })
    }

    /// Adds the records for `changes` to `batch`, and returns the new head of the stream.
    fn add_records(
        &self,
        shard: ShardId,
        mut head: ChangeStreamHead,
        changes: &BatchChanges<'_>,
        batch: &mut WriteBatch,
    ) -> ChangeStreamHead {
        let BatchChanges { of_keys: changes, is_of_load, .. } = changes;
        let now = self.store.clock().unclamped_now();
        let expires_at = Some(self.retention_deadline(now));
        let time = self.store.clock().to_wall_time(now).0;
        let mut last = ChangeStreamPosition { time, number: 0 }.max(head.last);
        let batch_end = last.number + changes.iter().map(|(_, it)| it.count as u64).sum::<u64>();
        let mut commands = Vec::new();
        let mut selected = None;
        let mut first = last.number + 1;
        for (database, change) in changes {
            if selected.replace(*database) != Some(*database) {
                let select = cmd("SELECT").number_arg(database.0.into());
                if *is_of_load { select.arg(record::LOADING_MARKER) } else { select }
                    .encode_into(&mut commands);
            }
            commands.extend_from_slice(&change.packed);
            last.number += change.count as u64;
            if commands.len() < RECORD_LENGTH && last.number < batch_end {
                continue;
            }
            let previous = head.last;
            let offset = head.offset;
            let record =
                ChangeRecord { previous, first, last, batch_end, offset, commands: &commands };
            let value = &record.encode();
            let tag = ValueTag::PLAIN;
            batch.push(
                &record::change_record_key(shard, last),
                WriteEffect::Set { value, tag, expires_at },
            );
            head = ChangeStreamHead { last, offset: record.end_offset(), ..head };
            (selected, first) = (None, last.number + 1);
            commands.clear();
        }
        head
    }

    pub(super) fn retention_deadline(&self, now: UnixMillis) -> UnixMillis {
        UnixMillis(now.0.saturating_add(self.keep.as_millis() as u64))
    }

    /// Returns `head` if the stream can continue from it, or otherwise the head of a new stream
    /// that starts after all existing records.
    fn head_or_start(&self, shard: ShardId, head: Option<ChangeStreamHead>) -> ChangeStreamHead {
        head.filter(|head| !head.is_in_doubt).unwrap_or_else(|| {
            let entry =
                self.keyspace.last_in(record::key_range_after(shard, ChangeStreamPosition::ZERO));
            let record = entry.as_ref().ok().and_then(Option::as_ref);
            let record = record.and_then(|it| ChangeRecord::decode(&it.key, &it.value));
            let (time, offset) = record.map_or((0, 0), |it| (it.last.time, it.end_offset()));
            let time = head.map_or(time, |head| head.last.time.max(time));
            let now = self.store.clock().to_wall_time(self.store.clock().unclamped_now());
            // The sequence number distinguishes this stream from an earlier one that started at the
            // same timestamp.
            let number = self.store.last_change().0 + 1;
            ChangeStreamHead {
                last: ChangeStreamPosition { time: now.0.max(time + 1), number },
                offset,
                is_in_doubt: false,
                cursor: None,
            }
        })
    }
}

/// Returns whether a batch begins with the placeholder written by
/// [`QueueState::stage_change_stream_head`](aryavarth_write_path::QueueState::stage_change_stream_head).
fn asks_for_head(batch: &WriteBatch, shard: ShardId) -> bool {
    leading_head(batch, shard) == Some(WriteEffect::Remove)
}

/// Returns the write that restores the change stream's head record, if `batch` starts with one.
/// This identifies the [marker batch](ChangeStream::unbatched_change_markers) that is committed
/// after a change that bypassed the write batches.
fn restored_head(batch: &WriteBatch, shard: ShardId) -> Option<WriteEffect<'_>> {
    leading_head(batch, shard).filter(|effect| *effect != WriteEffect::Remove)
}

/// Returns the first operation of `batch` if it modifies the record that marks the end of the
/// change stream.
fn leading_head(batch: &WriteBatch, shard: ShardId) -> Option<WriteEffect<'_>> {
    let first = batch.operations().next();
    first
        .filter(|it| it.keyspace == CHANGES.number && it.key == change_stream_head_key(shard))
        .map(|it| it.effect)
}

/// Replaces the commands with a `CHANGED key` notice for each key that they affect.
fn shortened(commands: &EncodedCommands) -> EncodedCommands {
    let mut keys: Vec<Vec<u8>> = Vec::new();
    EncodedCommands::for_each_command(&commands.packed, |command, _| {
        keys.extend(command_keys(command).map(<[u8]>::to_vec));
        keys.dedup();
    });
    if keys.is_empty() {
        return commands.clone();
    }
    let mut notices = EncodedCommands::default();
    keys.iter().for_each(|key| notices.add(&cmd("CHANGED").arg(key)));
    notices
}

fn length(batch: &WriteBatch) -> u64 {
    batch.bytes() + batch.len() as u64 * OPERATION_OVERHEAD
}

/// Appends the operations of `added` to `batch`. The store accepts a very long value only as the
/// last operation, so such a value is moved to the end.
fn append(batch: &mut WriteBatch, added: &WriteBatch) {
    let push = |batch: &mut WriteBatch, Operation { keyspace, key, effect }: Operation<'_>| {
        batch.in_keyspace(keyspace).push(key, effect);
    };
    let mut moved = WriteBatch::new();
    if length(batch) + length(added) >= MAX_SEGMENT_SIZE {
        push(&mut moved, batch.operation(batch.len() - 1));
        batch.truncate(batch.len() - 1);
    }
    added.operations().chain(moved.operations()).for_each(|operation| push(batch, operation));
}
