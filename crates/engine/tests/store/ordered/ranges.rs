//! Tests range scans over ordered keyspaces.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aryavarth::disk::sim::SimDisk;
use aryavarth::{Durability, Entry, Keyspace, KvStore, Options, RangeEnd, SetOptions, WriteBatch};

use super::{filled, key, number, ordered};

fn number_of(key: &[u8]) -> usize {
    std::str::from_utf8(key).unwrap().parse().unwrap()
}

/// Scans the keyspace starting at `end` and returns the key numbers in ascending order, with `None`
/// for each corrupt entry.
fn read_all(events: &Keyspace, end: RangeEnd, check: impl Fn(usize, &[u8])) -> Vec<Option<usize>> {
    let mut range = events.range(..);
    let mut seen = Vec::new();
    loop {
        let next = match end {
            RangeEnd::Start => range.next_ref(),
            RangeEnd::End => range.next_back_ref(),
        };
        match next {
            Ok(Some(entry)) => {
                check(number_of(entry.key), entry.value);
                seen.push(Some(number_of(entry.key)));
            }
            Ok(None) => break,
            Err(error) => {
                assert!(error.is_corruption(), "{error}");
                seen.push(None);
            }
        }
    }
    if end == RangeEnd::End {
        seen.reverse();
    }
    seen
}

/// Opens the segment file on the real disk that contains `text`, and returns it with the offset of
/// `text`.
#[allow(clippy::disallowed_methods, reason = "the tests change the file without the store")]
fn find_in_segments(directory: &Path, text: &[u8]) -> (File, u64) {
    let place = |path: &Path| {
        std::fs::read(path).unwrap().windows(text.len()).position(|part| part == text)
    };
    let files = std::fs::read_dir(directory.join("segments")).unwrap();
    let paths = files.map(|file| file.unwrap().path());
    let mut segments = paths.filter(|path| path.extension().is_some_and(|end| end == "seg"));
    let (path, at) = segments.find_map(|path| place(&path).map(|at| (path, at))).unwrap();
    (File::options().write(true).open(path).unwrap(), at as u64)
}

#[test]
fn a_range_is_read_from_both_ends() {
    let disk = SimDisk::new();
    let (store, expected) = filled(&disk);
    let events = ordered(&store);
    assert!(events.iter().map(number).eq(expected.iter().copied()));
    assert!(events.range(..).rev().map(number).eq(expected.iter().rev().copied()));
    for step in [2, 3, 700] {
        let mut range = events.range(..);
        let mut seen = (Vec::new(), Vec::new());
        for turn in 0.. {
            let is_front = turn % step == 0;
            let next = if is_front { range.next() } else { range.next_back() };
            let Some(entry) = next else { break };
            if is_front { &mut seen.0 } else { &mut seen.1 }.push(number(entry));
        }
        let (front, back) = seen;
        assert!(front.into_iter().chain(back.into_iter().rev()).eq(expected.iter().copied()));
    }
    let count = |range| events.range(range).map(number).count();
    assert_eq!(count(key(100)..key(200)), 67);
    assert_eq!(count(key(200)..key(100)), 0);
    assert_eq!(events.range(..=key(100)).map(number).last(), Some(100));
    assert_eq!(events.range(&key(2999)..).count(), 1);
    assert_eq!(
        events.prefix("0123").map(number).collect::<Vec<_>>(),
        [1231, 1232, 1234, 1235, 1237, 1238]
    );
}

#[test]
fn a_range_is_read_without_copies_of_its_entries() {
    let disk = SimDisk::new();
    let (store, expected) = filled(&disk);
    let events = ordered(&store);
    for end in [RangeEnd::Start, RangeEnd::End] {
        let mut range = events.range(..);
        let mut seen = Vec::new();
        let next = [aryavarth::Range::next_ref, aryavarth::Range::next_back_ref][end as usize];
        while let Some(entry) = next(&mut range).unwrap() {
            assert_eq!(entry.value, [7; 20]);
            seen.push(number_of(entry.key));
            if seen.len() == 1000 {
                // Compact in the middle of the scan, which moves the records that have not been
                // read yet.
                store.compact().unwrap();
            }
        }
        if end == RangeEnd::End {
            seen.reverse();
        }
        assert_eq!(seen, expected);
    }
}

