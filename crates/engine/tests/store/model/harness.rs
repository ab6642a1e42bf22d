//! Applies each operation to both the store and the reference model, and compares the results.

use std::collections::HashMap;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use aryavarth::disk::sim::{CrashPlan, SimDisk, SimReadMode};
use aryavarth::disk::{Disk, OsDisk};
use aryavarth::{
    Compression, Durability, Entry, Error, Expected, Keyspace, KvStore, LogOperation, LogRecord,
    Maintenance, Options, Result, SetOptions, SetOutcome, UnixMillis, WriteBatch,
};

use super::operation::{
    BatchOperation, Condition, Expiry, KEYSPACES, Key, Operation, PREFIXES, SwapExpectation, Value,
};
use super::reference::ReferenceStore;
use super::snapshots::Snapshots;

/// The options with which a test run opens its store.
#[derive(Clone, Copy, Debug)]
pub struct StoreSetup {
    pub durability: Durability,
    pub maintenance: Maintenance,
    pub reads: SimReadMode,
    pub segment_size: u64,
    /// The memory budget in bytes. If it is limited, the page cache is emptied before each
    /// operation.
    pub memory_budget: u64,
    pub compression: Compression,
    /// Whether to force hash collisions between keys.
    pub collides: bool,
}

/// The disk that the store runs on, either simulated or a real temporary directory.
pub enum TestDisk {
    Simulated(SimDisk),
    Real(tempfile::TempDir),
}

impl TestDisk {
    /// Creates an empty simulated disk.
    pub fn simulated(reads: SimReadMode) -> TestDisk {
        let disk = SimDisk::with_seed(7);
        disk.set_read_mode(reads);
        TestDisk::Simulated(disk)
    }

    /// Creates a temporary directory on the real file system.
    pub fn real() -> TestDisk {
        TestDisk::Real(tempfile::tempdir().expect("there is room for temporary files"))
    }

    fn disk(&self) -> Arc<dyn Disk> {
        match self {
            TestDisk::Simulated(disk) => Arc::new(disk.clone()),
            TestDisk::Real(_) => Arc::new(OsDisk::new()),
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        match self {
            TestDisk::Simulated(_) => Path::new("/simulated").join(name),
            TestDisk::Real(directory) => directory.path().join(name),
        }
    }
}

/// The store under test, together with its reference model and its disk.
pub struct Harness {
    machine: TestDisk,
    setup: StoreSetup,
    store: KvStore,
    reference: ReferenceStore,
    snapshots: Snapshots,
    /// How many directories were used so far.
    directories: u32,
    now: UnixMillis,
}

impl Harness {
    /// Opens an empty store.
    pub fn open(test_disk: TestDisk, setup: StoreSetup) -> Harness {
        let store = open(&test_disk, setup, &test_disk.path("0"));
        let now = test_disk.disk().wall_clock();
        let reference = ReferenceStore::default();
        let snapshots = Snapshots::default();
        Harness { machine: test_disk, setup, store, reference, snapshots, directories: 1, now }
    }

