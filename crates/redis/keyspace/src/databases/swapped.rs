//! Moves each database back into the keyspace whose number matches the database number. This is
//! done before a standalone store is converted for use in a cluster.
//!
//! On a standalone server, `SWAPDB` only swaps the names of two keyspaces, so their numbers no
//! longer match their databases. Moving `db1` back takes three steps:
//!
//! ```text
//!                       old keyspace          new keyspace
//!  1. name the target   db1: all keys         moving-db1: empty
//!  2. swap the names    moving-db1: all keys  db1: empty
//!  3. move the keys     moving-db1: empty     db1: all keys
//! ```
//!
//! # Invariants
//! - Each key of a database is in either its regular keyspace or its `moving-` keyspace, because a
//!   single batch removes it from one and writes it to the other. Crash recovery therefore only has
//!   to repeat step 3.
//! - Names change only while all `moving-` keyspaces are durably empty.
//! - Reserved keys are never moved, because they belong to keyspace number 0 regardless of its
//!   name.

use aryavarth::{Keyspace, KvStore, Result, ScanPosition, WriteBatch};
use aryavarth_topology::reserved::is_reserved;
use aryavarth_topology::{CLUSTERED_DATABASES, Database};

use super::copy_entry;

const MOVING: &str = "moving-";
/// Number of keys to read per scan step.
const STEP: usize = 256;
/// Number of bytes to move per batch.
const BATCH_BYTES: u64 = 4 << 20;

/// Moves each database that a cluster uses into the keyspace whose number matches the database
/// number. A keyspace number is skipped if an application's own keyspace already uses it.
///
/// # Errors
/// Fails if the store cannot be written, or if a database that must move contains a corrupt record.
pub fn restore_keyspace_numbering(store: &KvStore) -> Result<()> {
    finish_interrupted_moves(store)?;
    for database in (0..CLUSTERED_DATABASES).map(Database) {
        let name = database.keyspace_name();
        let Some(holder) = holder_of(store, database)?.filter(|holder| *holder != name) else {
            continue;
        };
        let target = match holder.starts_with(MOVING) {
            true => holder,
            false => move_database(store, &holder)?,
        };
        let moving = format!("{MOVING}{name}");
        if target != moving {
            open(store, &moving)?;
            store.swap_keyspaces(&target, &moving)?;
        }
        move_database(store, &name)?;
    }
    for name in moving_databases(store) {
        store.drop_keyspace(&format!("{MOVING}{name}"))?;
    }
    Ok(())
}

/// Completes any database move that was interrupted by a crash.
///
/// # Errors
/// Fails if the store cannot be read or written.
pub fn finish_interrupted_moves(store: &KvStore) -> Result<()> {
    moving_databases(store).iter().try_for_each(|name| move_keys(store, name))
}

fn open(store: &KvStore, name: &str) -> Result<Keyspace> {
    store.keyspace(name, Keyspace::hashed())
}

fn is_of_database(name: &str) -> bool {
    let number = name.strip_prefix("db").and_then(|number| number.parse().ok());
    Database(number.unwrap_or(0)).keyspace_name() == name
}

/// Returns the keyspace names of the databases for which a keyspace with the `moving-` prefix
/// exists.
fn moving_databases(store: &KvStore) -> Vec<String> {
    let all = store.keyspaces_with_estimated_len();
    let names = all.iter().filter_map(|keyspace| keyspace.name.strip_prefix(MOVING));
    names.filter(|name| is_of_database(name)).map(str::to_owned).collect()
}

