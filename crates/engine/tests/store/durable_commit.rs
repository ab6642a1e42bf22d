//! Tests group commit: all waiting writers share one sync, and no write is acknowledged before it
//! is synced.
//!
//! The store runs on a simulated disk with a gate that counts syncs of the log and blocks them
//! while it is shut. This lets the tests observe the state in which everything is written but
//! nothing is synced, without relying on timing.

use std::borrow::Cow;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, mpsc};
use std::time::Duration;

use aryavarth::disk::sim::{CallKind, CrashPlan, Fault, SimDisk, SyncFailureMode};
use aryavarth::disk::{Access, Disk, DiskFile, DiskLock, LockError};
use aryavarth::{
    Error, Keyspace, KvStore, Maintenance, Options, SetOptions, Transaction, UnixMillis, WriteBatch,
};

const THREADS: u64 = 8;

// --- A disk whose syncs can be blocked ---

/// A gate that counts log syncs and blocks them while the gate is closed.
#[derive(Debug, Default)]
struct Gate {
    is_shut: Mutex<bool>,
    opened: Condvar,
    syncs: AtomicU64,
}

impl Gate {
    fn set(&self, is_shut: bool) {
        *self.is_shut.lock().unwrap() = is_shut;
        self.opened.notify_all();
    }

    fn pass(&self) {
        let is_shut = self.is_shut.lock().unwrap();
        drop(self.opened.wait_while(is_shut, |is_shut| *is_shut).unwrap());
        self.syncs.fetch_add(1, Ordering::SeqCst);
    }

    fn syncs(&self) -> u64 {
        self.syncs.load(Ordering::SeqCst)
    }
}

#[derive(Clone, Debug)]
struct GatedDisk {
    inner: SimDisk,
    gate: Arc<Gate>,
}

#[derive(Debug)]
struct GatedFile {
    inner: Arc<dyn DiskFile>,
    /// The gate that syncs must pass, or `None` if this file is not a log segment.
    gate: Option<Arc<Gate>>,
}

