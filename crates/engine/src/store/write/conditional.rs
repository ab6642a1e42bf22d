//! Conditional writes.
//!
//! Each condition is evaluated atomically with its write, against the newest state of the key even
//! if that state is not yet durable. A failed condition is reported only once that state is
//! durable. Changing an expiry time is also a conditional write, because it must preserve the
//! current value.

use std::time::Duration;

use crate::error::Result;
use crate::ids::{Sequence, UnixMillis, ValueTag};
use crate::log::{Operation, WriteEffect};
use crate::store::transaction::turns::ExclusiveAccessRetryState;
use crate::store::write::comparison::{CachedComparison, ConditionResult};
use crate::store::write::newest::{CurrentValue, WriteDecision};
use crate::store::{Entry, Keyspace};

/// Number of optimistic attempts before `update` requests exclusive write access. Short updates to
/// one key often conflict a few times, and blocking other writers sooner would slow them down.
const UPDATES_WITHOUT_TURN: u64 = 8;

/// The precondition that a key must satisfy for a conditional write to proceed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Expected<'a> {
    /// The key must not exist.
    Absent,
    /// The key must exist, with any value.
    Present,
    /// The key must have exactly this value.
    Value(&'a [u8]),
    /// The key's value must have this version.
    Version(Sequence),
}

/// The precondition, expiry time and tag for [`Keyspace::set_with`].
///
/// ```
/// # use std::time::Duration;
/// # use aryavarth::{Expected, KvStore, SetOptions};
/// # let directory = tempfile::tempdir().unwrap();
/// # let store = KvStore::open(directory.path())?;
/// let lock = SetOptions::new().only_if_absent().expire_in(Duration::from_secs(30));
/// assert!(store.set_with("lock", "me", lock)?.is_written());
/// assert!(!store.set_with("lock", "you", lock)?.is_written());
///
/// let mine = SetOptions::new().only_if(Expected::Value(b"me")).keep_expiry();
/// assert!(store.set_with("lock", "me, still", mine)?.is_written());
/// assert!(store.get_entry("lock")?.unwrap().expires_at.is_some());
/// # Ok::<(), aryavarth::Error>(())
/// ```
#[derive(Clone, Copy, Debug, Default)]
pub struct SetOptions<'a> {
    expected: Option<Expected<'a>>,
    lifetime: Lifetime,
    tag: ValueTag,
}

impl<'a> SetOptions<'a> {
    /// Creates options that set the value unconditionally, with no expiry time.
    pub fn new() -> SetOptions<'a> {
        SetOptions::default()
    }

    /// Makes the value expire after `time_to_live`, with millisecond precision. A zero duration
    /// expires it immediately.
    pub fn expire_in(self, time_to_live: Duration) -> SetOptions<'a> {
        SetOptions { lifetime: Lifetime::After(time_to_live), ..self }
    }

    /// Makes the value expire at the given wall-clock time.
    pub fn expire_at(self, moment: impl Into<UnixMillis>) -> SetOptions<'a> {
        SetOptions { lifetime: Lifetime::Until(moment.into()), ..self }
    }

    /// Keeps the expiry time of the value being replaced.
    pub fn keep_expiry(self) -> SetOptions<'a> {
        SetOptions { lifetime: Lifetime::Unchanged, ..self }
    }

    /// Stores this tag with the value.
    pub fn tag(self, tag: ValueTag) -> SetOptions<'a> {
        SetOptions { tag, ..self }
    }

    /// Sets the value only if the key's current state matches `expected`.
    pub fn only_if(self, expected: Expected<'a>) -> SetOptions<'a> {
        SetOptions { expected: Some(expected), ..self }
    }

    /// Sets the value only if the key does not exist.
    pub fn only_if_absent(self) -> SetOptions<'a> {
        self.only_if(Expected::Absent)
    }

    /// Sets the value only if the key already exists.
    pub fn only_if_present(self) -> SetOptions<'a> {
        self.only_if(Expected::Present)
    }
}

/// When a newly written value should expire.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Lifetime {
    #[default]
    Forever,
    After(Duration),
    /// The value expires at this wall-clock time.
    Until(UnixMillis),
    /// The value inherits the expiry time of the value that it replaces.
    Unchanged,
}

/// The result of a conditional write to one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SetOutcome {
    /// The change was written, with this version.
    Written(Sequence),
    /// The condition did not hold; nothing was written. Contains the current entry, or `None` if
    /// the key has no value.
    Declined(Option<Entry>),
}

impl SetOutcome {
    /// Returns whether the condition held and the change was written.
    pub fn is_written(&self) -> bool {
        matches!(self, SetOutcome::Written(_))
    }
}

/// Writes that depend on the current value.
impl Keyspace {
    /// Sets the value of `key` if the condition in `options` holds.
    pub fn set_with(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        options: SetOptions<'_>,
    ) -> Result<SetOutcome> {
        let value = value.as_ref();
        self.write_if(key.as_ref(), options.expected, &|current| WriteEffect::Set {
            value,
            tag: options.tag,
            expires_at: self.expiry_time_for(options.lifetime, current),
        })
    }

