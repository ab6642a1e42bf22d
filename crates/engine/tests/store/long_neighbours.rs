//! Tests that key comparisons and partial reads stay cheap and correct for records with very long
//! values.

use std::sync::Arc;

use aryavarth::disk::sim::SimDisk;
use aryavarth::{Keyspace, KvStore, Maintenance, Options, ValuePart, WriteBatch};

const LONG: usize = 1 << 20;

/// Creates an ordered keyspace with one long value, followed by a batch of many keys that sort
/// after it.
fn fill(disk: &SimDisk) -> (KvStore, Keyspace) {
    let options = Options::default().maintenance(Maintenance::Manual).disk(Arc::new(disk.clone()));
    let store = KvStore::open_with("/store", options).unwrap();
    let ordered = store.keyspace("ordered", Keyspace::ordered()).unwrap();
    ordered.set("item-long", vec![0; LONG]).unwrap();
    let mut batch = WriteBatch::new();
    for number in 0..1000 {
        batch.set(format!("item-long-{number:04}"), "short");
    }
    ordered.write(&batch).unwrap();
    (store, ordered)
}

#[test]
fn writes_beside_a_long_value_read_it_once() {
    let disk = SimDisk::new();
    let _open = fill(&disk);
    assert!(disk.bytes_read() < 4 * LONG as u64, "{} bytes", disk.bytes_read());
}

#[test]
fn a_key_that_becomes_corrupt_after_a_comparison_does_not_appear_missing() {
    let disk = SimDisk::new();
    let (_store, ordered) = fill(&disk);
    let (path, _) = disk.files().into_iter().find(|it| it.0.ends_with("0000000001.seg")).unwrap();
    let key = disk.contents(&path).windows(9).position(|bytes| bytes == b"item-long").unwrap();
    disk.flip_bit(&path, key as u64, 0);
    assert!(ordered.contains("item-long").is_err());
    assert!(ordered.remove("item-long").is_err());
}

#[test]
fn questions_about_a_key_read_its_long_value_once() {
    let disk = SimDisk::new();
    let (store, _) = fill(&disk);
    store.set("long", vec![7; LONG]).unwrap();
    store.expire_in("long", std::time::Duration::from_secs(60)).unwrap();
    let before = disk.bytes_read();
    for _ in 0..100 {
        let found = store.reader().read_partial_value(b"long", ValuePart::Start, |it, length| {
            (it.value[31], it.expires_at.is_some(), length)
        });
        assert_eq!(found.unwrap(), Some((7, true, LONG)));
    }
    assert!(disk.bytes_read() - before < 2 * LONG as u64);
}

#[test]
fn each_range_of_a_long_value_is_checked_without_the_rest() {
    let disk = SimDisk::new();
    let (store, _) = fill(&disk);
    let value: Vec<u8> =
        (0..LONG as u32 / 4).flat_map(u32::to_be_bytes).chain(*b"the end").collect();
    store.set("long", &value).unwrap();
    let read = |at: usize| {
        store.reader().read_partial_value(b"long", ValuePart::Range(&|_| at..at + 7), |it, _| {
            it.value.to_vec()
        })
    };
    assert!(read(0).unwrap().unwrap() == value);
    for at in (4090..4100).chain([0, LONG]) {
        assert_eq!(read(at).unwrap().unwrap(), value[at..at + 7]);
    }
    let (path, _) = disk.files().into_iter().find(|it| it.0.ends_with("0000000001.seg")).unwrap();
    let end = disk.contents(&path).windows(7).position(|bytes| bytes == b"the end").unwrap();
    disk.flip_bit(&path, end as u64, 0);
    assert!(read(LONG).unwrap_err().is_corruption());
}
