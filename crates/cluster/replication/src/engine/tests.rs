//! Tests for snapshots of a shard that shares its store with other shards.

use aryavarth::disk::sim::SimDisk;
use aryavarth::{EntryIndex, Options, Payload, Term};

use super::*;
use crate::entry_log::{EntryId, NewEntry};
use crate::store::{ShardData, SnapshotInstaller};

const SHARD: ShardId = ShardId(1);

fn open() -> KvStore {
    let disk = Arc::new(SimDisk::new());
    KvStore::open_with("/store", Options::default().disk(disk)).unwrap()
}

fn chunk(install: &mut Box<dyn SnapshotInstaller>, keys: &[&str]) {
    let mut batch = WriteBatch::new();
    keys.iter().for_each(|key| _ = batch.set(key, "x"));
    install.chunk(&batch).unwrap();
}

fn keys(store: &KvStore) -> Vec<String> {
    let keys = store.iter().map(|entry| String::from_utf8(entry.unwrap().key).unwrap());
    let mut keys: Vec<String> = keys.collect();
    keys.sort();
    keys
}

#[test]
fn a_snapshot_replaces_all_older_records_of_the_shard() {
    let store = open();
    let owner: ShardResolver =
        Arc::new(|key| ShardId(if key.starts_with(b"other") { 2 } else { 1 }));
    let data = EngineStore::new(store.clone(), owner);
    for key in ["a replica of before", "other"] {
        store.set(key, "x").unwrap();
    }
    data.clear_shard(SHARD).unwrap();
    data.log(SHARD).unwrap();
    assert_eq!(keys(&store), ["other"]);

    let mut cut_off = data.begin_install(SHARD).unwrap();
    chunk(&mut cut_off, &["a", "b"]);
    drop(cut_off);
    let mut whole = data.begin_install(SHARD).unwrap();
    chunk(&mut whole, &["b", "c"]);
    let base = |index| EntryId { term: Term(1), index: EntryIndex(index) };
    whole.finish(base(7), b"").unwrap();
    assert_eq!(keys(&store), ["b", "c", "other"]);

    let mut next = data.begin_install(SHARD).unwrap();
    chunk(&mut next, &["d"]);
    next.finish(base(9), b"").unwrap();
    assert_eq!(keys(&store), ["d", "other"]);
}

/// Snapshot installation can spend a long time deleting old records, and the replica may be removed
/// during that time.
#[test]
fn a_snapshot_for_a_removed_replica_writes_nothing() {
    for is_made_again in [false, true] {
        let store = open();
        let data = EngineStore::new(store.clone(), Arc::new(|_| SHARD));
        let log = data.log(SHARD).unwrap();
        let mut install = data.begin_install(SHARD).unwrap();
        chunk(&mut install, &["a", "b"]);
        log.forget().unwrap();
        data.clear_shard(SHARD).unwrap();
        if is_made_again {
            data.log(SHARD).unwrap();
        }
        let mut late = WriteBatch::new();
        late.set("late", "x");
        assert!(matches!(install.chunk(&late), Err(Error::NoReplica { .. })));
        let base = EntryId { term: Term(1), index: EntryIndex(7) };
        assert!(matches!(install.finish(base, b""), Err(Error::NoReplica { .. })));
        assert_eq!(store.len(), 0);
        assert_eq!(data.shards().len(), usize::from(is_made_again));
        assert_eq!(data.log(SHARD).unwrap().state().applied, None);
    }
}

/// Scanning a large store for the records of a small shard can take a long time. The sender must
/// send empty chunks meanwhile, or the receiver would time out.
#[test]
fn empty_chunks_are_sent_while_no_record_is_found() {
    let store = open();
    let owner: ShardResolver = Arc::new(|key| ShardId(if key == b"small" { 1 } else { 2 }));
    let data = EngineStore::new(store.clone(), owner);
    data.log(SHARD).unwrap();
    let chunks = |data: &EngineStore| data.export(SHARD).unwrap().map(|chunk| chunk.unwrap().len());
    for _ in 0..70 {
        store.set("large", vec![7; 1 << 20]).unwrap();
    }
    store.set("small", "x").unwrap();
    assert!(chunks(&data).collect::<Vec<_>>().starts_with(&[0, 0]));
    assert_eq!(chunks(&data).sum::<usize>(), 1);
}

