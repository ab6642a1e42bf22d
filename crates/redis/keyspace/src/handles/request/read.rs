//! The read methods of [`Context`], which look for a key first among the uncommitted writes and
//! then in the store.

use std::sync::atomic::Ordering;

use aryavarth::{EntryRef, Sequence, UnixMillis, ValuePart, WriteEffect, with_max_record_length};
use aryavarth_acl::KeyOpenMode;
use aryavarth_acl::spec::CommandProperties;
use aryavarth_acl::spec::flags::Flags;
use aryavarth_base::containment::read_without_containment;
use aryavarth_base::heap::UnmeteredGuard;
use aryavarth_settings::KeyEvents;
use aryavarth_types::types;

use super::context::{CommandMode, Context, LARGE_VALUE_BYTES, Value};
use crate::error::{CommandError, CommandResult, RestartReason};
use crate::eviction::AccessTrackingMode;
use crate::handles::access::{KeyView, is_hidden_by_expiry};
use crate::handles::copies::copy_within_budget;

impl Context<'_, '_> {
    /// Calls `take` with the entry of `key`, or returns `None` if the key does not exist. `take`
    /// may be called twice, in which case the result of the second call is returned.
    ///
    /// # Errors
    /// Fails if the record cannot be read or access to the key is denied.
    #[inline]
    pub(in crate::handles) fn read<R>(
        &mut self,
        key: &[u8],
        take: impl FnMut(EntryRef<'_>) -> R,
    ) -> Result<Option<R>, CommandError> {
        let answer = self.look_up(key, take)?;
        Ok(self.record_hit_or_miss(key, answer))
    }

    /// Like [`Context::read`], but `take` may receive only the first 32
    /// bytes of the value, along with its full length.
    pub(in crate::handles) fn read_value_prefix<R>(
        &mut self,
        key: &[u8],
        take: impl FnMut(EntryRef<'_>, usize) -> R,
    ) -> Result<Option<R>, CommandError> {
        let answer = self.look_up_value_prefix(key, take)?;
        Ok(self.record_hit_or_miss(key, answer))
    }

    /// Like [`look_up_value_prefix`](Context::look_up_value_prefix), but for any part of the value.
    /// The key counts as accessed only if `take` returns `Some`.
    pub(in crate::handles) fn look_up_value_range<R>(
        &mut self,
        key: &[u8],
        part: ValuePart<'_>,
        take: impl FnMut(EntryRef<'_>, usize) -> Option<R>,
    ) -> Result<Option<R>, CommandError> {
        self.opened(key, |cx| Ok(cx.find_part(key, Some(part), take)?.flatten()))
    }

    /// Records a keyspace hit or miss, and returns `lookup_result` unchanged.
    #[inline]
    pub(in crate::handles) fn record_hit_or_miss<R>(
        &mut self,
        key: &[u8],
        lookup_result: Option<R>,
    ) -> Option<R> {
        let is_counted = self.spec.flags.contains(Flags::READONLY) || self.spec.counts_hits;
        if is_counted {
            let is_new = self.access.count_lookup(&lookup_result);
            // A restarted script or transaction must publish the key miss notification again,
            // because the notifications from its previous attempt were discarded.
            if lookup_result.is_none()
                && self.access.data().enabled_key_events().should_publish(KeyEvents::MISS)
                && (is_new || self.mode == CommandMode::Transaction)
            {
                self.access.data().publish_key_miss(self.access.database(), key);
            }
        }
        lookup_result
    }

    /// Like [`Context::read`], but does not count a keyspace hit or miss.
    #[inline]
    pub(in crate::handles) fn look_up<R>(
        &mut self,
        key: &[u8],
        take: impl FnMut(EntryRef<'_>) -> R,
    ) -> Result<Option<R>, CommandError> {
        self.opened(key, |cx| cx.find(key, take))
    }

    /// Like [`read_value_prefix`](Context::read_value_prefix), but does not count a keyspace hit or
    /// miss.
    pub(in crate::handles) fn look_up_value_prefix<R>(
        &mut self,
        key: &[u8],
        take: impl FnMut(EntryRef<'_>, usize) -> R,
    ) -> Result<Option<R>, CommandError> {
        self.opened(key, |cx| cx.find_value_prefix(key, take))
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
        self.work_budget().check_client_alive()?;
        super::opening::check_key_access(self, key, KeyOpenMode::Read)?;
        let answer = find(self)?;
        if self.data().eviction.uses.tracking_mode() != AccessTrackingMode::Nothing {
            self.access.mark_looked_up();
            if answer.is_some() {
                self.record_key_access(key);
            }
        }
        Ok(answer)
    }

    /// Records an access to `key`, so that other keys are evicted before it.
    pub(in crate::handles) fn record_key_access(&self, key: &[u8]) {
        let is_touch = self.spec.has_property(CommandProperties::ALWAYS_TOUCHES);
        let is_silent = self.caller.flags.no_touch.load(Ordering::Relaxed) && !is_touch;
        if !self.spec.leaves_keys_unused && !is_silent {
            self.data().eviction.uses.record_access(self.keyspace(), key);
        }
    }

    #[inline]
    pub(in crate::handles) fn find<R>(
        &mut self,
        key: &[u8],
        mut take: impl FnMut(EntryRef<'_>) -> R,
    ) -> Result<Option<R>, CommandError> {
        self.find_part(key, None, |entry, _| take(entry))
    }

    pub(in crate::handles) fn find_value_prefix<R>(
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
    /// database. Searching the staged database first therefore always finds the key, without taking
    /// a lock.
    #[inline(always)]
    fn find_part<R>(
        &mut self,
        key: &[u8],
        part: Option<ValuePart<'_>>,
        mut take: impl FnMut(EntryRef<'_>, usize) -> R,
    ) -> Result<Option<R>, CommandError> {
        let database = self.access.database();
        let view = self.access.key_view();
        let mut reads_staged = view != KeyView::Database
            && self.access.data().databases.staging_keyspace(database).is_some();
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
        let hidden_until = self.access.expiry_cutoff();
        let mut take = |mut entry: EntryRef<'_>, length| {
            if is_hidden_by_expiry(entry.expires_at, hidden_until) {
                return None;
            }
            entry.expires_at = types::key_deadline(entry.tag, entry.value, entry.expires_at);
            Some(take(entry, length))
        };
        if self.sees_uncommitted_writes() {
            let keyspace = self.access.keyspace().number();
            let (state, reader) = self.access.lock_queue_with_reader(self.call.queue_id);
            if let Some(uncommitted) = state.find_uncommitted_write(keyspace, key) {
                let batch = uncommitted.batch;
                let answer = match uncommitted.effect {
                    WriteEffect::Set { value, tag, expires_at }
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
                self.add_commit_dependency(batch);
                return Ok(answer);
            }
        }
        let mut longest = LARGE_VALUE_BYTES;
        loop {
            // A lookup may fill the record cache, which has its own budget, so do not charge that
            // memory to the command.
            let exemption = UnmeteredGuard::begin();
            let found = read_without_containment(|caller| {
                let mut take = |entry: EntryRef<'_>, length| {
                    caller.run_with_saved_state(|| exemption.run_metered(|| take(entry, length)))
                };
                let access = &*self.access;
                let reader = access.reader();
                match access.snapshot() {
                    None => with_max_record_length(longest, || {
                        access.non_blocking_attempt().disk_wait_policy().run_with_policy(|| {
                            match part {
                                None => reader.read(key, |it| take(it, it.value.len())),
                                Some(part) => reader.read_partial_value(key, part, take),
                            }
                        })
                    }),
                    Some(snapshot) => {
                        // Also perform the read on the live store, so that the store remembers that
                        // it has verified this record. The next command can then read the record
                        // without moving to a background thread.
                        part.map(|part| reader.read_partial_value(key, part, |_, _| ()));
                        snapshot.read_entry(access.keyspace(), key, |it| take(it, it.value.len()))
                    }
                }
            });
            drop(exemption);
            match found {
                Ok(found) => return Ok(found.flatten()),
                Err(aryavarth::Error::LongRecord) if !self.work_budget().can_be_offloaded() => {
                    longest = usize::MAX;
                }
                Err(error) => return Err(self.report_read_error(error)),
            }
        }
    }

    /// Converts a failed read into a command error, and reports it to the cluster node. If the
    /// record was merely too long to read on this thread, the returned error restarts the request
    /// on another thread.
    #[cold]
    pub(crate) fn report_read_error(&self, error: aryavarth::Error) -> CommandError {
        if matches!(error, aryavarth::Error::LongRecord) {
            return RestartReason::OtherThread.into();
        }
        if let Some(cluster) = &self.access.data().cluster {
            cluster.note_failed_read(&error);
        }
        error.into()
    }

    /// Checks that the records of `keys` are readable. Call this before a series of writes, so that
    /// a corrupt record cannot make the series fail halfway. The check does not count as a keyspace
    /// hit or miss, and leaves permission checks to the commands themselves.
    ///
    /// # Errors
    /// Fails if a record cannot be read.
    pub fn check_readable<'k>(
        &mut self,
        keys: impl IntoIterator<Item = &'k [u8]>,
    ) -> CommandResult {
        keys.into_iter().try_for_each(|key| self.find_value_prefix(key, |_, _| ()).map(drop))
    }

    /// Returns a copy of the record stored at `key`, whatever its type. For a large collection,
    /// this is only the metadata that points to its elements. That metadata may be moved to another
    /// key but must not be duplicated. See also
    /// [`whole_value`](crate::handles::collections::Collections::whole_value).
    pub(in crate::handles) fn stored_value(
        &mut self,
        key: &[u8],
    ) -> Result<Option<Value>, CommandError> {
        self.with_memory_meter(|cx, memory| {
            cx.read(key, |entry| copy_within_budget(entry, memory))
        })?
        .transpose()
    }

    pub fn exists(&mut self, key: &[u8]) -> Result<bool, CommandError> {
        Ok(self.read_value_prefix(key, |_, _| ())?.is_some())
    }

    /// Returns the expiration time of `key`: `None` if the key does not exist, and `Some(None)` if
    /// it never expires.
    pub fn expiry(&mut self, key: &[u8]) -> Result<Option<Option<UnixMillis>>, CommandError> {
        self.read_value_prefix(key, |entry, _| entry.expires_at)
    }
}
