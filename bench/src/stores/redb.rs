//! The benchmark adapter for redb, a single-writer copy-on-write B-tree written in Rust.
//!
//! With `Durability::None`, a commit is not persisted until the next `Immediate` commit, which
//! [`Store::sync`] performs.

use std::path::Path;

use redb::{
    Database, Durability as Commit, ReadableDatabase, ReadableTable, ReadableTableMetadata,
    TableDefinition, WriteTransaction,
};

use super::{Change, Direction, Durability, MISSING_KEY, Options, Pair, Store, Visitor};
use crate::Result;

const TABLE: TableDefinition<&[u8], &[u8]> = TableDefinition::new("bench");

struct Redb {
    db: Database,
    commit: Commit,
}

/// Opens or creates a database.
pub fn open(dir: &Path, options: Options) -> Result<Box<dyn Store>> {
    let db = Database::builder().set_cache_size(options.cache).create(dir.join("data.redb"))?;
    let commit = match options.durability {
        Durability::Os => Commit::None,
        Durability::Always => Commit::Immediate,
    };
    let store = Redb { db, commit };
    store.sync()?;
    Ok(Box::new(store))
}

impl Redb {
    fn begin(&self, commit: Commit) -> Result<WriteTransaction> {
        let mut txn = self.db.begin_write()?;
        txn.set_durability(commit)?;
        Ok(txn)
    }
}

impl Store for Redb {
    fn set(&self, key: &[u8], value: &[u8]) -> Result<()> {
        let txn = self.begin(self.commit)?;
        txn.open_table(TABLE)?.insert(key, value)?;
        Ok(txn.commit()?)
    }

    fn get(&self, key: &[u8], see: &mut dyn FnMut(&[u8])) -> Result<bool> {
        let table = self.db.begin_read()?.open_table(TABLE)?;
        Ok(table.get(key)?.map(|value| see(value.value())).is_some())
    }

    fn set_many(&self, pairs: &[Pair]) -> Result<()> {
        let txn = self.begin(self.commit)?;
        {
            let mut table = txn.open_table(TABLE)?;
            for (key, value) in pairs {
                table.insert(key.as_slice(), value.as_slice())?;
            }
        }
        Ok(txn.commit()?)
    }

    fn transact(&self, keys: &[Vec<u8>], change: Change<'_>) -> Result<()> {
        let txn = self.begin(self.commit)?;
        {
            let mut table = txn.open_table(TABLE)?;
            for key in keys {
                let value = change(table.get(key.as_slice())?.ok_or(MISSING_KEY)?.value());
                table.insert(key.as_slice(), value.as_slice())?;
            }
        }
        Ok(txn.commit()?)
    }

    fn scan(&self, from: &[u8], direction: Direction, visit: Visitor<'_>) -> Result<()> {
        let table = self.db.begin_read()?.open_table(TABLE)?;
        let mut range = match direction {
            Direction::Ascending => table.range(from..)?,
            Direction::Descending => table.range(..=from)?,
        };
        let mut next = || match direction {
            Direction::Ascending => range.next(),
            Direction::Descending => range.next_back(),
        };
        while let Some(entry) = next() {
            let (key, value) = entry?;
            if !visit(key.value(), value.value()) {
                break;
            }
        }
        Ok(())
    }

    fn len(&self) -> Result<Option<u64>> {
        Ok(Some(self.db.begin_read()?.open_table(TABLE)?.len()?))
    }

    fn sync(&self) -> Result<()> {
        let txn = self.begin(Commit::Immediate)?;
        txn.open_table(TABLE)?;
        Ok(txn.commit()?)
    }

    fn close(self: Box<Self>) -> Result<()> {
        self.sync()
    }
}