#[test]
fn a_snapshot_omits_later_records_that_compaction_has_moved() {
    let options = Options::tiny_for_tests().disk(Arc::new(SimDisk::new()));
    let store = KvStore::open_with("/store", options).unwrap();
    let data = EngineStore::new(store.clone(), Arc::new(|_| SHARD));
    store.set("earlier", "x").unwrap();
    let chunks = data.export(SHARD).unwrap();
    for number in 0..100 {
        store.set(format!("later {number}"), "x").unwrap();
        store.set("replaced", [7; 500]).unwrap();
    }
    assert!(store.compact().unwrap().segments > 0);
    // Create the replica only now, because a new replica would have prevented these segments from
    // being compacted.
    data.log(SHARD).unwrap();
    assert_eq!(chunks.map(|chunk| chunk.unwrap().len()).sum::<usize>(), 1);
}

#[test]
fn a_new_replica_with_an_applied_entry_does_not_count_as_empty() {
    let store = open();
    let data = EngineStore::new(store.clone(), Arc::new(|_| SHARD));
    data.clear_shard(SHARD).unwrap();
    let log = data.log(SHARD).unwrap();
    let mut batch = WriteBatch::new();
    batch.set("applied", "x");
    let id = EntryId { term: Term(1), index: EntryIndex(0) };
    let payload = Payload::Effects(&batch);
    log.append(&[NewEntry { id, payload }]).unwrap();
    log.apply(id.index).unwrap();
    let mut install = data.begin_install(SHARD).unwrap();
    chunk(&mut install, &["sent"]);
    install.finish(EntryId { term: Term(1), index: EntryIndex(5) }, b"").unwrap();
    assert_eq!(keys(&store), ["sent"]);
}

/// Returns a store whose shards can be split. The first digit of a key is the number of the
/// highest-numbered shard that can own that key.
fn splittable_store(store: &KvStore) -> EngineStore {
    fn section(key: &[u8]) -> u16 {
        split::shard_of(key).map_or_else(|| (key[0] - b'0').into(), |shard| 10 + shard.0)
    }
    fn sections(shard: ShardId, split_off: &BTreeSet<ShardId>) -> Vec<Range<u16>> {
        vec![shard.0..split_off.first().map_or(10, |next| next.0), 10 + shard.0..11 + shard.0]
    }
    let extent: split::ShardExtent = Arc::new(|shard, split_off| {
        let own = sections(shard, split_off);
        Arc::new(move |key| own.iter().any(|it| it.contains(&section(key))))
    });
    let data = EngineStore::new(store.clone(), Arc::new(|_| SHARD));
    data.with_sections(section, Arc::new(sections)).with_splits(Arc::new(|_| ()), extent).unwrap()
}

#[test]
fn a_snapshot_resumes_only_while_all_its_chunks_are_there() {
    let store = open();
    let shard = ShardId(2);
    let data = splittable_store(&store);
    let resume = |snapshot, key| {
        data.log(shard).unwrap();
        let mut install = data.begin_install(shard).unwrap();
        let chunks = install.resume(snapshot).unwrap();
        chunk(&mut install, &[key]);
        (chunks, install)
    };
    assert_eq!([7, 7, 8, 7, 7].map(|snapshot| resume(snapshot, "2a").0), [0, 1, 0, 0, 1]);
    data.clear_shard(SHARD).unwrap();
    assert_eq!(resume(7, "2b").0, 0, "its keys were removed with those of another shard");
    data.log(shard).unwrap().forget().unwrap();
    assert_eq!(resume(7, "2c").0, 0, "this is another replica");
    resume(7, "2d").1.finish(EntryId::new(1, 5), b"").unwrap();
    assert_eq!(keys(&store), ["2c", "2d"]);
    assert_eq!([9, 9].map(|snapshot| resume(snapshot, "2e").0), [0, 0], "it may apply entries");
}

#[test]
fn copying_and_removing_read_about_one_shard() {
    let disk = Arc::new(SimDisk::new());
    let options = Options::tiny_for_tests().segment_size(1 << 20).disk(disk.clone());
    let store = KvStore::open_with("/store", options).unwrap();
    let data = splittable_store(&store);
    let log = data.log(SHARD).unwrap();
    let commit = |index, batch: &WriteBatch| {
        let id = EntryId::new(1, index);
        log.append(&[NewEntry { id, payload: Payload::Effects(batch) }]).unwrap();
        log.apply(id.index).unwrap();
    };
    for index in 0..900 {
        commit(index, WriteBatch::new().set(format!("{} {index}", 1 + index % 9), [7; 4000]));
    }
    for (index, into) in [(900, 3), (901, 2)] {
        let voters = [(crate::NodeId(1), String::new())];
        commit(index, &split::build_split_batch(&store, SHARD, ShardId(into), &voters).unwrap());
    }
    // Subtract one from each chunk's length, because every chunk contains an extra record with the
    // sender's log position.
    let export = |shard| data.export(shard).unwrap().map(|it| it.unwrap().len() - 1).sum::<usize>();
    // Run one export before measuring, because the first export has to index the log. Normally the
    // maintenance thread would already have done that.
    export(SHARD);
    let before = disk.bytes_read();
    let size = 100 * 4000;
    assert_eq!(export(ShardId(2)), 102);
    assert!(disk.bytes_read() - before < size * 11 / 10, "{}", disk.bytes_read() - before);
    data.log(ShardId(2)).unwrap().forget().unwrap();
    let before = disk.bytes_read();
    let keys = store.len();
    data.clear_shard(ShardId(2)).unwrap();
    assert_eq!(keys - store.len(), 102);
    // Allow about twice the shard's size, because each deletion reads its record a second time.
    assert!(disk.bytes_read() - before < size * 22 / 10, "{}", disk.bytes_read() - before);
}

