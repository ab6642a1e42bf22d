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

    /// The name of its keyspace.
    pub fn keyspace_name(self) -> String {
        match self {
            Database::FIRST => "default".to_owned(),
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
