//! Tests that a store that has filled its disk can be emptied key by key and then refilled,
//! regardless of its segment layout.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use aryavarth::disk::Disk;
use aryavarth::disk::sim::{CrashPlan, SimDisk};
use aryavarth::{
    DiskFullness, Durability, Error, KvStore, Maintenance, Options, SpaceClaim, WriteBatch,
    verify_directory,
};
use aryavarth_testkit::{eventually, sample_in_round};

use crate::common::{PanicContext, STORE, store_folder, tiny_options};

/// A test fixture with a store on its own simulated disk.
struct Fixture {
    disk: SimDisk,
    options: Options,
    store: KvStore,
}

fn key(number: usize) -> String {
    format!("key {number:06}")
}

/// Returns the numbers in `0..count` in a fixed random order.
fn shuffled(count: usize) -> Vec<usize> {
    let mut numbers: Vec<usize> = (0..count).collect();
    fastrand::Rng::with_seed(7).shuffle(&mut numbers);
    numbers
}

impl Fixture {
    fn new(capacity: u64, options: Options) -> Fixture {
        let disk = SimDisk::with_seed(1);
        disk.set_capacity(capacity);
        let options = options.disk(Arc::new(disk.clone()));
        let store = KvStore::open_with(STORE, options.clone()).unwrap();
        Fixture { disk, options, store }
    }

    /// Writes consecutive keys, starting at 0, until the disk is full. Returns how many were
    /// written.
    fn fill(&self, length: usize) -> usize {
        for number in 0.. {
            match self.store.set(key(number), vec![b'x'; length]) {
                Ok(()) => {}
                Err(Error::DiskFull { .. }) => return number,
                Err(error) => panic!("key {number}: {error}"),
            }
        }
        unreachable!("the disk has an end")
    }

    /// Removes the first `count` keys in a random order.
    fn empty(&self, count: usize) {
        for (done, number) in shuffled(count).into_iter().enumerate() {
            let removed = self.store.remove(key(number));
            let state = || (self.store.disk_space_stats(), self.store.stats(), self.disk.files());
            assert!(
                matches!(removed, Ok(true)),
                "remove {done} of {count}: {removed:?} {:?}",
                state()
            );
        }
        assert!(self.store.is_empty());
    }

    /// Deletes the store's reserve file, fills all but `free` bytes of the disk, and reopens the
    /// store.
    fn reopen_without_reserve(&mut self, free: usize) {
        self.store.clone().close().unwrap();
        // Switch to a fresh disk image, because the old handle keeps the reserve file open and
        // would free its space later.
        self.disk = self.disk.crashed_image(CrashPlan::KillProcess);
        self.options = self.options.clone().disk(Arc::new(self.disk.clone()));
        self.disk.delete(&store_folder().join("reserve"));
        self.disk.put_file(Path::new("/kept"), &vec![0; free]);
        self.disk.fill();
        self.disk.delete(Path::new("/kept"));
        self.store = KvStore::open_with(STORE, self.options.clone()).unwrap();
    }

    fn reopen(&mut self) {
        self.store.clone().close().unwrap();
        self.store = KvStore::open_with(STORE, self.options.clone()).unwrap();
    }
}

#[test]
fn a_full_store_is_emptied_key_by_key_and_filled_again() {
    let mut round = 0;
    for durability in [Durability::Always, Durability::Os] {
        for segment_size in [4 << 10, 64 << 10, 4 << 20] {
            round += 1;
            for length in sample_in_round([0, 30, 900, 20_000], 4, round) {
                let _context =
                    PanicContext(|| format!("{durability:?}, {segment_size}, values of {length}"));
                let options = tiny_options().segment_size(segment_size).durability(durability);
                let mut bench = Fixture::new(400_000, options);
                let first = bench.fill(length);
                assert!(first * (length + 40) > 200_000, "only {first} keys fit");
                bench.empty(first);
                // Retry, because readers in concurrently running tests may keep deleted files open
                // for a while.
                let second = (0..20).find_map(|_| {
                    bench.store.compact().unwrap();
                    let second = bench.fill(length);
                    if second * 10 >= first * 9 {
                        return Some(second);
                    }
                    bench.empty(second);
                    None
                });
                let state =
                    || (bench.store.disk_space_stats(), bench.store.stats(), bench.disk.files());
                let second = second.unwrap_or_else(|| panic!("fewer keys fit: {:?}", state()));
                bench.reopen();
                assert_eq!(bench.store.len(), second as u64);
                bench.empty(second);
            }
        }
    }
}

