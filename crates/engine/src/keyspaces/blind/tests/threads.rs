//! Tests blind writes while other threads read, verify, compact and write checkpoints.

use std::sync::atomic::AtomicBool;

use super::*;
use crate::compaction::CompactionGoal;

/// One key is never modified, while a colliding key repeatedly displaces its entry and is then
/// removed.
#[test]
fn a_key_is_never_missing_while_its_entry_moves() {
    let [lasting, writer, _] = colliding_keys();
    let (disk, store) = store_with_cold_key(&lasting);
    let is_done = AtomicBool::new(false);
    let check = |store: &KvStore| {
        assert_eq!(value(store, &lasting).as_deref(), Some("old"));
        let keys = store.keys().map(Result::unwrap);
        assert_eq!(keys.filter(|key| key == lasting.as_bytes()).count(), 1);
    };
    let tasks: [&(dyn Fn() + Sync); 4] = [
        &|| assert!(store.contains(&lasting).unwrap()),
        &|| check(&store),
        &|| assert!((1..=2).contains(&store.len())),
        &|| {
            store.core().compactor.run_background(CompactionGoal::Full).unwrap();
            store.checkpoint().unwrap();
            let reopened = after_kill(&disk);
            check(&reopened);
            reopened.remove(&writer).unwrap();
            assert_eq!(reopened.len(), 1);
        },
    ];
    std::thread::scope(|scope| {
        for task in tasks {
            let is_done = &is_done;
            scope.spawn(move || {
                while !is_done.load(Ordering::Relaxed) {
                    task();
                }
            });
        }
        let writes = scope.spawn(|| {
            for _ in 0..500 {
                for _ in 0..2 {
                    disk.evict_pages();
                    store.set(&writer, [0; 50]).unwrap();
                }
                assert!(store.remove(&writer).unwrap());
            }
        });
        let written = writes.join();
        is_done.store(true, Ordering::Relaxed);
        written.unwrap();
    });
}
