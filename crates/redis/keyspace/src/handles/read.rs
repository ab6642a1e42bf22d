//! Reads keys: the part of [`Context`] that finds their uncommitted effects, or their records.

use std::sync::atomic::Ordering;

use aryavarth::{Effect, EntryRef, Sequence, UnixMillis, ValuePart, with_longest_record};
use aryavarth_acl::Opening;
use aryavarth_acl::spec::Properties;
use aryavarth_acl::spec::flags::Flags;
use aryavarth_base::containment::uncontained_read;
use aryavarth_base::heap::Exemption;
use aryavarth_settings::KeyEvents;
use aryavarth_types::types;

use super::context::{Context, LARGE, Mode, Value};
use super::copies::copy;
use crate::error::{CommandError, CommandResult, Needs};
use crate::eviction::Kept;
use crate::handles::access::{DataAccess, KeyView, is_hidden};

impl Context<'_, '_> {
    /// Calls `take` with the entry of `key`. Returns `None` if there is no such key. `take` may be
    /// called twice; the last result counts.
    ///
    /// # Errors
    /// If the record cannot be read, or `open` refuses the key.
    #[inline]
    pub(super) fn read<R>(
        &mut self,
        key: &[u8],
        take: impl FnMut(EntryRef<'_>) -> R,
    ) -> Result<Option<R>, CommandError> {
        let answer = self.look_up(key, take)?;
        Ok(self.counted(key, answer))
    }

    /// As [`read`](Context::read), but `take` may get only the first 32 bytes of the value. It also gets
    /// the length of the whole value.
    pub(super) fn read_start<R>(
        &mut self,
        key: &[u8],
        take: impl FnMut(EntryRef<'_>, usize) -> R,
    ) -> Result<Option<R>, CommandError> {
        let answer = self.look_up_start(key, take)?;
        Ok(self.counted(key, answer))
    }

    /// As [`look_up_start`](Context::look_up_start), for any part of the value. Only a result counts as a use of the key.
    pub(super) fn look_up_part<R>(
        &mut self,
        key: &[u8],
        part: ValuePart<'_>,
        take: impl FnMut(EntryRef<'_>, usize) -> Option<R>,
    ) -> Result<Option<R>, CommandError> {
        self.opened(key, |cx| Ok(cx.find_part(key, Some(part), take)?.flatten()))
    }

    /// Counts a hit or a miss.
    #[inline]
    pub(super) fn counted<R>(&mut self, key: &[u8], answer: Option<R>) -> Option<R> {
        let is_counted = self.spec.flags.contains(Flags::READONLY) || self.spec.counts_hits;
        if is_counted {
            let is_new = self.access.tally.is_new();
            if is_new {
                self.access.lookups.count(&answer);
            }
            // An earlier run of a script or a transaction has dropped its events.
            if answer.is_none()
                && self.access.data.events().wants(KeyEvents::MISS)
                && (is_new || self.mode == Mode::Transaction)
            {
                self.access.data.publish_miss(self.access.database, key);
            }
        }
        answer
    }

    /// As [`read`](Context::read), without counting a hit or a miss.
    #[inline]
    pub(super) fn look_up<R>(
        &mut self,
        key: &[u8],
        take: impl FnMut(EntryRef<'_>) -> R,
    ) -> Result<Option<R>, CommandError> {
        self.opened(key, |cx| cx.find(key, take))
    }

    /// As [`read_start`](Context::read_start), without counting a hit or a miss.
    pub(super) fn look_up_start<R>(
        &mut self,
        key: &[u8],
        take: impl FnMut(EntryRef<'_>, usize) -> R,
    ) -> Result<Option<R>, CommandError> {
        self.opened(key, |cx| cx.find_start(key, take))
    }

    /// Checks the permission for a key before `find`, and notes its use afterwards.
    #[inline]
    fn opened<R>(
        &mut self,
        key: &[u8],
        find: impl FnOnce(&mut Self) -> Result<Option<R>, CommandError>,
    ) -> Result<Option<R>, CommandError> {
        // A command can name many keys, and work long on each.
        self.work().check_client()?;
        super::opening::open(self, key, Opening::Read)?;
        let answer = find(self)?;
        if self.data().eviction.uses.kept() != Kept::Nothing {
            self.access.has_looked_up = true;
            if answer.is_some() {
                self.note_use(key);
            }
        }
        Ok(answer)
    }

    /// Notes that the key was used, so that others are evicted first.
    pub(super) fn note_use(&self, key: &[u8]) {
        let is_touch = self.spec.has(Properties::ALWAYS_TOUCHES);
        let is_silent = self.caller.flags.no_touch.load(Ordering::Relaxed) && !is_touch;
        if !self.spec.leaves_keys_unused && !is_silent {
            self.data().eviction.uses.note(self.keyspace(), key);
        }
    }

    #[inline]
    pub(super) fn find<R>(
        &mut self,
        key: &[u8],
        mut take: impl FnMut(EntryRef<'_>) -> R,
    ) -> Result<Option<R>, CommandError> {
        self.find_part(key, None, |entry, _| take(entry))
    }

    pub(super) fn find_start<R>(
        &mut self,
        key: &[u8],
        take: impl FnMut(EntryRef<'_>, usize) -> R,
    ) -> Result<Option<R>, CommandError> {
        self.find_part(key, Some(ValuePart::Start), take)
    }

    /// Looks up a key in the keyspaces of the command's [`KeyView`]. `part` is `None` for the whole value.
    ///
    /// A key that is being moved is written to its database before it is removed from the staged twin. A lookup in the
    /// opposite order therefore finds it at any time, without a lock.
    #[inline(always)]
    fn find_part<R>(
        &mut self,
        key: &[u8],
        part: Option<ValuePart<'_>>,
        mut take: impl FnMut(EntryRef<'_>, usize) -> R,
    ) -> Result<Option<R>, CommandError> {
        let database = self.access.database;
        let view = self.access.view;
        let mut reads_staged =
            view != KeyView::Database && self.access.data.databases.staged(database).is_some();
        if reads_staged {
            self.access.select(database.staged());
        } else if view == KeyView::Staged {
            return Ok(None);
        }
        // A loop, so that the lookup is inlined only once.
        loop {
            let found = self.find_in_selected(key, part, &mut take);
            if !std::mem::take(&mut reads_staged) {
                return found;
            }
            self.access.select(database);
            if view == KeyView::Staged || !matches!(found, Ok(None)) {
                return found;
            }
        }
    }

    #[inline(always)]
    fn find_in_selected<R>(
        &mut self,
        key: &[u8],
        part: Option<ValuePart<'_>>,
        mut take: impl FnMut(EntryRef<'_>, usize) -> R,
    ) -> Result<Option<R>, CommandError> {
        let hidden_until = self.access.hidden_until();
        let mut take = |mut entry: EntryRef<'_>, length| {
            if is_hidden(entry.expires_at, hidden_until) {
                return None;
            }
            entry.expires_at = types::key_deadline(entry.tag, entry.value, entry.expires_at);
            Some(take(entry, length))
        };
        if self.sees_uncommitted() {
            let keyspace = self.access.keyspace.number();
            let (state, reader) = self.access.queue_and_reader(self.call.queue_id);
            if let Some(uncommitted) = state.find(keyspace, key) {
                let batch = uncommitted.batch;
                let answer = match uncommitted.effect {
                    Effect::Set { value, tag, expires_at }
                        if expires_at.is_none_or(|at| at > reader.now()) =>
                    {
                        let version = Sequence(0);
                        take(
                            EntryRef { keyspace, key, value, tag, version, expires_at },
                            value.len(),
                        )
                    }
                    _ => None,
                };
                self.depend_on(batch);
                return Ok(answer);
            }
        }
        let mut longest = LARGE;
        loop {
            // A lookup may fill the record cache, which has a budget of its own.
            let exemption = Exemption::begin();
            let found = uncontained_read(|caller| {
                let mut take = |entry: EntryRef<'_>, length| {
                    caller.resume(|| exemption.except(|| take(entry, length)))
                };
                let DataAccess { snapshot, attempt, reader, keyspace, .. } = &*self.access;
                match snapshot {
                    None => with_longest_record(longest, || {
                        attempt.waiting().during(|| match part {
                            None => reader.read(key, |it| take(it, it.value.len())),
                            Some(part) => reader.read_part(key, part, take),
                        })
                    }),
                    Some(snapshot) => {
                        // The store then remembers the check, so that the next command can stay on its worker.
                        part.map(|part| reader.read_part(key, part, |_, _| ()));
                        snapshot.read_entry(keyspace, key, |it| take(it, it.value.len()))
                    }
                }
            });
            drop(exemption);
            match found {
                Ok(found) => return Ok(found.flatten()),
                Err(aryavarth::Error::LongRecord) if !self.work().may_leave_worker() => {
                    longest = usize::MAX;
                }
                Err(error) => return Err(self.unreadable(error)),
            }
        }
    }

    /// The error for a record that cannot be read, at least on this thread. The node notes that.
    #[cold]
    pub(crate) fn unreadable(&self, error: aryavarth::Error) -> CommandError {
        if matches!(error, aryavarth::Error::LongRecord) {
            return Needs::OtherThread.into();
        }
        if let Some(cluster) = &self.access.data.cluster {
            cluster.note_failed_read(&error);
        }
        error.into()
    }

    /// Checks that the records of `keys` can be read, before the first of several writes that need
    /// them. Otherwise a corrupt record could leave half of them done. Counts no hits and misses, and
    /// needs no permission: the commands themselves check it.
    ///
    /// # Errors
    /// If a record cannot be read.
    pub fn probe<'k>(&mut self, keys: impl IntoIterator<Item = &'k [u8]>) -> CommandResult {
        keys.into_iter().try_for_each(|key| self.find_start(key, |_, _| ()).map(drop))
    }

    /// A copy of the value of `key`, which has any type. Of a large collection, this is only the
    /// root, which can be moved to another key but not copied. See also
    /// [`whole_value`](crate::handles::collections::Collections::whole_value).
    pub(super) fn stored_value(&mut self, key: &[u8]) -> Result<Option<Value>, CommandError> {
        self.with_memory(|cx, memory| cx.read(key, |entry| copy(entry, memory)))?.transpose()
    }

    pub fn exists(&mut self, key: &[u8]) -> Result<bool, CommandError> {
        Ok(self.read_start(key, |_, _| ())?.is_some())
    }

    /// The deadline of `key`: `None` if there is no such key, `Some(None)` if it never expires.
    pub fn expiry(&mut self, key: &[u8]) -> Result<Option<Option<UnixMillis>>, CommandError> {
        self.read_start(key, |entry, _| entry.expires_at)
    }
}
