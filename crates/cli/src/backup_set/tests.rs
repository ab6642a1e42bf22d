//! A backup that was written, and what may happen to it.
#![allow(clippy::disallowed_methods, reason = "the tests corrupt files")]

use aryavarth::{Effect, UnixMillis, WriteBatch};
use aryavarth_topology::{Database, ELEMENTS, Slot, ValueType, block};
use aryavarth_values::elements::{CollectionId, Part, name_suffix, suffix, with_deadline};
use aryavarth_values::rdb::{Field, Object};
use aryavarth_values::stream::{ElementKey, PendingList, StreamId};
use aryavarth_values::types;
use tempfile::TempDir;

use super::read::Turn;
use super::*;
use crate::formats::Operation;

/// A backup of two shards.
fn write(directory: &Path) -> Manifest {
    let set = NewSet::begin(directory).unwrap();
    let halves = [(1, 0, 8191), (33, 8192, 16383)];
    let shards = halves.map(|(shard, first_slot, last_slot)| {
        set.shard(shard).unwrap().add(b"what a broken connection brought").unwrap_err();
        let mut file = set.shard(shard).unwrap();
        let mut batch = WriteBatch::new();
        batch.set("key", shard.to_string()).remove("gone");
        batch.set_expiring("soon", "x", UnixMillis(1_500)).set_expiring("late", "x", UnixMillis(9));
        file.add(&block::encode(batch.operations())).unwrap();
        file.add(&block::encode(WriteBatch::new().operations())).unwrap();
        file.finish(ShardMoment { shard, first_slot, last_slot, term: 2, entry: 7, time: 1_000 })
            .unwrap()
    });
    set.finish("cluster".to_owned(), (1, 2), Some(b"code"), shards.to_vec()).unwrap()
}

/// A backup whose only shard has the effects of `batch`.
fn write_shard(directory: &Path, batch: &WriteBatch) -> Set {
    let set = NewSet::begin(directory).unwrap();
    let mut file = set.shard(1).unwrap();
    file.add(&block::encode(batch.operations())).unwrap();
    let (first_slot, last_slot) = (0, 16383);
    let moment = ShardMoment { shard: 1, first_slot, last_slot, term: 2, entry: 7, time: 1_000 };
    let shard = file.finish(moment).unwrap();
    set.finish("cluster".to_owned(), (1, 2), None, vec![shard]).unwrap();
    Set::open(directory).unwrap()
}

fn damage(directory: &Path) -> usize {
    match Set::open(directory) {
        Ok(set) => set.verify(|_| ()).unwrap().len(),
        Err(failure) => {
            assert!(failure.is(Exit::Damage));
            1
        }
    }
}

#[test]
fn what_was_written_is_read_back_with_its_deadlines() {
    let directory = TempDir::new().unwrap();
    let manifest = write(directory.path());
    assert_eq!(damage(directory.path()), 0);
    let set = Set::open(directory.path()).unwrap();
    assert_eq!(set.manifest, manifest);
    assert_eq!((manifest.version, manifest.functions()), (2, Some(b"code".to_vec())));
    let mut operations = Vec::new();
    set.replay(&manifest.shards[1], Database::FIRST, |operation, _| {
        operations.push(operation);
        Ok(())
    })
    .unwrap();
    let (key, value) =
        (|key: &str| key.as_bytes().to_vec(), |value: &str| value.as_bytes().to_vec());
    let expected = [
        Operation::set(key("key"), value("33")),
        Operation::Remove { key: key("gone") },
        Operation::Set {
            key: key("soon"),
            value: value("x"),
            tag: aryavarth::ValueTag::PLAIN,
            expires_at: Some(UnixMillis(1_500)),
        },
        Operation::Remove { key: key("late") },
    ];
    assert_eq!(operations, expected);
}

#[test]
fn a_key_does_not_get_the_deadline_of_the_last_field_of_its_hash() {
    let (directory, end) = (TempDir::new().unwrap(), UnixMillis(5_000));
    let field = Field { name: b"a".to_vec(), value: Vec::new(), expires_at: Some(end.0) };
    let (tag, small) = types::pack(Object::Hash(vec![field])).unwrap();
    let (small, expires_at) = types::record(tag, small, None);
    assert_eq!(expires_at, Some(end));
    let large = CollectionId::new(Slot::of(b"large"), 1).expiring_root(end);
    let mut batch = WriteBatch::new();
    batch.push(b"small", Effect::Set { value: &small, tag, expires_at });
    let tag = ValueType::Hash.root_tag();
    batch.push(b"large", Effect::Set { value: &large, tag, expires_at });
    let (set, mut restored) = (write_shard(directory.path(), &batch), 0);
    set.replay(&set.manifest.shards[0], Database::FIRST, |operation, _| {
        assert!(matches!(operation, Operation::Set { expires_at: None, .. }), "{operation:?}");
        restored += 1;
        Ok(())
    })
    .unwrap();
    assert_eq!(restored, 2);
}