    /// Applies an operation to the store and the model, and asserts that they agree.
    pub fn apply_and_check(&mut self, operation: &Operation) {
        self.now = self.store.now();
        if let TestDisk::Simulated(disk) = &self.machine
            && self.setup.memory_budget < u64::MAX
        {
            disk.evict_pages();
        }
        match operation {
            Operation::Set(key, value) => {
                self.keyspace().set(key.bytes(), value.bytes()).unwrap();
                self.reference.set(key.bytes(), value.bytes(), None);
                self.compare_key(*key);
            }
            Operation::SetWith(key, value, condition, expiry) => {
                self.set_with(*key, *value, *condition, *expiry);
                self.compare_key(*key);
            }
            Operation::Remove(key) => {
                let was_there = self.reference.get(&key.bytes(), self.now).is_some();
                assert_eq!(self.keyspace().remove(key.bytes()).unwrap(), was_there);
                if was_there {
                    self.reference.remove(&key.bytes());
                }
                self.compare_key(*key);
            }
            Operation::Swap(key, guess, value) => {
                self.swap(*key, *guess, *value);
                self.compare_key(*key);
            }
            Operation::Batch(parts) => {
                let outcome = self.keyspace().write(&self.batch(parts)).unwrap();
                self.apply(parts);
                assert_eq!(outcome, self.reference.newest_version());
                self.compare();
            }
            Operation::Submit(parts) => {
                let (sender, receiver) = mpsc::channel();
                let done = move |outcome| sender.send(outcome).expect("somebody waits for it");
                self.keyspace().submit(&self.batch(parts), done);
                let outcome = receiver.recv().unwrap().unwrap();
                self.apply(parts);
                assert_eq!(outcome, self.reference.newest_version());
                self.compare();
            }
            Operation::PopFirst => {
                let first = self.reference.live_entries(self.now).into_iter().next();
                self.check_popped(self.keyspace().pop_first(), first);
            }
            Operation::PopLast => {
                let last = self.reference.live_entries(self.now).pop();
                self.check_popped(self.keyspace().pop_last(), last);
            }
            Operation::Get(key) => self.compare_key(*key),
            Operation::Iterate => {
                self.compare();
                self.compare_counts();
            }
            Operation::IteratePrefix => self.compare_prefix(),
            Operation::Export => self.compare_export(),
            Operation::Checkpoint => self.store.checkpoint().unwrap(),
            Operation::Compact => {
                self.store.compact().unwrap();
                let live = self.reference.live_entries(self.now).len() as u64;
                assert_eq!(self.keyspace().len(), live, "compaction notices all that has expired");
                self.compare();
                self.snapshots.assert_unchanged();
            }
            Operation::Backup => self.backup(),
            Operation::TakeSnapshot => {
                let keyspaces = std::array::from_fn(|number| keyspace(&self.store, number));
                self.snapshots.take_snapshot(&self.store, keyspaces, &self.reference, self.now);
            }
            Operation::ReadSnapshots => self.snapshots.assert_unchanged(),
            Operation::Sync => self.store.sync().unwrap(),
            Operation::Verify => self.verify(),
            Operation::Wait(millis) => self.wait(*millis),
            Operation::UseKeyspace(number) => {
                self.reference.select_keyspace(*number);
                self.compare();
            }
            Operation::Clear => {
                self.keyspace().clear().unwrap();
                self.reference.clear(self.reference.selected_keyspace());
                self.compare();
            }
            Operation::RemovePrefix(number) => self.remove_prefix(PREFIXES[*number]),
            Operation::Drop(number) => self.drop_keyspace(*number),
            Operation::ExchangeWith(other) => self.exchange_with(*other),
            Operation::Reopen => self.reopen(),
            Operation::Kill => self.kill(),
            Operation::PowerCut => self.power_cut(),
        }
    }

    // --- keyspaces ---

    /// Returns the currently selected keyspace.
    fn keyspace(&self) -> Keyspace {
        keyspace(&self.store, self.reference.selected_keyspace())
    }

    fn remove_prefix(&mut self, prefix: &str) {
        let removed = self.keyspace().remove_prefix(prefix);
        if self.keyspace().kind() != Keyspace::ordered() {
            assert!(matches!(removed, Err(Error::WrongKind { .. })), "{removed:?}");
            return;
        }
        let live = self.reference.live_entries(self.now);
        let live = live.iter().filter(|entry| entry.key.starts_with(prefix.as_bytes())).count();
        let removed = removed.unwrap();
        assert!(
            (live as u64..=self.reference.len_including_expired()).contains(&removed),
            "{removed}, {live}"
        );
        // Ask the store for its newest version number. The store removes a small range key by key,
        // and those removals advance the version number.
        let newest = self.store.write(&WriteBatch::new()).unwrap();
        self.reference.remove_prefix(prefix, newest, self.now);
        self.compare();
    }

