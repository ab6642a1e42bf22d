//! The handle through which commands modify a stream's consumer group.

use aryavarth_types::stream::{Group, Groups, StreamId};
use aryavarth_write_path::planted;

use super::{MissingStreamPolicy, StreamEditor, StreamLoadScope};
use crate::Context;
use crate::error::{CommandError, CommandResult, truncate_for_error};
use crate::random::random;

const NO_STREAM: CommandError = CommandError::text(
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use \
     the MKSTREAM option to create an empty stream automatically.",
);
const EXISTS: CommandError = CommandError::text("BUSYGROUP Consumer Group name already exists");

/// A handle to a consumer group, which may not exist. Created by
/// [`StreamHandle::group`](super::StreamHandle::group).
///
/// Each method returns the errors and publishes the events of the equivalent Redis command. A
/// failed write has no effect; use [`write_atomically`](Context::write_atomically) to make several
/// writes atomic. Redis validates some arguments only after it has found the group, so methods take
/// closures that parse them lazily.
pub struct ConsumerGroupHandle<'h, 'c, 's> {
    pub(super) cx: &'h mut Context<'c, 's>,
    pub(super) key: &'h [u8],
    pub(super) name: &'h [u8],
}

impl ConsumerGroupHandle<'_, '_, '_> {
    /// Creates the group. The `last_id` callback receives the stream's last ID, and returns the ID
    /// after which the group starts reading. `entries_read` is the number of entries up to that ID,
    /// or `None` if unknown.
    pub fn create(
        &mut self,
        last_id: impl FnOnce(StreamId) -> Result<StreamId, CommandError>,
        entries_read: Option<u64>,
        missing: MissingStreamPolicy,
    ) -> CommandResult {
        let (found, mut groups) = self.open(StreamLoadScope::Group(self.name), missing)?;
        let last_id = last_id(found.value.last_id)?;
        if groups.contains_key(self.name) {
            return Err(EXISTS);
        }
        let group = Group { last_id, entries_read, generation: random(), ..Group::default() };
        groups.insert(self.name.to_vec(), group);
        self.save(found, groups, Some("xgroup-create"))
    }

    /// Sets the ID after which the group reads. The arguments are the same as for
    /// [`create`](ConsumerGroupHandle::create), so `None` resets the entries-read counter to
    /// unknown.
    pub fn set_last_id(
        &mut self,
        last_id: impl FnOnce(StreamId) -> Result<StreamId, CommandError>,
        entries_read: Option<u64>,
    ) -> CommandResult {
        let (found, mut groups) =
            self.open(StreamLoadScope::Group(self.name), MissingStreamPolicy::Leave)?;
        let group = self.among(&mut groups)?;
        (group.last_id, group.entries_read) = (last_id(found.value.last_id)?, entries_read);
        self.save(found, groups, Some("xgroup-setid"))
    }

    /// Removes the group. Returns whether it existed.
    pub fn destroy(&mut self) -> Result<bool, CommandError> {
        let mut found = self.cx.stream(self.key).open()?.ok_or(NO_STREAM)?;
        let existed = found.remove_group(self.cx, self.name)?;
        if existed {
            found.save(self.cx, self.key, Some("xgroup-destroy"))?;
        }
        Ok(existed)
    }

    /// Adds a consumer. Returns whether it is new.
    pub fn add_consumer(&mut self, consumer: &[u8]) -> Result<bool, CommandError> {
        let (found, mut groups) =
            self.open(StreamLoadScope::Consumer(self.name, consumer), MissingStreamPolicy::Leave)?;
        let (_, event) =
            find_or_add_consumer(self.among(&mut groups)?, consumer, self.cx.ttl_base_time().time);
        if event.is_some() {
            self.save(found, groups, event)?;
        }
        Ok(event.is_some())
    }

    /// Removes a consumer and returns how many pending entries it had, or 0 if it did not exist.
    /// Fails with `NOGROUP` if the group does not exist.
    pub fn remove_consumer(&mut self, consumer: &[u8]) -> Result<usize, CommandError> {
        let (mut found, mut groups) =
            self.open(StreamLoadScope::Group(self.name), MissingStreamPolicy::Leave)?;
        self.among(&mut groups)?;
        found.value.restore_groups(groups);
        let pending = found.remove_consumer(self.cx, self.name, consumer)?;
        if pending.is_some() {
            found.save(self.cx, self.key, Some("xgroup-delconsumer"))?;
        }
        Ok(pending.unwrap_or(0))
    }

    /// Acknowledges pending entries and returns how many were removed, or 0 if the group does not
    /// exist.
    pub fn acknowledge(
        &mut self,
        ids: impl FnOnce() -> Result<Vec<StreamId>, CommandError>,
    ) -> Result<usize, CommandError> {
        let Some(mut found) = self.cx.stream(self.key).open()? else { return Ok(0) };
        let ids = ids();
        found.load_pending_entries_by_id(self.cx, self.name, ids.as_deref().unwrap_or_default())?;
        let mut groups = found.take_groups()?;
        let Some(group) = groups.get_mut(self.name) else { return Ok(0) };
        let acknowledged = ids?.iter().filter(|id| group.pending.remove(*id).is_some()).count();
        if acknowledged > 0 && !planted::acknowledgment_is_lost() {
            self.save(found, groups, None)?;
        }
        Ok(acknowledged)
    }

    /// Opens the stream, loads the `needed` part, and [takes out](StreamEditor::take_groups) its
    /// groups for modification.
    fn open(
        &mut self,
        needed: StreamLoadScope<'_>,
        missing: MissingStreamPolicy,
    ) -> Result<(StreamEditor, Groups), CommandError> {
        let mut found = match self.cx.stream(self.key).open()? {
            None if missing == MissingStreamPolicy::Leave => return Err(NO_STREAM),
            found => found.unwrap_or_default(),
        };
        found.load(self.cx, needed)?;
        let groups = found.take_groups()?;
        Ok((found, groups))
    }

    fn among<'g>(&self, groups: &'g mut Groups) -> Result<&'g mut Group, CommandError> {
        groups.get_mut(self.name).ok_or_else(|| no_such_group_error(self.key, self.name))
    }

    pub(super) fn save(
        &mut self,
        mut found: StreamEditor,
        groups: Groups,
        event: Option<&'static str>,
    ) -> CommandResult {
        found.value.restore_groups(groups);
        found.save(self.cx, self.key, event)
    }
}

