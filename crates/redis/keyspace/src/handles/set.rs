//! The handle through which commands read and modify a set.

use aryavarth_resp::{Args, Reply};
use aryavarth_settings::KeyEvents;
use aryavarth_types::picks;
use aryavarth_types::set::{Members, Set};
use aryavarth_types::types::ValueType;

use super::changes::ChangeCommands;
use super::collections::CollectionLookup;
use super::draws::SampleWithReplacement;
use super::elements::Elements;
use super::page::{PageRequest, ScanPaging};
use super::selection::ElementSelector;
use crate::Context;
use crate::error::{CommandError, CommandResult};
use crate::random::generator;

/// A handle to the set at a key, which may not exist.
///
/// All methods fail if the store cannot be read, or with `WRONGTYPE` if the key holds another type.
/// A failed write has no effect; use [`write_atomically`](Context::write_atomically) to make
/// several writes atomic. Removing the last member removes the key and its deadline. Methods
/// without an `event` parameter publish the keyspace event of the equivalent Redis command.
pub struct SetHandle<'h, 'c, 's> {
    pub(super) cx: &'h mut Context<'c, 's>,
    pub(super) key: &'h [u8],
}

impl SetHandle<'_, '_, '_> {
    /// Returns the number of members, or 0 if the set does not exist.
    pub fn len(&mut self) -> Result<usize, CommandError> {
        self.cx.collections().length::<Set>(self.key, |packed| Members::from_packed(packed).len())
    }

    pub fn contains(&mut self, member: &[u8]) -> Result<bool, CommandError> {
        self.cx
            .partial_collections()
            .with_element::<Set, _>(self.key, member, |member| member.is_some())
    }

    /// Replies with all members.
    pub fn reply_with_all_members(&mut self, reply: &mut Reply<'_>) -> CommandResult {
        let start = reply.buffer().len();
        let found = self.cx.collections().find_collection(self.key, ValueType::Set, |entry| {
            let members = Members::from_packed(entry.value);
            reply.buffer().truncate(start);
            reply.set_header(members.len());
            members.for_each(|member| reply.bulk(member.as_bytes()));
        })?;
        match found {
            CollectionLookup::Missing => reply.set_header(0),
            CollectionLookup::Small(()) => {}
            CollectionLookup::Large(root) if root.compact.is_some() => {
                self.cx.collections().with_ordered_elements::<Set, _>(root, |members| {
                    reply.set_header(members.len());
                    members.iter().for_each(|(member, _)| reply.bulk(member));
                })?
            }
            CollectionLookup::Large(root) => {
                let mut set = Elements::open::<Set>(self.cx, root.id);
                let length = set.len()?;
                reply.set_header(length as usize);
                set.for_each_name_and_value(length, |member, _| reply.bulk(member))?;
            }
        }
        Ok(())
    }

    /// Calls `show` with a subset of the set that includes every existing member in `needed`.
    pub fn with_members(
        &mut self,
        needed: ElementSelector<'_>,
        reply: &mut Reply<'_>,
        mut show: impl FnMut(Members<'_>, &mut Reply<'_>),
    ) -> CommandResult {
        let start = reply.buffer().len();
        let found = self.cx.partial_collections().with_packed_selection::<Set, _>(
            self.key,
            needed,
            |packed| {
                reply.buffer().truncate(start);
                show(Members::from_packed(packed), reply);
            },
        )?;
        if found.is_none() {
            show(Members::from_packed(&[]), reply);
        }
        Ok(())
    }

    /// Calls `take` with at least the members needed for one `SSCAN` page, or returns `None` if the
    /// key does not exist. If `take` is called twice, its last result is returned.
    pub fn with_scan_page<R>(
        &mut self,
        request: PageRequest,
        mut take: impl FnMut(Members<'_>, ScanPaging) -> R,
    ) -> Result<Option<R>, CommandError> {
        let take = |packed: &[u8], extent: ScanPaging| {
            let members = Members::from_packed(packed);
            let extent = if members.is_compact() { extent } else { ScanPaging::Pages };
            take(members, extent)
        };
        self.cx.partial_collections().with_packed_scan_page::<Set, _>(self.key, request, take)
    }

    /// Samples `count` random members with replacement.
    pub fn sample_with_replacement(
        &mut self,
        count: usize,
    ) -> Result<(Set, SampleWithReplacement), CommandError> {
        SampleWithReplacement::sample(self.cx, self.key, count)
    }

    /// Adds `members` to the set, and returns how many of them are new.
    pub fn add(&mut self, members: Args<'_>) -> Result<usize, CommandError> {
        let mut stored =
            self.cx.partial_collections().select_named::<Set>(self.key, members.iter())?;
        let added = members.iter().filter(|member| stored.add(member)).count();
        if added > 0 {
            let change = ChangeCommands::partial_update(self.cx, self.key, |it| {
                it.add_members(members.iter())
            });
            self.cx.partial_collections().save_named(
                self.key,
                &stored,
                change,
                (KeyEvents::SET, "sadd"),
            )?;
        }
        Ok(added)
    }

    /// Removes `members` from the set, and returns how many of them existed.
    pub fn remove(&mut self, members: Args<'_>) -> Result<usize, CommandError> {
        let mut stored =
            self.cx.partial_collections().select_named::<Set>(self.key, members.iter())?;
        let removed = stored.remove(members.iter());
        if removed > 0 {
            let change = ChangeCommands::partial_update(self.cx, self.key, |it| {
                it.remove_members(members.iter())
            });
            self.cx.partial_collections().save_named(
                self.key,
                &stored,
                change,
                (KeyEvents::SET, "srem"),
            )?;
        }
        Ok(removed)
    }

    /// Removes up to `count` random members, and returns them.
    pub fn pop(&mut self, count: usize) -> Result<Vec<Vec<u8>>, CommandError> {
        let mut stored = self
            .cx
            .partial_collections()
            .select::<Set>(self.key, ElementSelector::Random(count))?;
        let picked = picks::sample_distinct(count, stored.value.len(), &mut generator());
        if picked.is_empty() {
            return Ok(Vec::new());
        }
        let members = picks::select_at_positions(&picked, stored.value.iter());
        let members: Vec<Vec<u8>> = members.map(|member| member.as_bytes().to_vec()).collect();
        stored.value.remove_at(&picked);
        let change =
            ChangeCommands::partial_update(self.cx, self.key, |it| it.remove_members(&members));
        self.cx.partial_collections().save(self.key, &stored, change, (KeyEvents::SET, "spop"))?;
        Ok(members)
    }

    /// Moves `member` to the set at `target`, and returns whether this set contained it.
    pub fn move_to(&mut self, target: &[u8], member: &[u8]) -> Result<bool, CommandError> {
        let cx = &mut *self.cx;
        let source = self.key;
        let mut from =
            cx.partial_collections().select::<Set>(source, ElementSelector::Named(&[member]))?;
        if from.is_missing() {
            return Ok(false);
        }
        let mut to =
            cx.partial_collections().select::<Set>(target, ElementSelector::Named(&[member]))?;
        if source == target {
            return Ok(from.value.contains(member));
        }
        if !from.value.remove(member) {
            return Ok(false);
        }
        let is_new = to.value.add(member);
        let lengths = [(source, from.pending_write_bytes()), (target, to.pending_write_bytes())];
        cx.batch_limits().check_writes(lengths.into_iter())?;
        cx.write_atomically(|cx| {
            let change =
                ChangeCommands::partial_update(cx, source, |it| it.remove_members([member]));
            cx.partial_collections().save(source, &from, change, (KeyEvents::SET, "srem"))?;
            if !is_new {
                return Ok(());
            }
            let change = ChangeCommands::partial_update(cx, target, |it| it.add_members([member]));
            cx.partial_collections().save(target, &to, change, (KeyEvents::SET, "sadd"))
        })?;
        Ok(true)
    }

    /// Overwrites the key with `set`, regardless of the type that it held before.
    pub fn replace(&mut self, set: &Set, event: &'static str) -> CommandResult {
        self.cx.collections().replace(self.key, set, (KeyEvents::SET, event))
    }
}