/// A range is read in chunks. Between chunks, this test adds, replaces and removes keys, and moves
/// records by compacting.
#[test]
fn both_ends_of_a_range_meet_while_keys_change() {
    // Run three variants, in which keys change never, in every iteration, or in half of the
    // iterations. If no key changes, all chunks of the range come from the same version of the
    // index.
    let busy_turns: [fn(usize) -> bool; 3] = [|_| false, |_| true, |turn| turn / 50 % 2 == 1];
    for is_busy in busy_turns {
        let directory = tempfile::tempdir().unwrap();
        let options = Options::tiny_for_tests().segment_size(16 << 10).durability(Durability::Os);
        let store = KvStore::open_with(directory.path(), options).unwrap();
        let events = ordered(&store);
        let set = |at, turn: usize| events.set(key(at), format!("{} {turn}", key(at))).unwrap();
        (0..4000).step_by(2).for_each(|at| set(at, 0));
        let mut range = events.range(..);
        let mut front = Vec::new();
        let mut back = Vec::new();
        for turn in 0.. {
            let is_front = turn % 3 > 0;
            let next = if is_front { range.next_ref() } else { range.next_back_ref() };
            let Some(entry) = next.unwrap() else { break };
            assert!(entry.value.starts_with(entry.key));
            if is_front { &mut front } else { &mut back }.push(number_of(entry.key));
            if is_busy(turn) {
                // Keys whose number is a multiple of 4 are never removed.
                let lasting = turn * 1009 % 1000 * 4;
                set(lasting, turn);
                set(lasting + 1, turn);
                events.remove(key(lasting + 2)).unwrap();
                if turn % 500 == 499 {
                    store.compact().unwrap();
                }
            }
        }
        front.extend(back.into_iter().rev());
        assert!(front.is_sorted_by(|one, next| one < next), "{front:?}");
        assert_eq!(front.iter().filter(|at| **at % 4 == 0).count(), 1000);
    }
}

/// This test uses the real disk so that records are read through memory mappings, which the
/// simulated disk lacks.
#[test]
fn a_range_has_records_of_all_kinds() {
    /// The keys to corrupt, whose values are 12, 600, 80,000 and 5000 bytes long.
    const CORRUPT: [usize; 4] = [41, 62, 83, 104];
    let directory = tempfile::tempdir().unwrap();
    let options = Options::tiny_for_tests().segment_size(256 << 10).durability(Durability::Os);
    let store = KvStore::open_with(directory.path(), options).unwrap();
    let events = ordered(&store);
    let value = |at: usize| {
        let mut value = format!("value {at:05}.").into_bytes();
        value.resize([12, 12, 600, 80_000, 5000][at % 5], b'x');
        value
    };
    for at in 0..200 {
        let options = SetOptions::new();
        let is_short_lived = at % 5 == 0;
        let options =
            if is_short_lived { options.expire_in(Duration::from_millis(1)) } else { options };
        events.set_with(key(at), value(at), options).unwrap();
    }
    // Change some deadlines, which writes new records that refer to the values in the older ones.
    for at in (4..200).step_by(5) {
        assert!(events.expire_in(key(at), Duration::from_secs(86_400)).unwrap());
        assert!(at % 2 == 1 || events.persist(key(at)).unwrap());
    }
    for at in CORRUPT {
        let text = format!("value {at:05}.");
        let (segment, offset) = find_in_segments(directory.path(), text.as_bytes());
        segment.write_all_at(b"#", offset).unwrap();
    }
    while events.contains(key(195)).unwrap() {
        std::thread::sleep(Duration::from_millis(1));
    }
    let shown = (0..200).filter(|at| at % 5 != 0);
    let expected: Vec<_> = shown.map(|at| (!CORRUPT.contains(&at)).then_some(at)).collect();
    for end in [RangeEnd::Start, RangeEnd::End] {
        let seen = read_all(&events, end, |at, found| assert!(found == value(at), "{at}"));
        assert_eq!(seen, expected);
    }
}

