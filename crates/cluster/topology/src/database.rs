//! The numbered databases that clients choose with `SELECT`. Each one is stored as a separate
//! keyspace.

use std::fmt;

use aryavarth::KeyspaceNumber;

/// Number of databases in a cluster. It is fixed because Raft log entries refer to keyspaces by
/// number, so all nodes must have the same ones.
pub const CLUSTERED_DATABASES: u16 = 16;

/// The ordered keyspace that holds the elements of large collections for all databases.
pub const ELEMENTS: FixedKeyspace =
    FixedKeyspace { number: KeyspaceNumber((1 << 14) - 1), name: "elements" };

/// The ordered keyspace that holds the change streams of all shards. It contains only
/// [reserved](crate::reserved) keys.
pub const CHANGES: FixedKeyspace =
    FixedKeyspace { number: KeyspaceNumber((1 << 14) - 2), name: "changes" };

/// The bit that marks a database or keyspace number as a staging area, into which replacement data
/// is loaded.
const STAGED: u16 = 1 << 15;

/// Returns whether a keyspace belongs to a [staged](Database::staged) database.
#[inline]
pub fn is_staged(keyspace: KeyspaceNumber) -> bool {
    Database(keyspace.0).is_staged()
}

/// A keyspace with the same number and name in every store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FixedKeyspace {
    /// The keyspace's number, which is the same in every store.
    pub number: KeyspaceNumber,
    /// The keyspace's name, which is the same in every store.
    pub name: &'static str,
}

/// A database number, as passed to `SELECT`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Database(pub u16);

impl Database {
    /// The database that a client uses until it selects another one.
    pub const FIRST: Database = Database(0);

    /// Returns this database's staging counterpart, into which replacement data is loaded while the
    /// old data stays in place. Clients cannot select it.
    pub fn staged(self) -> Database {
        Database(self.0 | STAGED)
    }

    /// Returns the live database that corresponds to a [staged](Database::staged) one. A live
    /// database is returned unchanged.
    pub fn unstaged(self) -> Database {
        Database(self.0 & !STAGED)
    }

    #[inline]
    pub fn is_staged(self) -> bool {
        self.0 & STAGED != 0
    }

    /// Returns the database that a client of this database switches to with `SELECT number`. If
    /// this database is staged, the returned database is staged too.
    pub fn resolve_select_target(self, number: Database) -> Database {
        Database(number.0 | self.0 & STAGED)
    }

    /// Returns the staged database whose keyspace has the given name, if any.
    pub fn from_staged_keyspace_name(name: &str) -> Option<Database> {
        let database = Database(name.strip_prefix("staged-db")?.parse().ok()?).staged();
        (database.keyspace_name() == name).then_some(database)
    }

    /// Returns the name of the keyspace that stores this database.
    pub fn keyspace_name(self) -> String {
        match self {
            Database::FIRST => "default".to_owned(),
            _ if self.is_staged() => format!("staged-db{}", self.unstaged()),
            Database(number) => format!("db{number}"),
        }
    }

    /// Returns the number of this database's keyspace, which is the same on every node of a
    /// cluster.
    pub fn keyspace_number(self) -> KeyspaceNumber {
        KeyspaceNumber(self.0)
    }
}

impl fmt::Display for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}
