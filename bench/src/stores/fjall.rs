//! The benchmark adapter for fjall, a log-structured merge tree written in Rust.
//!
//! Transactions use the single-writer mode, so they do not need to track reads. All other
//! operations bypass the transaction layer.

use std::path::Path;

use fjall::config::CompressionPolicy;
use fjall::{
    CompressionType, Keyspace, KeyspaceCreateOptions, PersistMode, Readable,
    SingleWriterTxDatabase, SingleWriterTxKeyspace,
};

use super::scan::visit_all;
use super::{Change, Direction, Durability, MISSING_KEY, Options, Pair, Store, Visitor};
use crate::Result;

struct Fjall {
    db: SingleWriterTxDatabase,
    transactional: SingleWriterTxKeyspace,
    keys: Keyspace,
    durability: Durability,
}

/// Opens or creates a database.
pub fn open(dir: &Path, options: Options) -> Result<Box<dyn Store>> {
    let db = SingleWriterTxDatabase::builder(dir)
        .cache_size(options.cache as u64)
        .journal_compression(CompressionType::None)
        .open()?;
    let transactional = db.keyspace("bench", || {
        KeyspaceCreateOptions::default()
            .data_block_compression_policy(CompressionPolicy::all(CompressionType::None))
    })?;
    let keys = transactional.inner().clone();
    Ok(Box::new(Fjall { db, transactional, keys, durability: options.durability }))
}

impl Store for Fjall {
    fn set(&self, key: &[u8], value: &[u8]) -> Result<()> {
        self.keys.insert(key, value)?;
        if self.durability == Durability::Always {
            self.db.persist(PersistMode::SyncData)?;
        }
        Ok(())
    }

    fn get(&self, key: &[u8], see: &mut dyn FnMut(&[u8])) -> Result<bool> {
        Ok(self.keys.get(key)?.map(|value| see(&value)).is_some())
    }

    fn set_many(&self, pairs: &[Pair]) -> Result<()> {
        let mut batch = self.db.inner().batch();
        for (key, value) in pairs {
            batch.insert(&self.keys, key.as_slice(), value.as_slice());
        }
        batch.commit()?;
        Ok(())
    }

    fn transact(&self, keys: &[Vec<u8>], change: Change<'_>) -> Result<()> {
        let mode = match self.durability {
            Durability::Os => PersistMode::Buffer,
            Durability::Always => PersistMode::SyncData,
        };
        let mut tx = self.db.write_tx().durability(Some(mode));
        for key in keys {
            let value = tx.get(&self.keys, key)?.ok_or(MISSING_KEY)?;
            tx.insert(&self.transactional, key.as_slice(), change(&value));
        }
        Ok(tx.commit()?)
    }

    fn scan(&self, from: &[u8], direction: Direction, visit: Visitor<'_>) -> Result<()> {
        match direction {
            Direction::Ascending => {
                visit_all(self.keys.range(from..).map(|entry| entry.into_inner()), visit)
            }
            Direction::Descending => {
                visit_all(self.keys.range(..=from).rev().map(|entry| entry.into_inner()), visit)
            }
        }
    }

    fn len(&self) -> Result<Option<u64>> {
        Ok(None)
    }

    fn sync(&self) -> Result<()> {
        Ok(self.db.persist(PersistMode::SyncAll)?)
    }

    fn compact(&self) -> Result<()> {
        Ok(self.keys.major_compact()?)
    }

    fn close(self: Box<Self>) -> Result<()> {
        self.sync()
    }
}
