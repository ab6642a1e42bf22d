//! Crashes at every disk call while keyspaces are created, written, cleared, swapped and dropped,
//! and while key ranges are removed. Each step must be atomic, and no removed record may reappear.

use std::collections::{BTreeMap, HashMap};

use aryavarth::disk::sim::{CrashPlan, SimDisk};
use aryavarth::{Durability, Keyspace, KeyspaceTypes, KvStore, Result, WriteBatch};
use aryavarth_testkit::sample;

use super::every_call::{changes_disk, sampled_crash_plans};
use super::new_disk;
use crate::common::{PanicContext, STORE, observe, options};

/// The keys and values of each non-empty keyspace, by keyspace name.
type Contents = BTreeMap<String, BTreeMap<String, String>>;

/// The pseudo-key under which [`Contents`] stores a keyspace's recorded key type.
const TYPE: &str = "(type)";

/// The last write is torn at every multiple of this many bytes.
const TEAR_STEP: usize = 29;

#[derive(Clone, Copy, Debug)]
enum Step {
    /// Sets a key in a keyspace, which is created if necessary.
    Set(&'static str, &'static str, usize),
    /// Moves a key from one keyspace to another, in one batch.
    Move(&'static str, &'static str, &'static str),
    /// Adds a field with this name to many collections in the keyspace `two`, all in one batch.
    Grow(&'static str),
    Clear(&'static str),
    /// Removes all keys with a prefix from the keyspace `two`, which is ordered.
    RemovePrefix(&'static str),
    Drop(&'static str),
    Swap(&'static str, &'static str),
    /// Records the given key type for a keyspace.
    Type(&'static str, &'static str),
    ForgetType(&'static str),
    Compact,
    Checkpoint,
}

use Step::{
    Checkpoint, Clear, Compact, Drop, ForgetType, Grow, Move, RemovePrefix, Set, Swap, Type,
};

const CHANGES_OF_KEYSPACES: &[Step] = &[
    Set("default", "a", 10),
    Set("one", "a", 900),
    Set("one", "b", 900),
    Set("two", "a", 700),
    Move("a", "one", "two"),
    Clear("one"),
    Set("one", "a", 20),
    Checkpoint,
    Drop("two"),
    Set("two", "b", 900),
    Compact,
    Set("default", "b", 900),
    Swap("one", "default"),
    Set("one", "c", 900),
    Clear("one"),
    Checkpoint,
    Set("one", "a", 30),
    Set("two", "a", 900),
    Compact,
    Drop("two"),
    Compact,
    Set("three", "a", 900),
    Set("three", "a", 10),
    Drop("three"),
    Compact,
    Set("two", "c", 10),
    Move("c", "two", "default"),
];

const RECORDED_TYPES: &[Step] = &[
    Type("one", "u64"),
    Set("one", "a", 900),
    Set("default", "a", 10),
    Type("default", "String"),
    Type("two", "i64"),
    Clear("one"),
    Checkpoint,
    Swap("one", "two"),
    Compact,
    ForgetType("default"),
    Drop("two"),
    Type("two", "u8"),
];

/// A workload of range removals. Removing three or more keys records the range in the manifest,
/// while removing fewer writes an ordinary batch.
const REMOVED_RANGES: &[Step] = &[
    Set("two", "a1", 900),
    Set("two", "a2", 900),
    Set("two", "a3", 10),
    Set("two", "b1", 900),
    Set("two", "c1", 900),
    Set("two", "c2", 10),
    Set("two", "c3", 10),
    Checkpoint,
    RemovePrefix("a"),
    Set("two", "a2", 20),
    Set("two", "a4", 900),
    RemovePrefix("c"),
    Checkpoint,
    Set("two", "c2", 10),
    Compact,
    Set("two", "a1", 900),
    RemovePrefix("a"),
    RemovePrefix("b"),
    Set("two", "b1", 30),
    Set("two", "b2", 900),
    Compact,
    Set("two", "a3", 10),
    RemovePrefix(""),
    Set("two", "c1", 900),
    Compact,
    Clear("two"),
    Set("two", "a1", 10),
];

/// A workload in which compaction reorders the keys of keyspace `two`. Compaction first copies the
/// tombstones and the records of other keyspaces. It then copies the keys of `two`, spreading them
/// over several segments.
const SORTED_SURVIVORS: &[Step] = &[
    Set("two", "e", 900),
    Set("two", "c", 10),
    Set("one", "a", 20),
    Set("two", "d", 900),
    Set("two", "c", 900),
    Set("two", "a", 900),
    Set("two", "h", 900),
    Set("two", "g", 30),
    Move("d", "two", "one"),
    Set("two", "f", 900),
    Set("two", "b", 900),
    Set("two", "g", 40),
    Compact,
    Set("two", "d", 50),
    Checkpoint,
    Move("h", "two", "one"),
    Set("two", "a", 60),
    Compact,
];

/// A workload that triggers defragmentation: compaction sorts each segment, merges them in several
/// steps, and then removes them.
const DEFRAGMENTED: &[Step] = &[
    Grow("a"),
    Grow("b"),
    Grow("c"),
    Grow("d"),
    Checkpoint,
    Grow("e"),
    Grow("f"),
    Move("07a", "two", "one"),
    Compact,
    RemovePrefix("03"),
];

/// Returns the key of the field `name` in every collection. Together, their records fill most of a
/// segment.
fn fields(name: &str) -> impl Iterator<Item = String> {
    (0..32).map(move |collection| format!("{collection:02}{name}"))
}

/// Length of a field's value in bytes.
const FIELD: usize = 40;

fn value(length: usize) -> String {
    "x".repeat(length)
}

impl Step {
    fn apply(self, contents: &mut Contents) {
        match self {
            Set(keyspace, key, length) => {
                let keys = contents.entry(keyspace.to_owned()).or_default();
                keys.insert(key.to_owned(), value(length));
            }
            Move(key, from, to) => {
                let value = contents.get_mut(from).and_then(|keys| keys.remove(key)).unwrap();
                contents.entry(to.to_owned()).or_default().insert(key.to_owned(), value);
            }
            Grow(name) => {
                let keys = contents.entry("two".to_owned()).or_default();
                keys.extend(fields(name).map(|key| (key, value(FIELD))));
            }
            Type(keyspace, name) => {
                let keys = contents.entry(keyspace.to_owned()).or_default();
                keys.insert(TYPE.to_owned(), name.to_owned());
            }
            ForgetType(keyspace) => _ = contents.get_mut(keyspace).unwrap().remove(TYPE),
            Clear(keyspace) => {
                contents.entry(keyspace.to_owned()).or_default().retain(|key, _| key == TYPE)
            }
            Drop(keyspace) => _ = contents.remove(keyspace),
            RemovePrefix(prefix) => {
                contents.get_mut("two").unwrap().retain(|key, _| !key.starts_with(prefix));
            }
            Swap(one, other) => {
                let keys = [one, other].map(|name| contents.remove(name).unwrap_or_default());
                let [first, second] = keys;
                contents.insert(one.to_owned(), second);
                contents.insert(other.to_owned(), first);
            }
            Compact | Checkpoint => {}
        }
        contents.retain(|_, keys| !keys.is_empty());
    }

    fn perform(self, store: &KvStore) -> Result<()> {
        let keyspace = |name: &str| {
            let new = if name == "two" { Keyspace::ordered() } else { Keyspace::hashed() };
            // Look up the keyspace's current kind, because swapping two keyspaces also swaps their
            // kinds.
            let mut all = store.keyspaces().into_iter();
            store.keyspace(name, all.find(|info| info.name == name).map_or(new, |info| info.kind))
        };
        match self {
            Set(name, key, length) => keyspace(name)?.set(key, value(length)),
            Move(key, from, to) => {
                let from = keyspace(from)?;
                let to = keyspace(to)?;
                let value = from.get(key)?.unwrap();
                let mut batch = WriteBatch::new();
                batch.remove(key).in_keyspace(&to).set(key, value);
                from.write(&batch).map(drop)
            }
            Grow(name) => {
                let mut batch = WriteBatch::new();
                fields(name).for_each(|key| _ = batch.set(key, value(FIELD)));
                keyspace("two")?.write(&batch).map(drop)
            }
            Type(name, key) => keyspace(name)?.require_types(KeyspaceTypes::new(key, "()")?),
            ForgetType(name) => keyspace(name)?.forget_types(),
            Clear(name) => keyspace(name)?.clear(),
            RemovePrefix(prefix) => keyspace("two")?.remove_prefix(prefix).map(drop),
            Drop(name) => store.drop_keyspace(name).map(drop),
            Swap(one, other) => store.swap_keyspaces(one, other).map(drop),
            Compact => store.compact().map(drop),
            Checkpoint => store.checkpoint(),
        }
    }
}

/// Performs the steps until the disk crashes. Returns how many were acknowledged.
fn run(disk: &SimDisk, steps: &[Step]) -> usize {
    let Ok(store) = KvStore::open_with(STORE, options(disk, Durability::Always)) else {
        assert!(disk.is_crashed());
        return 0;
    };
    for (number, step) in steps.iter().enumerate() {
        match step.perform(&store) {
            Ok(()) if !disk.is_crashed() => {}
            Err(error) if !disk.is_crashed() => panic!("step {number}, {step:?}: {error}"),
            outcome => return number + usize::from(outcome.is_ok()),
        }
    }
    steps.len()
}

fn contents(store: &KvStore) -> Contents {
    let text = |bytes| String::from_utf8(bytes).unwrap();
    let mut contents = Contents::new();
    for info in store.keyspaces() {
        let keyspace = store.keyspace(&info.name, info.kind).unwrap();
        let entries = keyspace.iter().map(|entry| entry.unwrap());
        let mut keys: BTreeMap<_, _> = entries.map(|it| (text(it.key), text(it.value))).collect();
        assert_eq!(keys.len() as u64, info.len);
        keys.extend(keyspace.types().map(|types| (TYPE.to_owned(), types.key().to_owned())));
        contents.insert(info.name, keys);
    }
    contents.retain(|_, keys| !keys.is_empty());
    contents
}

fn open(image: &SimDisk) -> KvStore {
    KvStore::open_with(STORE, options(image, Durability::Always)).unwrap()
}

/// Recovers a crash image and returns its contents, after checking that newly created keyspaces do
/// not inherit old records.
fn recover(image: &SimDisk) -> Contents {
    let store = open(image);
    let found = contents(&store);
    assert!(store.verify(|_| {}).unwrap().is_intact());
    let mut expected = found.clone();
    for name in ["one", "two", "three", "four"] {
        Drop(name).perform(&store).unwrap_or_else(|_| Clear(name).perform(&store).unwrap());
        for step in [Drop(name), Set(name, "new", 5)] {
            step.apply(&mut expected);
        }
        Set(name, "new", 5).perform(&store).unwrap();
    }
    assert_eq!(contents(&store), expected);
    store.compact().unwrap();
    store.close().unwrap();
    assert_eq!(contents(&open(image)), expected);
    found
}

#[test]
fn changes_of_keyspaces_happen_as_a_whole_or_not_at_all() {
    crash_at_every_call(CHANGES_OF_KEYSPACES);
}

#[test]
fn types_are_recorded_as_a_whole_or_not_at_all() {
    crash_at_every_call(RECORDED_TYPES);
}

#[test]
fn ranges_are_removed_as_a_whole_or_not_at_all() {
    crash_at_every_call(REMOVED_RANGES);
}

#[test]
fn survivors_in_the_order_of_their_keys_are_recovered() {
    crash_at_every_call(SORTED_SURVIVORS);
}

#[test]
fn records_that_are_gathered_across_segments_are_recovered() {
    let store = open(&new_disk());
    DEFRAGMENTED.iter().for_each(|step| step.perform(&store).unwrap());
    assert!(store.stats().gathered_bytes > store.stats().live_bytes * 3 / 2, "there is a merge");
    crash_at_every_call(DEFRAGMENTED);
}

fn crash_at_every_call(steps: &[Step]) {
    let mut after = vec![Contents::new()];
    for step in steps {
        let mut contents = after[after.len() - 1].clone();
        step.apply(&mut contents);
        after.push(contents);
    }
    let disk = new_disk();
    assert_eq!(run(&disk, steps), steps.len());
    let mut found = HashMap::new();
    for call in sample(disk.trace().iter().filter(|call| changes_disk(call)), 4) {
        let disk = new_disk();
        disk.crash_at(call.number);
        let done = run(&disk, steps);
        // Torn writes of ordinary records have their own tests.
        let is_tried = |plan: &CrashPlan| match plan {
            CrashPlan::TearLast(bytes) => bytes.is_multiple_of(TEAR_STEP),
            _ => true,
        };
        for plan in sampled_crash_plans(&disk).into_iter().filter(is_tried) {
            let _context =
                PanicContext(|| format!("crash at {call:?}, {plan:?}, after {done} steps"));
            let image = disk.crashed_image(plan);
            let id = observe::fingerprint(&image);
            let found = found.entry(id).or_insert_with(|| recover(&image));
            let allowed = &after[done..after.len().min(done + 2)];
            assert!(allowed.contains(found), "found {found:?}\nallowed {allowed:?}");
        }
    }
}