/// Returns the index of a consumer in its group, adding it if necessary. For a new consumer, also
/// returns the keyspace event to publish.
pub(super) fn find_or_add_consumer(
    group: &mut Group,
    name: &[u8],
    now: i64,
) -> (usize, Option<&'static str>) {
    match group.find_consumer(name) {
        Ok(place) => (place, None),
        Err(place) => {
            group.create_consumer_at(place, name, now);
            (place, Some("xgroup-createconsumer"))
        }
    }
}

/// Granularity of a consumer's last-seen time, in milliseconds. If it were finer, every empty poll
/// would write to the stream.
const SEEN_PRECISION: i64 = 1000;

/// Updates a consumer's last-seen time. Returns whether the time has advanced enough to be worth
/// persisting.
pub(super) fn update_last_seen_time(group: &mut Group, consumer_index: usize, now: i64) -> bool {
    let before = std::mem::replace(&mut group.consumers[consumer_index].seen_at, now);
    now.saturating_sub(before) >= SEEN_PRECISION
}

pub fn no_such_key_or_group_error(key: &[u8], group: &[u8]) -> CommandError {
    CommandError::new(format!(
        "NOGROUP No such key '{}' or consumer group '{}'",
        String::from_utf8_lossy(key),
        truncate_for_error(group)
    ))
}

pub fn no_such_group_error(key: &[u8], group: &[u8]) -> CommandError {
    CommandError::new(format!(
        "NOGROUP No such consumer group '{}' for key name '{}'",
        truncate_for_error(group),
        String::from_utf8_lossy(key)
    ))
}