    fn drop_keyspace(&mut self, number: usize) {
        let name = KEYSPACES[number];
        // After a swap, the name may refer to the original default keyspace, which cannot be
        // dropped.
        match self.store.drop_keyspace(name) {
            Err(Error::DefaultKeyspace) => keyspace(&self.store, number).clear().unwrap(),
            dropped => _ = dropped.unwrap(),
        }
        self.reference.clear(number);
        self.compare();
    }

    fn exchange_with(&mut self, other: usize) {
        let current = self.reference.selected_keyspace();
        // Open both keyspaces to make sure that they exist.
        drop((keyspace(&self.store, current), keyspace(&self.store, other)));
        assert!(self.store.swap_keyspaces(KEYSPACES[current], KEYSPACES[other]).unwrap());
        self.reference.swap_keyspaces(current, other);
        self.compare();
    }

    // --- writing ---

    fn expires_at(&self, expiry: Expiry) -> Option<UnixMillis> {
        match expiry {
            Expiry::Never => None,
            Expiry::AfterMillis(millis) => {
                Some(UnixMillis(self.now.0 + self.effective_ttl(millis)))
            }
            Expiry::AlreadyPast => Some(UnixMillis(1)),
            Expiry::InTheFarFuture => Some(UnixMillis(u64::MAX)),
        }
    }

    /// Returns the TTL to use for `millis`. The real clock cannot be stopped, so on the real disk
    /// any nonzero TTL becomes one hour.
    fn effective_ttl(&self, millis: u64) -> u64 {
        match self.machine {
            TestDisk::Simulated(_) => millis,
            TestDisk::Real(_) => millis.min(1) * 3_600_000,
        }
    }

    fn set_with(&mut self, key: Key, value: Value, condition: Condition, expiry: Expiry) {
        let options = SetOptions::new();
        let (options, expires_at) = match (expiry, &self.machine) {
            // Use a relative TTL only on the simulated clock, where the resulting deadline is
            // predictable.
            (Expiry::AfterMillis(millis), TestDisk::Simulated(_)) => {
                (options.expire_in(Duration::from_millis(millis)), self.expires_at(expiry))
            }
            _ => match self.expires_at(expiry) {
                Some(at) => (options.expire_at(at), Some(at)),
                None => (options, None),
            },
        };
        let is_there = self.reference.get(&key.bytes(), self.now).is_some();
        let (options, holds) = match condition {
            Condition::Always => (options, true),
            Condition::IfAbsent => (options.only_if_absent(), !is_there),
            Condition::IfPresent => (options.only_if_present(), is_there),
        };
        let outcome = self.keyspace().set_with(key.bytes(), value.bytes(), options).unwrap();
        let expected = if holds {
            SetOutcome::Written(self.reference.set(key.bytes(), value.bytes(), expires_at))
        } else {
            SetOutcome::Declined(self.keyspace().get_entry(key.bytes()).unwrap())
        };
        assert_eq!(outcome, expected);
    }

    fn swap(&mut self, key: Key, guess: SwapExpectation, new: Option<Value>) {
        let bytes = key.bytes();
        let current = self.reference.get(&bytes, self.now).cloned();
        let value = current.as_ref().map_or_else(Vec::new, |entry| entry.value.clone());
        let version =
            current.as_ref().map_or(self.reference.newest_version(), |entry| entry.version);
        let other = [&value[..], b"?"].concat();
        let (expected, holds) = match guess {
            SwapExpectation::Absent => (Expected::Absent, current.is_none()),
            SwapExpectation::CurrentValue => (Expected::Value(&value), current.is_some()),
            SwapExpectation::OtherValue => (Expected::Value(&other), false),
            SwapExpectation::CurrentVersion => (Expected::Version(version), current.is_some()),
            SwapExpectation::OtherVersion => (Expected::Version(version.next()), false),
        };
        let new = new.map(Value::bytes);
        let outcome = self.keyspace().compare_and_swap(&bytes, expected, new.as_deref()).unwrap();
        let expected = match (holds, new) {
            (false, _) => SetOutcome::Declined(self.keyspace().get_entry(&bytes).unwrap()),
            (true, Some(value)) => SetOutcome::Written(self.reference.set(bytes, value, None)),
            (true, None) => SetOutcome::Written(self.reference.remove(&bytes)),
        };
        assert_eq!(outcome, expected);
    }

