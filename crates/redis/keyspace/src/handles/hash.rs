//! The handle through which commands read and modify a hash.

use std::collections::HashSet;

use aryavarth::UnixMillis;
use aryavarth_resp::{Args, Reply};
use aryavarth_settings::KeyEvents;
use aryavarth_types::hash::{Field, Fields, Hash};
use aryavarth_types::types::ValueType;

use super::changes::{self, ChangeCommands, ChangeDescription};
use super::collections::CollectionLookup;
use super::draws::SampleWithReplacement;
use super::elements::Elements;
use super::page::{PageRequest, ScanPaging};
use super::selection::{ElementSelector, ElementsByName};
use super::write::DEL;
use crate::Context;
use crate::error::{CommandError, CommandResult};

/// The hash fields loaded for a command to [change](HashHandle::modify_fields), using `get`, `set`,
/// `set_deadline` and `remove`. Empty if the hash does not exist.
pub type NamedFields = ElementsByName<Hash>;

/// A handle to the hash at a key, which may not exist. Expired fields are invisible.
///
/// All methods fail if the store cannot be read, or with `WRONGTYPE` if the key holds another type.
/// A failed write has no effect; use [`write_atomically`](Context::write_atomically) to make
/// several writes atomic. Removing the last field removes the key and its deadline. Methods without
/// an `event` parameter publish the keyspace event of the equivalent Redis command.
pub struct HashHandle<'h, 'c, 's> {
    pub(super) cx: &'h mut Context<'c, 's>,
    pub(super) key: &'h [u8],
}

