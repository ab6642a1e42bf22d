//! Opens, lists, renames and drops the keyspaces of a store.

use std::sync::Arc;

use crate::error::{Error, Result};
use crate::ids::KeyspaceNumber;
use crate::keyspaces::KeyspaceState;
use crate::keyspaces::blind;
use crate::keyspaces::catalog::KeyspaceKind;
use crate::reclaim::pin;
use crate::store::changes::clear_with_tombstones;
use crate::store::keyspace::keyspace_change::{KeyspaceChange, is_keyspace_missing};
use crate::store::{Keyspace, KvStore};

/// A description of one keyspace, as returned by [`KvStore::keyspaces`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyspaceInfo {
    /// The keyspace's current name.
    pub name: String,
    /// Whether the keyspace is hashed or ordered.
    pub kind: KeyspaceKind,
    /// Number of keys, including expired ones that were not yet removed.
    pub len: u64,
}

/// Creating, listing and dropping keyspaces.
impl KvStore {
    /// Opens the keyspace with the given name, creating it if it does not exist. An existing
    /// keyspace must be of the requested kind.
    ///
    /// A store can have 65,000 keyspaces. The default keyspace is named `default`.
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
    /// - [`Error::KeyspaceKind`] if the keyspace exists with a different kind.
    /// - [`Error::TooManyKeyspaces`] if the limit has been reached.
    /// - [`Error::TooLarge`] if the name is empty or too long.
    /// - [`Error::ReadOnly`], [`Error::Fenced`], [`Error::Closed`], [`Error::DiskFull`] or
    ///   [`Error::Io`] if the store cannot be written to.
    pub fn keyspace(&self, name: &str, kind: KeyspaceKind) -> Result<Keyspace> {
        let state = self.open_keyspace(name, kind, None)?;
        Ok(Keyspace { open: Arc::clone(&self.open), state })
    }

    /// Opens a keyspace like [`keyspace`](KvStore::keyspace), assigning it `number` if it has to be
    /// created. All nodes of a cluster must use the same numbers, because replicated log entries
    /// refer to keyspaces by number.
    ///
    /// # Errors
    /// Fails like [`keyspace`](KvStore::keyspace). Returns [`Error::TooManyKeyspaces`] if the
    /// number is in use or was in use until recently.
    #[cfg(feature = "server")]
    pub fn keyspace_with_number(
        &self,
        number: KeyspaceNumber,
        name: &str,
        kind: KeyspaceKind,
    ) -> Result<Keyspace> {
        let state = self.open_keyspace(name, kind, Some(number))?;
        Ok(Keyspace { open: Arc::clone(&self.open), state })
    }

    /// Opens several keyspaces like [`keyspace_with_number`](KvStore::keyspace_with_number),
    /// creating all missing ones with a single manifest write.
    ///
    /// # Errors
    /// Fails like [`keyspace_with_number`](KvStore::keyspace_with_number), in which case no
    /// keyspace has been created.
    #[cfg(feature = "server")]
    pub fn keyspaces_with_numbers(
        &self,
        wanted: &[(KeyspaceNumber, String)],
        kind: KeyspaceKind,
    ) -> Result<Vec<Keyspace>> {
        let core = self.core();
        core.contents.check_open()?;
        if wanted.iter().any(|(_, name)| is_keyspace_missing(&core.contents.segments, name)) {
            let numbered = wanted.iter().map(|(number, name)| (Some(*number), name.as_str()));
            KeyspaceChange::begin_additive_change(core)?
                .create(&numbered.collect::<Vec<_>>(), kind)?;
        }
        let open = |(number, name): &(KeyspaceNumber, String)| {
            self.keyspace_with_number(*number, name, kind)
        };
        wanted.iter().map(open).collect()
    }

    /// Lists all keyspaces, ordered by keyspace number.
    pub fn keyspaces(&self) -> Vec<KeyspaceInfo> {
        self.list_keyspaces(|keyspace| blind::len(&self.contents().segments, keyspace))
    }

    /// Lists the keyspaces like [`keyspaces`](KvStore::keyspaces), but never waits for the disk. In
    /// rare cases a key count is slightly too low.
    #[cfg(feature = "server")]
    pub fn keyspaces_with_estimated_len(&self) -> Vec<KeyspaceInfo> {
        self.list_keyspaces(|keyspace| keyspace.index.len())
    }

    fn list_keyspaces(&self, count: impl Fn(&KeyspaceState) -> u64) -> Vec<KeyspaceInfo> {
        let core = self.core();
        let all = core.contents.keyspaces.all().into_iter();
        let info = |keyspace: Arc<KeyspaceState>| {
            let name =
                core.contents.segments.with_catalog(|catalog| catalog.name(keyspace.number))?;
            Some(KeyspaceInfo { name, kind: keyspace.kind, len: count(&keyspace) })
        };
        all.filter_map(info).collect()
    }

    /// Drops a keyspace with all of its keys, and returns whether it existed. The change is durable
    /// when this returns. It takes milliseconds regardless of the number of keys, because
    /// compaction reclaims their space later.
    #[cfg_attr(feature = "server", doc = "\n# Panics\nIf the store has replicated logs.")]
    /// # Errors
    /// Fails like [`keyspace`](KvStore::keyspace), or with [`Error::DefaultKeyspace`] if `name`
    /// refers to the default keyspace.
    pub fn drop_keyspace(&self, name: &str) -> Result<bool> {
        if !self.core().options.keep_changes.is_zero()
            && let Some((number, kind)) =
                self.contents().segments.with_catalog(|catalog| catalog.find(name))
            && number != KeyspaceNumber::DEFAULT
        {
            clear_with_tombstones(&self.keyspace(name, kind)?)?;
        }
        KeyspaceChange::begin_destructive_change(self.core())?.remove(name)
    }

    /// Swaps the names of two keyspaces, and returns whether both exist. The change is durable when
    /// this returns.
    ///
    /// Existing [`Keyspace`] handles keep referring to the same keys, and the store's own methods
    /// still apply to the original default keyspace.
    #[cfg_attr(feature = "server", doc = "\n# Panics\nIf the store has replicated logs.")]
    /// # Errors
    /// Returns the same errors as [`keyspace`](KvStore::keyspace).
    pub fn swap_keyspaces(&self, one: &str, other: &str) -> Result<bool> {
        KeyspaceChange::begin_destructive_change(self.core())?.swap(one, other)
    }

    fn open_keyspace(
        &self,
        name: &str,
        kind: KeyspaceKind,
        number: Option<KeyspaceNumber>,
    ) -> Result<Arc<KeyspaceState>> {
        self.contents().check_open()?;
        // Retry if another thread drops the keyspace between its creation and the lookup.
        loop {
            if let Some(known) = self.find_keyspace(name, kind)? {
                return Ok(known);
            }
            KeyspaceChange::begin_additive_change(self.core())?.create(&[(number, name)], kind)?;
        }
    }

    /// Returns the keyspace with the given name, if it exists.
    fn find_keyspace(&self, name: &str, kind: KeyspaceKind) -> Result<Option<Arc<KeyspaceState>>> {
        let Some((number, actual)) =
            self.contents().segments.with_catalog(|catalog| catalog.find(name))
        else {
            return Ok(None);
        };
        if actual != kind {
            return Err(Error::KeyspaceKind { name: name.to_owned(), actual, expected: kind });
        }
        Ok(self.contents().keyspaces.get(number, &pin()).cloned())
    }
}
