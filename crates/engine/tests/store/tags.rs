//! Tests the tags that an application can store with its values.

use std::sync::Arc;
use std::time::Duration;

use aryavarth::disk::sim::{CrashPlan, SimDisk};
use aryavarth::{
    EntryId, EntryIndex, Expected, KvStore, LoggedPayload, NewEntry, Options, Payload, SetOptions,
    ShardId, UnixMillis, ValueTag, WriteBatch, WriteEffect,
};

const HASH: ValueTag = ValueTag::new(4);
const LIST: ValueTag = ValueTag::new(9);
const DAY: Duration = Duration::from_secs(86_400);

fn open(disk: &SimDisk) -> KvStore {
    KvStore::open_with("/store", Options::tiny_for_tests().disk(Arc::new(disk.clone()))).unwrap()
}

fn tag(store: &KvStore, key: &str) -> Option<ValueTag> {
    let read = store.reader().read(key, |entry| entry.tag).unwrap();
    assert_eq!(store.get_entry(key).unwrap().map(|entry| entry.tag), read);
    read
}

fn tagged(key: &str, value: &[u8], tag: ValueTag) -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.push(key.as_bytes(), WriteEffect::Set { value, tag, expires_at: None });
    batch
}

#[test]
fn a_tag_stays_with_its_value() {
    let disk = SimDisk::new();
    let store = open(&disk);
    store.set("plain", "1").unwrap();
    store.write(&tagged("hash", b"1", HASH)).unwrap();
    assert!(store.set_with("list", "1", SetOptions::new().tag(LIST)).unwrap().is_written());
    store.expire_in("hash", DAY).unwrap();
    store.update("list", |value| value.map(|value| [value, b"2"].concat())).unwrap();
    let tags = [Some(ValueTag::PLAIN), Some(HASH), Some(LIST), None];
    let keys = ["plain", "hash", "list", "missing"];
    let check = |store: &KvStore| {
        assert_eq!(keys.map(|key| tag(store, key)), tags);
        let mut all = store.iter().map(|entry| entry.unwrap());
        assert_eq!(all.find(|entry| entry.key == b"hash").unwrap().tag, HASH);
    };
    check(&store);
    check(&open(&disk.crashed_image(CrashPlan::LoseUnsynced)));
    for number in 0..400 {
        store.set("other", number.to_string()).unwrap();
    }
    store.compact().unwrap();
    check(&store);
    let disk = disk.crashed_image(CrashPlan::LoseUnsynced);
    check(&open(&disk));
}

#[test]
fn a_new_value_does_not_inherit_the_tag() {
    let store = open(&SimDisk::new());
    for key in ["a", "b", "c"] {
        store.write(&tagged(key, b"1", HASH)).unwrap();
    }
    store.set("a", "2").unwrap();
    store.compare_and_swap("b", Expected::Value(b"1"), Some(b"2")).unwrap();
    store.set_with("c", "2", SetOptions::new().keep_expiry()).unwrap();
    assert_eq!(["a", "b", "c"].map(|key| tag(&store, key)), [Some(ValueTag::PLAIN); 3]);
}

/// Changing the deadline of a large value writes a record that omits the value. That record must
/// still carry the value's tag.
#[test]
fn a_deadline_has_the_tag_of_its_value() {
    let disk = SimDisk::new();
    let store = open(&disk);
    let value = [7_u8; 1000];
    store.write(&tagged("film", &value, HASH)).unwrap();
    for _ in 0..3 {
        store.set("other", [1_u8; 2000]).unwrap();
    }
    let check = |store: &KvStore, expected| {
        let entry = store.get_entry("film").unwrap().unwrap();
        assert_eq!((entry.value, entry.tag), (value.to_vec(), expected));
    };
    store.expire_in("film", DAY).unwrap();
    check(&store, HASH);
    // Write the same bytes again with a different tag.
    let mut batch = WriteBatch::new();
    let effect = WriteEffect::Set { value: &value, tag: LIST, expires_at: None };
    store.write(batch.push(b"film", effect)).unwrap();
    check(&store, LIST);
    check(&open(&disk.crashed_image(CrashPlan::LoseUnsynced)), LIST);
    store.compact().unwrap();
    check(&store, LIST);
    check(&open(&disk.crashed_image(CrashPlan::LoseUnsynced)), LIST);
}

#[test]
fn replicated_entries_have_tags() {
    let disk = SimDisk::new();
    let store = open(&disk);
    let log = store.create_replica(ShardId(1)).unwrap();
    let mut batch = tagged("hash", b"1", HASH);
    let expires_at = Some(UnixMillis(store.now().0 + 100_000));
    batch.push(b"list", WriteEffect::Set { value: b"1", tag: LIST, expires_at }).remove("gone");
    let entry = NewEntry { id: EntryId::new(1, 0), payload: Payload::Effects(&batch) };
    log.append(&[entry]).unwrap();
    log.apply(EntryIndex(0)).unwrap();
    store.sync().unwrap();
    for store in [store.clone(), open(&disk.crashed_image(CrashPlan::LoseUnsynced))] {
        let log = store.existing_replica(ShardId(1)).unwrap();
        let mut entries = log.read(EntryIndex(0)..EntryIndex(1), 1).unwrap();
        let LoggedPayload::Effects(read) = entries.remove(0).payload else { panic!() };
        assert!(read.operations().eq(batch.operations()));
    }
    assert_eq!((tag(&store, "hash"), tag(&store, "list")), (Some(HASH), Some(LIST)));
}