impl Disk for GatedDisk {
    fn open(&self, path: &Path, access: Access) -> io::Result<Arc<dyn DiskFile>> {
        let is_log = path.extension().is_some_and(|extension| extension == "seg");
        let gate = is_log.then(|| Arc::clone(&self.gate));
        Ok(Arc::new(GatedFile { inner: self.inner.open(path, access)?, gate }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.inner.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.inner.remove(path)
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.inner.hard_link(from, to)
    }

    fn links(&self, path: &Path) -> io::Result<u64> {
        self.inner.links(path)
    }

    fn create_directory(&self, path: &Path) -> io::Result<()> {
        self.inner.create_directory(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        self.inner.list(path)
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        self.inner.sync_directory(path)
    }

    fn lock(&self, path: &Path) -> Result<Box<dyn DiskLock>, LockError> {
        self.inner.lock(path)
    }

    fn lock_shared(&self, path: &Path) -> Result<Box<dyn DiskLock>, LockError> {
        self.inner.lock_shared(path)
    }

    fn free_space(&self, path: &Path) -> io::Result<u64> {
        self.inner.free_space(path)
    }

    fn wall_clock(&self) -> UnixMillis {
        self.inner.wall_clock()
    }

    fn monotonic(&self) -> Duration {
        self.inner.monotonic()
    }

    fn random(&self) -> u64 {
        self.inner.random()
    }
}

impl DiskFile for GatedFile {
    fn read(&self, offset: u64, length: usize) -> io::Result<Cow<'_, [u8]>> {
        self.inner.read(offset, length)
    }

    fn read_copy(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        self.inner.read_copy(offset, length)
    }

    fn has_faulted(&self) -> bool {
        self.inner.has_faulted()
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.inner.write_at(offset, bytes)
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        self.inner.allocate(length)
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        self.inner.truncate(length)
    }

    fn length(&self) -> u64 {
        self.inner.length()
    }

    fn sync(&self) -> io::Result<()> {
        if let Some(gate) = &self.gate {
            gate.pass();
        }
        self.inner.sync()
    }
}

// --- A store on the gated disk ---

struct Fixture {
    disk: GatedDisk,
    store: KvStore,
}

impl Fixture {
    fn new(maintenance: Maintenance) -> Fixture {
        let disk = GatedDisk { inner: SimDisk::new(), gate: Arc::default() };
        let options = Options::default().maintenance(maintenance).disk(Arc::new(disk.clone()));
        let store = KvStore::open_with("/store", options).unwrap();
        // The first write creates the segment, so that the tests only exercise the common path.
        store.set("first", "1").unwrap();
        Fixture { disk, store }
    }

    fn gate(&self) -> &Gate {
        &self.disk.gate
    }

    /// Waits until the total size of the keys and values written reaches `bytes`.
    fn wait_for_bytes(&self, bytes: u64) {
        while self.store.stats().user_bytes_written < bytes {
            std::thread::yield_now();
        }
    }

    fn bytes(&self) -> u64 {
        self.store.stats().user_bytes_written
    }

    /// Opens the store as it would be recovered after a power failure right now.
    fn after_power_cut(&self) -> KvStore {
        survivors_of(&self.disk)
    }
}

fn survivors_of(disk: &GatedDisk) -> KvStore {
    let image = disk.inner.crashed_image(CrashPlan::LoseUnsynced);
    KvStore::open_with("/store", Options::tiny_for_tests().disk(Arc::new(image))).unwrap()
}

/// Sleeps long enough for an unblocked thread to finish. If the sleep is too short, a test may miss
/// a bug but cannot fail spuriously.
fn give_time() {
    std::thread::sleep(Duration::from_millis(30));
}

#[test]
fn writers_that_wait_share_one_sync() {
    const ROUNDS: u64 = 20;
    for maintenance in [Maintenance::Background, Maintenance::Manual] {
        let bench = Fixture::new(maintenance);
        let before = bench.gate().syncs();
        for round in 0..ROUNDS {
            bench.gate().set(true);
            let start = bench.bytes();
            std::thread::scope(|scope| {
                for thread in 0..THREADS {
                    let store = &bench.store;
                    scope.spawn(move || store.set([thread as u8], [round as u8]).unwrap());
                }
                bench.wait_for_bytes(start + 2 * THREADS);
                bench.gate().set(false);
            });
        }
        // Each round needs one sync for the first writer, and a second one that is shared by all
        // writers that arrived during the first sync.
        let syncs = bench.gate().syncs() - before;
        assert!(syncs <= 2 * ROUNDS, "{syncs} syncs for {} writes", ROUNDS * THREADS);
        let store = bench.after_power_cut();
        for thread in 0..THREADS {
            assert_eq!(store.get([thread as u8]).unwrap().unwrap(), [ROUNDS as u8 - 1]);
        }
    }
}

/// Checks that concurrent transactions that increment the same key are committed by a single sync.
/// Each transaction calls `read` to get the key's value.
fn share_one_sync(read: fn(&mut Transaction, &Keyspace) -> Result<u8, Error>) {
    let bench = Fixture::new(Maintenance::Background);
    let store = &bench.store;
    store.set("k", [0]).unwrap();
    bench.gate().set(true);
    let syncs = bench.gate().syncs();
    let bytes = bench.bytes();
    let add_one = || {
        store.transaction(|tx| {
            let count = read(tx, store)?;
            tx.set(store, "k", [count + 1])
        })
    };
    let all_appended = std::thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| add_one().unwrap());
        }
        let all_appended = (0..6000).any(|_| {
            std::thread::sleep(Duration::from_millis(10));
            bench.bytes() == bytes + 2 * THREADS
        });
        bench.gate().set(false);
        all_appended
    });
    assert!(all_appended, "a transaction waited for the sync of another one");
    // Expect one sync for the first transaction, and a second one that is shared by all
    // transactions that arrived during the first sync.
    assert!(bench.gate().syncs() - syncs <= 2);
    assert_eq!(bench.after_power_cut().get("k").unwrap().unwrap(), [THREADS as u8]);
}

#[test]
fn transactions_on_a_hot_key_share_one_sync() {
    share_one_sync(|tx, store| Ok(tx.get(store, "k")?.unwrap()[0]));
}

#[test]
fn transactions_that_scan_a_hot_key_share_one_sync() {
    share_one_sync(|tx, store| Ok(tx.iter_prefix(store, "k")?.next().unwrap()?.1[0]));
}

#[test]
fn a_transaction_that_only_reads_a_range_returns_no_write_before_its_sync() {
    let bench = Fixture::new(Maintenance::Background);
    let store = &bench.store;
    bench.gate().set(true);
    let start = bench.bytes();
    std::thread::scope(|scope| {
        scope.spawn(|| store.set("k", "v").unwrap());
        bench.wait_for_bytes(start + 2);
        let reader = scope.spawn(|| {
            store.transaction(|tx| {
                let is_there = tx.contains(store, "k")?;
                Ok::<_, Error>((is_there, tx.iter_prefix(store, "k")?.count()))
            })
        });
        give_time();
        let has_returned = reader.is_finished();
        bench.gate().set(false);
        assert!(!has_returned, "returned before the sync");
        assert_eq!(reader.join().unwrap().unwrap(), (true, 1));
    });
}