    fn check_popped(&mut self, popped: Result<Option<Entry>>, expected: Option<Entry>) {
        if self.keyspace().kind() != Keyspace::ordered() {
            assert!(matches!(popped, Err(Error::WrongKind { .. })), "{popped:?}");
            return;
        }
        assert_eq!(popped.unwrap(), expected);
        if let Some(entry) = expected {
            self.reference.remove(&entry.key);
        }
        self.compare();
    }

    fn batch(&self, parts: &[BatchOperation]) -> WriteBatch {
        let mut batch = WriteBatch::new();
        for part in parts {
            match part {
                BatchOperation::Set(key, value, expiry) => match self.expires_at(*expiry) {
                    Some(at) => batch.set_expiring(key.bytes(), value.bytes(), at),
                    None => batch.set(key.bytes(), value.bytes()),
                },
                BatchOperation::Remove(key) => batch.remove(key.bytes()),
                BatchOperation::InKeyspace(number) => {
                    batch.in_keyspace(&keyspace(&self.store, *number))
                }
            };
        }
        batch
    }

    fn apply(&mut self, parts: &[BatchOperation]) {
        let current = self.reference.selected_keyspace();
        for part in parts {
            match part {
                BatchOperation::Set(key, value, expiry) => {
                    let expires_at = self.expires_at(*expiry);
                    self.reference.set(key.bytes(), value.bytes(), expires_at);
                }
                BatchOperation::Remove(key) => {
                    self.reference.remove(&key.bytes());
                }
                BatchOperation::InKeyspace(number) => self.reference.select_keyspace(*number),
            }
        }
        self.reference.select_keyspace(current);
    }

    fn wait(&mut self, millis: u64) {
        if let TestDisk::Simulated(disk) = &self.machine {
            disk.advance_clocks(Duration::from_millis(millis));
            self.now = self.store.now();
            self.compare();
        }
    }

    // --- closing and crashing ---

    fn reopen(&mut self) {
        let directory = self.store.directory().to_owned();
        self.snapshots.assert_unchanged();
        self.store.clone().close().unwrap();
        self.snapshots.assert_closed();
        self.store = open(&self.machine, self.setup, &directory);
        self.compare_all();
    }

    /// Simulates killing the process, which preserves everything that it has written.
    fn kill(&mut self) {
        if let TestDisk::Simulated(disk) = &self.machine {
            let image = disk.crashed_image(CrashPlan::KillProcess);
            return self.continue_on(image);
        }
        if self.setup.maintenance == Maintenance::Background {
            // Reopen the store instead of simulating a kill. The background threads keep running,
            // so a copy of the files would not be consistent.
            return self.reopen();
        }
        // Copying the files of the open store yields the same state that a killed process would
        // leave.
        self.snapshots.drop_all();
        let from = self.store.directory().to_owned();
        let to = self.new_directory();
        copy_directory(&from, &to);
        self.store = open(&self.machine, self.setup, &to);
        self.compare_all();
    }

    /// Simulates a power failure, which preserves only the synced writes.
    fn power_cut(&mut self) {
        if self.setup.durability != Durability::Always {
            self.store.sync().unwrap();
        }
        if let TestDisk::Simulated(disk) = &self.machine {
            let image = disk.crashed_image(CrashPlan::LoseUnsynced);
            self.continue_on(image);
        }
    }

    fn continue_on(&mut self, image: SimDisk) {
        self.snapshots.assert_unchanged();
        self.snapshots.drop_all();
        let directory = self.store.directory().to_owned();
        self.machine = TestDisk::Simulated(image);
        self.store = open(&self.machine, self.setup, &directory);
        // Read the store's clock again, because after a crash it may resume at a time that is ahead
        // of the wall clock.
        self.now = self.store.now();
        self.compare_all();
    }