    /// Atomically sets `key` to `new`, or removes it if `new` is `None`, provided that its current
    /// state matches `expected`.
    ///
    /// The new value does not expire. Use [`set_with`](Keyspace::set_with) to set or keep an expiry
    /// time under the same condition.
    pub fn compare_and_swap(
        &self,
        key: impl AsRef<[u8]>,
        expected: Expected<'_>,
        new: Option<&[u8]>,
    ) -> Result<SetOutcome> {
        self.write_if(key.as_ref(), Some(expected), &|_| match new {
            Some(value) => WriteEffect::Set { value, tag: ValueTag::PLAIN, expires_at: None },
            None => WriteEffect::Remove,
        })
    }

    fn write_if<'a>(
        &self,
        key: &'a [u8],
        expected: Option<Expected<'_>>,
        effect: &dyn Fn(Option<CurrentValue>) -> WriteEffect<'a>,
    ) -> Result<SetOutcome> {
        let writer = &self.core().writer;
        let keyspace = self.number();
        let mut comparison = CachedComparison::default();
        loop {
            let decided = writer.write_conditionally(|newest| {
                let current = newest.get(keyspace, key)?;
                if let Some(expected) = expected {
                    let verdict = newest.matches(current, expected, comparison)?;
                    if verdict != ConditionResult::Met {
                        let version = current.map(|current| current.sequence);
                        return Ok(WriteDecision::Decline((verdict, version)));
                    }
                }
                Ok(WriteDecision::Write([Operation { keyspace, key, effect: effect(current) }]))
            })?;
            let (verdict, version) = match decided {
                WriteDecision::Write(version) => return Ok(SetOutcome::Written(version)),
                WriteDecision::Decline(declined) => declined,
            };
            if let Some(expected) = expected
                && verdict == ConditionResult::Unknown
            {
                comparison.compare(writer, (keyspace, key), expected)?;
                continue;
            }
            let Some(version) = version else { return Ok(SetOutcome::Declined(None)) };
            // The value may be long, so copy it outside the appender lock.
            let entry = self.get_entry(key)?;
            if entry.as_ref().is_some_and(|entry| entry.version == version) {
                return Ok(SetOutcome::Declined(entry));
            }
            // The key changed or expired after the condition was evaluated, so retry.
        }
    }

    /// Atomically replaces the value of `key` with the result of calling `change` on its current
    /// value, and returns the new value. Returning `None` from `change` removes the key. The expiry
    /// time and tag are preserved.
    ///
    /// `change` runs at least once, and runs again whenever another thread writes the key
    /// concurrently. No lock is held while it runs, so it is allowed to be slow. Like a
    /// [transaction](crate::KvStore::transaction), it may read the store but must not write to it
    /// directly. After several failed attempts, other writers are made to wait so that the update
    /// can finish. The value passed to `change` may not be durable yet, but the result of `update`
    /// is as durable as any other write.
    ///
    /// ```
    /// # let directory = tempfile::tempdir().unwrap();
    /// # let store = aryavarth::KvStore::open(directory.path())?;
    /// let add_one = |current: Option<&[u8]>| {
    ///     let count = current.map_or(0, |bytes| u64::from_le_bytes(bytes.try_into().unwrap()));
    ///     Some((count + 1).to_le_bytes())
    /// };
    /// store.update("visits", add_one)?;
    /// assert_eq!(store.update("visits", add_one)?, Some(2_u64.to_le_bytes()));
    /// # Ok::<(), aryavarth::Error>(())
    /// ```
    ///
    /// # Errors
    /// In addition to the usual write errors, returns [`Conflict`](crate::Error::Conflict) if every
    /// call to `change` waits for another thread that writes the key.
    pub fn update<V: AsRef<[u8]>>(
        &self,
        key: impl AsRef<[u8]>,
        mut change: impl FnMut(Option<&[u8]>) -> Option<V>,
    ) -> Result<Option<V>> {
        let writer = &self.core().writer;
        let keyspace = self.number();
        let key = key.as_ref();
        let mut contender =
            ExclusiveAccessRetryState::new(&writer.turns, &*self.core().options.disk);
        let mut runs = 0;
        loop {
            runs += 1;
            contender.end_attempt();
            if runs > UPDATES_WITHOUT_TURN {
                contender.ensure_exclusive_access()?;
            }
            if runs >= UPDATES_WITHOUT_TURN {
                contender.begin_attempt();
            }
            let seen = writer.newest_entry(&self.state, key)?;
            let version = seen.as_ref().map(|entry| entry.version);
            let tag = seen.as_ref().map_or(ValueTag::PLAIN, |entry| entry.tag);
            let new = writer
                .turns
                .with_writes_rejected(|| change(seen.as_ref().map(|entry| &*entry.value)));
            let decided = writer.write_conditionally_exclusive(&mut contender.turn, |newest| {
                let current = newest.get(keyspace, key)?;
                if current.map(|current| current.sequence) != version {
                    return Ok(WriteDecision::Decline(()));
                }
                let expires_at = self.expiry_time_for(Lifetime::Unchanged, current);
                let effect = match &new {
                    Some(value) => {
                        Some(WriteEffect::Set { value: value.as_ref(), tag, expires_at })
                    }
                    None => current.map(|_| WriteEffect::Remove),
                };
                let operation = effect.map(|effect| Operation { keyspace, key, effect });
                Ok(WriteDecision::Write(operation.into_iter().collect::<Vec<_>>()))
            })?;
            if matches!(decided, WriteDecision::Write(_)) {
                return Ok(new);
            }
        }
    }
}

