//! The hash at a key.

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

/// The fields that a command [changes](HashAt::change), with `get`, `set`, `set_deadline` and `remove`.
/// A missing hash has none.
pub type NamedFields = NamedElements<Hash>;

/// The hash at a key, which may not exist. Fields that have expired are invisible.
///
/// All functions fail with `WRONGTYPE` if the key has a value of another type, or if the store cannot be
/// read. If one that writes fails, nothing was written; for several writes, use
/// [`write_together`](Context::write_together). Removing the last element removes the key and its deadline.
/// A function without an `event` publishes that of the Redis command which does the same.
pub struct HashAt<'h, 'c, 's> {
    pub(super) cx: &'h mut Context<'c, 's>,
    pub(super) key: &'h [u8],
}

impl HashAt<'_, '_, '_> {
    /// Number of fields; 0 if the hash does not exist.
    pub fn len(&mut self) -> Result<usize, CommandError> {
        let now = self.cx.now();
        self.cx.collections().length::<Hash>(self.key, |packed| Fields::of(packed, now).count_all())
    }

    /// Calls `take` with the value of a field. It may be called twice; the last result counts.
    pub fn get<R>(
        &mut self,
        field: &[u8],
        take: impl FnMut(Option<&[u8]>) -> R,
    ) -> Result<R, CommandError> {
        self.cx.selections().named_element::<Hash, R>(self.key, field, take)
    }

    /// Calls `show` with fields of the hash, among them the needed ones that exist.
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

    /// Replies with all fields. `header` begins a reply for a number of fields, and `show` adds a field
    /// with a name and a value.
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
                // The header needs the number of fields that expire, so these are read before it.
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

    /// Calls `take` with at least the elements that one call of `HSCAN` needs. It may be called twice;
    /// the last result counts. `None` if the key does not exist.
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

    /// Draws `count` fields, which may repeat.
    pub fn draw(&mut self, count: usize) -> Result<(Hash, Draws), CommandError> {
        let now = self.cx.now();
        let (mut hash, mut draws) = Draws::of::<Hash>(self.cx, self.key, count)?;
        hash.remove_expired(now);
        if hash.fields().next().is_none() {
            draws.count = 0;
        }
        Ok((hash, draws))
    }

    /// Sets fields, and removes their deadlines. `fields` has names and values in turn. Returns the number
    /// of new fields.
    pub fn set(&mut self, fields: Args<'_>) -> Result<usize, CommandError> {
        self.change(fields.iter().step_by(2), |hash| {
            let are_new = fields.pairs().map(|(name, value)| hash.set(name, value, None));
            Ok((are_new.filter(|is_new| *is_new).count(), Some("hset")))
        })
    }

    /// Removes fields. Returns how many there were.
    pub fn remove(&mut self, names: Args<'_>) -> Result<usize, CommandError> {
        self.change(names.iter(), |hash| {
            let removed = hash.remove(names.iter());
            Ok((removed, (removed > 0).then_some("hdel")))
        })
    }

    /// Calls `change`, which may read, set and remove only the fields with these names, and their
    /// deadlines. The closure returns `(result, event)`; if the event is `None`, nothing is written.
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

    /// As [`set`](HashAt::set), with a deadline, if `is_met`. Returns that. Also publishes `hexpire`. If the
    /// deadline has passed, removes the fields, and publishes `hset` and `hdel` as Redis does.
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
        // Nothing changes, so there is no batch with which to send the events.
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

/// What the description of a change needs to know of the fields before it.
struct FormerFields<'n> {
    /// The named fields, and whether each existed. Each is listed once, so its value is copied once.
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
        // On a copy that is behind, the fields may have expired, and the key with them.
        if self.had_deadline && !present.is_empty() && fields.key_deadline().is_some() {
            it.set_deadline(fields.key_deadline());
        }
        it.remove_fields(absent);
    }
}
