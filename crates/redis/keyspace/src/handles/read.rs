//! The read methods of [`Context`], which look for a key first among the uncommitted writes and
//! then in the store.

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
    /// Calls `take` with the entry of `key`, or returns `None` if the key does not exist. If `take`
    /// is called twice, its last result is returned.
    ///
    /// # Errors
    /// Fails if the record cannot be read or access to the key is denied.
    #[inline]
    pub(super) fn read<R>(
        &mut self,
        key: &[u8],
        take: impl FnMut(EntryRef<'_>) -> R,
    ) -> Result<Option<R>, CommandError> {
        let answer = self.look_up(key, take)?;
        Ok(self.counted(key, answer))
    }

    /// Like [`read`](Context::read), but `take` may receive only the first 32 bytes of the value,
    /// along with its full length.
    pub(super) fn read_start<R>(
        &mut self,
        key: &[u8],
        take: impl FnMut(EntryRef<'_>, usize) -> R,
    ) -> Result<Option<R>, CommandError> {
        let answer = self.look_up_start(key, take)?;
        Ok(self.counted(key, answer))
    }

    /// Like [`look_up_start`](Context::look_up_start), but for any part of the value. The key
    /// counts as accessed only if `take` returns `Some`.
    pub(super) fn look_up_part<R>(
        &mut self,
        key: &[u8],
        part: ValuePart<'_>,
        take: impl FnMut(EntryRef<'_>, usize) -> Option<R>,
    ) -> Result<Option<R>, CommandError> {
        self.opened(key, |cx| Ok(cx.find_part(key, Some(part), take)?.flatten()))
    }

    /// Records a keyspace hit or miss, and returns `answer` unchanged.
    #[inline]
    pub(super) fn counted<R>(&mut self, key: &[u8], answer: Option<R>) -> Option<R> {
        let is_counted = self.spec.flags.contains(Flags::READONLY) || self.spec.counts_hits;
        if is_counted {
            let is_new = self.access.tally.is_new();
            if is_new {
                self.access.lookups.count(&answer);
            }
            // A restarted script or transaction must publish the miss again, because its earlier
            // events were discarded.
            if answer.is_none()
                && self.access.data.events().wants(KeyEvents::MISS)
                && (is_new || self.mode == Mode::Transaction)
            {
                self.access.data.publish_miss(self.access.database, key);
            }
        }
        answer
    }

    /// Like [`read`](Context::read), but does not count a keyspace hit or miss.
    #[inline]
    pub(super) fn look_up<R>(
        &mut self,
        key: &[u8],
        take: impl FnMut(EntryRef<'_>) -> R,
    ) -> Result<Option<R>, CommandError> {
        self.opened(key, |cx| cx.find(key, take))
    }

    /// Like [`read_start`](Context::read_start), but does not count a keyspace hit or miss.
    pub(super) fn look_up_start<R>(
        &mut self,
        key: &[u8],
        take: impl FnMut(EntryRef<'_>, usize) -> R,
    ) -> Result<Option<R>, CommandError> {
        self.opened(key, |cx| cx.find_start(key, take))
    }

    /// Checks the permissions for `key`, runs `find`, and records the access for eviction.
    #[inline]
    fn opened<R>(
        &mut self,
        key: &[u8],
        find: impl FnOnce(&mut Self) -> Result<Option<R>, CommandError>,
    ) -> Result<Option<R>, CommandError> {
        // Check for a disconnect on every key, because a command can name many keys and spend a
        // long time on each.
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

    /// Records an access to `key`, so that other keys are evicted before it.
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

    /// Looks up a key in the keyspaces of the command's [`KeyView`]. `part` is `None` to read the
    /// whole value.
    ///
    /// A key that is being moved is written to its database before it is removed from the staged
    /// database. Searching in the opposite order therefore always finds it, without a lock.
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
        // This is written as a loop so that the lookup is inlined only once.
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
            // A lookup may fill the record cache, which has its own budget, so do not charge that
            // memory to the command.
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
                        // Also read the part from the live store, which remembers that it has
                        // verified the record, so that the next command can stay on its worker.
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

    /// Converts a failed read into a command error, and reports it to the cluster node. A record
    /// that is merely too long for this thread restarts the request on another one.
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

    /// Checks that the records of `keys` are readable before a series of writes, which a corrupt
    /// record could otherwise leave half done. This counts no hits or misses, and leaves permission
    /// checks to the commands themselves.
    ///
    /// # Errors
    /// Fails if a record cannot be read.
    pub fn probe<'k>(&mut self, keys: impl IntoIterator<Item = &'k [u8]>) -> CommandResult {
        keys.into_iter().try_for_each(|key| self.find_start(key, |_, _| ()).map(drop))
    }

    /// Returns a copy of the record stored at `key`, whatever its type. For a large collection this
    /// is only the root, which may be moved to another key but not duplicated. See also
    /// [`whole_value`](crate::handles::collections::Collections::whole_value).
    pub(super) fn stored_value(&mut self, key: &[u8]) -> Result<Option<Value>, CommandError> {
        self.with_memory(|cx, memory| cx.read(key, |entry| copy(entry, memory)))?.transpose()
    }

    pub fn exists(&mut self, key: &[u8]) -> Result<bool, CommandError> {
        Ok(self.read_start(key, |_, _| ())?.is_some())
    }

    /// Returns the expiration time of `key`: `None` if the key does not exist, and `Some(None)` if
    /// it never expires.
    pub fn expiry(&mut self, key: &[u8]) -> Result<Option<Option<UnixMillis>>, CommandError> {
        self.read_start(key, |entry, _| entry.expires_at)
    }
}