#[test]
fn all_keys_of_a_full_store_are_removed_in_batches() {
    let bench = Fixture::new(400_000, tiny_options().segment_size(64 << 10));
    let count = bench.fill(100);
    for numbers in shuffled(count).chunks(50) {
        let mut batch = WriteBatch::new();
        numbers.iter().for_each(|number| _ = batch.remove(key(*number)));
        bench.store.write(&batch).unwrap();
    }
    assert!(bench.store.is_empty());
}

/// Number of records in each large batch.
const BATCH: usize = 150;

/// Fills a store with batches that are much larger than the reserve, and then removes every other
/// key. Returns the store and the number of remaining keys.
fn full_of_large_batches() -> (Fixture, usize) {
    let bench = Fixture::new(400_000, tiny_options().segment_size(4 << 20));
    let mut count = 0;
    loop {
        let mut batch = WriteBatch::new();
        (count..count + BATCH).for_each(|number| _ = batch.set(key(number), [b'x'; 800]));
        match bench.store.write(&batch) {
            Ok(_) => count += BATCH,
            Err(Error::DiskFull { .. }) => break,
            Err(error) => panic!("{error}"),
        }
    }
    assert!(count > BATCH, "only {count} keys fit");
    bench.disk.fill();
    for number in (0..count).step_by(2) {
        assert!(bench.store.remove(key(number)).unwrap());
    }
    (bench, count / 2)
}

#[test]
fn a_batch_larger_than_the_reserve_is_compacted() {
    let (mut bench, left) = full_of_large_batches();
    bench.store.compact().unwrap();
    let batch = (BATCH * 800) as u64;
    let free = bench.store.disk_space_stats().unwrap().free;
    assert!(free > batch / 2, "{free} bytes are free");
    bench.store.set("more", [b'x'; 9000]).unwrap();
    bench.reopen();
    assert_eq!(bench.store.len(), left as u64 + 1);
    assert!(bench.store.verify(|_| ()).unwrap().is_intact());
}

/// Compaction truncates the segment in the middle of a batch. The rest of that batch must still be
/// recovered after a crash.
#[test]
fn a_batch_that_is_compacted_in_parts_survives_a_crash_at_any_call() {
    let (bench, left) = full_of_large_batches();
    let full = bench.disk.crashed_image(CrashPlan::KillProcess);
    let options = |disk: &SimDisk| bench.options.clone().disk(Arc::new(disk.clone()));
    let mut crashes = 0;
    for call in (1..).step_by(5) {
        let disk = full.crashed_image(CrashPlan::KillProcess);
        let store = KvStore::open_with(STORE, options(&disk)).unwrap();
        disk.crash_at(disk.device_call_count() + call);
        let _ = store.compact();
        if !disk.is_crashed() {
            break;
        }
        drop(store);
        crashes += 1;
        for plan in [CrashPlan::KillProcess, CrashPlan::LoseUnsynced, CrashPlan::KeepAll] {
            let _context = PanicContext(|| format!("crash at call {call}, {plan:?}"));
            let image = disk.crashed_image(plan);
            image.set_capacity(1 << 30);
            let report = verify_directory(STORE, &options(&image), |_| ()).unwrap();
            assert!(report.is_intact(), "{:?}", report.corruption);
            let salvaged = KvStore::salvage(STORE, options(&image)).unwrap();
            assert_eq!(salvaged.len(), left as u64);
            salvaged.close().unwrap();
            let store = KvStore::open_with(STORE, options(&image)).unwrap();
            assert_eq!(store.iter().map(Result::unwrap).count(), left);
            assert!(store.verify(|_| ()).unwrap().is_intact());
        }
    }
    assert!(crashes > 10, "{crashes} crashes");
}

/// The large value exceeds all remaining free space, so compaction cannot move it to reclaim the
/// stale data before it.
#[test]
fn compaction_that_finds_no_space_leaves_no_segment_behind() {
    let mut bench = Fixture::new(1 << 20, tiny_options().segment_size(4 << 20));
    bench.store.set("small", [b'x'; 5000]).unwrap();
    bench.store.set("large", vec![b'x'; 700_000]).unwrap();
    bench.store.set("small", [b'y'; 1000]).unwrap();
    bench.disk.fill();
    let segments = [(); 3].map(|()| {
        let compacted = bench.store.compact();
        assert!(matches!(compacted, Err(Error::DiskFull { .. })), "{compacted:?}");
        bench.reopen();
        let files = bench.disk.files().into_iter();
        files.filter(|(path, _)| path.extension().is_some_and(|it| it == "seg")).count()
    });
    assert_eq!(segments, [segments[0]; 3]);
}

