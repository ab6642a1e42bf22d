//! Maps the numbered databases of `SELECT` to the keyspaces that store their keys.
//!
//! ```text
//!  database 0 ─▶ keyspace 0 `default`      SWAPDB swaps two of these mappings. It also swaps the
//!  database 1 ─▶ keyspace 1 `db1`          keyspace names, so that the swap survives a restart.
//!  …
//! ```
//!
//! Each database has a [staged](Database::staged) counterpart, which receives the new keys while
//! the whole dataset is being replaced. A standalone server creates the staging keyspaces on
//! demand.
//!
//! # Invariants
//! - In a cluster, each database uses the keyspace with its own number, because replicated log
//!   entries refer to keyspaces by number. The `elements` keyspace has a fixed number for the same
//!   reason.

mod renamed;
mod swapped;

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU16, Ordering};

use aryavarth::{EntryRef, Keyspace, KeyspaceNumber, KvStore, WriteBatch, WriteEffect};
use aryavarth_topology::{CLUSTERED_DATABASES, Database, ELEMENTS, is_staged};
use aryavarth_types::elements::{CollectionId, CollectionPart, encode_owner};
use parking_lot::Mutex;

const MISPLACED: &str = "an application has changed the keyspaces of this store: export the keys, \
                         and import them into a new node";

const INTERRUPTED: &str =
    "the server was stopped while its data was being replaced: start it once as a single server";

#[derive(Debug)]
pub struct Databases {
    keyspaces: Box<[Keyspace]>,
    /// Maps each database number to an index into `keyspaces`.
    places: Box<[AtomicU16]>,
    /// Number of swaps so far. The lock is held while `places` changes.
    swaps: Mutex<u64>,
    /// The staging keyspace of each database, used while the dataset is being replaced.
    staged: Box<[OnceLock<Keyspace>]>,
    /// The keyspace that holds the elements of large collections, shared by all databases.
    elements: Keyspace,
    /// Number of databases that clients can select.
    count: u16,
}

