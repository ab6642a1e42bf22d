//! Applies each kind of corruption at positions throughout a store's files.

use std::path::Path;

use aryavarth::disk::sim::{CallKind, CrashPlan, SimDisk};
use aryavarth::{Durability, Error};
use aryavarth_testkit::{is_exhaustive, sample};

use super::subject::{CorruptionFixture, FileRange, StopMode, TornTailTolerance};
use crate::common::run::reopen;
use crate::common::{KvStore, PanicContext, STORE, store_folder};

fn place(path: &Path, start: u64, end: u64) -> FileRange {
    FileRange { path: path.to_owned(), bytes: start..end }
}

/// Returns a range that covers the whole file, including any offset past its end that an error may
/// report.
fn whole(path: &Path) -> FileRange {
    place(path, 0, u64::MAX)
}

/// Returns the bits to flip in the byte at `offset`: three by default, or all in exhaustive mode.
/// Checkpoints get fewer, because they are long and mostly consist of checksums of empty data.
fn bits(path: &Path, offset: u64, length: u64) -> Vec<u8> {
    let rotating = (offset % 8) as u8;
    let is_checkpoint = path.ends_with("checkpoint");
    if is_exhaustive() {
        return if is_checkpoint { vec![rotating] } else { (0..8).collect() };
    }
    if is_checkpoint {
        let is_sparse = offset > 64 && offset + 400 < length && !offset.is_multiple_of(61);
        return if is_sparse { Vec::new() } else { vec![rotating] };
    }
    vec![rotating, (rotating + 3) % 8, (rotating + 6) % 8]
}

#[test]
fn a_flipped_bit_in_a_closed_store() {
    let subject = CorruptionFixture::new(StopMode::Closed);
    assert!(subject.segments().len() > 3, "{:?}", subject.segments());
    for (path, length) in subject.files() {
        for offset in sample(0..length, 8) {
            for bit in bits(&path, offset, length) {
                let _context =
                    PanicContext(|| format!("{} byte {offset} bit {bit}", path.display()));
                let touched = [place(&path, offset, offset + 1)];
                // Manifests and checkpoints are validated as a whole, so an error may report any
                // offset in them.
                let is_log = path.extension().is_some_and(|extension| extension == "seg");
                let touched = if is_log { touched } else { [whole(&path)] };
                subject.check_corruption(
                    |disk| disk.flip_bit(&path, offset, bit),
                    &touched,
                    TornTailTolerance::Proven,
                );
            }
        }
    }
}

#[test]
fn corruption_of_a_killed_store() {
    let subject = CorruptionFixture::new(StopMode::Killed);
    let (last, start) = subject.last_commit_location();
    let last_length = subject.places[&b"key-10"[..]].bytes.end - start;
    let mut unproven = 0_u64;
    let mut taken_back = 0_u64;
    for (path, length) in subject.segments() {
        // Every byte of the last commit is tried, because the test counts those that roll it back.
        let last_commit = if path == last { start..start + last_length } else { 0..0 };
        let others = sample(0..length, 16).filter(|offset| !last_commit.contains(offset));
        for offset in others.chain(last_commit.clone()) {
            let _context = PanicContext(|| format!("{} byte {offset}", path.display()));
            let tail = if path == last && offset >= start {
                TornTailTolerance::LastCommit
            } else {
                TornTailTolerance::Proven
            };
            if tail == TornTailTolerance::LastCommit {
                unproven += 1;
            }
            let flip = |disk: &SimDisk| disk.flip_bit(&path, offset, (offset % 8) as u8);
            subject.check_corruption(flip, &[place(&path, offset, offset + 1)], tail);
            let corrupt = subject.copy_disk();
            flip(&corrupt);
            let lost = reopen(&corrupt, Durability::Always)
                .is_ok_and(|store| store.get(b"key-10").is_ok_and(|value| value.is_none()));
            taken_back += u64::from(lost);
        }
    }
    // A bit flip rolls back the last commit if and only if it hits that commit's own bytes.
    assert_eq!(taken_back, last_length);
    assert!(unproven >= last_length);
}