/// Each database is meant to use a specific keyspace number. Returns the name of the keyspace that
/// currently has the number for `database`, ignoring keyspaces that the server does not own.
fn holder_of(store: &KvStore, database: Database) -> Result<Option<String>> {
    for name in store.keyspaces_with_estimated_len().into_iter().map(|keyspace| keyspace.name) {
        if is_of_database(name.strip_prefix(MOVING).unwrap_or(&name))
            && open(store, &name)?.number() == database.keyspace_number()
        {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

/// Moves a database to another keyspace. This opens the keyspace `moving-<name>`, swaps the names
/// of the two keyspaces, and then moves the keys. Returns the new name of the emptied keyspace.
fn move_database(store: &KvStore, name: &str) -> Result<String> {
    // Check for corruption before starting the move. Once the move has started, a corrupt record
    // would cause it to fail, and every later startup would then fail as well.
    each_key(&open(store, name)?, |_| Ok(()))?;
    let moving = format!("{MOVING}{name}");
    open(store, &moving)?;
    store.swap_keyspaces(name, &moving)?;
    move_keys(store, name).map(|()| moving)
}

fn move_keys(store: &KvStore, name: &str) -> Result<()> {
    let from = open(store, &format!("{MOVING}{name}"))?;
    let to = open(store, name)?;
    let mut batch = WriteBatch::new();
    let mut of_key = WriteBatch::new();
    each_key(&from, |key| {
        from.reader().read(key, |entry| {
            of_key.clear();
            copy_entry(&entry, to.number(), &mut of_key);
        })?;
        batch.in_keyspace(from.number()).remove(key);
        for operation in of_key.operations() {
            batch.in_keyspace(operation.keyspace).push(operation.key, operation.effect);
        }
        of_key.clear();
        if batch.bytes() >= BATCH_BYTES {
            store.write(&std::mem::take(&mut batch))?;
        }
        Ok(())
    })?;
    store.write(&batch)?;
    store.sync()
}

/// Calls `visit` for each key in `keyspace`, except for the server's reserved keys.
fn each_key(keyspace: &Keyspace, mut visit: impl FnMut(&[u8]) -> Result<()>) -> Result<()> {
    let mut position = Some(ScanPosition::START);
    while let Some(at) = position {
        let mut keys = Vec::new();
        let scanned = keyspace.scan(at, STEP, |entry| keys.push(entry.key.to_vec()))?;
        scanned.corruption.map_or(Ok(()), Err)?;
        keys.iter().filter(|key| !is_reserved(key)).try_for_each(|key| visit(key))?;
        position = scanned.next;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use aryavarth::disk::sim::{CrashPlan, SimDisk};
    use aryavarth::{Maintenance, Options, WriteEffect};
    use aryavarth_testkit::sample;
    use aryavarth_topology::Slot;
    use aryavarth_topology::reserved::FUNCTIONS;
    use aryavarth_types::elements::{CollectionId, CollectionPart, encode_owner};
    use aryavarth_types::types::ValueType;

    use super::*;
    use crate::databases::Databases;

    const COUNT: u16 = 20;
    /// The pairs of databases to swap. The first two swaps rotate databases 0, 1 and 2. The third
    /// involves database 17, whose number is too high for a cluster.
    const SWAPS: [(u16, u16); 3] = [(0, 1), (1, 2), (3, 17)];
    /// Pairs each non-empty database with the database in which its keys were originally written.
    const ORIGINS: [(u16, u16); 5] = [(0, 1), (1, 2), (2, 0), (3, 17), (17, 3)];

    fn store_on(disk: &SimDisk) -> KvStore {
        let options = Options::default().disk(Arc::new(disk.clone())).segment_size(64 << 10);
        KvStore::open_with("/store", options.maintenance(Maintenance::Manual)).unwrap()
    }

    fn collection(origin: u16) -> CollectionId {
        CollectionId::new(Slot::for_key(b"large"), origin.into())
    }

    fn swapped_disk() -> SimDisk {
        let disk = SimDisk::new();
        let store = store_on(&disk);
        let databases = Databases::open(&store, COUNT).unwrap();
        store.set(FUNCTIONS, "catalog").unwrap();
        for (_, origin) in ORIGINS {
            let keyspace = databases.keyspace(Database(origin));
            let id = collection(origin);
            keyspace.set(format!("of {origin}"), "value").unwrap();
            let mut batch = WriteBatch::new();
            let root = WriteEffect::Set {
                value: &id.encode_plain_root(),
                tag: ValueType::Set.root_tag(),
                expires_at: None,
            };
            batch.in_keyspace(keyspace.number()).push(b"large", root);
            let owner = encode_owner(keyspace.number(), b"large");
            batch
                .in_keyspace(databases.elements_keyspace().number())
                .set(id.element_key(CollectionPart::Owner, &[]), owner);
            store.write(&batch).unwrap();
        }
        for (one, other) in SWAPS {
            databases.swap(&store, Database(one), Database(other)).unwrap();
        }
        store.close().unwrap();
        disk
    }

    fn assert_whole(store: &KvStore) {
        let databases = Databases::open(store, COUNT).unwrap();
        for (database, origin) in ORIGINS {
            let keyspace = databases.keyspace(Database(database));
            let id = collection(origin);
            assert!(keyspace.contains(format!("of {origin}")).unwrap(), "database {database}");
            assert_eq!(keyspace.get("large").unwrap(), Some(id.encode_plain_root().to_vec()));
            let stored = databases
                .elements_keyspace()
                .get(id.element_key(CollectionPart::Owner, &[]))
                .unwrap();
            assert_eq!(stored, Some(encode_owner(keyspace.number(), b"large")));
        }
        assert!(store.contains(FUNCTIONS).unwrap());
        // Expect two keys and one element record per database, plus the function catalog.
        let keys: u64 = store.keyspaces().iter().map(|keyspace| keyspace.len).sum();
        assert_eq!(keys, 3 * ORIGINS.len() as u64 + 1);
    }

    #[test]
    fn converting_swapped_databases_for_a_cluster_survives_a_crash_at_any_call() {
        let swapped = swapped_disk();
        for call in sample(0.., 5) {
            let disk = swapped.crashed_image(CrashPlan::KeepAll);
            let store = store_on(&disk);
            disk.crash_at(disk.device_call_count() + call);
            if restore_keyspace_numbering(&store).is_ok() && !disk.is_crashed() {
                assert!(call > 20, "the move has used the disk");
                return assert_whole(&store_on(&disk.crashed_image(CrashPlan::LoseUnsynced)));
            }
            for plan in [CrashPlan::KeepAll, CrashPlan::LoseUnsynced] {
                assert_whole(&store_on(&disk.crashed_image(plan)));
                let store = store_on(&disk.crashed_image(plan));
                Databases::open_in_cluster(&store, COUNT).unwrap();
                assert_eq!(moving_databases(&store), [""; 0]);
                assert_whole(&store);
            }
        }
    }
}