    fn new_directory(&mut self) -> PathBuf {
        self.directories += 1;
        self.machine.path(&self.directories.to_string())
    }

    fn backup(&mut self) {
        let directory = self.new_directory();
        self.store.backup(&directory).unwrap();
        self.compare();
        let backup = open(&self.machine, self.setup, &directory);
        let keyspace = keyspace(&backup, self.reference.selected_keyspace());
        assert_eq!(contents(&keyspace), self.reference.live_entries(self.now));
        drop(keyspace);
        // Modifying the backup must not affect the original store.
        backup.set("only in the backup", "1").unwrap();
        backup.compact().unwrap();
        backup.close().unwrap();
        self.compare_all();
    }

    // --- comparing ---

    fn compare_key(&self, key: Key) {
        let bytes = key.bytes();
        let expected = self.reference.get(&bytes, self.now);
        assert_eq!(self.keyspace().get_entry(&bytes).unwrap().as_ref(), expected, "{key:?}");
        let value = expected.map(|entry| entry.value.clone());
        assert_eq!(self.keyspace().contains(&bytes).unwrap(), value.is_some());
        assert_eq!(self.keyspace().get(&bytes).unwrap(), value);
    }

    fn compare(&self) {
        let live = self.reference.live_entries(self.now);
        assert_eq!(contents(&self.keyspace()), live);
        if self.keyspace().kind() == Keyspace::ordered() {
            self.compare_order(&live);
        }
        // Under a memory budget, writes may skip reading the records they replace. Counting the
        // keys would force those reads, so skip the count in that case. Later operations are then
        // tested while the reads are still outstanding.
        if self.setup.memory_budget == u64::MAX {
            self.compare_counts();
        }
    }

    fn compare_counts(&self) {
        // Listing the keyspaces counts their keys, which makes the number of stale bytes exact.
        self.store.keyspaces();
        let keys = self.reference.live_entries(self.now).len() as u64
            ..=self.reference.len_including_expired();
        assert!(
            keys.contains(&self.keyspace().len()),
            "{} is not in {keys:?}",
            self.keyspace().len()
        );
        let stats = self.store.stats();
        assert!(stats.stale_bytes <= stats.log_bytes, "{stats:?}");
        if self.setup.maintenance == Maintenance::Manual
            && let Some(entries) = self.reference.entries_for_size_check()
        {
            let plain = |entry: &Entry| (28 + entry.key.len() + entry.value.len()) as u64;
            let bytes = match stats.compressed_bytes {
                0 => entries.map(|entry| plain(entry).next_multiple_of(8)).sum(),
                _ => self.stored_bytes(entries),
            };
            assert_eq!(stats.live_bytes, bytes, "{stats:?}");
        }
    }

    /// Returns the total size in the log of the records of `entries` and of the compression
    /// dictionaries.
    fn stored_bytes<'e>(&self, entries: impl Iterator<Item = &'e Entry>) -> u64 {
        // Read from a copy, because the open store holds the lock.
        let mut directory = self.store.directory().to_owned();
        let copy = match &self.machine {
            TestDisk::Simulated(disk) => {
                TestDisk::Simulated(disk.crashed_image(CrashPlan::KillProcess))
            }
            TestDisk::Real(_) => {
                let copy = TestDisk::real();
                directory = copy.path("copy");
                copy_directory(self.store.directory(), &directory);
                copy
            }
        };
        let mut lengths = HashMap::new();
        let mut dictionaries = 0;
        let count = |record: LogRecord| {
            match record.operation {
                LogOperation::Dictionary => dictionaries += record.length,
                _ => _ = lengths.insert(record.sequence, record.length),
            }
            ControlFlow::Continue(())
        };
        aryavarth::read_log(directory, &Options::tiny_for_tests().disk(copy.disk()), count)
            .unwrap();
        dictionaries + entries.map(|entry| lengths[&entry.version]).sum::<u64>()
    }

