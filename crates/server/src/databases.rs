//! The databases of `SELECT`, and the keyspaces with their keys.
//!
//! ```text
//!  database 0 ─▶ keyspace 0 `default`      SWAPDB exchanges two of these arrows, and the names of
//!  database 1 ─▶ keyspace 1 `db1`          the keyspaces, by which the next start finds them
//!  …
//! ```
//!
//! # Invariants
//! - In a cluster, each database has the keyspace with its own number, because log entries contain
//!   that number. The same holds for the keyspace `elements`.

mod renamed;

use std::sync::atomic::{AtomicU16, Ordering};

use aryavarth::{Keyspace, KeyspaceNumber, KvStore};
use aryavarth_topology::{CLUSTERED_DATABASES, Database, ELEMENTS};

use crate::cluster::NodeError;
use crate::error::Result;

const MISPLACED: &str = "SWAPDB or an application has changed the keyspaces of this store: export \
                         the keys, and import them into a new node";

#[derive(Debug)]
pub struct Databases {
    keyspaces: Box<[Keyspace]>,
    /// For each database, the index of its keyspace.
    places: Box<[AtomicU16]>,
    /// The keyspace with the elements of the large collections of all databases.
    elements: Keyspace,
    /// Number of databases that clients can select.
    count: u16,
}

impl Databases {
    /// Opens the databases of a single server, and creates their keyspaces.
    ///
    /// # Errors
    /// If the store cannot create a keyspace.
    pub fn open(store: &KvStore, count: u16) -> Result<Databases> {
        let keyspaces = match open_all(store, count) {
            // An application has keyspaces of its own in the store. Here, any numbers will do.
            Err(aryavarth::Error::TooManyKeyspaces { .. }) => (0..count)
                .map(|number| store.keyspace(&Database(number).keyspace_name(), Keyspace::hashed()))
                .collect::<aryavarth::Result<_>>()?,
            opened => opened?,
        };
        Databases::of(store, keyspaces, count)
    }

    /// Opens the databases of a node. All nodes have the same ones, however many clients can
    /// select.
    ///
    /// # Errors
    /// As [`open`](Databases::open), and if the keyspaces have other numbers than on other nodes.
    pub fn open_in_cluster(store: &KvStore, count: u16) -> Result<Databases> {
        let misplaced = || NodeError::Setting { setting: "cluster", detail: MISPLACED.to_owned() };
        let keyspaces = match open_all(store, CLUSTERED_DATABASES) {
            Err(aryavarth::Error::TooManyKeyspaces { .. }) => return Err(misplaced().into()),
            opened => opened?,
        };
        let mut numbered = (0..).zip(&keyspaces);
        if !numbered.all(|(n, keyspace)| keyspace.number() == Database(n).keyspace_number()) {
            return Err(misplaced().into());
        }
        let databases = Databases::of(store, keyspaces, count.min(CLUSTERED_DATABASES))?;
        if databases.elements.number() != ELEMENTS.number {
            return Err(misplaced().into());
        }
        if store.replicated_shards().is_empty() && !databases.elements.is_empty() {
            // A single server has used the store that founds this cluster.
            renamed::copy_to_slots(store, &databases.elements, &databases.keyspaces)?;
        }
        Ok(databases)
    }

    fn of(store: &KvStore, keyspaces: Vec<Keyspace>, count: u16) -> Result<Databases> {
        let places = (0..).zip(&keyspaces).map(|(place, _)| AtomicU16::new(place)).collect();
        let kind = Keyspace::ordered();
        let elements = store.numbered_keyspace(ELEMENTS.number, ELEMENTS.name, kind)?;
        Ok(Databases { keyspaces: keyspaces.into(), places, elements, count })
    }

    /// The elements of the large collections of all databases.
    pub fn elements(&self) -> &Keyspace {
        &self.elements
    }

    /// The database with this number, if clients can select it.
    pub fn find(&self, number: i64) -> Option<Database> {
        let number = u16::try_from(number).ok()?;
        (number < self.count).then_some(Database(number))
    }

    /// All databases that may have keys.
    pub fn all(&self) -> impl Iterator<Item = Database> + use<> {
        (0..self.places.len() as u16).map(Database)
    }

    /// Number of keys in all databases, including expired ones that were not yet removed. The
    /// statistics of the store also count the elements of large collections.
    pub fn key_count(&self) -> u64 {
        self.all().map(|database| self.keyspace(database).len()).sum()
    }

    /// The keyspace of a database.
    #[inline]
    pub fn keyspace(&self, database: Database) -> &Keyspace {
        let place = self.places[usize::from(database.0)].load(Ordering::Acquire);
        &self.keyspaces[usize::from(place)]
    }

    /// The database with this keyspace.
    pub fn of_keyspace(&self, number: KeyspaceNumber) -> Option<Database> {
        self.all().find(|database| self.keyspace(*database).number() == number)
    }

    /// Exchanges the keys of two databases. The caller has locked all keys.
    ///
    /// # Errors
    /// If the store cannot save that.
    pub fn swap(&self, store: &KvStore, one: Database, other: Database) -> aryavarth::Result<()> {
        if one == other {
            return Ok(());
        }
        store.swap_keyspaces(&one.keyspace_name(), &other.keyspace_name())?;
        let [one, other] = [one, other].map(|database| &self.places[usize::from(database.0)]);
        let place = one.load(Ordering::Acquire);
        one.store(other.swap(place, Ordering::AcqRel), Ordering::Release);
        Ok(())
    }
}

/// Opens the keyspaces of the first databases, each with the number that it has in a cluster.
fn open_all(store: &KvStore, count: u16) -> aryavarth::Result<Vec<Keyspace>> {
    let databases = (0..count).map(Database);
    let wanted = databases.map(|it| (it.keyspace_number(), it.keyspace_name()));
    store.numbered_keyspaces(&wanted.collect::<Vec<_>>(), Keyspace::hashed())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(databases: &Databases) -> Vec<u64> {
        databases.all().map(|database| databases.keyspace(database).len()).collect()
    }

    #[test]
    fn an_exchange_is_kept_and_makes_no_node() {
        let store = KvStore::in_memory().unwrap();
        let databases = Databases::open(&store, 3).unwrap();
        databases.keyspace(Database(1)).set("a", "1").unwrap();
        databases.swap(&store, Database(0), Database(1)).unwrap();
        assert_eq!(keys(&databases), [1, 0, 0]);
        assert_eq!(databases.of_keyspace(KeyspaceNumber(1)), Some(Database(0)));
        assert_eq!(keys(&Databases::open(&store, 3).unwrap()), [1, 0, 0]);
        assert!(Databases::open_in_cluster(&store, 16).is_err());
        databases.swap(&store, Database(1), Database(0)).unwrap();
        assert_eq!(keys(&databases), [0, 1, 0]);
        let databases = Databases::open_in_cluster(&store, 2).unwrap();
        assert_eq!(databases.all().count(), 16);
        assert_eq!(databases.find(1), Some(Database(1)));
        assert_eq!([-1, 2, 70_000].map(|number| databases.find(number)), [None; 3]);
    }

    #[test]
    fn keyspaces_of_an_application_stay() {
        let store = KvStore::in_memory().unwrap();
        store.keyspace("events", Keyspace::hashed()).unwrap().set("a", "1").unwrap();
        assert_eq!(keys(&Databases::open(&store, 3).unwrap()), [0, 0, 0]);
        assert_eq!(store.keyspaces().len(), 5);
        assert_eq!(keys(&Databases::open_in_cluster(&store, 3).unwrap()), [0; 16]);
        assert_eq!(store.keyspaces().len(), 18);
    }
}
