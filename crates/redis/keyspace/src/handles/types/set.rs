//! The handle through which commands read and modify a set.

use aryavarth_resp::{Args, Reply};
use aryavarth_settings::KeyEvents;
use aryavarth_types::set::{Members, Set};

use crate::Context;
use crate::error::{CommandError, CommandResult};
use crate::handles::draws::SampleWithReplacement;
use crate::handles::map::{CollectionMap, MapView, Sample};
use crate::handles::page::{PageRequest, ScanPaging};

/// A handle to the set at a key, which may not exist.
///
/// All methods fail if the store cannot be read, or with `WRONGTYPE` if the key holds another type.
/// A failed write has no effect; use [`write_atomically`](Context::write_atomically) to make
/// several writes atomic. Removing the last member removes the key and its deadline. Methods
/// without an `event` parameter publish the keyspace event of the equivalent Redis command.
pub struct SetHandle<'h, 'c, 's> {
    pub(in crate::handles) cx: &'h mut Context<'c, 's>,
    pub(in crate::handles) key: &'h [u8],
}

impl SetHandle<'_, '_, '_> {
    /// Returns the number of members, or 0 if the set does not exist.
    pub fn len(&mut self) -> Result<usize, CommandError> {
        MapView::<Set>::read(self.cx, self.key, |set| set.len())
    }

    pub fn contains(&mut self, member: &[u8]) -> Result<bool, CommandError> {
        MapView::<Set>::read(self.cx, self.key, |set| Ok(set.get(member, |()| ())?.is_some()))
    }

    /// Replies with all members.
    pub fn reply_with_all_members(&mut self, reply: &mut Reply<'_>) -> CommandResult {
        MapView::<Set>::reply(self.cx, self.key, reply, |set, reply| {
            set.reply_with_all(
                reply,
                |reply, count| reply.set_header(count),
                |reply, member, _| reply.bulk(member),
            )
        })
    }

    /// Replies with an array that has 1 for each of `members` that is in the set, and 0 for the rest.
    pub fn reply_with_memberships(
        &mut self,
        members: Args<'_>,
        reply: &mut Reply<'_>,
    ) -> CommandResult {
        MapView::<Set>::reply_with_each(self.cx, self.key, members, reply, |found, reply| {
            reply.integer(i64::from(found.is_some()))
        })
    }

    /// Calls `take` with at least the members needed for one `SSCAN` page, or returns `None` if the
    /// key does not exist. If `take` is called twice, its last result is returned.
    pub fn with_scan_page<R>(
        &mut self,
        request: PageRequest,
        mut take: impl FnMut(Members<'_>, ScanPaging) -> R,
    ) -> Result<Option<R>, CommandError> {
        MapView::<Set>::read_existing(self.cx, self.key, |set| {
            let (page, paging) = set.scan_page(request)?;
            Ok(take(Members::from_packed(&page), paging))
        })
    }

    /// Returns up to `count` distinct members, chosen at random.
    pub fn sample(&mut self, count: usize) -> Result<Sample, CommandError> {
        MapView::<Set>::read_copying(self.cx, self.key, |view| view.sample(count))
    }

    /// Draws `count` random members, which may repeat.
    pub fn sample_with_replacement(
        &mut self,
        count: usize,
    ) -> Result<SampleWithReplacement, CommandError> {
        SampleWithReplacement::draw::<Set>(self.cx, self.key, count)
    }

    /// Adds `members` to the set, and returns how many of them are new.
    pub fn add(&mut self, members: Args<'_>) -> Result<usize, CommandError> {
        let mut set = CollectionMap::<Set>::open_for_names(self.cx, self.key, members.len())?;
        let mut added = 0;
        for member in members.iter() {
            added += usize::from(set.put(self.cx, member, ())?);
        }
        if added > 0 {
            set.save(self.cx, (KeyEvents::SET, "sadd"), |it| it.add_members(members.iter()))?;
        }
        Ok(added)
    }

    /// Removes `members` from the set, and returns how many of them existed.
    pub fn remove(&mut self, members: Args<'_>) -> Result<usize, CommandError> {
        let mut set = CollectionMap::<Set>::open_for_names(self.cx, self.key, members.len())?;
        let mut removed = 0;
        for member in members.iter() {
            removed += usize::from(set.remove(self.cx, member)?);
        }
        if removed > 0 {
            set.save(self.cx, (KeyEvents::SET, "srem"), |it| it.remove_members(members.iter()))?;
        }
        Ok(removed)
    }

    /// Removes up to `count` random members, and returns them.
    pub fn pop(&mut self, count: usize) -> Result<Sample, CommandError> {
        let mut set = CollectionMap::<Set>::open_for_names(self.cx, self.key, count)?;
        let members = set.remove_random(self.cx, count)?;
        if !members.is_empty() {
            set.save(self.cx, (KeyEvents::SET, "spop"), |it| it.remove_members(members.names()))?;
        }
        Ok(members)
    }

    /// Moves `member` to the set at `target`, and returns whether this set contained it.
    pub fn move_to(&mut self, target: &[u8], member: &[u8]) -> Result<bool, CommandError> {
        let cx = &mut *self.cx;
        let mut from = CollectionMap::<Set>::open(cx, self.key)?;
        if !from.exists() {
            return Ok(false);
        }
        if self.key == target {
            return Ok(from.get(cx, member)?.is_some());
        }
        let mut to = CollectionMap::<Set>::open(cx, target)?;
        if !from.remove(cx, member)? {
            return Ok(false);
        }
        let is_new = to.put(cx, member, ())?;
        cx.batch_limits().check_writes_fit([from.unsaved_size(), to.unsaved_size()].into_iter())?;
        cx.write_atomically(|cx| {
            from.save(cx, (KeyEvents::SET, "srem"), |it| it.remove_members([member]))?;
            if is_new {
                to.save(cx, (KeyEvents::SET, "sadd"), |it| it.add_members([member]))?;
            }
            Ok(true)
        })
    }

    /// Overwrites the key with `set`, regardless of the type that it held before.
    pub fn replace(&mut self, set: &Set, event: &'static str) -> CommandResult {
        self.cx.collections().replace(self.key, set, (KeyEvents::SET, event))
    }
}
