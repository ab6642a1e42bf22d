//! Operations on a key that do not depend on the type of its value.

use std::time::Duration;

use aryavarth::limits::MAX_KEY_LENGTH;
use aryavarth::{EntryRef, UnixMillis, ValueTag};
use aryavarth_resp::Reply;
use aryavarth_settings::{KeyEvents, RdbFormat};
use aryavarth_topology::{Database, Slot};
use aryavarth_types::elements::CollectionId;
use aryavarth_types::module::ModuleValueHeader;
use aryavarth_types::rdb;
use aryavarth_types::time_to_live::CurrentTime;
use aryavarth_types::types::{self, ValueType, is_module, is_root};

use crate::error::{CommandError, CommandResult};
use crate::eviction::{AccessTrackingMode, lfu_counter};
use crate::handles::changes::{self, ChangeCommands};
use crate::handles::collections::MALFORMED;
use crate::handles::keys::restore;
use crate::handles::storage::encoding_limits;
use crate::{Context, Data};

/// Framing overhead of a `DUMP` payload in bytes: the type, the version and the checksum.
const DUMP_FRAME: usize = 1 + 2 + 8;

/// A handle to a key of any type, which may not exist. See [`Context`] for `exists`, `expiry`,
/// `set_deadline` and `remove`.
///
/// All methods fail if the store cannot be read. A failed write has no effect.
pub struct KeyHandle<'h, 'c, 's> {
    pub(in crate::handles) cx: &'h mut Context<'c, 's>,
    pub(in crate::handles) key: &'h [u8],
}

/// What to do if the destination key of a copy or restore already exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExistingKeyPolicy {
    Keep,
    Replace,
}

