//! Opens, lists, renames and drops the keyspaces of a store.

use std::sync::Arc;

use crate::error::{Error, Result};
use crate::ids::KeyspaceNumber;
use crate::keyspaces::KeyspaceState;
use crate::keyspaces::blind;
use crate::keyspaces::catalog::KeyspaceKind;
use crate::reclaim::pin;
use crate::store::changes::remove_each_key;
use crate::store::keyspace_change::{KeyspaceChange, lacks_keyspace};
use crate::store::{Keyspace, KvStore};

/// A keyspace in the list of [`KvStore::keyspaces`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyspaceInfo {
    /// The name.
    pub name: String,
    /// The kind.
    pub kind: KeyspaceKind,
    /// Number of keys, including expired ones that were not yet removed.
    pub len: u64,
}

/// Keyspaces.
impl KvStore {
    /// The keyspace with this name. Creates it if there is none. The kind of an existing keyspace
    /// must be the same. A store can have 65 000 keyspaces. The default one has the name `default`.
    ///
    /// ```
    /// # use aryavarth::{Keyspace, KvStore};
    /// # let directory = tempfile::tempdir().unwrap();
    /// # let store = KvStore::open(directory.path())?;
    /// store.keyspace("events", Keyspace::hashed())?.set("17", "started")?;
    /// let list = store.keyspaces();
    /// assert_eq!((&*list[1].name, list[1].len), ("events", 1));
    /// assert!(store.drop_keyspace("events")?);
    /// assert!(!store.drop_keyspace("events")?);
    /// # Ok::<(), aryavarth::Error>(())
    /// ```
    ///
    /// # Errors
    /// - [`Error::KeyspaceKind`] if it exists with another kind.
    /// - [`Error::TooManyKeyspaces`], [`Error::TooLarge`] if the name is empty or too long.
    /// - [`Error::ReadOnly`], [`Error::Fenced`], [`Error::Closed`], [`Error::DiskFull`],
    ///   [`Error::Io`].
    pub fn keyspace(&self, name: &str, kind: KeyspaceKind) -> Result<Keyspace> {
        let state = self.open_keyspace(name, kind, None)?;
        Ok(Keyspace { open: Arc::clone(&self.open), state })
    }

    /// As [`keyspace`](KvStore::keyspace), but a new keyspace gets this number. All nodes of a
    /// cluster must use the same numbers, as the entries of replicated logs contain them.
    ///
    /// # Errors
    /// As [`keyspace`](KvStore::keyspace). [`Error::TooManyKeyspaces`] if the number is in use, or
    /// was in use until recently.
    #[cfg(feature = "server")]
    pub fn numbered_keyspace(
        &self,
        number: KeyspaceNumber,
        name: &str,
        kind: KeyspaceKind,
    ) -> Result<Keyspace> {
        let state = self.open_keyspace(name, kind, Some(number))?;
        Ok(Keyspace { open: Arc::clone(&self.open), state })
    }

    /// As [`numbered_keyspace`](KvStore::numbered_keyspace), for several keyspaces. One write of
    /// the manifest creates all that do not exist.
    ///
    /// # Errors
    /// As [`numbered_keyspace`](KvStore::numbered_keyspace). No keyspace was created.
    #[cfg(feature = "server")]
    pub fn numbered_keyspaces(
        &self,
        wanted: &[(KeyspaceNumber, String)],
        kind: KeyspaceKind,
    ) -> Result<Vec<Keyspace>> {
        let core = self.core();
        core.contents.check_open()?;
        if wanted.iter().any(|(_, name)| lacks_keyspace(&core.contents.segments, name)) {
            let numbered = wanted.iter().map(|(number, name)| (Some(*number), name.as_str()));
            KeyspaceChange::adding(core)?.create(&numbered.collect::<Vec<_>>(), kind)?;
        }
        let open =
            |(number, name): &(KeyspaceNumber, String)| self.numbered_keyspace(*number, name, kind);
        wanted.iter().map(open).collect()
    }

    /// All keyspaces, in the order of their numbers.
    pub fn keyspaces(&self) -> Vec<KeyspaceInfo> {
        self.list_keyspaces(|keyspace| blind::len(&self.contents().segments, keyspace))
    }

    /// As [`keyspaces`](KvStore::keyspaces), but never waits for the device. Rarely a number of keys is
    /// a little too low.
    #[cfg(feature = "server")]
    pub fn estimated_keyspaces(&self) -> Vec<KeyspaceInfo> {
        self.list_keyspaces(|keyspace| keyspace.index.len())
    }

    fn list_keyspaces(&self, count: impl Fn(&KeyspaceState) -> u64) -> Vec<KeyspaceInfo> {
        let core = self.core();
        let all = core.contents.keyspaces.all().into_iter();
        let info = |keyspace: Arc<KeyspaceState>| {
            let name = core.contents.segments.keyspaces(|catalog| catalog.name(keyspace.number))?;
            Some(KeyspaceInfo { name, kind: keyspace.kind, len: count(&keyspace) })
        };
        all.filter_map(info).collect()
    }

    /// Removes a keyspace with all its keys. Durable on return. Takes milliseconds, however many
    /// keys it has: compaction frees their space later. Returns whether there was such a keyspace.
    #[cfg_attr(feature = "server", doc = "\n# Panics\nIf the store has replicated logs.")]
    ///
    /// # Errors
    /// As [`keyspace`](KvStore::keyspace), and [`Error::DefaultKeyspace`].
    pub fn drop_keyspace(&self, name: &str) -> Result<bool> {
        if !self.core().options.keep_changes.is_zero()
            && let Some((number, kind)) =
                self.contents().segments.keyspaces(|catalog| catalog.find(name))
            && number != KeyspaceNumber::DEFAULT
        {
            remove_each_key(&self.keyspace(name, kind)?)?;
        }
        KeyspaceChange::removing(self.core())?.remove(name)
    }

    /// Exchanges the names of two keyspaces. Durable on return. Existing [`Keyspace`]s keep their
    /// keys, and the methods of the store still apply to the keyspace that was the default one from
    /// the start. Returns whether both exist.
    #[cfg_attr(feature = "server", doc = "\n# Panics\nIf the store has replicated logs.")]
    ///
    /// # Errors
    /// As [`keyspace`](KvStore::keyspace).
    pub fn swap_keyspaces(&self, one: &str, other: &str) -> Result<bool> {
        KeyspaceChange::removing(self.core())?.swap(one, other)
    }

    fn open_keyspace(
        &self,
        name: &str,
        kind: KeyspaceKind,
        number: Option<KeyspaceNumber>,
    ) -> Result<Arc<KeyspaceState>> {
        self.contents().check_open()?;
        // Repeated if another thread drops the keyspace before it is found.
        loop {
            if let Some(known) = self.find_keyspace(name, kind)? {
                return Ok(known);
            }
            KeyspaceChange::adding(self.core())?.create(&[(number, name)], kind)?;
        }
    }

    /// The keyspace with this name, if it exists.
    fn find_keyspace(&self, name: &str, kind: KeyspaceKind) -> Result<Option<Arc<KeyspaceState>>> {
        let Some((number, actual)) =
            self.contents().segments.keyspaces(|catalog| catalog.find(name))
        else {
            return Ok(None);
        };
        if actual != kind {
            return Err(Error::KeyspaceKind { name: name.to_owned(), actual, expected: kind });
        }
        Ok(self.contents().keyspaces.get(number, &pin()).cloned())
    }
}
