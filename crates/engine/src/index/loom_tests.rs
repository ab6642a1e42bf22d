//! Model-checks every interleaving of a reader and the writer, on tables with a few tiny buckets.
//!
//! Run with `RUSTFLAGS="--cfg loom" cargo test --release --lib loom_tests`.

use std::convert::Infallible;

use loom::sync::Arc;
use loom::sync::atomic::{AtomicU64, Ordering};
use loom::thread;

use super::hash::{KeyHash, TableNumber, Tag};
use super::sizing::{TableSizeSeries, capacity};
use super::table::{Table, TableOccupancy};
use super::{EntryChange, HashIndexEntry, Index, bucket};
use crate::ids::Location;
use crate::reclaim::{Guard, pin};

const _: () = assert!(bucket::SLOTS == 2 && capacity(1) == 1 && capacity(2) == 3);

/// Creates an index entry. All tags used in these tests have bucket 0 as their home bucket.
fn entry(tag: u64, location: u64) -> HashIndexEntry {
    HashIndexEntry::new(Tag::from_low_bits(tag), Location::from_bits(location))
}

const A: u64 = 1;
const B: u64 = 2;
const C: u64 = 3;
const D: u64 = 4;

/// The writing side of a table that another thread reads concurrently.
struct Writer {
    table: Arc<Table>,
    counts: TableOccupancy,
    sizing: TableSizeSeries,
    guard: Guard,
}

impl Writer {
    fn of(entries: &[HashIndexEntry]) -> Writer {
        let sizing =
            TableSizeSeries::for_table(TableNumber::all().next().expect("there is a first table"));
        let table = Arc::new(Table::new());
        let counts = TableOccupancy::default();
        let mut writer = Writer { table, counts, sizing, guard: pin() };
        entries.iter().for_each(|entry| writer.insert(*entry));
        writer
    }

    fn insert(&mut self, entry: HashIndexEntry) {
        self.table.insert(&mut self.counts, self.sizing, &mut self.guard, entry);
    }

    fn remove(&mut self, entry: HashIndexEntry) {
        assert!(self.table.remove(&mut self.counts, self.sizing, &mut self.guard, entry));
    }

    fn replace(&mut self, old: HashIndexEntry, new: HashIndexEntry) {
        assert!(self.table.replace(&self.guard, old, new));
    }

    fn reader(&self) -> Reader {
        Reader { table: Arc::clone(&self.table) }
    }

    fn check(&self) {
        self.table.assert_invariants(&self.counts, &self.guard);
    }
}

struct Reader {
    table: Arc<Table>,
}

impl Reader {
    fn find(&self, tag: u64) -> Option<u64> {
        let accept = |_| Ok::<_, Infallible>(true);
        let found = self.table.find(&pin(), Tag::from_low_bits(tag), accept);
        found.expect("nothing was refused").map(Location::bits)
    }
}

/// Explores every interleaving of `write` and `read` on a table that initially holds `entries`.
fn explore(entries: &'static [(u64, u64)], write: fn(&mut Writer), read: fn(&Reader)) {
    loom::model(move || {
        let entries: Vec<HashIndexEntry> = entries.iter().map(|(t, l)| entry(*t, *l)).collect();
        let mut writer = Writer::of(&entries);
        let reader = writer.reader();
        let reading = thread::spawn(move || read(&reader));
        write(&mut writer);
        reading.join().expect("the reader found what it should");
        writer.check();
    });
}

#[test]
fn a_replaced_location_is_the_old_or_the_new_one_and_never_the_old_one_again() {
    explore(
        &[(A, 10), (B, 20)],
        |writer| {
            writer.replace(entry(B, 20), entry(B, 21));
            writer.replace(entry(B, 21), entry(B, 22));
        },
        |reader| {
            let first = reader.find(B).expect("B exists all the time");
            let second = reader.find(B).expect("B exists all the time");
            assert!(20 <= first && first <= second && second <= 22);
        },
    );
}

#[test]
fn a_lasting_key_is_found_while_another_goes_and_comes_back() {
    explore(
        &[(A, 10), (B, 20), (C, 30)],
        |writer| {
            writer.remove(entry(A, 10));
            writer.insert(entry(A, 11));
        },
        |reader| {
            assert_eq!(reader.find(C), Some(30));
            assert!(matches!(reader.find(A), None | Some(10 | 11)));
        },
    );
}