/// An error from opening the databases of a store.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error(transparent)]
    Store(#[from] aryavarth::Error),
    /// The store cannot be used by a cluster node.
    #[error("{0}")]
    Cluster(&'static str),
    /// The existing data needs the operator's attention. The message explains what to do.
    #[error("{0}")]
    OldData(&'static str),
}

impl Databases {
    /// Opens the databases of a standalone server, creating their keyspaces if necessary.
    ///
    /// # Errors
    /// Fails if the store cannot create a keyspace.
    pub fn open(store: &KvStore, count: u16) -> Result<Databases, OpenError> {
        swapped::finish_interrupted_moves(store)?;
        // An interrupted dataset replacement may have staged more databases than are configured
        // now.
        let opened = staged_with_keys(store).map(|it| it.unstaged().0 + 1).fold(count, u16::max);
        let keyspaces = match open_all(store, opened) {
            // The usual keyspace numbers are unavailable, because an application has created its
            // own keyspaces in this store. A standalone server can use any free numbers instead.
            Err(aryavarth::Error::TooManyKeyspaces { .. }) => (0..opened)
                .map(|number| store.keyspace(&Database(number).keyspace_name(), Keyspace::hashed()))
                .collect::<aryavarth::Result<_>>()?,
            opened => opened?,
        };
        Databases::from_keyspaces(store, keyspaces, count)
    }

    /// Opens the databases of a cluster node. All nodes open the same databases, regardless of how
    /// many clients may select.
    ///
    /// # Errors
    /// Fails like [`open`](Databases::open), and also if the keyspace numbers would differ from
    /// those on other nodes.
    pub fn open_in_cluster(store: &KvStore, count: u16) -> Result<Databases, OpenError> {
        let is_single = store.replicated_shards().is_empty();
        if is_single && staged_with_keys(store).next().is_some() {
            return Err(OpenError::OldData(INTERRUPTED));
        }
        let mut keyspaces = match open_all(store, CLUSTERED_DATABASES) {
            Err(aryavarth::Error::TooManyKeyspaces { .. }) => {
                return Err(OpenError::Cluster(MISPLACED));
            }
            opened => opened?,
        };
        if is_single {
            swapped::restore_keyspace_numbering(store)?;
            keyspaces = open_all(store, CLUSTERED_DATABASES)?;
        }
        let mut numbered = (0..).zip(&keyspaces);
        if !numbered.all(|(n, keyspace)| keyspace.number() == Database(n).keyspace_number()) {
            return Err(OpenError::Cluster(MISPLACED));
        }
        let databases =
            Databases::from_keyspaces(store, keyspaces, count.min(CLUSTERED_DATABASES))?;
        if databases.elements.number() != ELEMENTS.number {
            return Err(OpenError::Cluster(MISPLACED));
        }
        let staged = databases.all().map(Database::staged);
        let staged: Vec<_> = staged.map(|it| (it.keyspace_number(), it.keyspace_name())).collect();
        store.keyspaces_with_numbers(&staged, Keyspace::hashed())?;
        databases
            .all()
            .try_for_each(|database| databases.open_staging_keyspace(store, database))?;
        if is_single && !databases.elements.is_empty() {
            // The cluster is being bootstrapped from the store of a standalone server.
            renamed::copy_elements_to_key_slots(store, &databases.elements, &databases.keyspaces)?;
        }
        Ok(databases)
    }

    fn from_keyspaces(
        store: &KvStore,
        keyspaces: Vec<Keyspace>,
        count: u16,
    ) -> Result<Databases, OpenError> {
        let places = (0..).zip(&keyspaces).map(|(place, _)| AtomicU16::new(place)).collect();
        let kind = Keyspace::ordered();
        let elements = store.keyspace_with_number(ELEMENTS.number, ELEMENTS.name, kind)?;
        let staged = keyspaces.iter().map(|_| OnceLock::new()).collect();
        let swaps = Mutex::new(0);
        let databases =
            Databases { keyspaces: keyspaces.into(), places, swaps, staged, elements, count };
        for database in staged_with_keys(store) {
            databases.open_staging_keyspace(store, database)?;
            databases.open_staging_keyspace(store, Database::FIRST)?;
        }
        Ok(databases)
    }

    /// Opens the staging keyspace of a database, creating it if necessary.
    ///
    /// # Errors
    /// Fails if the store cannot create the keyspace.
    pub fn open_staging_keyspace(
        &self,
        store: &KvStore,
        database: Database,
    ) -> aryavarth::Result<()> {
        let number = database.staged().keyspace_number();
        let name = database.staged().keyspace_name();
        let keyspace = store.keyspace_with_number(number, &name, Keyspace::hashed())?;
        self.staged[usize::from(database.unstaged().0)].get_or_init(|| keyspace);
        Ok(())
    }

    /// Returns the staging keyspace of a database, if it has been opened.
    pub fn staging_keyspace(&self, database: Database) -> Option<&Keyspace> {
        self.staged.get(usize::from(database.unstaged().0))?.get()
    }

    /// Returns the staged databases that may contain keys.
    pub fn staged_databases(&self) -> Vec<Database> {
        self.all().filter(|it| self.staging_keyspace(*it).is_some()).map(Database::staged).collect()
    }

    /// Returns the keyspace with the given number, if it belongs to a regular or staged database.
    pub fn keyspace_by_number(&self, number: KeyspaceNumber) -> Option<&Keyspace> {
        match is_staged(number) {
            true => self.staging_keyspace(Database(number.0)),
            false => Some(self.keyspace(self.database_for_keyspace(number)?)),
        }
    }

    /// Returns the keyspace that holds the elements of all large collections.
    pub fn elements_keyspace(&self) -> &Keyspace {
        &self.elements
    }

    /// Returns the database with the given number, if clients may select it.
    pub fn find(&self, number: i64) -> Option<Database> {
        let number = u16::try_from(number).ok()?;
        (number < self.count).then_some(Database(number))
    }

    /// Iterates over all databases that may contain keys.
    pub fn all(&self) -> impl Iterator<Item = Database> + use<> {
        (0..self.places.len() as u16).map(Database)
    }

    /// Returns the estimated number of keys in all databases, including expired keys that have not
    /// been removed yet. Unlike the store's statistics, this excludes the elements of large
    /// collections.
    pub fn key_count(&self) -> u64 {
        self.all().map(|database| self.keyspace(database).estimated_len()).sum()
    }

    /// Returns the keyspace that currently backs `database`.
    #[inline]
    pub fn keyspace(&self, database: Database) -> &Keyspace {
        match self.places.get(usize::from(database.0)) {
            Some(place) => &self.keyspaces[usize::from(place.load(Ordering::Acquire))],
            None => self
                .staging_keyspace(database)
                .expect("a staged database is opened before it is selected"),
        }
    }

    /// Returns the database that is currently backed by the given keyspace.
    pub fn database_for_keyspace(&self, number: KeyspaceNumber) -> Option<Database> {
        self.all().find(|database| self.keyspace(*database).number() == number)
    }

    /// Returns the number of swaps so far. If two calls return the same number, every database kept
    /// its keyspace between them.
    pub fn swap_count(&self) -> u64 {
        *self.swaps.lock()
    }

    /// Swaps the contents of two databases. The caller must have locked all keys.
    ///
    /// # Errors
    /// Fails if the store cannot persist the swap.
    pub fn swap(&self, store: &KvStore, one: Database, other: Database) -> aryavarth::Result<()> {
        if one == other {
            return Ok(());
        }
        store.swap_keyspaces(&one.keyspace_name(), &other.keyspace_name())?;
        let [one, other] = [one, other].map(|database| &self.places[usize::from(database.0)]);
        let mut swaps = self.swaps.lock();
        *swaps += 1;
        let place = one.load(Ordering::Acquire);
        one.store(other.swap(place, Ordering::AcqRel), Ordering::Release);
        Ok(())
    }
}

/// Adds operations to `batch` that copy a key into the keyspace `to`. The copy takes ownership of
/// the elements of a large collection. The value is written by the last operation.
pub fn copy_entry(entry: &EntryRef<'_>, to: KeyspaceNumber, batch: &mut WriteBatch) {
    let EntryRef { key, value, tag, expires_at, .. } = *entry;
    if let Some(id) = CollectionId::from_record(tag, value) {
        batch
            .in_keyspace(ELEMENTS.number)
            .set(id.element_key(CollectionPart::Owner, &[]), encode_owner(to, key));
    }
    batch.in_keyspace(to).push(key, WriteEffect::Set { value, tag, expires_at });
}

/// Opens the keyspaces of the first `count` databases, using the keyspace numbers that a cluster
/// requires.
fn open_all(store: &KvStore, count: u16) -> aryavarth::Result<Vec<Keyspace>> {
    let databases = (0..count).map(Database);
    let wanted = databases.map(|it| (it.keyspace_number(), it.keyspace_name()));
    store.keyspaces_with_numbers(&wanted.collect::<Vec<_>>(), Keyspace::hashed())
}

fn staged_with_keys(store: &KvStore) -> impl Iterator<Item = Database> {
    let keyspaces = store.keyspaces().into_iter().filter(|it| it.len > 0);
    keyspaces.filter_map(|it| Database::from_staged_keyspace_name(&it.name))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(databases: &Databases) -> Vec<u64> {
        databases.all().map(|database| databases.keyspace(database).len()).collect()
    }

    #[test]
    fn a_database_swap_survives_reopening() {
        let store = KvStore::in_memory().unwrap();
        let databases = Databases::open(&store, 3).unwrap();
        databases.keyspace(Database(1)).set("a", "1").unwrap();
        databases.swap(&store, Database(0), Database(1)).unwrap();
        assert_eq!(keys(&databases), [1, 0, 0]);
        assert_eq!(databases.database_for_keyspace(KeyspaceNumber(1)), Some(Database(0)));
        assert_eq!(keys(&Databases::open(&store, 3).unwrap()), [1, 0, 0]);
        databases.swap(&store, Database(1), Database(0)).unwrap();
        assert_eq!(keys(&databases), [0, 1, 0]);
        let databases = Databases::open_in_cluster(&store, 2).unwrap();
        assert_eq!(databases.all().count(), 16);
        assert_eq!(databases.find(1), Some(Database(1)));
        assert_eq!([-1, 2, 70_000].map(|number| databases.find(number)), [None; 3]);
    }

    #[test]
    fn application_keyspaces_are_preserved() {
        let store = KvStore::in_memory().unwrap();
        store.keyspace("events", Keyspace::hashed()).unwrap().set("a", "1").unwrap();
        assert_eq!(keys(&Databases::open(&store, 3).unwrap()), [0, 0, 0]);
        assert_eq!(store.keyspaces().len(), 5);
        assert_eq!(keys(&Databases::open_in_cluster(&store, 3).unwrap()), [0; 16]);
        assert_eq!(store.keyspaces().len(), 34);
    }
}