#[test]
fn swapped_blocks() {
    let subject = CorruptionFixture::new(StopMode::Closed);
    let files = subject.files();
    for (a, length_a) in &files {
        for (b, length_b) in &files {
            for size in [64_u64, 512, 4096] {
                let blocks_a = length_a / size;
                let blocks_b = length_b / size;
                for block in 0..blocks_a.min(6) {
                    let other = (block + 1) % blocks_b.max(1);
                    if blocks_b == 0 || (a == b && block == other) {
                        continue;
                    }
                    let at_a = block * size;
                    let at_b = other * size;
                    let _context = PanicContext(|| format!("{size}: {a:?} {at_a}, {b:?} {at_b}"));
                    let swap =
                        |disk: &SimDisk| disk.swap_blocks((a, at_a), (b, at_b), size as usize);
                    let touched = [touch(a, at_a, size), touch(b, at_b, size)];
                    subject.check_corruption(swap, &touched, TornTailTolerance::Proven);
                }
            }
        }
    }
}

/// Returns the byte range that is affected when a block is corrupted. In a segment, this is only
/// the block itself. In any other file it is the entire file, because such files are validated as a
/// whole.
fn touch(path: &Path, offset: u64, length: u64) -> FileRange {
    let is_log = path.extension().is_some_and(|extension| extension == "seg");
    if is_log { place(path, offset, offset + length) } else { whole(path) }
}

#[test]
fn swapped_records() {
    let subject = CorruptionFixture::new(StopMode::Closed);
    let mut swapped = 0;
    for (number, a) in subject.records.iter().enumerate() {
        for b in &subject.records[number + 1..] {
            let length = a.bytes.end - a.bytes.start;
            if b.bytes.end - b.bytes.start != length {
                continue;
            }
            let swap = |disk: &SimDisk| {
                let from = (&*a.path, a.bytes.start);
                let to = (&*b.path, b.bytes.start);
                disk.swap_blocks(from, to, length as usize);
            };
            subject.check_corruption(swap, &[a.clone(), b.clone()], TornTailTolerance::Proven);
            swapped += 1;
        }
    }
    assert!(swapped > 5, "{swapped} pairs of one length");
}

#[test]
fn swapped_deleted_and_emptied_files() {
    let subject = CorruptionFixture::new(StopMode::Closed);
    let files = subject.files();
    for (number, (a, length)) in files.iter().enumerate() {
        let _context = PanicContext(|| format!("{a:?}"));
        for (b, _) in &files[number + 1..] {
            let touched = [whole(a), whole(b)];
            subject.check_corruption(
                |disk| disk.swap_files(a, b),
                &touched,
                TornTailTolerance::Proven,
            );
        }
        if !a.ends_with("checkpoint") {
            subject.check_corruption(|disk| disk.delete(a), &[whole(a)], TornTailTolerance::Proven);
        }
        let step = if *length > 5000 { 1009 } else { 7 };
        for shorter in (0..*length).step_by(step).chain([length - 1]) {
            let touched = [place(a, shorter, u64::MAX)];
            let touched = if is_segment(a) { touched } else { [whole(a)] };
            let _context = PanicContext(|| format!("cut to {shorter}"));
            subject.check_corruption(
                |disk| disk.truncate_file(a, shorter),
                &touched,
                TornTailTolerance::Proven,
            );
        }
    }
}

fn is_segment(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "seg")
}

#[test]
fn a_checkpoint_that_is_gone_costs_nothing_but_time() {
    let subject = CorruptionFixture::new(StopMode::Closed);
    let disk = subject.copy_disk();
    disk.delete(&store_folder().join("checkpoint"));
    let store = reopen(&disk, Durability::Always).unwrap();
    for key in &subject.keys {
        let value = store.get(key).unwrap();
        assert_eq!(value.as_ref(), subject.contents.0.get(key).map(|value| &value.bytes));
    }
}

