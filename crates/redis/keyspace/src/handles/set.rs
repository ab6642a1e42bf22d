//! The handle through which commands read and modify a set.

use aryavarth_resp::{Args, Reply};
use aryavarth_settings::KeyEvents;
use aryavarth_types::picks;
use aryavarth_types::set::{Members, Set};
use aryavarth_types::types::ValueType;

use super::changes::Change;
use super::collections::Found;
use super::draws::Draws;
use super::elements::Elements;
use super::page::{Extent, PageRequest};
use super::selection::Needed;
use crate::Context;
use crate::error::{CommandError, CommandResult};
use crate::random::generator;

/// A handle to the set at a key, which may not exist.
///
/// All methods fail if the store cannot be read, or with `WRONGTYPE` if the key holds another type.
/// A failed write has no effect; use [`write_together`](Context::write_together) to make several
/// writes atomic. Removing the last member removes the key and its deadline. Methods without an
/// `event` parameter publish the keyspace event of the equivalent Redis command.
pub struct SetAt<'h, 'c, 's> {
    pub(super) cx: &'h mut Context<'c, 's>,
    pub(super) key: &'h [u8],
}

impl SetAt<'_, '_, '_> {
    /// Returns the number of members, or 0 if the set does not exist.
    pub fn len(&mut self) -> Result<usize, CommandError> {
        self.cx.collections().length::<Set>(self.key, |packed| Members::of(packed).len())
    }

    pub fn contains(&mut self, member: &[u8]) -> Result<bool, CommandError> {
        self.cx.selections().named_element::<Set, _>(self.key, member, |member| member.is_some())
    }

    /// Replies with all members.
    pub fn show(&mut self, reply: &mut Reply<'_>) -> CommandResult {
        let start = reply.buffer().len();
        let found = self.cx.collections().find_collection(self.key, ValueType::Set, |entry| {
            let members = Members::of(entry.value);
            reply.buffer().truncate(start);
            reply.set(members.len());
            members.for_each(|member| reply.bulk(member.as_bytes()));
        })?;
        match found {
            Found::Missing => reply.set(0),
            Found::Small(()) => {}
            Found::Large(root) if root.compact.is_some() => {
                self.cx.collections().in_order::<Set, _>(root, |members| {
                    reply.set(members.len());
                    members.iter().for_each(|(member, _)| reply.bulk(member));
                })?
            }
            Found::Large(root) => {
                let mut set = Elements::of::<Set>(self.cx, root.id);
                let length = set.len()?;
                reply.set(length as usize);
                set.each_named(length, |member, _| reply.bulk(member))?;
            }
        }
        Ok(())
    }

    /// Calls `show` with a subset of the set that includes every existing member in `needed`.
    pub fn view(
        &mut self,
        needed: Needed<'_>,
        reply: &mut Reply<'_>,
        mut show: impl FnMut(Members<'_>, &mut Reply<'_>),
    ) -> CommandResult {
        let start = reply.buffer().len();
        let found =
            self.cx.selections().packed_selection::<Set, _>(self.key, needed, |packed| {
                reply.buffer().truncate(start);
                show(Members::of(packed), reply);
            })?;
        if found.is_none() {
            show(Members::of(&[]), reply);
        }
        Ok(())
    }

    /// Calls `take` with at least the members needed for one `SSCAN` page, or returns `None` if the
    /// key does not exist. If `take` is called twice, its last result is returned.
    pub fn page<R>(
        &mut self,
        request: PageRequest,
        mut take: impl FnMut(Members<'_>, Extent) -> R,
    ) -> Result<Option<R>, CommandError> {
        let take = |packed: &[u8], extent: Extent| {
            let members = Members::of(packed);
            let extent = if members.is_compact() { extent } else { Extent::Pages };
            take(members, extent)
        };
        self.cx.selections().packed_page::<Set, _>(self.key, request, take)
    }

    /// Samples `count` random members with replacement.
    pub fn draw(&mut self, count: usize) -> Result<(Set, Draws), CommandError> {
        Draws::of(self.cx, self.key, count)
    }

    /// Adds `members` to the set, and returns how many of them are new.
    pub fn add(&mut self, members: Args<'_>) -> Result<usize, CommandError> {
        let mut stored = self.cx.selections().select_named::<Set>(self.key, members.iter())?;
        let added = members.iter().filter(|member| stored.add(member)).count();
        if added > 0 {
            let change = Change::partial(self.cx, self.key, |it| it.add_members(members.iter()));
            self.cx.selections().save_named(self.key, &stored, change, (KeyEvents::SET, "sadd"))?;
        }
        Ok(added)
    }

    /// Removes `members` from the set, and returns how many of them existed.
    pub fn remove(&mut self, members: Args<'_>) -> Result<usize, CommandError> {
        let mut stored = self.cx.selections().select_named::<Set>(self.key, members.iter())?;
        let removed = stored.remove(members.iter());
        if removed > 0 {
            let change = Change::partial(self.cx, self.key, |it| it.remove_members(members.iter()));
            self.cx.selections().save_named(self.key, &stored, change, (KeyEvents::SET, "srem"))?;
        }
        Ok(removed)
    }

    /// Removes up to `count` random members, and returns them.
    pub fn pop(&mut self, count: usize) -> Result<Vec<Vec<u8>>, CommandError> {
        let mut stored = self.cx.selections().select::<Set>(self.key, Needed::Random(count))?;
        let picked = picks::distinct(count, stored.value.len(), &mut generator());
        if picked.is_empty() {
            return Ok(Vec::new());
        }
        let members = picks::at(&picked, stored.value.iter());
        let members: Vec<Vec<u8>> = members.map(|member| member.as_bytes().to_vec()).collect();
        stored.value.remove_at(&picked);
        let change = Change::partial(self.cx, self.key, |it| it.remove_members(&members));
        self.cx.selections().save(self.key, &stored, change, (KeyEvents::SET, "spop"))?;
        Ok(members)
    }

    /// Moves `member` to the set at `target`, and returns whether this set contained it.
    pub fn move_to(&mut self, target: &[u8], member: &[u8]) -> Result<bool, CommandError> {
        let cx = &mut *self.cx;
        let source = self.key;
        let mut from = cx.selections().select::<Set>(source, Needed::Named(&[member]))?;
        if from.is_missing() {
            return Ok(false);
        }
        let mut to = cx.selections().select::<Set>(target, Needed::Named(&[member]))?;
        if source == target {
            return Ok(from.value.contains(member));
        }
        if !from.value.remove(member) {
            return Ok(false);
        }
        let is_new = to.value.add(member);
        let lengths = [(source, from.written_length()), (target, to.written_length())];
        cx.limits().check_all(lengths.into_iter())?;
        cx.write_together(|cx| {
            let change = Change::partial(cx, source, |it| it.remove_members([member]));
            cx.selections().save(source, &from, change, (KeyEvents::SET, "srem"))?;
            if !is_new {
                return Ok(());
            }
            let change = Change::partial(cx, target, |it| it.add_members([member]));
            cx.selections().save(target, &to, change, (KeyEvents::SET, "sadd"))
        })?;
        Ok(true)
    }

    /// Overwrites the key with `set`, regardless of the type that it held before.
    pub fn replace(&mut self, set: &Set, event: &'static str) -> CommandResult {
        self.cx.collections().replace(self.key, set, (KeyEvents::SET, event))
    }
}
