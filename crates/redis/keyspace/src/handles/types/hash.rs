//! The handle through which commands read and modify a hash.

use std::collections::HashSet;

use aryavarth::UnixMillis;
use aryavarth_resp::{Args, Reply};
use aryavarth_settings::KeyEvents;
use aryavarth_types::hash::{Field, FieldValue, Fields, Hash};

use crate::Context;
use crate::error::{CommandError, CommandResult};
use crate::handles::changes;
use crate::handles::draws::SampleWithReplacement;
use crate::handles::map::{CollectionMap, MapView, Sample};
use crate::handles::page::{PageRequest, ScanPaging};
use crate::handles::write::{DEL, Event};

/// A hash that is open for [modification](HashHandle::modify_fields). It is empty if the key does
/// not exist. All methods fail if the store cannot be read.
pub struct HashEditor<'e, 'k, 'c, 's> {
    cx: &'e mut Context<'c, 's>,
    map: &'e mut CollectionMap<'k, Hash>,
}

impl HashEditor<'_, '_, '_, '_> {
    /// Returns the value and deadline of a field.
    pub fn get(&mut self, name: &[u8]) -> Result<Option<FieldValue<'_>>, CommandError> {
        self.map.get(self.cx, name)
    }

    /// Sets a field's value and deadline, and returns whether the field is new.
    pub fn put(
        &mut self,
        name: &[u8],
        bytes: &[u8],
        deadline: Option<UnixMillis>,
    ) -> Result<bool, CommandError> {
        self.map.put(self.cx, name, FieldValue { bytes, deadline })
    }

    /// Changes the deadline of a field, if it exists.
    pub fn set_deadline(&mut self, name: &[u8], deadline: Option<UnixMillis>) -> CommandResult {
        self.map.set_deadline(self.cx, name, deadline)
    }

    /// Removes a field, and returns whether it existed.
    pub fn remove(&mut self, name: &[u8]) -> Result<bool, CommandError> {
        self.map.remove(self.cx, name)
    }

    /// Removes several fields, and returns how many of them existed.
    fn remove_all<'n>(
        &mut self,
        mut names: impl Iterator<Item = &'n [u8]>,
    ) -> Result<usize, CommandError> {
        names.try_fold(0, |removed, name| Ok(removed + usize::from(self.remove(name)?)))
    }
}

/// A handle to the hash at a key, which may not exist. Expired fields are invisible.
///
/// All methods fail if the store cannot be read, or with `WRONGTYPE` if the key holds another type.
/// A failed write has no effect; use [`write_atomically`](Context::write_atomically) to make
/// several writes atomic. Removing the last field removes the key and its deadline. Methods without
/// an `event` parameter publish the keyspace event of the equivalent Redis command.
pub struct HashHandle<'h, 'c, 's> {
    pub(in crate::handles) cx: &'h mut Context<'c, 's>,
    pub(in crate::handles) key: &'h [u8],
}