impl HashHandle<'_, '_, '_> {
    /// Returns the number of fields, or 0 if the hash does not exist.
    pub fn len(&mut self) -> Result<usize, CommandError> {
        let now = self.cx.now();
        self.cx
            .collections()
            .length::<Hash>(self.key, |packed| Fields::from_packed(packed, now).unexpired_count())
    }

    /// Calls `take` with the value of `field`. If `take` is called twice, its last result is
    /// returned.
    pub fn get<R>(
        &mut self,
        field: &[u8],
        take: impl FnMut(Option<&[u8]>) -> R,
    ) -> Result<R, CommandError> {
        self.cx.partial_collections().with_element::<Hash, R>(self.key, field, take)
    }

    /// Calls `show` with a subset of the hash that includes every existing field in `needed`.
    pub fn with_fields(
        &mut self,
        needed: ElementSelector<'_>,
        reply: &mut Reply<'_>,
        mut show: impl FnMut(Fields<'_>, &mut Reply<'_>),
    ) -> CommandResult {
        let now = self.cx.now();
        let start = reply.buffer().len();
        let found = self.cx.partial_collections().with_packed_selection::<Hash, _>(
            self.key,
            needed,
            |packed| {
                reply.buffer().truncate(start);
                show(Fields::from_packed(packed, now), reply);
            },
        )?;
        if found.is_none() {
            show(Fields::from_packed(&[], now), reply);
        }
        Ok(())
    }

    /// Replies with all fields. `header` starts the reply given the field count, and `show` writes
    /// each name and value.
    pub fn reply_with_all_fields(
        &mut self,
        reply: &mut Reply<'_>,
        header: impl Fn(&mut Reply<'_>, usize),
        show: impl Fn(&mut Reply<'_>, &[u8], &[u8]),
    ) -> CommandResult {
        let now = self.cx.now();
        let start = reply.buffer().len();
        let found = self.cx.collections().find_collection(self.key, ValueType::Hash, |entry| {
            let fields = Fields::from_packed(entry.value, now);
            reply.buffer().truncate(start);
            header(reply, fields.unexpired_count());
            fields.for_each(|field| show(reply, field.name, field.value));
        })?;
        match found {
            CollectionLookup::Missing => header(reply, 0),
            CollectionLookup::Small(()) => {}
            CollectionLookup::Large(root) if root.compact.is_some() => {
                self.cx.collections().with_ordered_elements::<Hash, _>(root, |fields| {
                    header(reply, fields.len());
                    fields.iter().for_each(|(name, value)| show(reply, name, value));
                })?
            }
            CollectionLookup::Large(root) => {
                let mut hash = Elements::open::<Hash>(self.cx, root.id);
                // Read the expiring fields first, because the reply header needs their count.
                let mut last = reply.new_fragment();
                let mut expiring = 0;
                hash.for_each_expiring_field(|name, value| {
                    show(&mut last.reply(), name, value);
                    expiring += 1;
                })?;
                let lasting = hash.non_expiring_len()?;
                header(reply, lasting as usize + expiring);
                hash.for_each_name_and_value(lasting, |name, value| show(reply, name, value))?;
                reply.append(&last);
            }
        }
        Ok(())
    }

    /// Calls `take` with at least the fields needed for one `HSCAN` page, or returns `None` if the
    /// key does not exist. If `take` is called twice, its last result is returned.
    pub fn with_scan_page<R>(
        &mut self,
        request: PageRequest,
        mut take: impl FnMut(Fields<'_>, ScanPaging) -> R,
    ) -> Result<Option<R>, CommandError> {
        let now = self.cx.now();
        let take = |packed: &[u8], extent: ScanPaging| {
            let fields = Fields::from_packed(packed, now);
            let extent = if fields.is_compact() { extent } else { ScanPaging::Pages };
            take(fields, extent)
        };
        self.cx.partial_collections().with_packed_scan_page::<Hash, _>(self.key, request, take)
    }

    /// Samples `count` random fields with replacement.
    pub fn sample_with_replacement(
        &mut self,
        count: usize,
    ) -> Result<(Hash, SampleWithReplacement), CommandError> {
        let now = self.cx.now();
        let (mut hash, mut draws) =
            SampleWithReplacement::sample::<Hash>(self.cx, self.key, count)?;
        hash.remove_expired(now);
        if hash.fields().next().is_none() {
            draws.count = 0;
        }
        Ok((hash, draws))
    }

    /// Sets fields from alternating names and values, clearing their deadlines. Returns the number
    /// of new fields.
    pub fn set(&mut self, fields: Args<'_>) -> Result<usize, CommandError> {
        self.modify_fields(fields.iter().step_by(2), |hash| {
            let are_new = fields.pairs().map(|(name, value)| hash.set(name, value, None));
            Ok((are_new.filter(|is_new| *is_new).count(), Some("hset")))
        })
    }

    /// Removes the named fields, and returns how many of them existed.
    pub fn remove(&mut self, names: Args<'_>) -> Result<usize, CommandError> {
        self.modify_fields(names.iter(), |hash| {
            let removed = hash.remove(names.iter());
            Ok((removed, (removed > 0).then_some("hdel")))
        })
    }

    /// Loads the fields in `names` and passes them to `change`, which may access only those fields
    /// and their deadlines. The closure returns `(result, event)`, and nothing is written if the
    /// event is `None`.
    pub fn modify_fields<'n, R>(
        &mut self,
        names: impl ExactSizeIterator<Item = &'n [u8]> + Clone,
        change: impl FnOnce(&mut NamedFields) -> Result<(R, Option<&'static str>), CommandError>,
    ) -> Result<R, CommandError> {
        let mut fields =
            self.cx.partial_collections().select_named::<Hash>(self.key, names.clone())?;
        let now = self.cx.now();
        let expired =
            changes::is_change_capture_enabled(self.cx).then(|| fields.expired_field_names(now));
        fields.remove_expired(now);
        let before = expired.map(|expired| FormerFields::of(&mut fields, names, expired));
        let (result, event) = change(&mut fields)?;
        if let Some(event) = event {
            let change = ChangeCommands::partial_update(self.cx, self.key, |it| match before {
                Some(before) => before.describe(&mut fields, it),
                None => it.abandon(),
            });
            fields.convert_to_selection_if_expiring()?;
            self.cx.partial_collections().save_named(
                self.key,
                &fields,
                change,
                (KeyEvents::HASH, event),
            )?;
        }
        Ok(result)
    }

    /// Like [`set`](HashHandle::set), but only if `is_met` holds, and the fields expire at
    /// `deadline`. Also publishes `hexpire`, and returns whether the condition held.
    ///
    /// If the deadline has already passed, the fields are removed instead, and `hset` and `hdel`
    /// are published as in Redis.
    pub fn set_with_deadline(
        &mut self,
        fields: Args<'_>,
        deadline: UnixMillis,
        is_met: impl FnOnce(&mut NamedFields) -> bool,
    ) -> Result<bool, CommandError> {
        let key = self.key;
        let names = fields.iter().step_by(2);
        if deadline > self.cx.now() {
            let is_set = self.modify_fields(names, |hash| {
                if !is_met(hash) {
                    return Ok((false, None));
                }
                fields.pairs().for_each(|(name, value)| _ = hash.set(name, value, Some(deadline)));
                Ok((true, Some("hset")))
            })?;
            if is_set {
                self.cx.add_event(key, (KeyEvents::HASH, "hexpire"));
            }
            return Ok(is_set);
        }
        let count =
            |hash: &mut NamedFields| Ok((is_met(hash).then(|| hash.remove(names.clone())), None));
        let Some(count) = self.modify_fields(names.clone(), count)? else { return Ok(false) };
        let set = (KeyEvents::HASH, "hset");
        let removed = (KeyEvents::HASH, "hdel");
        if count > 0 {
            return self.cx.write_atomically(|cx| {
                cx.add_event(key, set);
                cx.hash(key)
                    .modify_fields(names.clone(), |hash| Ok((hash.remove(names) > 0, Some("hdel"))))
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

    fn describe(self, fields: &mut NamedFields, it: &mut ChangeDescription<'_>) {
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
