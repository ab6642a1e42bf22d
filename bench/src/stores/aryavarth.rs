//! The benchmark adapter for Aryavarth's own storage engine.

use std::path::Path;

use aryavarth::{Durability as Ack, Keyspace, KvStore, Options as StoreOptions};

use super::{Change, Direction, Durability, Index, MISSING_KEY, Options, Store, Visitor};
use crate::Result;

struct Aryavarth {
    store: KvStore,
    keys: Keyspace,
}

/// Opens or creates a store. It has no cache of its own: values are read through the page cache.
pub fn open(dir: &Path, options: Options) -> Result<Box<dyn Store>> {
    let ack = match options.durability {
        Durability::Os => Ack::Os,
        Durability::Always => Ack::Always,
    };
    let store = KvStore::open_with(dir, StoreOptions::default().durability(ack))?;
    let keys = match options.index {
        Index::Hashed => Keyspace::clone(&store),
        Index::Ordered => store.keyspace("bench", Keyspace::ordered())?,
    };
    Ok(Box::new(Aryavarth { store, keys }))
}

impl Store for Aryavarth {
    fn set(&self, key: &[u8], value: &[u8]) -> Result<()> {
        Ok(self.keys.set(key, value)?)
    }

    fn get(&self, key: &[u8], see: &mut dyn FnMut(&[u8])) -> Result<bool> {
        Ok(self.keys.get(key)?.map(|value| see(&value)).is_some())
    }

    fn transact(&self, keys: &[Vec<u8>], change: Change<'_>) -> Result<()> {
        self.store.transaction(|tx| {
            for key in keys {
                let value = tx.get(&self.keys, key)?.ok_or(MISSING_KEY)?;
                tx.set(&self.keys, key, change(&value))?;
            }
            Ok(())
        })
    }

    fn scan(&self, from: &[u8], direction: Direction, visit: Visitor<'_>) -> Result<()> {
        let mut range = match direction {
            Direction::Ascending => self.keys.range(from..),
            Direction::Descending => self.keys.range(..=from),
        };
        loop {
            let entry = match direction {
                Direction::Ascending => range.next_ref()?,
                Direction::Descending => range.next_back_ref()?,
            };
            if !entry.is_some_and(|entry| visit(entry.key, entry.value)) {
                return Ok(());
            }
        }
    }

    fn count(&self, from: &[u8], to: &[u8]) -> Result<u64> {
        Ok(self.keys.count(from..to)?)
    }

    fn nth(&self, rank: u64, see: &mut dyn FnMut(&[u8])) -> Result<bool> {
        Ok(self.keys.nth(rank)?.map(|entry| see(&entry.value)).is_some())
    }

    fn len(&self) -> Result<Option<u64>> {
        Ok(Some(self.keys.len()))
    }

    fn sync(&self) -> Result<()> {
        self.store.sync()?;
        Ok(())
    }

    fn compact(&self) -> Result<()> {
        self.store.compact()?;
        Ok(())
    }

    fn gauges(&self) -> Vec<(&'static str, f64)> {
        let stats = self.store.stats();
        vec![("index_bytes", stats.index_bytes as f64), ("stale_bytes", stats.stale_bytes as f64)]
    }

    fn close(self: Box<Self>) -> Result<()> {
        self.store.close()?;
        Ok(())
    }
}
