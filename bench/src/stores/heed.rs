//! The benchmark adapter for LMDB, accessed through heed. LMDB is a memory-mapped, single-writer,
//! copy-on-write B-tree written in C.

use std::ops::Bound;
use std::path::Path;

use heed::types::Bytes;
use heed::{Database, Env, EnvFlags, EnvOpenOptions};

use super::scan::visit_all;
use super::{Direction, Durability, Options, Pair, Store, Visitor};
use crate::Result;

/// Size of LMDB's memory map in bytes. This only reserves address space, and the file grows as it
/// fills.
const MAP_SIZE: usize = 1 << 38;

struct Lmdb {
    env: Env,
    db: Database<Bytes, Bytes>,
}

/// Opens or creates an LMDB environment. The cache size option is ignored, because LMDB relies on
/// the page cache.
pub fn open(dir: &Path, options: Options) -> Result<Box<dyn Store>> {
    let mut open = EnvOpenOptions::new();
    open.map_size(MAP_SIZE).max_readers(256);
    if options.durability == Durability::Os {
        // SAFETY: with `NO_SYNC`, a power failure may corrupt the file. That is acceptable because
        // the file is only used for one measurement.
        unsafe { open.flags(EnvFlags::NO_SYNC) };
    }
    // SAFETY: the scratch directory belongs to this process; no other process changes the file.
    let env = unsafe { open.open(dir)? };
    let mut txn = env.write_txn()?;
    let db = env.create_database(&mut txn, None)?;
    txn.commit()?;
    Ok(Box::new(Lmdb { env, db }))
}

impl Store for Lmdb {
    fn set(&self, key: &[u8], value: &[u8]) -> Result<()> {
        let mut txn = self.env.write_txn()?;
        self.db.put(&mut txn, key, value)?;
        Ok(txn.commit()?)
    }

    fn get(&self, key: &[u8], see: &mut dyn FnMut(&[u8])) -> Result<bool> {
        let txn = self.env.read_txn()?;
        Ok(self.db.get(&txn, key)?.map(see).is_some())
    }

    fn set_many(&self, pairs: &[Pair]) -> Result<()> {
        let mut txn = self.env.write_txn()?;
        for (key, value) in pairs {
            self.db.put(&mut txn, key, value)?;
        }
        Ok(txn.commit()?)
    }

    fn scan(&self, from: &[u8], direction: Direction, visit: Visitor<'_>) -> Result<()> {
        let txn = self.env.read_txn()?;
        let range: (Bound<&[u8]>, Bound<&[u8]>) = match direction {
            Direction::Ascending => (Bound::Included(from), Bound::Unbounded),
            Direction::Descending => (Bound::Unbounded, Bound::Included(from)),
        };
        match direction {
            Direction::Ascending => visit_all(self.db.range(&txn, &range)?, visit),
            Direction::Descending => visit_all(self.db.rev_range(&txn, &range)?, visit),
        }
    }

    fn len(&self) -> Result<Option<u64>> {
        let txn = self.env.read_txn()?;
        Ok(Some(self.db.len(&txn)?))
    }

    fn sync(&self) -> Result<()> {
        Ok(self.env.force_sync()?)
    }

    fn close(self: Box<Self>) -> Result<()> {
        self.sync()?;
        self.env.prepare_for_closing().wait();
        Ok(())
    }
}
