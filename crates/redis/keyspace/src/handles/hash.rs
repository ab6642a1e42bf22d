//! The handle through which commands read and modify a hash.

use std::collections::HashSet;

use aryavarth::UnixMillis;
use aryavarth_resp::{Args, Reply};
use aryavarth_settings::KeyEvents;
use aryavarth_types::hash::{Field, Fields, Hash};
use aryavarth_types::types::ValueType;

use super::changes::{self, Change, Description};
use super::collections::Found;
use super::draws::Draws;
use super::elements::Elements;
use super::page::{Extent, PageRequest};
use super::selection::{NamedElements, Needed};
use super::write::DEL;
use crate::Context;
use crate::error::{CommandError, CommandResult};

/// The hash fields loaded for a command to [change](HashAt::change), using `get`, `set`,
/// `set_deadline` and `remove`. Empty if the hash does not exist.
pub type NamedFields = NamedElements<Hash>;

/// A handle to the hash at a key, which may not exist. Expired fields are invisible.
///
/// All methods fail if the store cannot be read, or with `WRONGTYPE` if the key holds another type.
/// A failed write has no effect; use [`write_together`](Context::write_together) to make several
/// writes atomic. Removing the last field removes the key and its deadline. Methods without an
/// `event` parameter publish the keyspace event of the equivalent Redis command.
pub struct HashAt<'h, 'c, 's> {
    pub(super) cx: &'h mut Context<'c, 's>,
    pub(super) key: &'h [u8],
}