/// When a mapped file is truncated, its missing pages read as zeros, and the entries in them must
/// be reported as corrupt.
#[test]
fn a_range_over_a_truncated_file_has_the_entries_before_its_end() {
    let directory = tempfile::tempdir().unwrap();
    let options = Options::tiny_for_tests().segment_size(64 << 10).durability(Durability::Os);
    let store = KvStore::open_with(directory.path(), options).unwrap();
    let events = ordered(&store);
    (0..500).for_each(|at| events.set(key(at), [7; 40]).unwrap());
    let (segment, offset) = find_in_segments(directory.path(), key(250).as_bytes());
    segment.set_len(offset).unwrap();
    for end in [RangeEnd::Start, RangeEnd::End] {
        let seen = read_all(&events, end, |_, value| assert_eq!(value, [7; 40]));
        assert_eq!(seen.len(), 500);
        // The store reads 512 bytes at a time, so the last few records before the truncation point
        // may fail too.
        assert!((0..240).all(|at| seen[at] == Some(at)), "{seen:?}");
        assert!(seen[250..].iter().all(Option::is_none), "{seen:?}");
    }
}

#[test]
fn a_view_lists_the_records_of_a_range() {
    let disk = SimDisk::new();
    let (store, _) = filled(&disk);
    store.sweep_expired().unwrap();
    let events = ordered(&store);
    for at in (0..3000).step_by(37) {
        for length in [0, 1, 2, 5, 300] {
            let from = key(at);
            let to = key(at + length);
            let listed = |end| {
                events.with_ordered_view(|view| {
                    let records = view.records_in_range((from.as_bytes(), to.as_bytes()), end)?;
                    records
                        .map(|it| view.with_key(&it?, <[u8]>::to_vec))
                        .collect::<Result<Vec<_>, _>>()
                })
            };
            let mut keys: Vec<_> = events.range(&from[..]..&to[..]).keys().flatten().collect();
            assert_eq!(listed(RangeEnd::Start).unwrap(), keys);
            keys.reverse();
            assert_eq!(listed(RangeEnd::End).unwrap(), keys);
        }
    }
}

/// While money is transferred between accounts, every scan of all accounts must see the same total.
#[test]
fn a_short_range_is_read_atomically() {
    const ACCOUNTS: usize = 12;
    let options =
        Options::tiny_for_tests().durability(Durability::Os).disk(Arc::new(SimDisk::new()));
    let store = KvStore::open_with("/store", options).unwrap();
    let accounts = ordered(&store);
    let money = |entry: Entry| u64::from_le_bytes(entry.value.try_into().unwrap());
    (0..ACCOUNTS).for_each(|at| accounts.set(key(at), 100_u64.to_le_bytes()).unwrap());
    let is_over = AtomicBool::new(false);
    let has_read = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                let sum: u64 = accounts.range(..).map(|entry| money(entry.unwrap())).sum();
                assert_eq!(sum, ACCOUNTS as u64 * 100);
                has_read.store(true, Ordering::Relaxed);
            }
        });
        aryavarth_testkit::eventually("the reader begins", || has_read.load(Ordering::Relaxed));
        for round in 0..5000 {
            let from = round * 7 % ACCOUNTS;
            let to = round * 5 % ACCOUNTS;
            let [have, other] =
                [from, to].map(|at| money(accounts.get_entry(key(at)).unwrap().unwrap()));
            if from == to || have == 0 {
                continue;
            }
            let mut batch = WriteBatch::new();
            batch.set(key(from), (have - 1).to_le_bytes()).set(key(to), (other + 1).to_le_bytes());
            accounts.write(&batch).unwrap();
        }
        is_over.store(true, Ordering::Relaxed);
        reader.join().unwrap();
    });
}