#[test]
fn a_forced_replica_keeps_its_last_entries_and_makes_up_for_missed_splits() {
    let store = open();
    let me = crate::NodeId(1);
    let lost = crate::NodeId(9);
    let data = splittable_store(&store);
    let log = data.log(SHARD).unwrap();
    for (index, key) in (0..).zip(["1a", "3a", "5a", "7a", "1b"]) {
        let mut batch = WriteBatch::new();
        let payload = Payload::Effects(batch.set(key, "x"));
        log.append(&[NewEntry { id: EntryId::new(1, index), payload }]).unwrap();
    }
    log.apply(EntryIndex(3)).unwrap();
    forced::apply_all_log_entries(&data, SHARD).unwrap();
    let restart = forced::ForcedRestart {
        shard: SHARD,
        base: EntryId::new(4, 20),
        member: (me, String::new()),
        later: [3, 5, 7].map(ShardId).into(),
        heirs: [ShardId(5)].into(),
        lost,
        effects: WriteBatch::new(),
    };
    restart.reset_replica(&data).unwrap();
    data.shards_pending_cleanup().into_iter().for_each(|shard| data.clear_shard(shard).unwrap());
    let of_clients: Vec<_> = keys(&store).into_iter().filter(|key| key.len() == 2).collect();
    assert_eq!(of_clients, ["1a", "1b", "5a"]);
    assert_eq!(data.shards(), [SHARD, ShardId(5)]);
    assert_eq!(forced::voter_sets(&data, SHARD).unwrap(), [[me].into()]);
    assert_eq!(forced::voter_sets(&data, ShardId(5)).unwrap(), [[me, lost].into()]);
}

#[test]
fn a_replica_is_inconsistent_from_the_first_chunk_until_it_has_the_last_entry_in_any_chunk() {
    let on = |store: &KvStore| EngineStore::new(store.clone(), Arc::new(|_| SHARD));
    let leader = on(&open());
    let slower = on(&open());
    let store = open();
    let append = |data: &EngineStore, index: u64| {
        let mut batch = WriteBatch::new();
        let payload = Payload::Effects(batch.set(index.to_string(), vec![7; 1 << 20]));
        let log = data.log(SHARD).unwrap();
        log.append(&[NewEntry { id: EntryId::new(1, index), payload }]).unwrap();
        log
    };
    let commit = |data: &EngineStore, index| append(data, index).apply(EntryIndex(index)).unwrap();
    let until = || on(&store).min_consistent_entry(SHARD).unwrap().map(|it| it.index.0);
    let follower = on(&store);
    for (data, entries) in [(&leader, 4), (&slower, 3), (&follower, 1)] {
        (0..entries).for_each(|index| commit(data, index));
    }
    assert_eq!(until(), None);
    for from in [&leader, &slower] {
        let first = from.export(SHARD).unwrap().next().unwrap().unwrap();
        follower.begin_install(SHARD).unwrap().chunk(&first).unwrap();
        assert_eq!(until(), Some(3));
    }
    let mut chunks = leader.export(SHARD).unwrap();
    let mut install = follower.begin_install(SHARD).unwrap();
    install.chunk(&chunks.next().unwrap().unwrap()).unwrap();
    commit(&leader, 4);
    chunks.for_each(|chunk| install.chunk(&chunk.unwrap()).unwrap());
    install.finish(EntryId::new(1, 3), b"").unwrap();
    assert_eq!(until(), Some(4));
    let log = append(&follower, 4);
    assert_eq!(until(), None);
    log.apply(EntryIndex(4)).unwrap();
    assert_eq!(keys(&store), ["0", "1", "2", "3", "4"]);
}
