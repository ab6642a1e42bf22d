//! Tests panics in a thread that works on behalf of other callers. The store must reject all
//! further writes, and no caller may hang.

use std::sync::Arc;
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use aryavarth::disk::sim::{PanickingDisk, SimDisk};
use aryavarth::{Durability, Error, KvStore, Options, Result, WriteBatch};
use aryavarth_testkit::{TIMEOUT, wait_for_value};

const DIRECTORY: &str = "/store";

fn machine() -> PanickingDisk {
    PanickingDisk::new(Arc::new(SimDisk::new()))
}

fn open(disk: &PanickingDisk, durability: Durability) -> KvStore {
    let options = Options::default().disk(Arc::new(disk.clone())).durability(durability);
    KvStore::open_with(DIRECTORY, options).unwrap()
}

/// Writes `key` on a new thread called `name`, and returns a receiver for the result.
fn write(store: &KvStore, name: &str, key: &'static str) -> Receiver<Result<()>> {
    let store = store.clone();
    let (sender, outcome) = mpsc::channel();
    let write = move || drop(sender.send(store.set(key, "2")));
    std::thread::Builder::new().name(name.to_owned()).spawn(write).unwrap();
    outcome
}

/// Keeps writing until a write is rejected, and returns the error.
fn refusal(store: &KvStore) -> Error {
    wait_for_value("a write is refused", || {
        write(store, "writer", "later").recv_timeout(TIMEOUT).expect("a write hangs").err()
    })
}

fn check_after_panic(disk: &PanickingDisk, store: KvStore, thread: &str) {
    refusal(&store);
    let refused = refusal(&store);
    assert!(matches!(refused, Error::Fenced { .. }), "{refused:?}");
    assert!(refused.to_string().contains(&format!("{thread} panicked")), "{refused}");
    assert_eq!(store.get("before").unwrap().as_deref(), Some(&b"1"[..]));
    let _ = store.close();
    disk.inject_panic_in_thread("nobody");
    let store = open(disk, Durability::Always);
    assert_eq!(store.get("before").unwrap().as_deref(), Some(&b"1"[..]));
    store.set("after", "3").unwrap();
}

#[test]
fn the_threads_of_a_store_refuse_its_writes_when_they_panic() {
    let interval = Durability::Interval(Duration::from_millis(10));
    for (thread, durability) in [
        ("aryavarth-commit", interval),
        ("aryavarth-maint", Durability::Always),
        ("aryavarth-maint", Durability::Os),
    ] {
        let disk = machine();
        let store = open(&disk, durability);
        store.set("before", "1").unwrap();
        disk.inject_panic_in_thread(thread);
        check_after_panic(&disk, store, thread);
    }
}

#[test]
fn waiting_writers_get_an_error_if_the_commit_thread_panics() {
    let disk = machine();
    let store = open(&disk, Durability::Always);
    store.set("before", "1").unwrap();
    disk.inject_panic_in_thread("aryavarth-commit");
    let (sender, outcomes) = mpsc::channel();
    for _ in 0..100 {
        let sender = sender.clone();
        let mut batch = WriteBatch::new();
        batch.set("key", "value");
        store.submit(&batch, move |outcome| sender.send(outcome).unwrap());
    }
    for _ in 0..100 {
        let outcome = outcomes.recv_timeout(TIMEOUT).expect("a callback is never called");
        assert!(outcome.is_err(), "no thread has synced it");
    }
    check_after_panic(&disk, store, "aryavarth-commit");
}

#[test]
fn writers_do_not_hang_on_one_that_panics_while_it_commits_for_them() {
    let disk = machine();
    let store = open(&disk, Durability::Always);
    store.set("before", "1").unwrap();
    disk.inject_panic_on_sync("unlucky");
    let outcomes: Vec<_> = (0..40)
        .map(|n| write(&store, if n % 10 == 5 { "unlucky" } else { "writer" }, "key"))
        .collect();
    for (number, outcome) in outcomes.iter().enumerate() {
        match outcome.recv_timeout(TIMEOUT) {
            Ok(_) => {}
            Err(mpsc::RecvTimeoutError::Disconnected) => assert_eq!(number % 10, 5),
            Err(mpsc::RecvTimeoutError::Timeout) => panic!("writer {number} hangs"),
        }
    }
    // Write once more with no other writer running, so that the panicking thread has to perform the
    // sync itself.
    let _ = write(&store, "unlucky", "key").recv_timeout(TIMEOUT);
    check_after_panic(&disk, store, "unlucky");
}

#[test]
fn a_transaction_returns_no_write_whose_sync_has_panicked() {
    let disk = machine();
    let store = open(&disk, Durability::Always);
    store.set("before", "1").unwrap();
    disk.inject_panic_on_sync("unlucky");
    let outcome = write(&store, "unlucky", "key").recv_timeout(TIMEOUT);
    assert!(matches!(outcome, Err(mpsc::RecvTimeoutError::Disconnected)));
    let read = store.transaction(|tx| {
        tx.contains(&store, "key")?;
        Ok::<_, Error>(tx.iter_prefix(&store, "key")?.count())
    });
    assert!(matches!(read, Err(Error::Fenced { .. })), "{read:?}");
}
