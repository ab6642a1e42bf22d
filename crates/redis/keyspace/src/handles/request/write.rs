//! The write methods of [`Context`], which stage effects in the open batch and notify clients.
//!
//! ```text
//!  put, remove ─▶ check limits ─▶ stage the write, its keyspace events and replication commands
//! ```
//!
//! Every write is staged together with the keyspace events that it raises. The handle that performs
//! the write either chooses these events itself or receives them from its caller.

use aryavarth::{KeyspaceNumber, UnixMillis, WriteEffect};
use aryavarth_acl::KeyOpenMode;
use aryavarth_settings::KeyEvents;
use aryavarth_types::elements::{self, CollectionId};
use aryavarth_types::types::{self, ValueType};
use aryavarth_write_path::{BatchAnnotation, QueueState, StageOutcome, WakeReason};

use super::awaited_keys::wake_reason_for_command;
use super::context::Value;
use crate::Context;
use crate::error::{CommandError, CommandResult};
use crate::eviction::AccessTrackingMode;
use crate::handles::changes;
use crate::handles::copies::copy_within_budget;
use crate::handles::elements::CollectionRoot;

/// A keyspace event, with its class.
pub(in crate::handles) type Event = (KeyEvents, &'static str);

pub(in crate::handles) const DEL: Event = (KeyEvents::GENERIC, "del");
pub(in crate::handles) const EXPIRE: Event = (KeyEvents::GENERIC, "expire");
pub(in crate::handles) const PERSIST: Event = (KeyEvents::GENERIC, "persist");
const NEW: Event = (KeyEvents::NEW, "new");

impl Context<'_, '_> {
    /// Writes a value of any type and publishes `events`. If its deadline has passed, the key is
    /// [removed](Context::remove) instead. Nothing is written if the
    /// [limit check](crate::handles::batch_limits::BatchLimits::check_write) fails.
    pub(in crate::handles) fn put(
        &mut self,
        key: &[u8],
        value: &Value,
        events: &[Event],
    ) -> CommandResult {
        self.write(key, value.as_write_effect(), events)
    }

    /// Sets or clears a key's expiration time, and returns whether the key exists. A time in the
    /// past removes the key.
    ///
    /// # Errors
    /// Fails if the store cannot be read or the batch is full.
    pub fn set_deadline(
        &mut self,
        key: &[u8],
        deadline: Option<UnixMillis>,
    ) -> Result<bool, CommandError> {
        // For a large collection, this copies only its metadata and not its elements.
        let found = self.with_memory_meter(|cx, memory| {
            cx.look_up(key, |entry| copy_within_budget(entry, memory))
        })?;
        let Some(value) = found.transpose()? else { return Ok(false) };
        let change =
            changes::ChangeCommands::partial_update(self, key, |it| it.set_deadline(deadline));
        let event = if deadline.is_some() { EXPIRE } else { PERSIST };
        let earlier = value.expires_at;
        let value = Value { expires_at: deadline, ..value };
        change.record_writes(self, |cx| {
            if deadline.is_some_and(|at| at <= cx.now()) {
                return cx.put(key, &value, &[event]);
            }
            if types::is_root(value.tag) {
                return cx.rewrite_root_record(key, value, event);
            }
            cx.with_reserved_space_for_copy(is_large_single_record(&value), |cx| {
                // Most keys get an expiration time only once, so a second change suggests that more
                // will follow. Move the value into separate records, so that later changes do not
                // have to copy it. If the disk has no space for the move, leave the value in place,
                // so that the store only has to log the new deadline.
                let value = if earlier.is_some() && has_space_to_copy(cx, &value) {
                    cx.collections().move_to_element_records(key, value)?
                } else {
                    value
                };
                cx.put(key, &value, &[event])
            })
        })?;
        Ok(true)
    }

    /// Runs `work`, which replaces a value with a copy under a new key or expiration time.
    ///
    /// The copy may use more of the reserved disk space than an ordinary update, because a large
    /// value might not fit otherwise. This is safe because the amount of live data barely changes.
    pub(in crate::handles) fn with_reserved_space_for_copy<R>(
        &mut self,
        is_large: bool,
        work: impl FnOnce(&mut Self) -> R,
    ) -> R {
        let before = self.access.minimum_space_claim();
        if is_large {
            self.access.allow_reserved_disk_space(before.max(aryavarth::SpaceClaim::Remainder));
        }
        let result = work(self);
        self.access.allow_reserved_disk_space(before);
        result
    }

    /// Rewrites the metadata record of the large value at `key` with a new expiration time or
    /// state. The back-reference from its elements to the key needs no update.
    pub(in crate::handles) fn rewrite_root_record(
        &mut self,
        key: &[u8],
        root: Value,
        event: Event,
    ) -> CommandResult {
        self.batch_limits().check_write(key, root.bytes.len())?;
        let (value, expires_at) = types::encode_record(root.tag, root.bytes, root.expires_at);
        if expires_at.is_some_and(|at| at <= self.now()) {
            self.remove(key);
        } else {
            self.stage(
                key,
                WriteEffect::Set { value: &value, tag: root.tag, expires_at },
                &[event],
            );
        }
        Ok(())
    }

    /// Runs `work` atomically, rolling back all its writes if it fails. The open batch cannot be
    /// proposed in between, so call
    /// [`check_writes_fit`](crate::handles::batch_limits::BatchLimits::check_writes_fit) first when
    /// writing long values.
    pub fn write_atomically<R>(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<R, CommandError>,
    ) -> Result<R, CommandError> {
        self.access.keep_writes_in_one_batch();
        self.access.mark_written();
        let earlier = self.call.depends;
        let savepoint = self.queue().savepoint();
        // Do not overwrite operations from before the savepoint, because that could not be rolled
        // back.
        let own = self.call.first_own.max(savepoint.operations);
        let first_own = std::mem::replace(&mut self.call.first_own, own);
        let written = work(self);
        self.call.first_own = first_own;
        if written.is_err() {
            self.queue().roll_back(savepoint);
            self.call.depends = earlier;
        }
        self.queue().release_savepoint(savepoint);
        written
    }

    #[inline]
    pub(in crate::handles) fn write(
        &mut self,
        key: &[u8],
        effect: WriteEffect<'_>,
        events: &[Event],
    ) -> CommandResult {
        if let WriteEffect::Set { value, tag, expires_at } = effect
            && let Some((value, end)) = types::encode_expiring_hash(tag, value, expires_at)
        {
            // All fields of this hash have deadlines, so the hash's record expires when the last
            // field does.
            let effect = WriteEffect::Set { value: &value, tag, expires_at: Some(end) };
            return self.write_record(key, effect, events);
        }
        self.write_record(key, effect, events)
    }

    #[inline]
    fn write_record(
        &mut self,
        key: &[u8],
        effect: WriteEffect<'_>,
        events: &[Event],
    ) -> CommandResult {
        if let WriteEffect::Set { value, expires_at, .. } = effect {
            self.batch_limits().check_write(key, value.len())?;
            if expires_at.is_some_and(|at| at <= self.now()) {
                self.remove(key);
                return Ok(());
            }
        }
        self.stage(key, effect, events);
        if let WriteEffect::Set { value, tag, .. } = effect
            && let Some(id) = CollectionId::from_record(tag, value)
        {
            let keyspace = self.access.keyspace().number();
            stage_collection_owner_record(self.queue(), id, (keyspace, key));
        }
        Ok(())
    }

    /// Rewrites the root of a large collection after its metadata has changed. The caller must have
    /// checked that the batch has room.
    pub(in crate::handles) fn replace_root(
        &mut self,
        key: &[u8],
        value_type: ValueType,
        root: CollectionRoot,
        event: Event,
    ) {
        let CollectionRoot { id, expires_at, end, compact, .. } = root;
        let bytes = id.encode_root(end, compact);
        let tag = value_type.root_tag();
        let (value, expires_at) = types::encode_record(tag, bytes, expires_at);
        self.stage(key, WriteEffect::Set { value: &value, tag, expires_at }, &[event]);
    }

    /// Removes the key, and publishes `del` if it existed.
    pub fn remove(&mut self, key: &[u8]) {
        self.remove_with_events(key, &[DEL]);
    }

    /// Removes the key, and publishes `events` if it existed.
    pub(in crate::handles) fn remove_with_events(&mut self, key: &[u8], events: &[Event]) {
        self.stage(key, WriteEffect::Remove, events);
    }

    fn stage(&mut self, key: &[u8], effect: WriteEffect<'_>, events: &[Event]) {
        if let Err(error) = super::opening::check_key_access(self, key, KeyOpenMode::Write) {
            // Save the error, which is reported when the command finishes.
            self.access.refuse_write(error);
            return;
        }

        debug_assert!(
            // Skip this check in a sharded cluster, where a split may move the key while the
            // command runs on another thread. The command's writes are then rejected later.
            self.data().is_sharded()
                || self.data().write_queues.queue_for_key(key) == self.call.queue_id,
            "the key belongs to the queue of the command"
        );
        debug_assert!(!self.queue().locks().is_key_locked(key), "a command waits for locked keys");
        self.work_budget().mark_not_restartable();
        if self.data().eviction.uses.tracking_mode() == AccessTrackingMode::Counts
            && !self.access.has_looked_up()
        {
            // Under LFU, overwriting a key without reading it counts as an access. The other
            // eviction policies do not need this, because they already treat a newly written key as
            // recently used.
            self.record_key_access(key);
        }
        let notes = self.has_notifications().then(|| self.notes_of_record(key, effect, events));
        self.access.keep_writes_in_one_batch();
        let is_described = changes::is_change_capture_enabled(self);
        if is_described {
            changes::capture_record_write(self, key, effect);
        }
        let change = if effect == WriteEffect::Remove {
            WakeReason::Any
        } else {
            wake_reason_for_command(self.spec)
        };
        let first = self.call.first_own;
        let keyspace = self.access.keyspace().number();
        let state = self.queue();
        let staged = state.stage_in_transaction(first, keyspace, key, effect, change);
        if staged == StageOutcome::Added && is_described {
            state.mark_last_write_replicated();
        }
        if let Some(mut notes) = notes {
            if staged == StageOutcome::Replaced {
                // An operation can be attributed to only one client, and that client was already
                // recorded for the operation being replaced.
                notes.retain(|note| !matches!(note, BatchAnnotation::Author { .. }));
            }
            state.add_annotations(notes);
        }
        let batch = state.open_batch_id();
        self.add_commit_dependency(batch);
    }

    /// Notifies watchers, subscribers and replicas of a change that touched only the elements of
    /// the large collection at `key`, and not the key's own record.
    pub(in crate::handles) fn publish_element_change(
        &mut self,
        key: &[u8],
        id: CollectionId,
        event: impl Into<Option<Event>>,
    ) {
        crate::trim_reserve::update_if_outdated(self.data());
        let mut notes = match self.has_notifications() {
            true => self.notes_of(key, event.into().as_slice()),
            false => Vec::new(),
        };
        self.work_budget().begin_write();
        let is_described = changes::is_change_capture_enabled(self);
        if is_described {
            self.work_budget().mark_not_restartable();
            changes::capture_element_write(self, key);
        }
        let keyspace = self.access.keyspace().number();
        let change = wake_reason_for_command(self.spec);
        let state = self.queue();
        state.notify_key_written(keyspace, key, change);
        if state.observes_all_changes() {
            notes.push(BatchAnnotation::Changed { keyspace, key: key.into() });
        }
        if notes.is_empty() && !is_described {
            return;
        }
        if state.open_batch_size().0 == 0 {
            // The command changed nothing (for example, `HSET` with the same value), but
            // notifications are only delivered with a write. Rewrite one of the collection's
            // metadata records, so that the batch has a write to attach them to.
            stage_collection_owner_record(state, id, (keyspace, key));
        }
        state.add_annotations(notes);
        let batch = state.open_batch_id();
        self.add_commit_dependency(batch);
    }

    /// Returns whether the command's writes may need to notify clients.
    #[inline]
    fn has_notifications(&self) -> bool {
        self.access.data().enabled_key_events() != KeyEvents::NONE || self.caller.author.is_some()
    }

    /// Builds the notifications for a write to `key`. Adds the `new` event if the key is created,
    /// and omits all events if a missing key is removed.
    #[cold]
    fn notes_of_record(
        &mut self,
        key: &[u8],
        effect: WriteEffect<'_>,
        events: &[Event],
    ) -> Vec<BatchAnnotation> {
        let is_removed = effect == WriteEffect::Remove;
        let is_absent = (is_removed
            || self.data().enabled_key_events().should_publish(KeyEvents::NEW))
            && self.look_up_value_prefix(key, |_, _| ()).is_ok_and(|found| found.is_none());
        match (is_absent, is_removed) {
            (false, _) => self.notes_of(key, events),
            (true, false) => self.notes_of(key, &[&[NEW], events].concat()),
            // A write of an already expired value is turned into a removal, even if the key does
            // not exist. No event is raised for such a key.
            (true, true) => self.notes_of(key, &[]),
        }
    }

    /// Builds the notifications that clients receive once a write is committed.
    #[cold]
    fn notes_of(&self, key: &[u8], events: &[Event]) -> Vec<BatchAnnotation> {
        let mut notes = Vec::new();
        let observed = self.data().write_queues.observers();
        for (class, event) in events {
            observed.record_event(&mut notes, *class, event, self.access.database(), key);
        }
        if let Some(&client) = self.caller.author {
            self.data().host.note_own_write(client, key);
            notes.push(BatchAnnotation::Author { client, key: key.into() });
        }
        notes
    }

    /// Attaches an additional keyspace event to the most recently staged write.
    pub(in crate::handles) fn add_event(&mut self, key: &[u8], (class, event): Event) {
        if self.has_notifications() {
            let mut notes = Vec::new();
            let observed = self.data().write_queues.observers();
            let database = self.access.database();
            observed.record_event(&mut notes, class, event, database, key);
            self.queue().add_annotations(notes);
        }
    }
}

/// Returns whether a value is a single record of at least several kilobytes.
pub(in crate::handles) fn is_large_single_record(value: &Value) -> bool {
    value.bytes.len() >= elements::MIN_SPLIT_LENGTH
}

/// Returns whether a copy of `value` fits on the disk without using the reserve.
fn has_space_to_copy(cx: &Context<'_, '_>, value: &Value) -> bool {
    !is_large_single_record(value)
        || cx.data().store.available_space().available_now(aryavarth::SpaceClaim::Growth) / 2
            >= value.bytes.len() as u64
}

/// Stages the owner record that links a large collection to its key. The sweep uses it to detect
/// that the collection has been deleted.
pub(crate) fn stage_collection_owner_record(
    state: &mut QueueState,
    id: CollectionId,
    (keyspace, key): (KeyspaceNumber, &[u8]),
) {
    let (element, owner) = id.encode_owner_record(keyspace, key);
    state.stage_element(&element, Some(&owner));
}
