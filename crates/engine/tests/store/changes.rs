//! Tests the library's change stream.

use std::time::{Duration, SystemTime};

use aryavarth::{
    Change, ChangeKind, Durability, Error, Keyspace, KvStore, Options, Sequence, WriteBatch,
};

const HOUR: Duration = Duration::from_secs(3600);

fn keeping() -> Options {
    Options::tiny_for_tests().durability(Durability::Os).keep_changes(HOUR)
}

fn shown(change: aryavarth::Result<Change>) -> String {
    let Change { sequence, key, kind, ends_batch, .. } = change.unwrap();
    let what = match kind {
        ChangeKind::Set { value, .. } => format!("= {}", value.escape_ascii()),
        ChangeKind::Remove => "removed".to_owned(),
        other => format!("{other:?}"),
    };
    format!("{} {} {what}{}", sequence.0, key.escape_ascii(), if ends_batch { "" } else { "," })
}

/// Overwrites one key `count` times, filling many segments with stale values.
fn overwrite(store: &KvStore, count: u64) {
    (0..count).for_each(|number| store.set("key", format!("{number:0200}")).unwrap());
}

#[test]
fn changes_come_once_and_in_order_and_the_iterator_continues() {
    let directory = tempfile::tempdir().unwrap();
    let store = KvStore::open_with(directory.path(), keeping()).unwrap();
    let mut changes = store.changes(store.last_change());
    assert!(changes.next().is_none());
    store.set("a", "1").unwrap();
    store.write(WriteBatch::new().set("b", "2").remove("a")).unwrap();
    let all: Vec<String> = changes.by_ref().map(shown).collect();
    assert_eq!(all, ["1 a = 1", "2 b = 2,", "3 a removed"]);
    store.clear().unwrap();
    assert_eq!(changes.map(shown).collect::<Vec<_>>(), ["4 b removed"]);
}

#[test]
fn compaction_and_restarts_keep_the_changes() {
    let directory = tempfile::tempdir().unwrap();
    for round in 1..=3 {
        let store = KvStore::open_with(directory.path(), keeping()).unwrap();
        assert_eq!(store.last_change(), Sequence((round - 1) * 100));
        overwrite(&store, 100);
        store.compact().unwrap();
        for after in 0..=round * 100 {
            let sequences = store.changes(Sequence(after)).map(|it| it.unwrap().sequence.0);
            assert!(sequences.eq(after + 1..=round * 100), "after {after}");
        }
    }
}

#[test]
fn old_changes_are_compacted_and_reported_as_lost() {
    let directory = tempfile::tempdir().unwrap();
    let store = KvStore::open_with(directory.path(), keeping()).unwrap();
    overwrite(&store, 100);
    assert_eq!(store.compact().unwrap().segments, 0);
    store.close().unwrap();
    for file in std::fs::read_dir(directory.path().join("segments")).unwrap() {
        let file = std::fs::File::open(file.unwrap().path()).unwrap();
        file.set_modified(SystemTime::now() - 2 * HOUR).unwrap();
    }
    let store = KvStore::open_with(directory.path(), keeping()).unwrap();
    assert!(store.compact().unwrap().segments > 0);
    store.set("new", "1").unwrap();
    let mut changes = store.changes(Sequence(3));
    let Some(Err(Error::ChangesLost { after, resumes_after })) = changes.next() else { panic!() };
    assert_eq!(after, Sequence(3));
    assert!(changes.map(|it| it.unwrap().sequence.0).eq(resumes_after.0 + 1..=101));
}

#[test]
fn a_position_of_another_store_is_refused() {
    let store = KvStore::in_memory().unwrap();
    store.set("a", "1").unwrap();
    assert!(matches!(store.changes(Sequence(7)).next(), Some(Err(Error::ChangesLost { .. }))));
}

#[test]
fn removals_of_many_keys_are_changes() {
    let directory = tempfile::tempdir().unwrap();
    let store = KvStore::open_with(directory.path(), keeping()).unwrap();
    let events = store.keyspace("events", Keyspace::ordered()).unwrap();
    let mut batch = WriteBatch::new();
    (0..3000).for_each(|number| _ = batch.set(format!("{number:04}"), ""));
    events.write(&batch).unwrap();
    let mut changes = store.changes(store.last_change()).map(Result::unwrap);
    let is_removal = |it: &Change| it.kind == ChangeKind::Remove && it.keyspace == events.number();
    assert_eq!(events.remove_range(.."2000").unwrap(), 2000);
    assert_eq!(changes.by_ref().filter(is_removal).count(), 2000);
    assert!(store.drop_keyspace("events").unwrap());
    assert_eq!(changes.filter(is_removal).count(), 1000);
}

#[test]
fn a_reader_beside_writers_misses_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let options = Options::default().segment_size(16 << 10).keep_changes(HOUR);
    let store = KvStore::open_with(directory.path(), options).unwrap();
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| overwrite(&store, 200));
        }
        let mut changes = store.changes(Sequence(0));
        for expected in 1..=800 {
            let change = std::iter::repeat_with(|| changes.next()).flatten().next().unwrap();
            assert_eq!(change.unwrap().sequence, Sequence(expected));
        }
    });
}