#[test]
fn a_transaction_is_not_repeated_until_the_sync_of_a_value_that_has_expired() {
    let bench = Fixture::new(Maintenance::Background);
    let store = &bench.store;
    bench.gate().set(true);
    let start = bench.bytes();
    let soon = UnixMillis(store.now().0 + 100);
    let runs = AtomicU64::new(0);
    std::thread::scope(|scope| {
        scope.spawn(|| store.transaction(|tx| tx.set_expiring(store, "first", "2", soon)).unwrap());
        bench.wait_for_bytes(start + 6);
        bench.disk.inner.advance_clocks(Duration::from_millis(200));
        let reader = scope.spawn(|| {
            store.transaction(|tx| {
                runs.fetch_add(1, Ordering::SeqCst);
                tx.get(store, "first")
            })
        });
        give_time();
        bench.gate().set(false);
        // Keep advancing the simulated clock, because after such a slow sync the next commit waits
        // for more writers to join.
        while !reader.is_finished() {
            bench.disk.inner.advance_clocks(Duration::from_millis(1));
            std::thread::sleep(Duration::from_millis(1));
        }
        assert_eq!(reader.join().unwrap().unwrap(), None);
    });
    assert!(runs.into_inner() <= 2);
    // Force a quick sync, in case the reader started late and committed nothing. Otherwise closing
    // the store would wait for the simulated clock.
    store.set("last", "").unwrap();
}

#[test]
fn a_write_is_neither_acknowledged_nor_seen_before_its_sync() {
    let bench = Fixture::new(Maintenance::Background);
    bench.gate().set(true);
    let start = bench.bytes();
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            bench.store.set("k", "v").unwrap();
            done.store(true, Ordering::SeqCst);
        });
        bench.wait_for_bytes(start + 2);
        give_time();
        assert!(!done.load(Ordering::SeqCst), "acknowledged before it was synced");
        assert_eq!(bench.store.get("k").unwrap(), None, "read before it was synced");
        assert_eq!(bench.after_power_cut().get("k").unwrap(), None);
        bench.gate().set(false);
    });
    assert_eq!(bench.store.get("k").unwrap().unwrap(), b"v");
    assert_eq!(bench.after_power_cut().get("k").unwrap().unwrap(), b"v");
}

#[test]
fn a_submitted_batch_is_acknowledged_only_after_a_sync_that_covers_it() {
    for maintenance in [Maintenance::Background, Maintenance::Manual] {
        let bench = Fixture::new(maintenance);
        let (sender, receiver) = mpsc::channel();
        if maintenance == Maintenance::Background {
            bench.gate().set(true);
        }
        for number in 0..50u64 {
            let mut batch = WriteBatch::new();
            batch.set("newest", number.to_string()).set(format!("k{number}"), "v");
            let sender = sender.clone();
            let disk = bench.disk.clone();
            let store = bench.store.clone();
            bench.store.submit(&batch, move |outcome| {
                let key = format!("k{number}");
                let applied = store.contains(&key).unwrap();
                let durable = survivors_of(&disk).contains(&key).unwrap();
                sender.send((outcome.unwrap(), applied, durable)).unwrap();
            });
        }
        drop(sender);
        if maintenance == Maintenance::Background {
            give_time();
            assert!(receiver.try_recv().is_err(), "acknowledged before anything was synced");
            bench.gate().set(false);
        }
        let reported: Vec<_> = receiver.iter().collect();
        assert_eq!(reported.len(), 50);
        assert!(
            reported.iter().all(|(_, applied, _)| *applied),
            "acknowledged before it was applied"
        );
        assert!(
            reported.iter().all(|(_, _, durable)| *durable),
            "acknowledged before it was durable"
        );
        assert!(reported.is_sorted_by_key(|(version, ..)| *version), "acknowledged out of order");
        assert_eq!(bench.store.get("newest").unwrap().unwrap(), b"49");
    }
}

