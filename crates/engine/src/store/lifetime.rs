//! Changes when existing values expire.

use std::time::Duration;

use crate::error::Result;
use crate::ids::UnixMillis;
use crate::log::{Effect, Operation};
use crate::store::Keyspace;
use crate::store::newest::Current;

/// How long a value lasts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Lifetime {
    #[default]
    Forever,
    After(Duration),
    /// A time of day.
    Until(UnixMillis),
    /// As long as the value that it replaces.
    Unchanged,
}

/// Expiry.
impl Keyspace {
    /// Makes `key` expire after this time, in milliseconds. Returns whether the key exists. Values
    /// of 4 KiB or more are not written again, so the cost does not depend on their length.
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
    ///
    /// # Errors
    /// As [`write`](Keyspace::write), and as [`get`](Keyspace::get).
    pub fn expire_in(&self, key: impl AsRef<[u8]>, time_to_live: Duration) -> Result<bool> {
        self.change_lifetime(key.as_ref(), Lifetime::After(time_to_live))
    }

    /// Makes `key` expire at this time of day. Returns whether the key exists. See
    /// [`expire_in`](Keyspace::expire_in).
    ///
    /// # Errors
    /// As [`expire_in`](Keyspace::expire_in).
    pub fn expire_at(&self, key: impl AsRef<[u8]>, moment: impl Into<UnixMillis>) -> Result<bool> {
        self.change_lifetime(key.as_ref(), Lifetime::Until(moment.into()))
    }

    /// Removes the expiry time of `key`. Returns whether the key exists. See
    /// [`expire_in`](Keyspace::expire_in).
    ///
    /// # Errors
    /// As [`expire_in`](Keyspace::expire_in).
    pub fn persist(&self, key: impl AsRef<[u8]>) -> Result<bool> {
        self.change_lifetime(key.as_ref(), Lifetime::Forever)
    }

    fn change_lifetime(&self, key: &[u8], lifetime: Lifetime) -> Result<bool> {
        let (core, keyspace) = (self.core(), self.number());
        loop {
            let found = core.contents.read(&self.state, key, |record| {
                (record.value.to_vec(), record.tag, record.sequence)
            })?;
            let Some((value, tag, version)) = found else { return Ok(false) };
            let expires_at = self.end_of(lifetime, None);
            let effect = Effect::Set { value: &value, tag, expires_at };
            if core.writer.write_if_current(Operation { keyspace, key, effect }, version)?.is_some()
            {
                return Ok(true);
            }
            // Another thread wrote the key meanwhile: try again.
        }
    }

    /// When a value expires that is written now and replaces `current`, as a time of the expiry
    /// clock.
    pub(super) fn end_of(
        &self,
        lifetime: Lifetime,
        current: Option<Current>,
    ) -> Option<UnixMillis> {
        match lifetime {
            Lifetime::Forever => None,
            Lifetime::Unchanged => current.and_then(|current| current.expires_at),
            Lifetime::Until(moment) => Some(self.contents().segments.clock.at_time_of_day(moment)),
            Lifetime::After(time_to_live) => {
                let now = self.contents().segments.clock.now();
                let millis = u64::try_from(time_to_live.as_millis()).unwrap_or(u64::MAX);
                Some(UnixMillis(now.0.saturating_add(millis)))
            }
        }
    }
}