/// Setting and clearing expiry times.
impl Keyspace {
    /// Makes `key` expire after `time_to_live`, with millisecond precision, and returns whether the
    /// key exists. Values of 4 KiB or more are not rewritten, so the cost does not depend on their
    /// length.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # let directory = tempfile::tempdir().unwrap();
    /// # let store = aryavarth::KvStore::open(directory.path())?;
    /// store.set("film", vec![1_u8; 1 << 20])?;
    /// assert!(store.expire_in("film", Duration::from_secs(60))?);
    /// assert!(store.persist("film")?);
    /// assert!(!store.persist("nothing")?);
    /// # Ok::<(), aryavarth::Error>(())
    /// ```
    pub fn expire_in(&self, key: impl AsRef<[u8]>, time_to_live: Duration) -> Result<bool> {
        self.change_lifetime(key.as_ref(), Lifetime::After(time_to_live))
    }

    /// Makes `key` expire at the given wall-clock time, and returns whether the key exists. See
    /// [`expire_in`](Keyspace::expire_in).
    pub fn expire_at(&self, key: impl AsRef<[u8]>, moment: impl Into<UnixMillis>) -> Result<bool> {
        self.change_lifetime(key.as_ref(), Lifetime::Until(moment.into()))
    }

    /// Removes the expiry time of `key`. Returns whether the key exists. See
    /// [`expire_in`](Keyspace::expire_in).
    pub fn persist(&self, key: impl AsRef<[u8]>) -> Result<bool> {
        self.change_lifetime(key.as_ref(), Lifetime::Forever)
    }

    fn change_lifetime(&self, key: &[u8], lifetime: Lifetime) -> Result<bool> {
        let core = self.core();
        let keyspace = self.number();
        loop {
            let found = core.contents.read(&self.state, key, |record| {
                (record.value.to_vec(), record.tag, record.sequence)
            })?;
            let Some((value, tag, version)) = found else { return Ok(false) };
            let expires_at = self.expiry_time_for(lifetime, None);
            let effect = WriteEffect::Set { value: &value, tag, expires_at };
            if core
                .writer
                .write_if_version_matches(Operation { keyspace, key, effect }, version)?
                .is_some()
            {
                return Ok(true);
            }
            // Another thread wrote the key concurrently, so retry.
        }
    }

    /// Computes the expiry time for a value that is about to replace `current`. The result is a
    /// timestamp on the store's expiry clock.
    fn expiry_time_for(
        &self,
        lifetime: Lifetime,
        current: Option<CurrentValue>,
    ) -> Option<UnixMillis> {
        match lifetime {
            Lifetime::Forever => None,
            Lifetime::Unchanged => current.and_then(|current| current.expires_at),
            Lifetime::Until(moment) => Some(self.contents().segments.clock.to_expiry_time(moment)),
            Lifetime::After(time_to_live) => {
                let now = self.contents().segments.clock.now();
                let millis = u64::try_from(time_to_live.as_millis()).unwrap_or(u64::MAX);
                Some(UnixMillis(now.0.saturating_add(millis)))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::disk::sim::SimDisk;
    use crate::log::segment::HEADER_LENGTH;
    use crate::options::Options;
    use crate::store::KvStore;

    #[test]
    fn a_corrupt_expiry_time_does_not_release_a_lock() {
        let disk = SimDisk::new();
        let options = Options::tiny_for_tests().disk(Arc::new(disk.clone()));
        let store = KvStore::open_with("/store", options).unwrap();
        let a_day = SetOptions::new().only_if_absent().expire_in(Duration::from_secs(86_400));
        let lock = |who: &str| store.set_with("lock", who, a_day);
        assert!(lock("me").unwrap().is_written());
        let mut files = disk.files().into_iter().map(|(path, _)| path);
        let log = files.find(|path| path.extension().is_some_and(|end| end == "seg")).unwrap();
        // Flipping bit 40 of the millisecond timestamp shifts the expiry time by 35 years.
        disk.flip_bit(&log, HEADER_LENGTH + crate::record::HEADER_LENGTH as u64 + 5, 0);
        assert!(lock("you").is_err());
    }
}