impl HashHandle<'_, '_, '_> {
    /// Returns the number of fields, or 0 if the hash does not exist.
    pub fn len(&mut self) -> Result<usize, CommandError> {
        MapView::<Hash>::read(self.cx, self.key, |hash| hash.len())
    }

    /// Calls `take` with the value of `field`. If `take` is called twice, its last result is
    /// returned.
    pub fn get<R>(
        &mut self,
        field: &[u8],
        mut take: impl FnMut(Option<&[u8]>) -> R,
    ) -> Result<R, CommandError> {
        let found = MapView::<Hash>::read_existing(self.cx, self.key, |hash| {
            hash.get(field, |value| take(Some(value.bytes)))
        })?;
        Ok(found.flatten().unwrap_or_else(|| take(None)))
    }

    /// Replies with an array that has one entry for each of `names`. `show` writes the entry, given
    /// the field's value or `None` if it does not exist.
    pub fn reply_with_fields(
        &mut self,
        names: Args<'_>,
        reply: &mut Reply<'_>,
        show: impl Fn(Option<FieldValue<'_>>, &mut Reply<'_>),
    ) -> CommandResult {
        MapView::<Hash>::reply_with_each(self.cx, self.key, names, reply, show)
    }

    /// Replies with all fields. `header` starts the reply given the field count, and `show` writes
    /// each name and value.
    pub fn reply_with_all_fields(
        &mut self,
        reply: &mut Reply<'_>,
        header: impl Fn(&mut Reply<'_>, usize),
        show: impl Fn(&mut Reply<'_>, &[u8], &[u8]),
    ) -> CommandResult {
        MapView::<Hash>::reply(self.cx, self.key, reply, |hash, reply| {
            hash.reply_with_all(reply, &header, &show)
        })
    }

    /// Calls `take` with at least the fields needed for one `HSCAN` page, or returns `None` if the
    /// key does not exist. If `take` is called twice, its last result is returned.
    pub fn with_scan_page<R>(
        &mut self,
        request: PageRequest,
        mut take: impl FnMut(Fields<'_>, ScanPaging) -> R,
    ) -> Result<Option<R>, CommandError> {
        let now = self.cx.now();
        MapView::<Hash>::read_existing(self.cx, self.key, |hash| {
            let (page, paging) = hash.scan_page(request)?;
            Ok(take(Fields::from_packed(&page, now), paging))
        })
    }

    /// Returns up to `count` distinct fields, chosen at random.
    pub fn sample(&mut self, count: usize) -> Result<Sample, CommandError> {
        MapView::<Hash>::read_copying(self.cx, self.key, |view| view.sample(count))
    }

    /// Draws `count` random fields, which may repeat.
    pub fn sample_with_replacement(
        &mut self,
        count: usize,
    ) -> Result<SampleWithReplacement, CommandError> {
        SampleWithReplacement::draw::<Hash>(self.cx, self.key, count)
    }

    /// Sets fields from alternating names and values, clearing their deadlines. Returns the number
    /// of new fields.
    pub fn set(&mut self, fields: Args<'_>) -> Result<usize, CommandError> {
        self.modify_fields(fields.iter().step_by(2), |hash| {
            let mut added = 0;
            for (name, value) in fields.pairs() {
                added += usize::from(hash.put(name, value, None)?);
            }
            Ok((added, Some("hset")))
        })
    }

    /// Removes the named fields, and returns how many of them existed.
    pub fn remove(&mut self, names: Args<'_>) -> Result<usize, CommandError> {
        self.modify_fields(names.iter(), |hash| {
            let removed = hash.remove_all(names.iter())?;
            Ok((removed, (removed > 0).then_some("hdel")))
        })
    }

    /// Opens the hash and passes it to `change`, which may access only the fields in `names`
    /// and their deadlines. The closure returns `(result, event)`, and nothing is written if the
    /// event is `None`.
    pub fn modify_fields<'n, R>(
        &mut self,
        names: impl ExactSizeIterator<Item = &'n [u8]>,
        change: impl FnOnce(
            &mut HashEditor<'_, '_, '_, '_>,
        ) -> Result<(R, Option<&'static str>), CommandError>,
    ) -> Result<R, CommandError> {
        let cx = &mut *self.cx;
        let mut map = CollectionMap::<Hash>::open_for_names(cx, self.key, names.len())?;
        let former = match changes::is_change_capture_enabled(cx) {
            true => Some(FormerFields::read(cx, &mut map, names)?),
            false => None,
        };
        let (result, event) = change(&mut HashEditor { cx, map: &mut map })?;
        match (event, former) {
            (None, _) => {}
            (Some(event), Some(former)) => former.save(cx, &mut map, (KeyEvents::HASH, event))?,
            (Some(event), None) => map.save(cx, (KeyEvents::HASH, event), |it| it.abandon())?,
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
        is_met: impl FnOnce(&mut HashEditor<'_, '_, '_, '_>) -> Result<bool, CommandError>,
    ) -> Result<bool, CommandError> {
        let key = self.key;
        let names = fields.iter().step_by(2);
        if deadline > self.cx.now() {
            let is_set = self.modify_fields(names, |hash| {
                if !is_met(hash)? {
                    return Ok((false, None));
                }
                for (name, value) in fields.pairs() {
                    hash.put(name, value, Some(deadline))?;
                }
                Ok((true, Some("hset")))
            })?;
            if is_set {
                self.cx.add_event(key, (KeyEvents::HASH, "hexpire"));
            }
            return Ok(is_set);
        }
        let count = |hash: &mut HashEditor<'_, '_, '_, '_>| {
            Ok((is_met(hash)?.then(|| hash.remove_all(names.clone())).transpose()?, None))
        };
        let Some(count) = self.modify_fields(names.clone(), count)? else { return Ok(false) };
        let set = (KeyEvents::HASH, "hset");
        let removed = (KeyEvents::HASH, "hdel");
        if count > 0 {
            return self.cx.write_atomically(|cx| {
                cx.add_event(key, set);
                cx.hash(key).modify_fields(names.clone(), |hash| {
                    Ok((hash.remove_all(names)? > 0, Some("hdel")))
                })
            });
        }
        // Nothing is written, so publish the events directly instead of attaching them to a batch.
        let is_missing = !self.cx.exists(key)?;
        for (class, event) in [set, removed].into_iter().chain(is_missing.then_some(DEL)) {
            self.cx.data().host.publish_event(class, event, self.cx.access.database(), key);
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
    fn read(
        cx: &mut Context<'_, '_>,
        map: &mut CollectionMap<'_, Hash>,
        names: impl ExactSizeIterator<Item = &'n [u8]>,
    ) -> Result<FormerFields<'n>, CommandError> {
        let is_single = names.len() == 1;
        let mut seen = HashSet::new();
        let mut named = Vec::new();
        let mut had_deadline = false;
        for name in names.filter(|name| is_single || seen.insert(*name)) {
            let value = map.get(cx, name)?;
            named.push((name, value.is_some()));
            had_deadline |= value.is_some_and(|value| value.deadline.is_some());
        }
        Ok(FormerFields { named, expired: map.expired_names(cx.now()), had_deadline })
    }

    /// Saves the hash, and describes to replicas how its fields differ from their former state.
    fn save(
        self,
        cx: &mut Context<'_, '_>,
        map: &mut CollectionMap<'_, Hash>,
        event: Event,
    ) -> CommandResult {
        let mut present = Vec::new();
        let mut absent = Vec::new();
        for name in &self.expired {
            if map.get(cx, name)?.is_none() {
                absent.push(name.as_slice());
            }
        }
        for (name, existed) in self.named {
            match map.get(cx, name)? {
                Some(value) => present.push((name, value.bytes.to_vec(), value.deadline)),
                None if existed => absent.push(name),
                None => {}
            }
        }
        let key_deadline = map.key_deadline();
        map.save(cx, event, move |it| {
            it.set_fields(present.iter().map(|&(name, ref value, deadline)| Field {
                name,
                value,
                deadline,
            }));
            // Resend the key's deadline, because on a lagging replica the fields may already have
            // expired and taken the key with them.
            if self.had_deadline && !present.is_empty() && key_deadline.is_some() {
                it.set_deadline(key_deadline);
            }
            it.remove_fields(absent);
        })
    }
}