#[test]
fn a_key_past_a_deleted_one_is_found_while_the_slot_is_used_again() {
    explore(
        &[(A, 10), (B, 20), (C, 30)],
        |writer| {
            writer.remove(entry(B, 20));
            writer.remove(entry(A, 10));
            writer.insert(entry(D, 40));
        },
        |reader| {
            assert_eq!(reader.find(C), Some(30));
            let seen = reader.find(D);
            assert!(matches!(seen, None | Some(40)));
            if seen.is_some() {
                assert_eq!((reader.find(A), reader.find(B)), (None, None));
            }
        },
    );
}

#[test]
fn a_lasting_key_is_found_while_the_table_grows() {
    explore(
        &[(A, 10)],
        |writer| writer.insert(entry(B, 20)),
        |reader| {
            let new = reader.find(B);
            assert!(matches!(new, None | Some(20)));
            assert_eq!(reader.find(A), Some(10));
            assert!(new.is_none() || reader.find(B).is_some());
        },
    );
}

#[test]
fn a_lasting_key_is_found_while_the_table_grows_and_goes_on_changing() {
    explore(
        &[(A, 10)],
        |writer| {
            writer.insert(entry(B, 20));
            writer.replace(entry(A, 10), entry(A, 11));
            writer.remove(entry(B, 20));
        },
        |reader| {
            let seen = reader.find(B).is_some();
            let first = reader.find(A).expect("A exists all the time");
            assert!(matches!(first, 10 | 11));
            if first == 11 {
                assert_eq!(reader.find(A), Some(11));
            }
            assert!(seen || matches!(reader.find(B), None | Some(20)));
        },
    );
}

#[test]
fn a_lasting_key_is_found_while_the_table_shrinks() {
    explore(
        &[(A, 10), (B, 20), (C, 30), (D, 40), (5, 50), (6, 60)],
        |writer| {
            for tag in [A, B, D, 5, 6] {
                writer.remove(entry(tag, 10 * tag));
            }
        },
        |reader| assert_eq!(reader.find(C), Some(30)),
    );
}

#[test]
fn changes_are_seen_in_their_order() {
    explore(
        &[(A, 10), (B, 20), (C, 30)],
        |writer| {
            writer.replace(entry(C, 30), entry(C, 31));
            writer.remove(entry(A, 10));
            writer.replace(entry(B, 20), entry(B, 21));
        },
        |reader| {
            if reader.find(B) == Some(21) {
                assert_eq!(reader.find(A), None);
            }
            if reader.find(A).is_none() {
                assert_eq!(reader.find(C), Some(31));
            }
        },
    );
}

/// A record must be visible to any reader that finds its location in the index.
#[test]
fn a_reader_that_finds_a_location_sees_the_record() {
    loom::model(|| {
        let records = Arc::new([AtomicU64::new(0), AtomicU64::new(0)]);
        let mut writer = Writer::of(&[]);
        let reader = writer.reader();
        let seen = Arc::clone(&records);
        let reading = thread::spawn(move || {
            if let Some(location) = reader.find(A) {
                assert_eq!(seen[location as usize - 10].load(Ordering::Relaxed), location);
            }
        });
        records[0].store(10, Ordering::Relaxed);
        writer.insert(entry(A, 10));
        records[1].store(11, Ordering::Relaxed);
        writer.replace(entry(A, 10), entry(A, 11));
        reading.join().expect("the reader found what it should");
    });
}

fn location(number: u64) -> Location {
    Location::from_bits(number)
}

/// Returns a key hash with the given tag. Odd and even tags map to different tables.
fn key(tag: u64) -> KeyHash {
    let table = TableNumber::new(tag as usize % TableNumber::COUNT).expect("it is less");
    KeyHash::from_parts(table, Tag::from_low_bits(tag))
}

fn change(tag: u64, old: Option<u64>, new: Option<u64>) -> EntryChange {
    EntryChange { hash: key(tag), old: old.map(location), new: new.map(location) }
}