impl HashAt<'_, '_, '_> {
    /// Returns the number of fields, or 0 if the hash does not exist.
    pub fn len(&mut self) -> Result<usize, CommandError> {
        let now = self.cx.now();
        self.cx.collections().length::<Hash>(self.key, |packed| Fields::of(packed, now).count_all())
    }

    /// Calls `take` with the value of `field`. If `take` is called twice, its last result is
    /// returned.
    pub fn get<R>(
        &mut self,
        field: &[u8],
        take: impl FnMut(Option<&[u8]>) -> R,
    ) -> Result<R, CommandError> {
        self.cx.selections().named_element::<Hash, R>(self.key, field, take)
    }

    /// Calls `show` with a subset of the hash that includes every existing field in `needed`.
    pub fn view(
        &mut self,
        needed: Needed<'_>,
        reply: &mut Reply<'_>,
        mut show: impl FnMut(Fields<'_>, &mut Reply<'_>),
    ) -> CommandResult {
        let now = self.cx.now();
        let start = reply.buffer().len();
        let found =
            self.cx.selections().packed_selection::<Hash, _>(self.key, needed, |packed| {
                reply.buffer().truncate(start);
                show(Fields::of(packed, now), reply);
            })?;
        if found.is_none() {
            show(Fields::of(&[], now), reply);
        }
        Ok(())
    }

    /// Replies with all fields. `header` starts the reply given the field count, and `show` writes
    /// each name and value.
    pub fn show(
        &mut self,
        reply: &mut Reply<'_>,
        header: impl Fn(&mut Reply<'_>, usize),
        show: impl Fn(&mut Reply<'_>, &[u8], &[u8]),
    ) -> CommandResult {
        let now = self.cx.now();
        let start = reply.buffer().len();
        let found = self.cx.collections().find_collection(self.key, ValueType::Hash, |entry| {
            let fields = Fields::of(entry.value, now);
            reply.buffer().truncate(start);
            header(reply, fields.count_all());
            fields.for_each(|field| show(reply, field.name, field.value));
        })?;
        match found {
            Found::Missing => header(reply, 0),
            Found::Small(()) => {}
            Found::Large(root) if root.compact.is_some() => {
                self.cx.collections().in_order::<Hash, _>(root, |fields| {
                    header(reply, fields.len());
                    fields.iter().for_each(|(name, value)| show(reply, name, value));
                })?
            }
            Found::Large(root) => {
                let mut hash = Elements::of::<Hash>(self.cx, root.id);
                // Read the expiring fields first, because the reply header needs their count.
                let mut last = reply.fragment();
                let mut expiring = 0;
                hash.each_expiring(|name, value| {
                    show(&mut last.reply(), name, value);
                    expiring += 1;
                })?;
                let lasting = hash.main_len()?;
                header(reply, lasting as usize + expiring);
                hash.each_named(lasting, |name, value| show(reply, name, value))?;
                reply.append(&last);
            }
        }
        Ok(())
    }

    /// Calls `take` with at least the fields needed for one `HSCAN` page, or returns `None` if the
    /// key does not exist. If `take` is called twice, its last result is returned.
    pub fn page<R>(
        &mut self,
        request: PageRequest,
        mut take: impl FnMut(Fields<'_>, Extent) -> R,
    ) -> Result<Option<R>, CommandError> {
        let now = self.cx.now();
        let take = |packed: &[u8], extent: Extent| {
            let fields = Fields::of(packed, now);
            let extent = if fields.is_compact() { extent } else { Extent::Pages };
            take(fields, extent)
        };
        self.cx.selections().packed_page::<Hash, _>(self.key, request, take)
    }

    /// Samples `count` random fields with replacement.
    pub fn draw(&mut self, count: usize) -> Result<(Hash, Draws), CommandError> {
        let now = self.cx.now();
        let (mut hash, mut draws) = Draws::of::<Hash>(self.cx, self.key, count)?;
        hash.remove_expired(now);
        if hash.fields().next().is_none() {
            draws.count = 0;
        }
        Ok((hash, draws))
    }

    /// Sets fields from alternating names and values, clearing their deadlines. Returns the number
    /// of new fields.
    pub fn set(&mut self, fields: Args<'_>) -> Result<usize, CommandError> {
        self.change(fields.iter().step_by(2), |hash| {
            let are_new = fields.pairs().map(|(name, value)| hash.set(name, value, None));
            Ok((are_new.filter(|is_new| *is_new).count(), Some("hset")))
        })
    }

    /// Removes the named fields, and returns how many of them existed.
    pub fn remove(&mut self, names: Args<'_>) -> Result<usize, CommandError> {
        self.change(names.iter(), |hash| {
            let removed = hash.remove(names.iter());
            Ok((removed, (removed > 0).then_some("hdel")))
        })
    }

    /// Loads the fields in `names` and passes them to `change`, which may access only those fields
    /// and their deadlines. The closure returns `(result, event)`, and nothing is written if the
    /// event is `None`.
    pub fn change<'n, R>(
        &mut self,
        names: impl ExactSizeIterator<Item = &'n [u8]> + Clone,
        change: impl FnOnce(&mut NamedFields) -> Result<(R, Option<&'static str>), CommandError>,
    ) -> Result<R, CommandError> {
        let mut fields = self.cx.selections().select_named::<Hash>(self.key, names.clone())?;
        let now = self.cx.now();
        let expired = changes::are_wanted(self.cx).then(|| fields.expired(now));
        fields.remove_expired(now);
        let before = expired.map(|expired| FormerFields::of(&mut fields, names, expired));
        let (result, event) = change(&mut fields)?;
        if let Some(event) = event {
            let change = Change::partial(self.cx, self.key, |it| match before {
                Some(before) => before.describe(&mut fields, it),
                None => it.give_up(),
            });
            fields.select_if_expiring()?;
            self.cx.selections().save_named(self.key, &fields, change, (KeyEvents::HASH, event))?;
        }
        Ok(result)
    }

    /// Like [`set`](HashAt::set), but only if `is_met` holds, and the fields expire at `deadline`.
    /// Also publishes `hexpire`, and returns whether the condition held.
    ///
    /// If the deadline has already passed, the fields are removed instead, and `hset` and `hdel`
    /// are published as in Redis.
    pub fn set_until(
        &mut self,
        fields: Args<'_>,
        deadline: UnixMillis,
        is_met: impl FnOnce(&mut NamedFields) -> bool,
    ) -> Result<bool, CommandError> {
        let key = self.key;
        let names = fields.iter().step_by(2);
        if deadline > self.cx.now() {
            let is_set = self.change(names, |hash| {
                if !is_met(hash) {
                    return Ok((false, None));
                }
                fields.pairs().for_each(|(name, value)| _ = hash.set(name, value, Some(deadline)));
                Ok((true, Some("hset")))
            })?;
            if is_set {
                self.cx.note_event(key, (KeyEvents::HASH, "hexpire"));
            }
            return Ok(is_set);
        }
        let count =
            |hash: &mut NamedFields| Ok((is_met(hash).then(|| hash.remove(names.clone())), None));
        let Some(count) = self.change(names.clone(), count)? else { return Ok(false) };
        let set = (KeyEvents::HASH, "hset");
        let removed = (KeyEvents::HASH, "hdel");
        if count > 0 {
            return self.cx.write_together(|cx| {
                cx.note_event(key, set);
                cx.hash(key)
                    .change(names.clone(), |hash| Ok((hash.remove(names) > 0, Some("hdel"))))
            });
        }
        // Nothing is written, so publish the events directly instead of attaching them to a batch.
        let is_missing = !self.cx.exists(key)?;
        for (class, event) in [set, removed].into_iter().chain(is_missing.then_some(DEL)) {
            self.cx.data().host.publish_event(class, event, self.cx.access.database, key);
        }
        Ok(true)
    }

    /// Replaces the value of the key, which must be a hash if it exists.
    pub fn replace(&mut self, hash: &Hash, event: &'static str) -> CommandResult {
        self.cx.collections().replace(self.key, hash, (KeyEvents::HASH, event))
    }
}

/// The state of hash fields before a change, which is needed to describe the change to replicas.
struct FormerFields<'n> {
    /// The fields that the command names, and whether each existed. They are deduplicated so that
    /// each value is copied only once.
    named: Vec<(&'n [u8], bool)>,
    /// Fields that had expired. A replica may still have them.
    expired: Vec<Vec<u8>>,
    had_deadline: bool,
}

impl<'n> FormerFields<'n> {
    fn of(
        fields: &mut NamedFields,
        names: impl ExactSizeIterator<Item = &'n [u8]>,
        expired: Vec<Vec<u8>>,
    ) -> FormerFields<'n> {
        let mut former = FormerFields { named: Vec::new(), expired, had_deadline: false };
        let is_single = names.len() == 1;
        let mut seen = HashSet::new();
        for name in names.filter(|name| is_single || seen.insert(*name)) {
            let deadline = fields.get(name).map(|(_, deadline)| deadline);
            former.named.push((name, deadline.is_some()));
            former.had_deadline |= deadline.flatten().is_some();
        }
        former
    }

    fn describe(self, fields: &mut NamedFields, it: &mut Description<'_>) {
        let mut present = Vec::new();
        let mut absent = self.expired;
        absent.retain(|name| fields.get(name).is_none());
        for (name, existed) in self.named {
            match fields.get(name) {
                Some((value, deadline)) => present.push((name, value.to_vec(), deadline)),
                None if existed => absent.push(name.to_vec()),
                None => {}
            }
        }
        it.set_fields(present.iter().map(|&(name, ref value, deadline)| Field {
            name,
            value,
            deadline,
        }));
        // Resend the key's deadline, because on a lagging replica the fields may already have
        // expired and taken the key with them.
        if self.had_deadline && !present.is_empty() && fields.key_deadline().is_some() {
            it.set_deadline(fields.key_deadline());
        }
        it.remove_fields(absent);
    }
}
