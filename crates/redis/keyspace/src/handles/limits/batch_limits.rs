//! Checks that writes fit into a batch, before a command writes anything.

use aryavarth_acl::KeyOpenMode;
use aryavarth_settings::MAX_CLUSTERED_VALUE;
use aryavarth_types::elements;
use aryavarth_write_path::BatchError;

use crate::Context;
use crate::batch_size::{MAX_BEFORE_LAST, MAX_CLUSTERED, MAX_WRITTEN};
use crate::error::{CommandError, CommandResult};
use crate::handles::context::CommandMode;

/// Maximum overhead of a record in addition to its key and value, in bytes.
pub const RECORD_OVERHEAD: u64 = 48;
/// Maximum overhead of an element's record in addition to its name and value, in bytes.
pub const ELEMENT_OVERHEAD: u64 = RECORD_OVERHEAD + elements::KEY_OVERHEAD as u64;

/// Checks a command's writes against the size limits of a batch.
///
/// A failed check names the limit that was exceeded. A check can also fail because access to the
/// key is denied, or because the log has rejected earlier writes.
pub struct BatchLimits<'h, 'c, 's> {
    pub(in crate::handles) cx: &'h mut Context<'c, 's>,
}

impl BatchLimits<'_, '_, '_> {
    /// Checks that the store accepts this key with a value of `value_length` bytes. Otherwise the
    /// whole batch would fail, including the commands of other clients.
    #[inline]
    pub fn check_write(&mut self, key: &[u8], value_length: usize) -> CommandResult {
        crate::handles::request::opening::check_key_access(self.cx, key, KeyOpenMode::Write)?;
        self.cx.work_budget().declare_bytes_to_copy(value_length)?;
        let hot = self.cx.access.data().config.hot_settings();
        let longest_key = hot.max_key_length();
        let longest_value = hot.max_value_length();
        let is_long =
            value_length > longest_value && !self.has_value_at_least(key, value_length)?;
        if key.len() > longest_key || is_long {
            return Err(refused_length(key.len(), longest_key, value_length, longest_value));
        }
        let record = record(key, value_length);
        if self.has_room(record, record, 0) {
            return Ok(());
        }
        let first = self.cx.call.first_own;
        let keyspace = self.cx.access.keyspace().number();
        let freed = self.cx.queue().replaced_byte_count(first, keyspace, key, value_length);
        if self.has_room(record, record, freed) { Ok(()) } else { Err(WRITE_TOO_LARGE) }
    }

    /// Returns whether `key` already holds a value of at least `length` bytes. A value that was
    /// written before the store joined a cluster may exceed the cluster's size limit. This check
    /// allows such a value to be repaired or given a new deadline anyway.
    #[cold]
    fn has_value_at_least(&mut self, key: &[u8], length: usize) -> Result<bool, CommandError> {
        if self.cx.access.data().cluster.is_none() {
            return Ok(false);
        }
        Ok(self.cx.read(key, |entry| entry.value.len())?.is_some_and(|known| known >= length))
    }

    /// Checks several writes against the limits, both individually and in total.
    pub fn check_writes_fit<'k>(
        &mut self,
        pairs: impl Iterator<Item = (&'k [u8], usize)>,
    ) -> CommandResult {
        let mut total = 0;
        let mut last = 0;
        for (key, length) in pairs {
            self.check_write(key, length)?;
            last = record(key, length);
            total += last;
        }
        self.cx.work_budget().declare_bytes_to_copy(total as usize)?;
        self.cx.access.reserve_batch_bytes(total);
        self.check_room(total, last)
    }

    /// Accounts for a write of `length` bytes to `key`. Returns how many of the bytes approved by
    /// [`check_writes_fit`](BatchLimits::check_writes_fit) remain to be written afterwards.
    pub(crate) fn consume_reserved_bytes(&mut self, key: &[u8], length: usize) -> u64 {
        self.cx.access.consume_batch_bytes(record(key, length))
    }

    /// Checks that a single batch has room to remove the key `from` and to write `length` bytes to
    /// the key `to`.
    pub fn check_move_fits(&mut self, from: &[u8], to: &[u8], length: usize) -> CommandResult {
        self.check_write(to, length)?;
        let last = record(to, length);
        self.check_room(record(from, 0) + last, last)
    }

    /// Checks that one batch can remove all of `keys`.
    pub fn check_removals_fit<'k>(
        &mut self,
        keys: impl Iterator<Item = &'k [u8]>,
    ) -> CommandResult {
        let (total, last) =
            keys.fold((0, 0), |(total, _), key| (total + record(key, 0), record(key, 0)));
        self.check_room(total, last)
    }

    /// Checks that `change_count` element updates fit into one batch. `bytes` is the total length
    /// of their names and values.
    pub fn check_elements_fit(&mut self, change_count: usize, bytes: usize) -> CommandResult {
        self.cx.work_budget().declare_bytes_to_copy(bytes)?;
        if self.has_room_for_elements(change_count, bytes)? { Ok(()) } else { Err(WRITE_TOO_LARGE) }
    }

    /// Checks that an element of `length` bytes fits into an otherwise empty batch.
    pub(crate) fn check_element_fits(&self, length: usize) -> CommandResult {
        let is_clustered = self.cx.access.data().cluster.is_some();
        if is_clustered && length as u64 > MAX_CLUSTERED { Err(WRITE_TOO_LARGE) } else { Ok(()) }
    }

    /// Like [`check_elements_fit`](BatchLimits::check_elements_fit), but returns `false` instead of an
    /// error if the changes do not fit. This is intended for commands that have another way to
    /// write the collection.
    pub(crate) fn has_room_for_elements(
        &mut self,
        changes: usize,
        bytes: usize,
    ) -> Result<bool, CommandError> {
        self.find_room(bytes as u64 + changes as u64 * ELEMENT_OVERHEAD, 0)
    }

    fn check_room(&mut self, total: u64, last: u64) -> CommandResult {
        if self.find_room(total, last)? { Ok(()) } else { Err(WRITE_TOO_LARGE) }
    }

    /// Returns whether records totalling `total` bytes, the last of which has `last` bytes, fit
    /// into one batch.
    ///
    /// If the open batch is too full, its earlier writes are proposed to make room. This happens
    /// only on a command's first check, because by a later check the batch may contain some of the
    /// command's own writes.
    ///
    /// # Errors
    /// Fails if the log rejects earlier writes that the command has read, because its own writes
    /// would be based on them.
    fn find_room(&mut self, total: u64, last: u64) -> Result<bool, CommandError> {
        if total == 0 {
            return Ok(true);
        }
        let is_first = self.cx.access.take_permission_to_make_room();
        if self.has_room(total, last, 0) {
            return Ok(true);
        }
        if !is_first || self.cx.mode == CommandMode::Transaction {
            return Ok(false);
        }
        let batch = self.cx.queue().open_batch_id();
        match self.make_room() {
            Err(error) if self.cx.call.depends == Some(batch) => Err(error.into()),
            _ => Ok(self.has_room(total, last, 0)),
        }
    }

    /// Proposes the earlier writes in the open batch if that batch might not have room for a
    /// transaction or script of `bytes` bytes.
    ///
    /// This must be called before the request reads anything. Otherwise, the request could read
    /// earlier writes that the log then rejects.
    pub fn make_room_for(&mut self, bytes: usize) {
        let (records, gathered) = self.cx.queue().open_batch_size();
        if gathered + records as u64 * RECORD_OVERHEAD + bytes as u64 > MAX_BEFORE_LAST / 2 {
            // A failure can be ignored here, because it is reported to the clients that made the
            // earlier writes.
            let _ = self.make_room();
        }
    }

    /// Proposes the open batch to make room. The command must not have made any visible writes yet.
    pub fn make_room(&mut self) -> Result<(), BatchError> {
        self.cx.access.clear_rollback_point();
        self.cx
            .access
            .with_queue_for_proposal(self.cx.call.queue_id, |state| state.flush_for_large_command())
    }

    /// Returns whether records totalling `total_bytes` bytes fit into the open batch once
    /// `freed_bytes` bytes are dropped from it.
    ///
    /// `last_record_bytes` is the size of the final record, which may extend past the limit that
    /// applies to the earlier ones. This exception does not apply in a transaction, because more
    /// records may follow.
    #[inline(always)]
    pub fn has_room(&mut self, total_bytes: u64, last_record_bytes: u64, freed_bytes: u64) -> bool {
        let (records, bytes) = self.cx.queue().open_batch_size();
        let all = bytes + records as u64 * RECORD_OVERHEAD + total_bytes - freed_bytes;
        let before_last = match self.cx.mode {
            CommandMode::Single => all - last_record_bytes,
            CommandMode::Transaction => all,
        };
        // Only values written before the store joined a cluster can be this long.
        let is_old = last_record_bytes > MAX_CLUSTERED_VALUE + (1 << 20);
        match self.cx.access.data().cluster {
            Some(_) => all <= MAX_CLUSTERED || (is_old && before_last <= MAX_CLUSTERED),
            None => all <= MAX_WRITTEN && before_last <= MAX_BEFORE_LAST,
        }
    }
}

pub const WRITE_TOO_LARGE: CommandError = CommandError::limit(
    "ERR too much is written at once: a command or a transaction that writes several values \
     writes 127 MiB at most, in a cluster 64 MiB",
);

/// Returns an upper bound on the size of a record, in bytes.
fn record(key: &[u8], length: usize) -> u64 {
    (key.len() + length) as u64 + RECORD_OVERHEAD
}

/// Builds the error for a key or value that exceeds its length limit.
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
