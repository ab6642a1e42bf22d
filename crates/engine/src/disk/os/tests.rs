//! Tests `OsDisk` against the real file system, in a temporary directory.

use std::borrow::Cow;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::thread;

use super::*;

const CAPACITY: u64 = 1 << 20;
/// A multiple of the page size on any platform, in bytes.
const PAGE: u64 = 64 << 10;

struct Folder {
    directory: tempfile::TempDir,
}

impl Folder {
    fn new() -> Folder {
        Folder { directory: tempfile::tempdir().unwrap() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Creates a file of `length` nonzero bytes, in a pattern that differs from page to page.
    fn create(&self, name: &str, length: u64) -> Arc<dyn DiskFile> {
        let file = open(&self.path(name), Access::CreateNew { capacity: CAPACITY }).unwrap();
        file.allocate(length).unwrap();
        file.write_at(0, &pattern(length)).unwrap();
        file
    }
}

fn open(path: &Path, access: Access) -> io::Result<Arc<dyn DiskFile>> {
    OsDisk::new().open(path, access)
}

fn pattern(length: u64) -> Vec<u8> {
    (0..length).map(|place| (place / PAGE % 16 + place % 7) as u8 + 1).collect()
}

fn kind<T>(result: io::Result<T>) -> io::ErrorKind {
    result.err().expect("an error").kind()
}

fn truncate_externally(path: &Path, length: u64) {
    File::options().write(true).open(path).unwrap().set_len(length).unwrap();
}

#[test]
fn a_file_is_written_read_truncated_and_reopened() {
    let folder = Folder::new();
    let path = folder.path("file");
    let file = folder.create("file", 3 * PAGE);
    assert_eq!(file.length(), 3 * PAGE);
    assert!(matches!(file.read(5, 9).unwrap(), Cow::Borrowed(_)));
    assert_eq!(*file.read(0, 3 * PAGE as usize).unwrap(), *pattern(3 * PAGE));
    assert_eq!(file.read_copy(PAGE, 10).unwrap(), file.read(PAGE, 10).unwrap().into_owned());
    file.truncate(PAGE).unwrap();
    file.sync().unwrap();
    assert_eq!(fs::read(&path).unwrap(), pattern(PAGE));

    file.allocate(2 * PAGE).unwrap();
    assert_eq!(*file.read(PAGE, PAGE as usize).unwrap(), [0; PAGE as usize], "new bytes are zeros");
    drop(file);
    let again = open(&path, Access::ReadWrite { capacity: CAPACITY }).unwrap();
    assert_eq!(again.length(), 2 * PAGE);
    again.write_at(2 * PAGE - 1, &[9]).unwrap();
    let reader = open(&path, Access::ReadOnly).unwrap();
    assert_eq!(*reader.read(2 * PAGE - 1, 1).unwrap(), [9]);
    reader.sync().unwrap();
}

#[test]
fn a_disk_without_mappings_reads_and_writes_the_same() {
    let folder = Folder::new();
    let disk = OsDisk::without_mappings();
    let path = folder.path("file");
    let file = disk.open(&path, Access::CreateNew { capacity: CAPACITY }).unwrap();
    file.allocate(PAGE).unwrap();
    file.append_at(0, b"one").unwrap();
    file.sync().unwrap();
    let sealed = disk.open(&path, Access::ReadOnly).unwrap();
    for file in [file, sealed] {
        assert!(matches!(file.read(0, 3).unwrap(), Cow::Owned(bytes) if bytes == b"one"));
        file.will_need(0, 3);
    }
}

#[test]
fn read_ahead_accepts_out_of_bounds_ranges() {
    let folder = Folder::new();
    folder.create("file", 3 * PAGE);
    for access in [Access::ReadOnly, Access::ReadWrite { capacity: CAPACITY }] {
        let file = open(&folder.path("file"), access).unwrap();
        file.will_need(PAGE + 5, PAGE as usize);
        file.will_need(5, usize::MAX);
        file.will_need(u64::MAX, 1);
        assert_eq!(*file.read(0, 3 * PAGE as usize).unwrap(), *pattern(3 * PAGE));
    }
}

#[test]
fn appends_preserve_earlier_data_and_are_followed_by_zeros() {
    let folder = Folder::new();
    let file = open(&folder.path("file"), Access::CreateNew { capacity: CAPACITY }).unwrap();
    file.allocate(4 * PAGE).unwrap();
    let mut expected = Vec::new();
    let append = |expected: &mut Vec<u8>, length| {
        file.append_at(expected.len() as u64, &pattern(length)).unwrap();
        expected.extend(pattern(length));
    };
    let check = |expected: &[u8]| {
        let written = expected.len();
        let rest = file.length() as usize - expected.len();
        assert!(*file.read(0, written).unwrap() == *expected);
        assert!(file.read(written as u64, rest).unwrap().iter().all(|byte| *byte == 0));
    };
    for number in 0..40 {
        append(&mut expected, [10, 5_000, 3, 17_000][number % 4]);
        // Sync some appends individually and others in groups.
        if number % 3 == 0 || number < 10 {
            file.sync().unwrap();
        }
        check(&expected);
    }
    file.sync().unwrap();
    file.write_at(100, b"mended").unwrap();
    expected[100..106].copy_from_slice(b"mended");
    check(&expected);
    expected.truncate(7_777);
    file.truncate(7_777).unwrap();
    file.allocate(CAPACITY).unwrap();
    file.sync().unwrap();
    append(&mut expected, 5_000);
    check(&expected);
}

#[test]
fn space_is_really_reserved() {
    use std::os::unix::fs::MetadataExt;

    let folder = Folder::new();
    let file = open(&folder.path("file"), Access::CreateNew { capacity: CAPACITY }).unwrap();
    file.allocate(CAPACITY).unwrap();
    let reserved = fs::metadata(folder.path("file")).unwrap().blocks() * 512;
    assert!(reserved >= CAPACITY, "{reserved}");
    file.truncate(PAGE).unwrap();
    let reserved = fs::metadata(folder.path("file")).unwrap().blocks() * 512;
    assert!(reserved < CAPACITY / 2, "{reserved}");
}

#[test]
fn opening_says_what_is_wrong() {
    let folder = Folder::new();
    let path = folder.path("file");
    assert_eq!(kind(open(&path, Access::ReadOnly)), io::ErrorKind::NotFound);
    assert_eq!(kind(open(&path, Access::ReadWrite { capacity: 1 })), io::ErrorKind::NotFound);
    folder.create("file", PAGE);
    assert_eq!(
        kind(open(&path, Access::CreateNew { capacity: CAPACITY })),
        io::ErrorKind::AlreadyExists
    );
    let short = Access::ReadWrite { capacity: PAGE - 1 };
    assert_eq!(kind(open(&path, short)), io::ErrorKind::InvalidInput);
    assert!(open(folder.directory.path(), Access::ReadOnly).is_err());
}

#[test]
fn out_of_bounds_operations_are_rejected() {
    let folder = Folder::new();
    let file = folder.create("file", 100);
    for (offset, length) in [(100, 1), (0, 101), (u64::MAX, 2), (99, usize::MAX)] {
        assert_eq!(kind(file.read(offset, length)), io::ErrorKind::UnexpectedEof);
        assert_eq!(kind(file.read_copy(offset, length)), io::ErrorKind::UnexpectedEof);
    }
    assert_eq!(kind(file.write_at(99, b"ab")), io::ErrorKind::InvalidInput);
    assert_eq!(kind(file.write_at(u64::MAX, b"ab")), io::ErrorKind::InvalidInput);
    assert_eq!(kind(file.allocate(CAPACITY + 1)), io::ErrorKind::InvalidInput);
    assert_eq!(kind(file.truncate(101)), io::ErrorKind::InvalidInput);
    file.allocate(10).unwrap();
    assert_eq!(file.length(), 100, "allocate never shrinks");
    assert_eq!(fs::read(folder.path("file")).unwrap(), pattern(100));
    assert!(file.read(100, 0).unwrap().is_empty());
}

#[test]
fn a_read_only_file_is_not_written() {
    let folder = Folder::new();
    folder.create("file", 100);
    let file = open(&folder.path("file"), Access::ReadOnly).unwrap();
    for refused in [file.write_at(0, b"x"), file.allocate(200), file.truncate(0)] {
        assert_eq!(kind(refused), io::ErrorKind::PermissionDenied);
    }
    assert_eq!(fs::read(folder.path("file")).unwrap(), pattern(100));
}

#[test]
fn an_empty_file_can_be_opened() {
    let folder = Folder::new();
    folder.create("file", 0);
    let file = open(&folder.path("file"), Access::ReadOnly).unwrap();
    assert!(file.read(0, 0).unwrap().is_empty());
    assert_eq!(kind(file.read(0, 1)), io::ErrorKind::UnexpectedEof);
}

#[cfg(target_os = "linux")]
#[test]
fn a_read_only_file_keeps_no_descriptor() {
    let folder = Folder::new();
    let path = folder.path("file");
    let descriptors = || {
        let open = fs::read_dir("/proc/self/fd").unwrap().map(|entry| entry.unwrap().path());
        open.filter(|descriptor| fs::read_link(descriptor).is_ok_and(|to| to == path)).count()
    };
    let writer = folder.create("file", PAGE);
    assert_eq!(descriptors(), 1);
    let readers: Vec<_> = (0..50).map(|_| open(&path, Access::ReadOnly).unwrap()).collect();
    for reader in &readers {
        assert_eq!(*reader.read(0, 8).unwrap(), *pattern(8));
        assert_eq!(reader.read_copy(0, 8).unwrap(), pattern(8));
    }
    assert_eq!(descriptors(), 1);
    drop(writer);
    assert_eq!(descriptors(), 0);
}

#[test]
fn a_file_too_large_to_map_is_read_and_written_all_the_same() {
    let folder = Folder::new();
    let path = folder.path("file");
    let file = open(&path, Access::CreateNew { capacity: 1 << 60 }).unwrap();
    file.allocate(PAGE).unwrap();
    file.write_at(10, b"unmapped").unwrap();
    assert!(matches!(file.read(10, 8).unwrap(), Cow::Owned(bytes) if bytes == b"unmapped"));
    file.sync().unwrap();
    assert!(!file.has_faulted());
    assert_eq!(kind(file.write_at(PAGE - 1, b"ab")), io::ErrorKind::InvalidInput);
}

#[test]
fn a_failed_allocation_leaves_the_file_unchanged() {
    let folder = Folder::new();
    let path = folder.path("file");
    let file = open(&path, Access::CreateNew { capacity: 1 << 60 }).unwrap();
    file.allocate(100).unwrap();
    let kind = kind(file.allocate(1 << 60));
    assert!(matches!(kind, io::ErrorKind::StorageFull | io::ErrorKind::FileTooLarge), "{kind:?}");
    assert_eq!(file.length(), 100);
    assert_eq!(fs::metadata(&path).unwrap().len(), 100);
    file.allocate(200).unwrap();
    file.write_at(150, b"fine").unwrap();
}

#[test]
fn a_reader_survives_external_truncation() {
    let folder = Folder::new();
    let path = folder.path("file");
    folder.create("file", 4 * PAGE);
    let file = open(&path, Access::ReadOnly).unwrap();
    assert!(!file.has_faulted());
    let kept = file.read(3 * PAGE, 16).unwrap();
    truncate_externally(&path, PAGE);
    assert_eq!(*kept, [0; 16], "zeros in place of what is gone");
    assert!(file.has_faulted());
    assert_eq!(kind(file.read_copy(3 * PAGE, 16)), io::ErrorKind::UnexpectedEof);
    assert_eq!(kind(file.read(3 * PAGE, 16)), io::ErrorKind::UnexpectedEof, "from now on");
    assert_eq!(*file.read(0, 64).unwrap(), *pattern(64), "the rest is still there");
    assert_eq!(file.read_copy(0, 64).unwrap(), pattern(64));
}

#[test]
fn a_write_fails_after_external_truncation() {
    let small = b"from the first page to the second".to_vec();
    let large = pattern(2 * PAGE);
    // Cover both write paths: large writes and the first writes after a sync use a system call,
    // while the others use the mapping.
    for (earlier, bytes) in [(0, &small), (0, &large), (20, &small), (20, &large)] {
        let folder = Folder::new();
        let path = folder.path("file");
        let file = folder.create("file", 4 * PAGE);
        for _ in 0..earlier {
            file.write_at(0, b"fine").unwrap();
        }
        truncate_externally(&path, PAGE);
        file.write_at(0, b"fine").unwrap();
        assert!(!file.has_faulted());
        assert!(file.write_at(PAGE - 2, bytes).is_err());
        assert!(file.has_faulted());
        assert!(file.write_at(0, b"no").is_err(), "and so is every later one");
        assert_eq!(fs::metadata(&path).unwrap().len(), PAGE);
    }
}

#[test]
fn a_different_file_at_the_same_path_is_not_read() {
    let folder = Folder::new();
    let path = folder.path("file");
    folder.create("file", 64);
    let file = open(&path, Access::ReadOnly).unwrap();
    folder.create("other", 64).write_at(0, &[0; 64]).unwrap();
    OsDisk::new().rename(&folder.path("other"), &path).unwrap();
    assert_eq!(*file.read(0, 64).unwrap(), *pattern(64), "the mapping is still the old file");
    assert_eq!(kind(file.read_copy(0, 64)), io::ErrorKind::NotFound);
    OsDisk::new().remove(&path).unwrap();
    assert_eq!(*file.read(0, 64).unwrap(), *pattern(64));
    assert_eq!(kind(file.read_copy(0, 64)), io::ErrorKind::NotFound);
}

#[test]
fn threads_write_and_read_different_bytes_of_one_file() {
    let folder = Folder::new();
    let file = folder.create("file", CAPACITY);
    let each = CAPACITY / 8;
    thread::scope(|scope| {
        for thread in 0..8 {
            let file = &file;
            scope.spawn(move || {
                for offset in (thread * each..(thread + 1) * each).step_by(100) {
                    let bytes = offset.to_le_bytes();
                    file.write_at(offset, &bytes).unwrap();
                    assert_eq!(*file.read(offset, 8).unwrap(), bytes);
                }
            });
        }
    });
    file.sync().unwrap();
    let bytes = fs::read(folder.path("file")).unwrap();
    for offset in (0..8).flat_map(|thread| (thread * each..(thread + 1) * each).step_by(100)) {
        assert_eq!(bytes[offset as usize..][..8], offset.to_le_bytes());
    }
}

/// An attacker could plant a symbolic link to make the store overwrite someone else's file.
#[test]
fn symbolic_links_are_not_followed() {
    let folder = Folder::new();
    folder.create("target", 64);
    let link = |name: &str, target: &str| {
        std::os::unix::fs::symlink(folder.path(target), folder.path(name)).unwrap();
        folder.path(name)
    };
    let to_file = link("to file", "target");
    assert!(open(&to_file, Access::ReadOnly).is_err());
    assert!(open(&to_file, Access::ReadWrite { capacity: CAPACITY }).is_err());
    let to_nothing = link("to nothing", "missing");
    assert!(open(&to_nothing, Access::CreateNew { capacity: CAPACITY }).is_err());
    assert!(OsDisk::new().lock(&to_nothing).is_err());
    assert!(!folder.path("missing").exists());
}

/// Covers the case in which root creates files in a directory that belongs to a service account.
#[test]
fn new_files_belong_to_the_owner_of_their_directory_who_alone_reads_them() {
    use std::os::unix::fs::{MetadataExt, chown};

    let folder = Folder::new();
    let directory = folder.path("");
    if rustix::process::geteuid().is_root() {
        chown(&directory, Some(12_345), Some(12_345)).unwrap();
    }
    let owner = fs::metadata(&directory).unwrap().uid();
    let disk = OsDisk::new();
    disk.create_directory(&folder.path("logs")).unwrap();
    disk.open(&folder.path("logs/file"), Access::CreateNew { capacity: 10 }).unwrap();
    drop(disk.lock(&folder.path("logs/lock")).unwrap());
    for name in ["logs", "logs/file", "logs/lock"] {
        let metadata = fs::metadata(folder.path(name)).unwrap();
        assert_eq!(metadata.uid(), owner, "{name}");
        assert!(metadata.is_dir() || metadata.mode() & 0o777 == 0o600, "{name}");
    }
}

#[test]
fn a_lock_is_held_by_one_process_until_its_release() {
    let folder = Folder::new();
    let path = folder.path("lock");
    fs::write(&path, "4000000000 left by a process of long ago").unwrap();
    let lock = OsDisk::new().lock(&path).unwrap();
    assert_eq!(fs::read_to_string(&path).unwrap(), format!("{}\n", process::id()));
    let refused = OsDisk::new().lock(&path);
    assert!(matches!(refused, Err(LockError::Held(Some(pid))) if pid == process::id()));
    drop(lock);
    assert!(path.exists(), "the file stays");
    drop(OsDisk::new().lock(&path).unwrap());
    let nowhere = OsDisk::new().lock(&folder.path("missing/lock"));
    assert!(
        matches!(nowhere, Err(LockError::Io(error)) if error.kind() == io::ErrorKind::NotFound)
    );
}

#[test]
fn a_lock_file_without_a_pid_names_no_holder() {
    let folder = Folder::new();
    let path = folder.path("lock");
    let _lock = OsDisk::new().lock(&path).unwrap();
    fs::write(&path, "no number").unwrap();
    assert!(matches!(OsDisk::new().lock(&path), Err(LockError::Held(None))));
}

#[test]
fn names_are_changed_and_listed_in_order() {
    let folder = Folder::new();
    let disk = OsDisk::new();
    folder.create("b", 10);
    disk.hard_link(&folder.path("b"), &folder.path("c")).unwrap();
    disk.rename(&folder.path("b"), &folder.path("a")).unwrap();
    disk.create_directory(&folder.path("d")).unwrap();
    fs::write(folder.directory.path().join(OsStr::from_bytes(b"\xff")), "not UTF-8").unwrap();
    assert_eq!(disk.list(folder.directory.path()).unwrap(), ["a", "c", "d"]);
    disk.sync_directory(folder.directory.path()).unwrap();
    disk.remove(&folder.path("a")).unwrap();
    assert_eq!(fs::read(folder.path("c")).unwrap(), pattern(10));
    assert_eq!(kind(disk.remove(&folder.path("a"))), io::ErrorKind::NotFound);
    assert_eq!(kind(disk.list(&folder.path("missing"))), io::ErrorKind::NotFound);
    assert_eq!(kind(disk.sync_directory(&folder.path("missing"))), io::ErrorKind::NotFound);
    let linked = disk.hard_link(&folder.path("c"), &folder.path("d"));
    assert_eq!(kind(linked), io::ErrorKind::AlreadyExists);
}

#[test]
fn directories_are_created_with_their_parents() {
    let folder = Folder::new();
    let disk = OsDisk::new();
    let path = folder.path("x/y/z");
    disk.create_directory(&path).unwrap();
    disk.create_directory(&path).unwrap();
    assert!(path.is_dir());
    folder.create("file", 1);
    assert!(disk.create_directory(&folder.path("file")).is_err());
    assert!(disk.create_directory(&folder.path("file/below")).is_err());
}

#[test]
fn free_space_clocks_and_random_numbers_are_plausible() {
    let disk = OsDisk::new();
    assert!(disk.free_space(Path::new("/")).unwrap() > 0);
    assert!(disk.free_space(Path::new("/missing")).is_err());
    let in_2024 = UnixMillis(1_704_067_200_000);
    assert!(disk.wall_clock() > in_2024);
    let before = disk.monotonic();
    thread::sleep(Duration::from_millis(2));
    assert!(disk.monotonic() >= before + Duration::from_millis(2));
    let mut numbers: Vec<u64> = (0..100).map(|_| disk.random()).collect();
    numbers.sort_unstable();
    numbers.dedup();
    assert_eq!(numbers.len(), 100);
}

#[cfg(target_os = "linux")]
#[test]
fn direct_reads_return_the_bytes_of_any_range() {
    // Avoid `/tmp`, which may be an in-memory file system without direct I/O.
    let folder = Folder { directory: tempfile::tempdir_in("/var/tmp").unwrap() };
    let length = PAGE + 100;
    let read = |file: &dyn DiskFile, ranges: &[(usize, usize)]| {
        let read = |&(offset, length)| DirectRead { file, offset: offset as u64, length };
        OsDisk::new().read_directly(&ranges.iter().map(read).collect::<Vec<_>>())
    };
    let bytes = pattern(length);
    assert_eq!(read(&*folder.create("file", length), &[(0, 8)]), [Some(bytes[..8].to_vec())]);
    let file = open(&folder.path("file"), Access::ReadOnly).unwrap();
    let page = PAGE as usize;
    // The last range extends past the end of the file.
    let ranges = [(0, 512), (8, 8), (4090, 20), (1000, 9000), (page - 8, 108), (page, 101)];
    // Test single reads, a small batch, and a batch that exceeds the AIO queue depth.
    for ranges in ranges.chunks(1).chain([&ranges[..], &ranges.repeat(20)]) {
        let expected = ranges.iter().map(|(at, length)| bytes.get(*at..at + length).map(Vec::from));
        assert_eq!(read(&*file, ranges), expected.collect::<Vec<_>>());
    }
}