    /// Returns whether any segment contains compressed values.
    pub fn has_compressed_values(&self) -> bool {
        self.store.stats().compressed_bytes > 0
    }

    /// Checks the range and rank operations that only ordered keyspaces support.
    fn compare_order(&self, live: &[Entry]) {
        let keyspace = self.keyspace();
        let all = || keyspace.range(..).map(Result::unwrap);
        assert!(all().eq(live.iter().cloned()));
        assert!(all().rev().eq(live.iter().rev().cloned()));
        assert_eq!(keyspace.first().unwrap().as_ref(), live.first());
        assert_eq!(keyspace.last().unwrap().as_ref(), live.last());
        let has_expired = keyspace.len() > live.len() as u64;
        for (rank, entry) in live.iter().enumerate() {
            let key = &entry.key;
            let rest = live.len() - rank;
            assert_eq!(keyspace.range(key..).count(), rest);
            let before = keyspace.range(..key).next_back().map(Result::unwrap);
            assert_eq!(before.as_ref(), rank.checked_sub(1).map(|before| &live[before]));
            if !has_expired {
                assert_eq!(keyspace.rank(key).unwrap(), rank as u64);
                assert_eq!(keyspace.nth(rank as u64).unwrap().as_ref(), Some(entry));
                assert_eq!(keyspace.count(key..).unwrap(), rest as u64);
            }
        }
    }

    fn compare_prefix(&self) {
        let keys = self.keyspace().iter_prefix("even/").map(|entry| entry.unwrap().key);
        let mut keys: Vec<_> = keys.collect();
        keys.sort();
        let expected = self.reference.live_entries(self.now).into_iter().map(|entry| entry.key);
        let expected: Vec<_> = expected.filter(|key| key.starts_with(b"even/")).collect();
        assert_eq!(keys, expected);
    }

    fn compare_export(&self) {
        let keyspace = self.keyspace();
        let exported = keyspace.export().unwrap().map(|entry| entry.unwrap());
        assert_eq!(exported.collect::<Vec<_>>(), self.reference.entries_by_version(self.now));
    }

    fn verify(&self) {
        let report = self.store.verify(|_| {}).unwrap();
        assert!(report.is_intact(), "{report:?}");
    }

    fn compare_all(&self) {
        self.compare();
        self.compare_counts();
        self.compare_export();
        self.verify();
    }
}

fn keyspace(store: &KvStore, number: usize) -> Keyspace {
    let name = KEYSPACES[number];
    let new = if name == "two" { Keyspace::ordered() } else { Keyspace::hashed() };
    match store.keyspace(name, new) {
        // Retry with the actual kind, because swapping two keyspaces also swaps their kinds.
        Err(Error::KeyspaceKind { actual, .. }) => store.keyspace(name, actual).unwrap(),
        opened => opened.unwrap(),
    }
}

fn open(machine: &TestDisk, setup: StoreSetup, directory: &Path) -> KvStore {
    let options = Options::tiny_for_tests()
        .durability(setup.durability)
        .maintenance(setup.maintenance)
        .segment_size(setup.segment_size)
        .memory_budget(setup.memory_budget)
        .compression(setup.compression)
        .disk(machine.disk());
    let options = if setup.collides { options.with_colliding_hashes() } else { options };
    KvStore::open_with(directory, options).unwrap()
}

fn contents(keyspace: &Keyspace) -> Vec<Entry> {
    let mut entries: Vec<_> = keyspace.iter().map(|entry| entry.unwrap()).collect();
    entries.sort_by(|a, b| a.key.cmp(&b.key));
    entries
}

fn copy_directory(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let (source, target) = {
            let entry = entry.unwrap();
            (entry.path(), to.join(entry.file_name()))
        };
        if source.is_dir() {
            copy_directory(&source, &target);
        } else {
            std::fs::copy(&source, &target).unwrap();
        }
    }
}