/// A freshly copied store has no reserve file yet, but it must still be possible to empty it on a
/// full disk.
#[test]
fn a_full_store_without_a_reserve_is_emptied() {
    for segment_size in [4 << 10, 64 << 10, 4 << 20] {
        let _context = PanicContext(|| format!("segments of {segment_size}"));
        let mut bench = Fixture::new(1 << 30, tiny_options().segment_size(segment_size));
        (0..3000).for_each(|number| bench.store.set(key(number), [b'x'; 100]).unwrap());
        bench.reopen_without_reserve(64 << 10);
        bench.empty(3000);
        bench.store.compact().unwrap();
        bench.store.set("key", [b'x'; 1000]).unwrap();
    }
}

#[test]
fn a_store_whose_reserve_was_once_incomplete_is_emptied() {
    let mut bench = Fixture::new(1 << 30, tiny_options().segment_size(64 << 10));
    (0..3000).for_each(|number| bench.store.set(key(number), [b'x'; 100]).unwrap());
    bench.reopen_without_reserve(32 << 10);
    let count = (3000..).find(|number| bench.store.set(key(*number), "").is_err()).unwrap();
    assert!(bench.store.remove(key(0)).unwrap());
    bench.disk.set_capacity(1 << 30);
    bench.store.set(key(0), [b'x'; 9000]).unwrap();
    bench.disk.fill();
    bench.empty(count);
}

/// An open reader prevents old segments from being deleted, so removing keys uses up all the disk
/// space reserved for removals. Compaction must still have room to run afterwards.
#[test]
fn removes_blocked_by_a_reader_leave_room_for_compaction() {
    let bench = Fixture::new(3 << 20, tiny_options().segment_size(4 << 20));
    // Include a few large values, so that compaction has to move one of them before it can free any
    // space.
    let length = |number| if number % 1000 == 999 { 60_000 } else { 10 };
    let set = |number| bench.store.set(key(number), vec![b'x'; length(number)]);
    let count = (0..).find(|number| set(*number).is_err()).unwrap();
    bench.disk.fill();
    let mut small = shuffled(count).into_iter().filter(|number| length(*number) == 10).peekable();
    let reader = bench.store.reader();
    while small.next_if(|number| bench.store.remove(key(*number)).is_ok()).is_some() {}
    assert!(small.peek().is_some(), "the reserve was never used up");
    drop(reader);
    small.for_each(|number| {
        let removed = bench.store.remove(key(number));
        let state = || (bench.store.disk_space_stats(), bench.store.stats(), bench.disk.files());
        assert!(matches!(removed, Ok(true)), "{removed:?} {:?}", state());
    });
}

#[test]
fn a_value_that_compaction_cannot_move_is_removed_when_nothing_else_can_be() {
    let bench = Fixture::new(1 << 30, tiny_options().segment_size(4 << 20));
    (0..4000).for_each(|number| bench.store.set(key(number), [b'x'; 50]).unwrap());
    bench.store.set("large", vec![b'x'; 200_000]).unwrap();
    bench.disk.fill();
    // Use up the space that the store has preallocated.
    (4000..).find(|number| bench.store.set(key(*number), [b'x'; 50]).is_err());
    let refused = (0..4000).find(|number| bench.store.remove(key(*number)).is_err()).unwrap();
    assert!(bench.store.remove("large").unwrap());
    (refused..4000).for_each(|number| assert!(bench.store.remove(key(number)).unwrap()));
}

#[test]
fn a_batch_of_removes_may_be_larger_than_their_share() {
    let bench = Fixture::new(4 << 20, tiny_options().segment_size(4 << 20));
    let count = bench.fill(400);
    bench.disk.fill();
    // The tombstones are about 4 % of the log.
    for numbers in shuffled(count).chunks(count * 2 / 5) {
        let mut batch = WriteBatch::new();
        numbers.iter().for_each(|number| _ = batch.remove(key(*number)));
        bench.store.write(&batch).unwrap();
    }
    assert!(bench.store.is_empty());
}