fn found(index: &Index, tag: u64) -> Option<u64> {
    let accept = |_| Ok::<_, Infallible>(true);
    index.find(&pin(), key(tag), accept).expect("nothing was refused").map(Location::bits)
}

/// Explores every interleaving of `write` and `read` on an index that initially holds `entries`.
fn explore_index(entries: &'static [(u64, u64)], write: fn(&Index), read: fn(&Index)) {
    loom::model(move || {
        let index = Arc::new(Index::new());
        entries.iter().for_each(|(tag, at)| index.writer().insert(key(*tag), location(*at)));
        let reading = thread::spawn({
            let index = Arc::clone(&index);
            move || read(&index)
        });
        write(&index);
        reading.join().expect("the reader found what it should");
    });
}

#[test]
fn changes_made_together_are_seen_together() {
    explore_index(
        &[(A, 10), (B, 20)],
        |index| {
            let changes = vec![change(A, Some(10), Some(11)), change(B, Some(20), Some(21))];
            index.writer().apply_changes_atomically(changes);
        },
        |index| {
            let first = found(index, A).expect("A exists all the time");
            let second = found(index, B).expect("B exists all the time");
            assert!(second - 20 >= first - 10);
            let third = found(index, A).expect("A exists all the time");
            assert!(third - 10 >= second - 20);
        },
    );
}

#[test]
fn a_key_goes_when_another_comes() {
    explore_index(
        &[(A, 10)],
        |index| {
            let changes = vec![change(B, None, Some(20)), change(A, Some(10), None)];
            index.writer().apply_changes_atomically(changes);
        },
        |index| {
            if found(index, B).is_some() {
                assert_eq!(found(index, A), None);
            }
            if found(index, A).is_none() {
                assert_eq!((found(index, B), index.len()), (Some(20), 1));
            }
        },
    );
}

#[test]
fn the_number_of_keys_changes_with_the_keys() {
    explore_index(
        &[],
        |index| {
            let changes = vec![change(A, None, Some(10)), change(B, None, Some(20))];
            index.writer().apply_changes_atomically(changes);
        },
        |index| match index.len() {
            0 => {}
            2 => assert_eq!((found(index, A), found(index, B)), (Some(10), Some(20))),
            other => panic!("{other} keys were never there"),
        },
    );
}

#[test]
fn reads_do_not_go_back_from_one_change_to_the_one_before() {
    explore_index(
        &[(A, 10), (B, 20)],
        |index| {
            for next in [1, 2] {
                let to = |from: u64| (Some(from + next - 1), Some(from + next));
                let (a, new_a) = to(10);
                let (b, new_b) = to(20);
                index
                    .writer()
                    .apply_changes_atomically(vec![change(A, a, new_a), change(B, b, new_b)]);
            }
        },
        |index| {
            let first = found(index, B).expect("B exists all the time");
            let second = found(index, A).expect("A exists all the time");
            assert!(second - 10 >= first - 20);
        },
    );
}

/// Two keys have the same hash. One is removed, and its location is then reused for a record of the
/// other.
#[test]
fn a_location_that_is_used_again_is_not_hidden() {
    const LASTING: u64 = 1;
    loom::model(|| {
        let index = Arc::new(Index::new());
        // Tracks which key owns the record at location 10.
        let owner = Arc::new(AtomicU64::new(0));
        index.writer().insert(key(A), location(10));
        index.writer().insert(key(A), location(30));
        index.writer().insert(key(B), location(20));
        let reading = thread::spawn({
            let index = Arc::clone(&index);
            let owner = Arc::clone(&owner);
            move || {
                let is_lasting = |at: Location| {
                    let lasts = at == location(30) || owner.load(Ordering::Relaxed) == LASTING;
                    Ok::<_, Infallible>(lasts)
                };
                let found = index.find(&pin(), key(A), is_lasting);
                assert!(matches!(found, Ok(Some(_))), "the other key exists all the time");
            }
        });
        let changes = vec![change(A, Some(10), None), change(B, Some(20), Some(21))];
        index.writer().apply_changes_atomically(changes);
        owner.store(LASTING, Ordering::Relaxed);
        assert!(index.writer().replace(key(A), location(30), location(10)));
        reading.join().expect("the reader found what it should");
    });
}
