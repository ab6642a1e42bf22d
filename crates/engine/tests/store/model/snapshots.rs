//! Checks that the snapshots taken during a model test never change, whatever happens to the store
//! afterwards.

use aryavarth::{Error, Keyspace, KvStore, Snapshot, UnixMillis};

use super::operation::KEYSPACES;
use super::reference::ReferenceStore;

/// Maximum number of snapshots kept at the same time.
const MAX_SNAPSHOTS: usize = 3;

/// The open snapshots, each with its expected contents.
#[derive(Default)]
pub struct Snapshots(Vec<Taken>);

struct Taken {
    snapshot: Snapshot,
    keyspaces: [Keyspace; KEYSPACES.len()],
    reference: ReferenceStore,
    now: UnixMillis,
}

impl Snapshots {
    /// Takes a new snapshot, dropping an earlier one if there are too many.
    pub fn take_snapshot(
        &mut self,
        store: &KvStore,
        keyspaces: [Keyspace; KEYSPACES.len()],
        reference: &ReferenceStore,
        now: UnixMillis,
    ) {
        let snapshot = store.snapshot().unwrap();
        self.0.push(Taken { snapshot, keyspaces, reference: reference.clone(), now });
        if self.0.len() > MAX_SNAPSHOTS {
            // Drop a snapshot from the middle, so that the remaining ones span a long period.
            self.0.remove(MAX_SNAPSHOTS / 2);
        }
    }

    /// Asserts that every snapshot still has its expected contents.
    pub fn assert_unchanged(&self) {
        self.0.iter().for_each(Taken::compare);
    }

    /// Asserts that every snapshot reports that the store is closed, and drops them.
    pub fn assert_closed(&mut self) {
        for Taken { snapshot, keyspaces: [first, ..], .. } in self.0.drain(..) {
            assert!(matches!(snapshot.get(&first, "even/2"), Err(Error::Closed)));
            assert!(matches!(snapshot.iter(&first).next(), Some(Err(Error::Closed))));
        }
    }

    /// Drops all snapshots.
    pub fn drop_all(&mut self) {
        self.0.clear();
    }
}

impl Taken {
    fn compare(&self) {
        let mut reference = self.reference.clone();
        for (number, keyspace) in self.keyspaces.iter().enumerate() {
            reference.select_keyspace(number);
            let live = reference.live_entries(self.now);
            let entries = self.snapshot.iter(keyspace).map(Result::unwrap);
            let mut entries: Vec<_> = entries.collect();
            if keyspace.kind() == Keyspace::hashed() {
                entries.sort_by(|a, b| a.key.cmp(&b.key));
            } else {
                let range = self.snapshot.range(keyspace, ..).rev().map(Result::unwrap);
                assert!(range.eq(live.iter().rev().cloned()));
            }
            assert_eq!(entries, live);
            let keys = live.len() as u64..=reference.len_including_expired();
            assert!(keys.contains(&self.snapshot.len(keyspace).unwrap()));
            for entry in &live {
                let found = self.snapshot.get_entry(keyspace, &entry.key).unwrap();
                assert_eq!(found.as_ref(), Some(entry));
            }
            for key in (0..12).flat_map(|n| [format!("even/{n}"), format!("odd/{n}")]) {
                let is_there = reference.get(key.as_bytes(), self.now).is_some();
                assert_eq!(self.snapshot.contains(keyspace, &key).unwrap(), is_there, "{key}");
            }
        }
    }
}
