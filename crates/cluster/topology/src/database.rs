//! The databases of `SELECT`. Each is a keyspace of the store.

use std::fmt;

use aryavarth::KeyspaceNumber;

/// Number of databases in a cluster. The log entries of a shard contain the number of the keyspace,
/// so all nodes must have the same keyspaces.
pub const CLUSTERED_DATABASES: u16 = 16;

/// The ordered keyspace with the elements of large collections. All databases share it.
pub const ELEMENTS: FixedKeyspace =
    FixedKeyspace { number: KeyspaceNumber((1 << 14) - 1), name: "elements" };

/// The ordered keyspace with the change streams of all shards. It has only [reserved](crate::reserved) keys.
pub const CHANGES: FixedKeyspace =
    FixedKeyspace { number: KeyspaceNumber((1 << 14) - 2), name: "changes" };

/// The bit in the numbers of staged databases and of their keyspaces.
const STAGED: u16 = 1 << 15;

/// Whether a keyspace is that of a [staged](Database::staged) database.
#[inline]
pub fn is_staged(keyspace: KeyspaceNumber) -> bool {
    Database(keyspace.0).is_staged()
}

/// A keyspace with the same number and name in every store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FixedKeyspace {
    /// Its number.
    pub number: KeyspaceNumber,
    /// Its name.
    pub name: &'static str,
}

/// The number of a database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Database(pub u16);

impl Database {
    /// The database that a client uses until it selects another one.
    pub const FIRST: Database = Database(0);

    /// The twin of this database, in which new data is loaded beside the old. No client can select it.
    pub fn staged(self) -> Database {
        Database(self.0 | STAGED)
    }

    /// The database of which this is the [staged](Database::staged) twin, or else this one.
    pub fn unstaged(self) -> Database {
        Database(self.0 & !STAGED)
    }

    #[inline]
    pub fn is_staged(self) -> bool {
        self.0 & STAGED != 0
    }

    /// The database that `SELECT` of `number` chooses in this one. A staged database is never left.
    pub fn select(self, number: Database) -> Database {
        Database(number.0 | self.0 & STAGED)
    }

    /// The staged database that has the keyspace with this name.
    pub fn staged_with_name(name: &str) -> Option<Database> {
        let database = Database(name.strip_prefix("staged-db")?.parse().ok()?).staged();
        (database.keyspace_name() == name).then_some(database)
    }

    /// The name of its keyspace.
    pub fn keyspace_name(self) -> String {
        match self {
            Database::FIRST => "default".to_owned(),
            _ if self.is_staged() => format!("staged-db{}", self.unstaged()),
            Database(number) => format!("db{number}"),
        }
    }

    /// The number of its keyspace on every node of a cluster.
    pub fn keyspace_number(self) -> KeyspaceNumber {
        KeyspaceNumber(self.0)
    }
}

impl fmt::Display for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}