impl KeyHandle<'_, '_, '_> {
    /// Returns the type of the key's value, or `None` if the key does not exist.
    ///
    /// # Errors
    /// Fails if the value is unreadable or was written by a later release.
    pub fn value_type(&mut self) -> Result<Option<ValueType>, CommandError> {
        self.cx
            .read_value_prefix(self.key, |entry, _| {
                ValueType::from_record(entry.tag, entry.value).ok_or(MALFORMED)
            })?
            .transpose()
    }

    /// Returns whether the key holds a type other than `expected`. The lookup does not count as a
    /// keyspace hit or miss.
    pub fn has_wrong_type(&mut self, expected: ValueType) -> Result<bool, CommandError> {
        let found = self.cx.look_up_value_prefix(self.key, |entry, _| {
            ValueType::from_record(entry.tag, entry.value)
        })?;
        Ok(found.is_some_and(|found| found != Some(expected)))
    }

    /// Replies with the value in `DUMP` format, or with null if the key does not exist.
    pub fn reply_with_dump(&mut self, reply: &mut Reply<'_>) -> CommandResult {
        self.cx.work_budget().declare_full_value_read(self.key)?;
        let start = reply.buffer().len();
        let data = self.cx.data();
        let dumped = self.cx.collections().read_whole_value(
            self.key,
            |EntryRef { tag, value, .. }| {
                reply.buffer().truncate(start);
                if reply.check_capacity(value.len()) {
                    reply.bulk(&dump(data, tag, value)?);
                }
                Ok(())
            },
        )?;
        if dumped.is_none() {
            reply.null();
        }
        dumped.unwrap_or(Ok(()))
    }

    /// Restores the key from a `DUMP` or backup payload. `deadline` is called after the `BUSYKEY`
    /// check, so that errors take the same precedence as in Redis.
    ///
    /// # Errors
    /// Fails if the payload is malformed, or with `BUSYKEY` if the key exists and may not be
    /// replaced.
    pub fn restore(
        &mut self,
        payload: &[u8],
        if_taken: ExistingKeyPolicy,
        deadline: impl FnOnce(CurrentTime) -> Result<Option<UnixMillis>, CommandError>,
    ) -> CommandResult {
        restore::restore(self.cx, self.key, payload, if_taken, deadline)
    }

    /// Adds the consumer groups and idempotent producers in a `DUMP` payload to the key's stream.
    ///
    /// # Errors
    /// Fails if the key holds no stream, or if the payload is not a small stream without entries.
    pub fn merge_stream_groups(&mut self, payload: &[u8]) -> CommandResult {
        restore::merge_groups(self.cx, self.key, payload)
    }

    /// Appends the key's current value to the log again, or a removal if it has none, without
    /// publishing an event. Returns whether the key exists.
    pub fn rewrite(&mut self) -> Result<bool, CommandError> {
        let value = self.cx.stored_value(self.key)?;
        if let Some(value) = &value {
            self.cx.put(self.key, value, &[])?;
        } else if self.key.len() <= MAX_KEY_LENGTH {
            self.cx.remove_with_events(self.key, &[]);
        }
        Ok(value.is_some())
    }

    /// Moves the value and its deadline to the key `to`, overwriting any value there.
    ///
    /// # Errors
    /// Fails if the source key does not exist or cannot be read.
    pub fn rename(&mut self, to: &[u8]) -> CommandResult {
        let cx = &mut *self.cx;
        let from = self.key;
        // A large collection's elements are stored in the hash slot of its key. Renaming across
        // slots must copy them, because a later split could put the two slots into different
        // shards.
        let has_other_slot =
            cx.data().cluster.is_some() && Slot::for_key(from) != Slot::for_key(to);
        let value = cx.stored_value(from)?.ok_or(CommandError::NoSuchKey)?;
        let is_large = crate::handles::write::is_large_single_record(&value)
            || (has_other_slot && is_root(value.tag));
        cx.with_reserved_space_for_copy(is_large, |cx| {
            let value = match has_other_slot {
                true => cx
                    .collections()
                    .prepare_copy(from, value, to)?
                    .ok_or(CommandError::NoSuchKey)?,
                false => value,
            };
            // Check the limits before writing anything. Only the last record of a batch may be very
            // large.
            cx.batch_limits().check_move_fits(from, to, value.bytes.len())?;
            let value = if has_other_slot {
                value
            } else {
                cx.collections().move_to_element_records(to, value)?
            };
            ChangeCommands::rename(cx, from, to, &value).record_writes(cx, |cx| {
                cx.write_atomically(|cx| {
                    cx.remove_with_events(from, &[(KeyEvents::GENERIC, "rename_from")]);
                    cx.put(to, &value, &[(KeyEvents::GENERIC, "rename_to")])
                })
            })
        })
    }

    /// Moves the key to another database unless it already exists there. Returns whether it was
    /// moved.
    pub fn move_to(&mut self, database: Database) -> Result<bool, CommandError> {
        let cx = &mut *self.cx;
        let key = self.key;
        let Some(value) = cx.stored_value(key)? else { return Ok(false) };
        if cx.with_database(database, |cx| cx.exists(key))? {
            return Ok(false);
        }
        // Check the batch limits before writing anything, because the check may fail.
        cx.with_database(database, |cx| {
            cx.batch_limits().check_move_fits(key, key, value.bytes.len())
        })?;
        cx.with_reserved_space_for_copy(
            crate::handles::write::is_large_single_record(&value),
            |cx| {
                let value = cx.collections().move_to_element_records(key, value)?;
                ChangeCommands::move_to(cx, key, database, &value).record_writes(cx, |cx| {
                    cx.write_atomically(|cx| {
                        cx.remove_with_events(key, &[(KeyEvents::GENERIC, "move_from")]);
                        cx.with_database(database, |cx| {
                            cx.put(key, &value, &[(KeyEvents::GENERIC, "move_to")])
                        })
                    })
                })
            },
        )?;
        Ok(true)
    }

    /// Copies the value and its deadline to the key `to` in `database`. Returns whether it was
    /// copied.
    pub fn copy_to(
        &mut self,
        database: Database,
        to: &[u8],
        if_taken: ExistingKeyPolicy,
    ) -> Result<bool, CommandError> {
        let cx = &mut *self.cx;
        let from = self.key;
        let Some(value) = cx.stored_value(from)? else { return Ok(false) };
        if if_taken == ExistingKeyPolicy::Keep && cx.with_database(database, |cx| cx.exists(to))? {
            return Ok(false);
        }
        if is_module(value.tag) && is_root(value.tag) && changes::is_change_capture_enabled(cx) {
            // The whole value may have to be copied for replicas. Declare its size now, while the
            // command can still be moved to another thread.
            cx.work_budget().declare_bytes_to_copy(
                ModuleValueHeader::from_root(&value.bytes).ok_or(MALFORMED)?.body_length,
            )?;
        }
        let Some(value) = cx.collections().prepare_copy(from, value, to)? else { return Ok(false) };
        let event = (KeyEvents::GENERIC, "copy_to");
        ChangeCommands::copy(cx, from, (database, to), &value).record_writes(cx, |cx| {
            cx.with_database(database, |cx| cx.collections().put_whole_value(to, &value, event))
        })?;
        Ok(true)
    }

    /// Returns the name of the encoding that Redis would use for the value.
    pub fn encoding(&mut self) -> Result<Option<&'static str>, CommandError> {
        let is_raw = |entry: EntryRef<'_>, length| {
            entry.tag == ValueTag::PLAIN && length > types::MAX_EMBSTR_LENGTH
        };
        if self.cx.look_up_value_prefix(self.key, is_raw)? == Some(true) {
            return Ok(self
                .cx
                .record_hit_or_miss(self.key, Some(ValueType::String.info().encoding)));
        }
        let config = self.cx.data().config.snapshot();
        let has_default_limits = encoding_limits::has_default_encoding_limits(&config);
        let name = self.cx.collections().read_whole_if_compact(self.key, |entry| {
            let stored = types::encoding_name(entry.tag, entry.value)?;
            let object =
                if has_default_limits { None } else { types::unpack(entry.tag, entry.value) };
            Some(object.map_or(stored, |object| {
                encoding_limits::effective_encoding(&config, stored, &object)
            }))
        })?;
        name.map(|name| name.ok_or(MALFORMED)).transpose()
    }

    /// Returns the length that the value would have in an RDB file, excluding its type byte.
    pub fn serialized_length(&mut self) -> Result<Option<usize>, CommandError> {
        self.cx.work_budget().declare_full_value_read(self.key)?;
        let data = self.cx.data();
        let length = |entry: EntryRef<'_>| -> Result<usize, CommandError> {
            Ok(dump(data, entry.tag, entry.value)?.len() - DUMP_FRAME)
        };
        self.cx.collections().read_whole_value(self.key, length)?.transpose()
    }

    /// Returns the key's logarithmic access counter, which is meaningful only under an LFU policy.
    pub fn lfu_counter(&mut self) -> u8 {
        lfu_counter(self.cx.keyspace().key_mark(self.key))
    }

    /// Returns the time since the key was last accessed, or modified under an LRM policy. It is
    /// zero if the eviction policy tracks no times.
    pub fn idle_time(&mut self) -> Result<Option<Duration>, CommandError> {
        let uses = &self.cx.data().eviction.uses;
        let keyspace = self.cx.keyspace();
        let found = self.cx.read_value_prefix(self.key, |entry, _| (entry.version, entry.tag))?;
        let Some((mut version, tag)) = found else { return Ok(None) };
        // Writing an element of a committed large collection does not change its key's version.
        if is_root(tag) && version.0 > 0 {
            let id = self.cx.look_up(self.key, |it| CollectionId::from_record(it.tag, it.value))?;
            let usage = id.flatten().and_then(|id| self.cx.data().limit.size.collection_usage(id));
            version = version.max(usage.unwrap_or_default().version);
        }
        Ok(Some(match uses.tracking_mode() {
            AccessTrackingMode::Times | AccessTrackingMode::WriteTimes => {
                uses.idle_time(keyspace.key_mark(self.key), version)
            }
            AccessTrackingMode::Nothing | AccessTrackingMode::Counts => Duration::ZERO,
        }))
    }
}

/// Serializes a packed value as a `DUMP` payload.
fn dump(data: &Data, tag: ValueTag, value: &[u8]) -> Result<Vec<u8>, CommandError> {
    if tag == ValueTag::PLAIN {
        return Ok(rdb::encode_string(value));
    }
    let mut object = types::unpack(tag, value).ok_or(MALFORMED)?;
    let clock = data.store.clock();
    object.convert_field_deadlines(|at| clock.to_wall_time(UnixMillis(at)).0);
    object.remove_expired_messages(clock.to_wall_time(data.store.now()).0);
    Ok(match data.config.snapshot().rdb_format {
        RdbFormat::Valkey9 => rdb::encode_for_valkey(&object),
        _ => rdb::encode(&object),
    })
}