/// On a full disk, removing a key takes slightly more space from the disk reserve than it needs.
/// Writes of new keys must not be able to use that extra space.
#[test]
fn new_keys_do_not_get_the_space_that_a_remove_has_taken_from_the_reserve() {
    let bench = Fixture::new(400_000, tiny_options().segment_size(4 << 20));
    let count = bench.fill(0);
    bench.disk.fill();
    // The reserve may be larger than necessary, so first use up the surplus by removing keys.
    (0..700).for_each(|number| assert!(bench.store.remove(key(number)).unwrap()));
    for number in 700..750 {
        assert!(bench.store.remove(key(number)).unwrap());
        let added = bench.store.set(key(count + number), "");
        assert!(matches!(added, Err(Error::DiskFull { .. })), "{number}: {added:?}");
    }
}

#[test]
fn updates_work_on_a_full_disk_but_leave_the_space_for_removes() {
    let bench = Fixture::new(2 << 20, tiny_options().segment_size(64 << 10));
    let count = bench.fill(100);
    bench.disk.fill();
    let update = |number| {
        let mut batch = WriteBatch::new();
        batch.set(key(number), [b'y'; 100]).set_space_claim(SpaceClaim::Update);
        bench.store.write_unsynced(&batch)
    };
    // These updates create far more garbage than fits in the disk space reserved for them.
    (0..3000).for_each(|number| _ = update(number % 50).unwrap());
    let total = (count..).find(|number| update(*number).is_err()).unwrap();
    assert!((count + 100..count + count / 10).contains(&total), "{count} grew to {total}");
    bench.empty(total);
}

#[test]
fn removes_succeed_on_a_disk_filled_by_another_program() {
    let mut bench = Fixture::new(1 << 30, tiny_options());
    (0..300).for_each(|number| bench.store.set(key(number), [b'x'; 300]).unwrap());
    bench.disk.fill();
    assert!(matches!(bench.store.set("more", [b'x'; 9000]), Err(Error::DiskFull { .. })));
    bench.reopen();
    bench.empty(300);
    bench.store.compact().unwrap();
    bench.store.set("more", [b'x'; 9000]).unwrap();
}

#[test]
fn compaction_in_the_background_makes_space_by_itself() {
    let options = tiny_options().maintenance(Maintenance::Background).segment_size(64 << 10);
    let bench = Fixture::new(2_000_000, options);
    let count = bench.fill(300);
    assert_eq!(bench.store.disk_space_stats().unwrap().fullness, DiskFullness::Full);
    for number in (0..count).step_by(4) {
        assert!(bench.store.remove(key(number)).unwrap());
    }
    for number in (0..count).step_by(8) {
        eventually("a key finds space", || match bench.store.set(key(number), [b'y'; 300]) {
            Ok(()) => true,
            Err(Error::DiskFull { .. }) => false,
            Err(error) => panic!("{error}"),
        });
    }
    // Poll, because the last segments may still be being compacted.
    eventually("the disk has space", || {
        bench.store.disk_space_stats().unwrap().fullness != DiskFullness::Full
    });
}

/// A backup on the same disk shares its files with the store, so it would lose data if compaction
/// truncated one of them.
#[test]
fn a_backup_on_the_same_disk_stays_whole() {
    let bench = Fixture::new(400_000, tiny_options().segment_size(4 << 20));
    (0..100).for_each(|number| bench.store.set(key(number), [b'x'; 1000]).unwrap());
    bench.store.backup("/backup").unwrap();
    let count = bench.fill(1000);
    // While the backup exists, removing keys cannot free the files that the store shares with the
    // backup.
    for number in 0..count / 2 {
        bench.store.remove(key(number)).unwrap();
    }
    let _ = bench.store.compact();
    let backup = KvStore::open_with("/backup", bench.options.clone()).unwrap();
    assert!(backup.verify(|_| ()).unwrap().is_intact());
    assert_eq!(backup.len(), 100);
    backup.close().unwrap();
    let files = bench.disk.files().into_iter().map(|(path, _)| path);
    let files: Vec<PathBuf> = files.filter(|path| path.starts_with("/backup")).collect();
    files.iter().for_each(|path| bench.disk.remove(path).unwrap());
    for number in count / 2..count {
        assert!(bench.store.remove(key(number)).unwrap());
    }
    bench.store.compact().unwrap();
    let space = bench.store.disk_space_stats();
    let files = bench.disk.files();
    let count = bench.fill(1000);
    assert!(count > 100, "{count} keys fit: {space:?}, {files:?}");
}