#[test]
fn a_declined_write_waits_for_the_sync_of_the_write_it_depends_on() {
    let bench = Fixture::new(Maintenance::Background);
    bench.gate().set(true);
    let start = bench.bytes();
    let refused = AtomicBool::new(false);
    let once = SetOptions::new().only_if_absent();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let outcome = bench.store.set_with("k", "1", once).unwrap();
            assert!(outcome.is_written());
        });
        bench.wait_for_bytes(start + 2);
        scope.spawn(|| {
            assert!(!bench.store.set_with("k", "2", once).unwrap().is_written());
            refused.store(true, Ordering::SeqCst);
            assert_eq!(bench.after_power_cut().get("k").unwrap().unwrap(), b"1");
        });
        give_time();
        assert!(!refused.load(Ordering::SeqCst), "refused on the word of a write not yet durable");
        bench.gate().set(false);
    });
    assert!(refused.load(Ordering::SeqCst));
    // Likewise, a result that depends on a removal must not be returned until that removal has been
    // synced.
    bench.gate().set(true);
    let start = bench.bytes();
    std::thread::scope(|scope| {
        scope.spawn(|| assert!(bench.store.remove("k").unwrap()));
        bench.wait_for_bytes(start + 1);
        scope.spawn(|| {
            assert!(!bench.store.remove("k").unwrap());
            assert_eq!(bench.after_power_cut().get("k").unwrap(), None);
        });
        give_time();
        bench.gate().set(false);
    });
}

#[test]
fn when_the_sync_fails_no_batch_of_its_group_is_acknowledged_or_refused() {
    let bench = Fixture::new(Maintenance::Background);
    bench.gate().set(true);
    bench.disk.inner.fail_next(CallKind::Sync, Fault::SyncFails(SyncFailureMode::Dropped));
    let start = bench.bytes();
    let once = SetOptions::new().only_if_absent();
    std::thread::scope(|scope| {
        let written = scope.spawn(|| bench.store.set_with("k", "1", once));
        bench.wait_for_bytes(start + 2);
        let refused = scope.spawn(|| bench.store.set_with("k", "2", once));
        let other = scope.spawn(|| bench.store.set("other", "3"));
        bench.wait_for_bytes(start + 2 + 6);
        give_time();
        bench.gate().set(false);
        assert!(written.join().unwrap().unwrap_err().is_outcome_unknown());
        // Either error is possible. A write whose condition fails appends nothing, so the test
        // cannot wait for that write to start. If it starts late, the store is already rejecting
        // all writes.
        let error = refused.join().unwrap().unwrap_err();
        assert!(matches!(error, Error::OutcomeUnknown { .. } | Error::Fenced { .. }), "{error}");
        assert!(other.join().unwrap().unwrap_err().is_outcome_unknown());
    });
    assert_eq!(bench.store.get("k").unwrap(), None);
    assert!(matches!(bench.store.set("k", "4"), Err(Error::Fenced { .. })));
    assert_eq!(bench.after_power_cut().len(), 1);
}

#[test]
fn the_order_of_the_log_is_the_order_of_effects() {
    const ROUNDS: u64 = 30;
    let bench = Fixture::new(Maintenance::Background);
    let newest = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for thread in 0..THREADS {
            let store = &bench.store;
            let newest = &newest;
            scope.spawn(move || {
                for round in 0..ROUNDS {
                    let value = format!("{thread} {round}");
                    let mut batch = WriteBatch::new();
                    batch.set("shared", value.as_str());
                    let version = store.write(&batch).unwrap();
                    // An acknowledged write has been applied, so a later read must see it or a
                    // newer one.
                    assert!(store.get_entry("shared").unwrap().unwrap().version >= version);
                    newest.lock().unwrap().push((version, value));
                }
            });
        }
    });
    let newest = newest.into_inner().unwrap().into_iter().max().unwrap();
    for store in [bench.store.clone(), bench.after_power_cut()] {
        let entry = store.get_entry("shared").unwrap().unwrap();
        assert_eq!((entry.version, entry.value), (newest.0, newest.1.clone().into_bytes()));
    }
}

#[test]
fn an_unsynced_write_does_not_overtake_one_that_waits_for_its_sync() {
    for maintenance in [Maintenance::Background, Maintenance::Manual] {
        let bench = Fixture::new(maintenance);
        bench.gate().set(true);
        let start = bench.bytes();
        std::thread::scope(|scope| {
            scope.spawn(|| bench.store.set("k", "old").unwrap());
            bench.wait_for_bytes(start + 4);
            scope.spawn(|| {
                let mut batch = WriteBatch::new();
                batch.set("k", "new");
                bench.store.write_unsynced(&batch).unwrap();
            });
            bench.wait_for_bytes(start + 8);
            bench.gate().set(false);
        });
        assert_eq!(bench.store.get("k").unwrap().unwrap(), b"new");
    }
}
