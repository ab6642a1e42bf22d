//! Checks that writes fit into a batch, before a command writes anything.

use aryavarth::limits::{MAX_BATCH_BYTES, MAX_SEGMENT_SIZE};
use aryavarth_acl::Opening;
use aryavarth_settings::MAX_CLUSTERED_VALUE;
use aryavarth_types::elements;
use aryavarth_write_path::BatchError;

use super::context::Mode;
use crate::Context;
use crate::error::{CommandError, CommandResult};

/// Maximum bytes of all records of a batch, and of all records but the last: the limits of the store,
/// less some room for headers.
const MAX_WRITTEN: u64 = MAX_BATCH_BYTES - (1 << 20);
pub const MAX_BEFORE_LAST: u64 = MAX_SEGMENT_SIZE - (1 << 20);
/// The same in a cluster: the longest value, and room for earlier writes.
const MAX_CLUSTERED: u64 = MAX_CLUSTERED_VALUE + (8 << 20);
/// Maximum size of a record besides its key and its value, in bytes.
pub const RECORD_OVERHEAD: u64 = 48;
/// Maximum size of the record of an element besides its name and its value, in bytes.
pub const ELEMENT_OVERHEAD: u64 = RECORD_OVERHEAD + elements::KEY_OVERHEAD as u64;

/// Checks the writes of a command against the limits of a batch.
///
/// The error of a check names the limit that is exceeded. A check may also fail because `open`
/// refuses a key, or because the log has refused earlier writes.
pub struct BatchLimits<'h, 'c, 's> {
    pub(super) cx: &'h mut Context<'c, 's>,
}

