//! Tests that a bookmark either reports every key that has changed since it was taken, or returns
//! an error.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use aryavarth::disk::sim::{CrashPlan, SimDisk};
use aryavarth::{Bookmark, Durability, Error, KeyspaceNumber, KvStore, Result, Watcher};

use crate::common::{STORE, options};

/// A watcher that collects the reported keys. `None` represents a cleared keyspace.
#[derive(Debug, Default)]
struct Reported(Mutex<BTreeSet<Option<Vec<u8>>>>);

impl Watcher for Reported {
    fn changing(&self, keys: &mut dyn Iterator<Item = (KeyspaceNumber, &[u8])>) {
        self.0.lock().unwrap().extend(keys.map(|(_, key)| Some(key.to_vec())));
    }

    fn cleared(&self, _: KeyspaceNumber) {
        self.0.lock().unwrap().insert(None);
    }
}

fn open(disk: &SimDisk) -> KvStore {
    KvStore::open_with(STORE, options(disk, Durability::Os)).unwrap()
}

fn reported(saved: &[u64], store: &KvStore) -> Result<BTreeSet<Option<Vec<u8>>>> {
    let watcher = Reported::default();
    Bookmark::load(saved).unwrap().report_changes(store, &watcher)?;
    Ok(watcher.0.into_inner().unwrap())
}

fn contents(store: &KvStore) -> BTreeMap<Vec<u8>, Vec<u8>> {
    store.iter().map(Result::unwrap).map(|entry| (entry.key, entry.value)).collect()
}

#[test]
fn changes_are_found_after_a_crash_at_each_call_of_a_compaction() {
    let mut found = 0;
    let mut lost = 0;
    for call in 0.. {
        let disk = SimDisk::new();
        let store = open(&disk);
        (0..40).for_each(|key| store.set([key], [0; 200]).unwrap());
        let saved = store.bookmark().save(&store).unwrap();
        let before = contents(&store);
        for round in 1..5 {
            (0..40).step_by(3).for_each(|key| store.set([key], [round; 200]).unwrap());
            store.remove([3 * round + 1]).unwrap();
        }
        disk.crash_at(disk.device_call_count() + call);
        let _ = store.compact().and_then(|_| store.compact());
        for plan in [CrashPlan::KillProcess, CrashPlan::LoseUnsynced] {
            let store = open(&disk.crashed_image(plan));
            let after = contents(&store);
            let changed = before.keys().filter(|key| before.get(*key) != after.get(*key));
            match reported(&saved, &store) {
                Err(Error::ChangesLost { .. }) => lost += 1,
                keys => {
                    assert_eq!(
                        keys.unwrap(),
                        changed.cloned().map(Some).collect(),
                        "{call} {plan:?}"
                    );
                    found += 1;
                }
            }
        }
        if !disk.is_crashed() {
            break;
        }
    }
    assert!(found > 20 && lost > 0, "{found} {lost}");
}

#[test]
fn another_history_is_refused_and_a_cleared_keyspace_is_reported() {
    let disk = SimDisk::new();
    let store = open(&disk);
    store.set("a", "1").unwrap();
    let older = open(&disk.crashed_image(CrashPlan::KeepAll));
    store.set("b", "1").unwrap();
    let saved = store.bookmark().save(&store).unwrap();
    for _ in 0..3 {
        assert!(matches!(reported(&saved, &older), Err(Error::OtherStore)));
        older.set("b", "2").unwrap();
    }
    assert!(reported(&saved, &store).unwrap().is_empty());
    store.clear().unwrap();
    assert_eq!(reported(&saved, &store).unwrap(), [None].into());
}