#[test]
fn zeroed_blocks() {
    for rest in [StopMode::Closed, StopMode::Killed] {
        let subject = CorruptionFixture::new(rest);
        let (last, start) = subject.last_commit_location();
        for (path, length) in subject.files() {
            for size in [8, 64, 512] {
                let step = if length > 5000 { 515 } else { size.min(64) };
                for offset in (0..length.saturating_sub(size)).step_by(step as usize) {
                    let _context = PanicContext(|| format!("{rest:?} {path:?} {offset} + {size}"));
                    let reaches = rest == StopMode::Killed && path == last && offset + size > start;
                    let tail = match (reaches, offset >= start) {
                        (false, _) => TornTailTolerance::Proven,
                        (true, true) => TornTailTolerance::LastCommit,
                        (true, false) => TornTailTolerance::Reached,
                    };
                    let zeros = vec![0; size as usize];
                    let touched = [touch(&path, offset, size)];
                    subject.check_corruption(
                        |disk| disk.overwrite(&path, offset, &zeros),
                        &touched,
                        tail,
                    );
                }
            }
        }
    }
}

/// If a file is replaced by an older version of itself, it is still internally consistent. The
/// replacement can only be detected by comparing the file with the store's other files.
#[test]
fn older_versions_of_files() {
    let subject = CorruptionFixture::new(StopMode::Closed);
    let mut tried = 0;
    for (path, bytes) in &subject.older {
        let _context = PanicContext(|| format!("{path:?}, {} bytes", bytes.len()));
        let disk = subject.copy_disk();
        disk.put_file(path, bytes);
        let opened = reopen(&disk.crashed_image(CrashPlan::KillProcess), Durability::Always);
        match opened {
            Ok(store) => {
                for key in &subject.keys {
                    let Ok(value) = store.get(key) else { continue };
                    let right = subject.contents.0.get(key).map(|value| &value.bytes);
                    assert_eq!(value.as_ref(), right, "{}", String::from_utf8_lossy(key));
                }
            }
            Err(Error::Corrupt { .. }) => {}
            Err(other) => panic!("{other}"),
        }
        tried += 1;
    }
    assert!(tried > 6);
}

/// Closing a store must record the end of its log in the manifest, even if the store was only
/// reopened after its process was killed and nothing new was written.
#[test]
fn corruption_of_a_store_that_was_killed_and_then_closed() {
    for durability in [Durability::Always, Durability::Os] {
        let disk = SimDisk::new();
        let store = reopen(&disk, durability).unwrap();
        (0..10_u8).for_each(|number| store.set([number], "a value").unwrap());
        let disk = disk.crashed_image(CrashPlan::KillProcess);
        drop(store);
        reopen(&disk, durability).unwrap().close().unwrap();
        let log = Path::new(STORE).join("segments/0000000001.seg");
        let place = disk.contents(&log).windows(7).position(|part| part == b"a value").unwrap();
        disk.flip_bit(&log, place as u64, 0);
        assert!(matches!(reopen(&disk, durability), Err(Error::Corrupt { .. })));
    }
}

/// A value consisting of small integers can resemble a series of records. If its write is torn,
/// recovery must not report corruption.
#[test]
fn a_torn_value_of_numbers_is_no_corruption() {
    tear_numbers(|_| {});
}

/// A torn value must not be mistaken for corruption, even if a checkpoint makes recovery skip the
/// records before it.
#[test]
fn a_torn_value_after_a_checkpoint_is_not_corruption() {
    tear_numbers(|store| store.checkpoint().unwrap());
}

fn tear_numbers(before: fn(&KvStore)) {
    let rows = (0..50_000_u64).flat_map(|row| [row * 8, 1]).flat_map(u64::to_le_bytes);
    let rows: Vec<u8> = rows.collect();
    let write = |disk: &SimDisk| {
        let store = reopen(disk, Durability::Always).unwrap();
        (0..3_u8).for_each(|number| store.set([number], "x").unwrap());
        before(&store);
        let _ = store.set("rows", &rows);
        // Leak the store so that it is not closed cleanly.
        std::mem::forget(store);
    };
    let whole = SimDisk::with_seed(1);
    write(&whole);
    let is_log = |path: &Path| path.extension().is_some_and(|extension| extension == "seg");
    let writes = whole.trace().into_iter();
    let writes = writes.filter(|call| call.kind == CallKind::Write && is_log(&call.path));
    let last = writes.map(|call| call.number).max().unwrap();
    let torn = SimDisk::with_seed(1);
    torn.crash_during_write(last, rows.len() / 2);
    write(&torn);
    assert!(torn.is_crashed());
    let found = reopen(&torn.crashed_image(CrashPlan::KillProcess), Durability::Always);
    assert_eq!(found.unwrap().len(), 3);
}