impl BatchLimits<'_, '_, '_> {
    /// Checks that the store accepts this key with a value of `length` bytes. Otherwise the whole
    /// batch would fail, including the commands of other clients.
    #[inline]
    pub fn check(&mut self, key: &[u8], length: usize) -> CommandResult {
        super::opening::open(self.cx, key, Opening::Write)?;
        self.cx.work().expect_bytes(length)?;
        let hot = self.cx.access.data.config.hot();
        let longest_key = hot.max_key_length();
        let longest_value = hot.max_value_length();
        let is_long = length > longest_value && !self.has_as_long(key, length)?;
        if key.len() > longest_key || is_long {
            return Err(refused_length(key.len(), longest_key, length, longest_value));
        }
        let record = record(key, length);
        if self.has_room(record, record, 0) {
            return Ok(());
        }
        let first = self.cx.call.first_own;
        let keyspace = self.cx.access.keyspace.number();
        let freed = self.cx.queue().freed_by(first, keyspace, key, length);
        if self.has_room(record, record, freed) { Ok(()) } else { Err(TOO_MUCH) }
    }

    /// Whether `key` has a value at least this long, written before the store joined a cluster.
    /// Such a value can still be repaired and get another deadline.
    #[cold]
    fn has_as_long(&mut self, key: &[u8], length: usize) -> Result<bool, CommandError> {
        if self.cx.access.data.cluster.is_none() {
            return Ok(false);
        }
        Ok(self.cx.read(key, |entry| entry.value.len())?.is_some_and(|known| known >= length))
    }

    /// Checks several writes, each by itself and all together.
    pub fn check_all<'k>(
        &mut self,
        pairs: impl Iterator<Item = (&'k [u8], usize)>,
    ) -> CommandResult {
        let mut total = 0;
        let mut last = 0;
        for (key, length) in pairs {
            self.check(key, length)?;
            last = record(key, length);
            total += last;
        }
        self.cx.work().expect_bytes(total as usize)?;
        self.cx.access.unwritten = total;
        self.check_room(total, last)
    }

    /// Called before a value of `length` bytes is written to `key`. Returns the number of bytes that
    /// [`check_all`](BatchLimits::check_all) has checked and the command has yet to write.
    pub(crate) fn left_to_write(&mut self, key: &[u8], length: usize) -> u64 {
        let left = self.cx.access.unwritten.saturating_sub(record(key, length));
        self.cx.access.unwritten = left;
        left
    }

    /// Checks that one batch can remove `from` and write `length` bytes to `to`.
    pub fn check_move(&mut self, from: &[u8], to: &[u8], length: usize) -> CommandResult {
        self.check(to, length)?;
        let last = record(to, length);
        self.check_room(record(from, 0) + last, last)
    }

    /// Checks that one batch can remove all of `keys`.
    pub fn check_removals<'k>(&mut self, keys: impl Iterator<Item = &'k [u8]>) -> CommandResult {
        let (total, last) =
            keys.fold((0, 0), |(total, _), key| (total + record(key, 0), record(key, 0)));
        self.check_room(total, last)
    }

    /// Checks that one batch can contain this number of changes of elements. `bytes` is the length of
    /// all their names and values.
    pub fn check_elements(&mut self, changes: usize, bytes: usize) -> CommandResult {
        self.cx.work().expect_bytes(bytes)?;
        if self.has_room_for_elements(changes, bytes)? { Ok(()) } else { Err(TOO_MUCH) }
    }

    /// Checks that a batch can contain an element of `length` bytes by itself.
    pub(crate) fn check_element(&self, length: usize) -> CommandResult {
        let is_clustered = self.cx.access.data.cluster.is_some();
        if is_clustered && length as u64 > MAX_CLUSTERED { Err(TOO_MUCH) } else { Ok(()) }
    }

    /// As [`check_elements`](BatchLimits::check_elements), for commands that can write the collection
    /// in another way if one batch cannot contain the changes.
    pub(crate) fn has_room_for_elements(
        &mut self,
        changes: usize,
        bytes: usize,
    ) -> Result<bool, CommandError> {
        self.find_room(bytes as u64 + changes as u64 * ELEMENT_OVERHEAD, 0)
    }

    fn check_room(&mut self, total: u64, last: u64) -> CommandResult {
        if self.find_room(total, last)? { Ok(()) } else { Err(TOO_MUCH) }
    }

    /// Whether records of `total` bytes, the last one of `last` bytes, fit into one batch. If
    /// earlier writes take up the room, proposes these first. Only the first check of a command
    /// does so, as the command may have written something before the next one.
    ///
    /// # Errors
    /// If the log refuses earlier writes that the command has seen. What the command would write is
    /// based on them.
    fn find_room(&mut self, total: u64, last: u64) -> Result<bool, CommandError> {
        if total == 0 {
            return Ok(true);
        }
        let is_first = std::mem::take(&mut self.cx.access.may_make_room);
        if self.has_room(total, last, 0) {
            return Ok(true);
        }
        if !is_first || self.cx.mode == Mode::Transaction {
            return Ok(false);
        }
        let batch = self.cx.queue().open_batch();
        match self.make_room() {
            Err(error) if self.cx.call.depends == Some(batch) => Err(error.into()),
            _ => Ok(self.has_room(total, last, 0)),
        }
    }

    /// Proposes earlier writes if a transaction or a script of this size may not fit into the same
    /// batch. It must not have read anything yet: the log may refuse these writes.
    pub fn make_room_for(&mut self, bytes: usize) {
        let (records, gathered) = self.cx.queue().gathered();
        if gathered + records as u64 * RECORD_OVERHEAD + bytes as u64 > MAX_BEFORE_LAST / 2 {
            // The replies to these writes report a failure.
            let _ = self.make_room();
        }
    }

    /// Proposes the open batch. The command must not have written anything that is visible.
    pub fn make_room(&mut self) -> Result<(), BatchError> {
        self.cx.access.note_proposed();
        self.cx.access.editor.forget();
        self.cx.access.proposing(self.cx.call.queue_id, |state| state.make_room())
    }

    /// Whether records of `total` bytes, the last one of `last` bytes, fit into the open batch,
    /// which loses `freed` bytes. In a transaction, any record may be followed by another.
    #[inline(always)]
    pub fn has_room(&mut self, total: u64, last: u64, freed: u64) -> bool {
        let (records, bytes) = self.cx.queue().gathered();
        let all = bytes + records as u64 * RECORD_OVERHEAD + total - freed;
        let before_last = match self.cx.mode {
            Mode::Single => all - last,
            Mode::Transaction => all,
        };
        // Only values from before the store joined a cluster are so long.
        let is_old = last > MAX_CLUSTERED_VALUE + (1 << 20);
        match self.cx.access.data.cluster {
            Some(_) => all <= MAX_CLUSTERED || (is_old && before_last <= MAX_CLUSTERED),
            None => all <= MAX_WRITTEN && before_last <= MAX_BEFORE_LAST,
        }
    }
}

pub const TOO_MUCH: CommandError = CommandError::limit(
    "ERR too much is written at once: a command or a transaction that writes several values \
     writes 127 MiB at most, in a cluster 64 MiB",
);

/// Maximum size of a record, in bytes.
fn record(key: &[u8], length: usize) -> u64 {
    (key.len() + length) as u64 + RECORD_OVERHEAD
}

/// The error for a key or a value of invalid length.
#[cold]
fn refused_length(
    key: usize,
    longest_key: usize,
    value: usize,
    longest_value: usize,
) -> CommandError {
    let text = if key > longest_key {
        format!("ERR the key has {key} bytes: at most {longest_key} are allowed (max-key-length)")
    } else {
        format!(
            "ERR the value has {value} bytes: at most {longest_value} are allowed \
             (max-value-length)"
        )
    };
    CommandError::Limit(text.into())
}