#[test]
fn elements_that_cause_removals_are_restored_last() {
    let (directory, id) = (TempDir::new().unwrap(), CollectionId::new(Slot::of(b"key"), 1));
    let list = PendingList { group: b"group", generation: 7 };
    let removed = id.key(Part::Stream, &ElementKey::Removed(list).suffix());
    let pending = id.key(Part::Stream, &ElementKey::Pending(list, StreamId::MIN).suffix());
    let deadline = id.key(Part::Deadlines, &with_deadline(UnixMillis(1), b"field"));
    let field = id.key(Part::Expiring, &name_suffix(b"field"));
    let mut batch = WriteBatch::new();
    for key in [&removed, &pending, &deadline, &field] {
        batch.in_keyspace(ELEMENTS.number).set(key, "");
    }
    let set = write_shard(directory.path(), &batch);
    let shard = &set.manifest.shards[0];
    let contents = set.replay(shard, Database::FIRST, |_, _| Ok(())).unwrap();
    assert!(contents.turns.into_iter().eq([Turn::First, Turn::Last]));
    for (turn, keys) in [(Turn::First, [&pending, &field]), (Turn::Last, [&removed, &deadline])] {
        let mut restored = Vec::new();
        set.replay_elements(shard, turn, |operation, _| {
            restored.push(suffix(operation.key()).to_vec());
            Ok(())
        })
        .unwrap();
        assert_eq!(restored, keys.map(|key| suffix(key).to_vec()));
    }
}

#[test]
fn any_flipped_bit_cut_or_missing_file_is_found() {
    let directory = TempDir::new().unwrap();
    let manifest = write(directory.path());
    let names = manifest.shards.iter().map(|shard| shard.file.as_str()).chain([MANIFEST]);
    for name in names {
        let path = directory.path().join(name);
        let whole = std::fs::read(&path).unwrap();
        for bit in 0..whole.len() * 8 {
            let mut flipped = whole.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            std::fs::write(&path, &flipped).unwrap();
            // White space may become other white space.
            let is_same = || Set::open(directory.path()).is_ok_and(|set| set.manifest == manifest);
            let is_harmless = name == MANIFEST && is_same();
            assert!(is_harmless || damage(directory.path()) == 1, "bit {bit} of {name}");
        }
        for length in [0, 4, 8, 12, whole.len() - 2] {
            std::fs::write(&path, &whole[..length]).unwrap();
            assert_eq!(damage(directory.path()), 1, "{length} bytes of {name}");
        }
        std::fs::remove_file(&path).unwrap();
        assert_eq!(damage(directory.path()), 1, "no {name}");
        std::fs::write(&path, &whole).unwrap();
    }
    assert_eq!(damage(directory.path()), 0);
}

#[test]
fn a_backup_that_is_not_finished_leaves_nothing_and_takes_no_others_place() {
    let parent = TempDir::new().unwrap();
    let path = parent.path().join("backup");
    let set = NewSet::begin(&path).unwrap();
    set.shard(1).unwrap();
    assert!(NewSet::begin(&path).is_err_and(|failure| failure.is(Exit::NotEmpty)));
    assert!(path.join("shard-1.blocks").exists());
    drop(set);
    assert!(!path.exists());
    write(&path);
    assert!(NewSet::begin(&path).is_err_and(|failure| failure.is(Exit::NotEmpty)));
    assert_eq!(damage(&path), 0);
}

#[test]
fn a_new_file_system_is_empty() {
    let directory = TempDir::new().unwrap();
    std::fs::create_dir(directory.path().join("lost+found")).unwrap();
    write(directory.path());
    assert_eq!(damage(directory.path()), 0);
}

#[test]
fn a_manifest_without_some_slots_or_of_a_newer_release_is_refused() {
    let directory = TempDir::new().unwrap();
    let whole = write(directory.path());
    let refusal = |change: fn(&mut Manifest)| {
        let mut manifest = whole.clone();
        change(&mut manifest);
        Manifest::open(&manifest.seal()).unwrap_err()
    };
    assert!(refusal(|it| _ = it.shards.pop()).contains("slots from 8192"));
    assert!(refusal(|it| _ = it.shards.remove(0)).contains("slot 0"));
    assert!(refusal(|it| it.shards[1].moment.first_slot = 5).contains("slot 8192"));
    assert!(refusal(|it| it.version = VERSION + 1).contains("newer release"));
}
