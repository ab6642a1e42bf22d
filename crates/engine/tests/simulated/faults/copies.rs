//! Tests that an interrupted backup or restore is never mistaken for a store, and that the next
//! attempt replaces it.

use std::path::Path;
use std::sync::Arc;

use aryavarth::disk::Disk;
use aryavarth::disk::sim::{CrashPlan, SimDisk};
use aryavarth::{BackupReport, Create, Error, KvStore, Options, Result, restore, verify_directory};

use crate::common::{PanicContext, STORE};

const COPY: &str = "/new/copy";
const KEYS: u64 = 20;
const PLANS: [CrashPlan; 5] = [
    CrashPlan::KillProcess,
    CrashPlan::LoseUnsynced,
    CrashPlan::KeepAll,
    CrashPlan::LoseBytes,
    CrashPlan::LoseNames,
];

fn options(disk: &SimDisk) -> Options {
    Options::tiny_for_tests().disk(Arc::new(disk.clone()))
}

fn written() -> SimDisk {
    let disk = SimDisk::with_seed(1);
    let store = KvStore::open_with(STORE, options(&disk)).unwrap();
    (0..KEYS).for_each(|number| store.set(number.to_le_bytes(), [b'x'; 600]).unwrap());
    store.close().unwrap();
    disk
}

/// Copies the store by taking a backup, which shares files with the original.
fn back_up(disk: &SimDisk) -> Result<BackupReport> {
    KvStore::open_with(STORE, options(disk))?.backup(COPY)
}

/// Copies the store with `restore`, which duplicates the file contents.
fn restore_store(disk: &SimDisk) -> Result<BackupReport> {
    restore(STORE, COPY, &options(disk), |_| ())
}

fn open_copy(disk: &SimDisk, create: Create) -> Result<KvStore> {
    KvStore::open_with(COPY, options(disk).create(create))
}

/// Asserts that every attempt to use the copy as a store fails with `Error::UnfinishedCopy`.
fn assert_unfinished(disk: &SimDisk) {
    let outcomes = [
        open_copy(disk, Create::Never).map(drop),
        open_copy(disk, Create::IfMissing).map(drop),
        KvStore::salvage(COPY, options(disk)).map(drop),
        verify_directory(COPY, &options(disk), |_| ()).map(drop),
        restore(COPY, "/other", &options(disk), |_| ()).map(drop),
    ];
    for outcome in outcomes {
        let Err(Error::UnfinishedCopy { path }) = outcome else { panic!("{outcome:?}") };
        assert_eq!(path, Path::new(COPY));
    }
}

fn interrupt_everywhere(copy: fn(&SimDisk) -> Result<BackupReport>) {
    let written = written();
    let mut unfinished = 0;
    let mut finished = 0;
    for call in 1.. {
        let disk = written.crashed_image(CrashPlan::KillProcess);
        disk.crash_at(call);
        let outcome = copy(&disk);
        if !disk.is_crashed() {
            outcome.unwrap();
            break;
        }
        for plan in PLANS {
            let _context = PanicContext(|| format!("crash at call {call}, {plan:?}"));
            let image = disk.crashed_image(plan);
            match open_copy(&image, Create::Never) {
                Ok(store) => {
                    assert_eq!(store.len(), KEYS);
                    assert!(store.verify(|_| ()).unwrap().is_intact());
                    finished += 1;
                    continue;
                }
                Err(Error::NoStore { .. }) => {}
                Err(_) => {
                    assert_unfinished(&image);
                    unfinished += 1;
                }
            }
            copy(&image).unwrap();
            assert_eq!(open_copy(&image, Create::Never).unwrap().len(), KEYS);
        }
    }
    assert!(unfinished > 10 && finished > 0, "{unfinished} unfinished, {finished} finished");
}

#[test]
fn an_interrupted_backup_is_no_store_and_is_replaced() {
    interrupt_everywhere(back_up);
}

#[test]
fn an_interrupted_restore_is_no_store_and_is_replaced() {
    interrupt_everywhere(restore_store);
}

/// Earlier versions wrote copies directly to `logs`, so an interrupted one could leave zero-filled
/// segments there.
#[test]
fn segments_that_were_allocated_and_not_written_are_no_store() {
    for length in [100, 1 << 20] {
        let disk = SimDisk::new();
        disk.put_file(&Path::new(COPY).join("logs/0000000001.log"), &vec![0; length]);
        assert_unfinished(&disk);
    }
}

#[test]
fn a_copy_that_is_being_written_is_not_replaced() {
    let disk = written();
    let files = Path::new(COPY).join("unfinished-copy");
    disk.put_file(&files.join("0000000001.seg"), b"of another process");
    let lock = disk.lock_directory_of(&files.join("lock")).unwrap();
    for outcome in [back_up(&disk).map(drop), open_copy(&disk, Create::Never).map(drop)] {
        assert!(matches!(outcome, Err(Error::Locked { .. })), "{outcome:?}");
    }
    assert_eq!(disk.contents(&files.join("0000000001.seg")), b"of another process");
    drop(lock);
    back_up(&disk).unwrap();
    assert_eq!(open_copy(&disk, Create::Never).unwrap().len(), KEYS);
}

#[test]
fn files_of_others_are_not_replaced() {
    let disk = written();
    let notes = Path::new(COPY).join("unfinished-copy/notes");
    disk.put_file(&notes, b"keep");
    assert!(matches!(back_up(&disk), Err(Error::NotEmpty { .. })));
    assert_eq!(disk.contents(&notes), b"keep");
}
