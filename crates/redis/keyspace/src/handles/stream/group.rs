//! A consumer group of the stream at a key.

use aryavarth_types::stream::{Group, Groups, StreamId};
use aryavarth_write_path::planted;

use super::{Missing, Needed, OpenStream};
use crate::Context;
use crate::error::{CommandError, CommandResult, clipped};
use crate::random::random;

const NO_STREAM: CommandError = CommandError::text(
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use \
     the MKSTREAM option to create an empty stream automatically.",
);
const EXISTS: CommandError = CommandError::text("BUSYGROUP Consumer Group name already exists");

/// A consumer group, which may not exist. Created by [`StreamAt::group`](super::StreamAt::group).
///
/// Each function has the errors and the events of the Redis command that does the same. If it fails,
/// nothing was written; for several writes, use [`write_together`](Context::write_together).
/// Redis checks some arguments only after it has found the group, so a function gets a closure
/// that parses them.
pub struct GroupAt<'h, 'c, 's> {
    pub(super) cx: &'h mut Context<'c, 's>,
    pub(super) key: &'h [u8],
    pub(super) name: &'h [u8],
}

impl GroupAt<'_, '_, '_> {
    /// Creates the group. It reads after the id that `last_id` returns for the last id of the stream.
    /// `entries_read` counts the entries up to there; `None` if that is unknown.
    pub fn create(
        &mut self,
        last_id: impl FnOnce(StreamId) -> Result<StreamId, CommandError>,
        entries_read: Option<u64>,
        missing: Missing,
    ) -> CommandResult {
        let (found, mut groups) = self.open(Needed::Group(self.name), missing)?;
        let last_id = last_id(found.value.last_id)?;
        if groups.contains_key(self.name) {
            return Err(EXISTS);
        }
        let group = Group { last_id, entries_read, generation: random(), ..Group::default() };
        groups.insert(self.name.to_vec(), group);
        self.save(found, groups, Some("xgroup-create"))
    }

    /// Sets the id after which the group reads. The arguments are as in [`create`](GroupAt::create),
    /// so `None` makes the count unknown.
    pub fn set_last_id(
        &mut self,
        last_id: impl FnOnce(StreamId) -> Result<StreamId, CommandError>,
        entries_read: Option<u64>,
    ) -> CommandResult {
        let (found, mut groups) = self.open(Needed::Group(self.name), Missing::Leave)?;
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
            self.open(Needed::Consumer(self.name, consumer), Missing::Leave)?;
        let (_, event) = enter(self.among(&mut groups)?, consumer, self.cx.beginning().time);
        if event.is_some() {
            self.save(found, groups, event)?;
        }
        Ok(event.is_some())
    }

    /// Removes a consumer with its pending entries, and returns their number; 0 if there is no such
    /// consumer. Fails with `NOGROUP` without the group.
    pub fn remove_consumer(&mut self, consumer: &[u8]) -> Result<usize, CommandError> {
        let (mut found, mut groups) = self.open(Needed::Group(self.name), Missing::Leave)?;
        self.among(&mut groups)?;
        found.value.put_groups(groups);
        let pending = found.remove_consumer(self.cx, self.name, consumer)?;
        if pending.is_some() {
            found.save(self.cx, self.key, Some("xgroup-delconsumer"))?;
        }
        Ok(pending.unwrap_or(0))
    }

    /// Removes pending entries, and returns how many; 0 without the group.
    pub fn acknowledge(
        &mut self,
        ids: impl FnOnce() -> Result<Vec<StreamId>, CommandError>,
    ) -> Result<usize, CommandError> {
        let Some(mut found) = self.cx.stream(self.key).open()? else { return Ok(0) };
        let ids = ids();
        found.load_pending_ids(self.cx, self.name, ids.as_deref().unwrap_or_default())?;
        let mut groups = found.take_groups()?;
        let Some(group) = groups.get_mut(self.name) else { return Ok(0) };
        let acknowledged = ids?.iter().filter(|id| group.pending.remove(*id).is_some()).count();
        if acknowledged > 0 && !planted::acknowledgment_is_lost() {
            self.save(found, groups, None)?;
        }
        Ok(acknowledged)
    }

    /// The stream, and its [taken](OpenStream::take_groups) groups with the needed part.
    fn open(
        &mut self,
        needed: Needed<'_>,
        missing: Missing,
    ) -> Result<(OpenStream, Groups), CommandError> {
        let mut found = match self.cx.stream(self.key).open()? {
            None if missing == Missing::Leave => return Err(NO_STREAM),
            found => found.unwrap_or_default(),
        };
        found.load(self.cx, needed)?;
        let groups = found.take_groups()?;
        Ok((found, groups))
    }

    fn among<'g>(&self, groups: &'g mut Groups) -> Result<&'g mut Group, CommandError> {
        groups.get_mut(self.name).ok_or_else(|| no_such_group(self.key, self.name))
    }

    pub(super) fn save(
        &mut self,
        mut found: OpenStream,
        groups: Groups,
        event: Option<&'static str>,
    ) -> CommandResult {
        found.value.put_groups(groups);
        found.save(self.cx, self.key, event)
    }
}

/// The place of a consumer in its group. Adds the consumer if it is missing, and then also returns
/// the event for that.
pub(super) fn enter(group: &mut Group, name: &[u8], now: i64) -> (usize, Option<&'static str>) {
    match group.find(name) {
        Ok(place) => (place, None),
        Err(place) => {
            group.insert(place, name, now);
            (place, Some("xgroup-createconsumer"))
        }
    }
}

/// Precision, in milliseconds, of the time at which a consumer was last seen. With a higher one, a
/// consumer that polls without result would write the stream each time.
const SEEN_PRECISION: i64 = 1000;

/// Notes that a consumer was seen. Returns whether the stream should be written for that alone.
pub(super) fn note_seen(group: &mut Group, consumer: usize, now: i64) -> bool {
    let before = std::mem::replace(&mut group.consumers[consumer].seen_at, now);
    now.saturating_sub(before) >= SEEN_PRECISION
}

pub fn no_group(key: &[u8], group: &[u8]) -> CommandError {
    CommandError::new(format!(
        "NOGROUP No such key '{}' or consumer group '{}'",
        String::from_utf8_lossy(key),
        clipped(group)
    ))
}

pub fn no_such_group(key: &[u8], group: &[u8]) -> CommandError {
    CommandError::new(format!(
        "NOGROUP No such consumer group '{}' for key name '{}'",
        clipped(group),
        String::from_utf8_lossy(key)
    ))
}
