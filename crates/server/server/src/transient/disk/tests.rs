//! Tests of a store on a transient disk that is backed by a simulated disk.

use std::cell::Cell;

use aryavarth::disk::sim::{CallKind, CrashPlan, Fault, SimDisk};
use aryavarth::{Durability, KvStore, Options};

use super::*;

const KEYS: u32 = 40;

fn options(disk: Arc<dyn Disk>) -> Options {
    Options::tiny_for_tests().durability(Durability::Os).disk(disk)
}

fn filled() -> (SimDisk, Arc<TransientDisk>, KvStore) {
    let real = SimDisk::new();
    let directory = Path::new("/data");
    real.create_directory(directory).unwrap();
    let disk =
        Arc::new(TransientDisk::new(Arc::new(real.clone()), directory, TransientLocation::Memory));
    let store = KvStore::open_with(directory, options(Arc::clone(&disk) as _)).unwrap();
    write(&store, 0);
    (real, disk, store)
}

/// Overwrites all keys, then compacts and checkpoints so that files are also created, renamed,
/// truncated and removed.
fn write(store: &KvStore, round: u32) {
    for key in 0..KEYS {
        store.set(key.to_string(), format!("{round:100}")).unwrap();
    }
    store.compact().unwrap();
    store.checkpoint().unwrap();
}

/// Copies the store, and performs a round of writes during each of the first two steps of the copy.
/// Returns the result of the copy and the number of the last round.
fn copy_beside_writes(disk: &TransientDisk, store: &KvStore) -> (io::Result<()>, u32) {
    let round = Cell::new(0);
    let copied = disk.copy_files(&|| {
        if round.get() < 2 {
            round.set(round.get() + 1);
            write(store, round.get());
        }
        Ok(())
    });
    (copied, round.get())
}

#[track_caller]
fn assert_has(store: &KvStore, round: u32) {
    for key in 0..KEYS {
        assert_eq!(store.get(key.to_string()).unwrap().unwrap(), format!("{round:100}").as_bytes());
    }
}

fn after_power_cut(real: &SimDisk) -> KvStore {
    let image = real.crashed_image(CrashPlan::LoseUnsynced);
    KvStore::open_with("/data", options(Arc::new(image))).unwrap()
}

#[test]
fn a_private_store_syncs_nothing_and_has_no_files() {
    let (real, _, store) = filled();
    let before = real.device_call_count() as usize;
    write(&store, 1);
    store.sync().unwrap();
    assert_has(&store, 1);
    store.close().unwrap();
    let is_sync = |kind| matches!(kind, CallKind::Sync | CallKind::SyncDirectory);
    assert!(!real.trace()[before..].iter().any(|call| is_sync(call.kind)));
    assert!(real.list(Path::new("/data")).unwrap().is_empty());
}

#[test]
fn files_continue_in_memory_while_the_volume_is_full() {
    let real = SimDisk::new();
    let directory = Path::new("/data");
    real.create_directory(directory).unwrap();
    let place = TransientLocation::Volume(directory.to_owned());
    let disk = Arc::new(TransientDisk::new(Arc::new(real.clone()), directory, place));
    let store = KvStore::open_with(directory, options(Arc::clone(&disk) as _)).unwrap();
    let on_heap = || disk.memory.usage().unwrap().on_heap;
    write(&store, 0);
    assert_eq!(on_heap(), 0);
    // Vary the capacity so that the volume fills up at different offsets within files and records.
    for (round, capacity) in (0..20_000).step_by(997).enumerate() {
        real.set_capacity(capacity);
        write(&store, round as u32);
        assert_has(&store, round as u32);
        assert!(capacity > 0 || on_heap() > 0);
    }
    assert!(store.verify(|_| ()).unwrap().is_intact());
    real.set_capacity(0);
    write(&store, 50);
    real.set_capacity(1 << 30);
    disk.create_and_lock_directory().unwrap();
    disk.copy_files(&|| Ok(())).unwrap();
    store.sync().unwrap();
    assert_has(&after_power_cut(&real), 50);
}

#[test]
fn a_write_and_a_read_can_span_the_volume_and_the_memory() {
    let real = SimDisk::new();
    let directory = Path::new("/data");
    real.create_directory(directory).unwrap();
    let place = TransientLocation::Volume(directory.to_owned());
    let disk = TransientDisk::new(Arc::new(real.clone()), directory, place);
    let file = disk.open(&disk.folder.join("file"), Access::CreateNew { capacity: 100 }).unwrap();
    let on_heap = || disk.memory.usage().unwrap().on_heap;
    file.allocate(4).unwrap();
    real.fill();
    file.allocate(10).unwrap();
    file.write_at(0, b"0123456789").unwrap();
    assert_eq!((&*file.read(2, 5).unwrap(), on_heap()), (&b"23456"[..], 6));
    assert_eq!(&*file.read(5, 5).unwrap(), b"56789");
    assert!(file.read(5, 6).is_err());
    file.truncate(3).unwrap();
    real.set_capacity(100);
    file.allocate(5).unwrap();
    assert_eq!((&*file.read(0, 5).unwrap(), on_heap()), (&b"012\0\0"[..], 0));
}

#[test]
fn the_copies_have_the_writes_before_during_and_after_the_copy() {
    let (real, disk, store) = filled();
    disk.create_and_lock_directory().unwrap();
    let (copied, round) = copy_beside_writes(&disk, &store);
    copied.unwrap();
    store.sync().unwrap();
    assert_has(&after_power_cut(&real), round);
    write(&store, 7);
    store.sync().unwrap();
    assert_has(&store, 7);
    assert_has(&after_power_cut(&real), 7);
}

#[test]
fn an_io_error_during_the_copy_fails_no_write_and_leaves_no_files() {
    for call in 1.. {
        let (real, disk, store) = filled();
        disk.create_and_lock_directory().unwrap();
        let failing = real.device_call_count() + call;
        real.fail_at(failing, Fault::DeviceError);
        let (copied, round) = copy_beside_writes(&disk, &store);
        if real.device_call_count() < failing {
            return assert!(copied.is_ok() && call > 20);
        }
        assert!(copied.is_err(), "call {call}");
        disk.remove_unused_directory().unwrap();
        assert!(real.list(&disk.folder).unwrap_or_default().is_empty());
        assert_has(&store, round);
        disk.create_and_lock_directory().unwrap();
        disk.copy_files(&|| Ok(())).unwrap();
        store.sync().unwrap();
        assert_has(&after_power_cut(&real), round);
    }
}

#[test]
fn the_folder_of_another_store_is_not_claimed() {
    let (real, disk, _store) = filled();
    KvStore::open_with("/data", options(Arc::new(real))).unwrap().close().unwrap();
    assert!(disk.create_and_lock_directory().is_err());
}
