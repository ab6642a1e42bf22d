//! Copies of a shard that is changed between their parts.

use std::sync::atomic::AtomicBool;

use aryavarth::disk::sim::SimDisk;
use aryavarth::{Effect, KvStore, Options};
use proptest::prelude::*;

use super::*;
use crate::entry_log::{NewEntry, Payload, Term};
use crate::split;
use crate::store::NodeStore;

const SHARD: ShardId = ShardId(1);

/// The values of the shard's keys.
type Values = BTreeMap<Vec<u8>, Vec<u8>>;

/// A replica without Raft, with the expected state after each entry.
struct Replica {
    store: KvStore,
    data: EngineStore,
    log: Arc<dyn EntryLog>,
    gate: Arc<Gate>,
    copies: Copies,
    after: Vec<Values>,
}

impl Replica {
    fn new() -> Replica {
        let options = Options::tiny().disk(Arc::new(SimDisk::new()));
        let store = KvStore::open_with("/store", options).unwrap();
        let data = EngineStore::new(store.clone(), Arc::new(|_| SHARD));
        let (log, gate, copies) = (data.log(SHARD).unwrap(), Arc::default(), Copies::default());
        Replica { store, data, log, gate, copies, after: Vec::new() }
    }

    /// Commits and applies an entry. A key without a length is removed.
    fn write(&mut self, effects: &[(u8, Option<usize>)]) {
        let index = self.after.len() as u64;
        let mut values = self.after.last().cloned().unwrap_or_default();
        let mut batch = WriteBatch::new();
        for (key, length) in effects {
            let key = vec![b'k', *key];
            match length {
                Some(length) => {
                    let value = format!("{index} {}", "x".repeat(*length)).into_bytes();
                    batch.set(&key, &value);
                    values.insert(key, value);
                }
                None => {
                    batch.remove(&key);
                    values.remove(&key);
                }
            }
        }
        self.commit(&batch);
        self.after.push(values);
    }

    fn commit(&self, batch: &WriteBatch) {
        let id = EntryId { term: Term(1), index: EntryIndex(self.after.len() as u64) };
        self.log.append(&[NewEntry { id, payload: Payload::Effects(batch) }]).unwrap();
        self.log.apply(id.index).unwrap();
    }

    fn copy(&self) -> ShardCopy {
        let of = (Arc::clone(&self.log), Arc::clone(&self.gate));
        ShardCopy::begin(SHARD, &self.data, of, &self.copies).unwrap()
    }
}

/// Reads all parts, and calls `between` before each.
fn finish(
    copy: &mut ShardCopy,
    mut between: impl FnMut(),
) -> Result<(CopiedAt, Values), CopyError> {
    let mut values = Values::new();
    loop {
        between();
        match copy.next_part()? {
            CopyPart::End(at) => return Ok((at, values)),
            CopyPart::Effects(batch) => {
                for operation in batch.operations() {
                    match operation.effect {
                        Effect::Remove => values.remove(operation.key),
                        Effect::Set { value, .. } => {
                            values.insert(operation.key.to_vec(), value.to_vec())
                        }
                    };
                }
            }
        }
    }
}

fn effects() -> impl Strategy<Value = Vec<(u8, Option<usize>)>> {
    let length = prop_oneof![1 => Just(None), 2 => (0..900_usize).prop_map(Some)];
    proptest::collection::vec((0..60_u8, length), 1..5)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn a_copy_is_what_the_shard_had_after_one_entry(
        before in proptest::collection::vec(effects(), 1..60),
        meanwhile in proptest::collection::vec((effects(), any::<bool>()), 0..60),
    ) {
        let mut replica = Replica::new();
        before.iter().for_each(|effects| replica.write(effects));
        let first = replica.after.len() - 1;
        let mut copy = replica.copy();
        let mut steps = meanwhile.chunks(7);
        let (at, copied) = finish(&mut copy, || {
            for (effects, compacts) in steps.next().unwrap_or_default() {
                replica.write(effects);
                if *compacts {
                    replica.store.compact().unwrap();
                }
            }
        })
        .unwrap();
        let entry = usize::try_from(at.entry.index.0).unwrap();
        prop_assert!(entry >= first);
        prop_assert_eq!(&copied, &replica.after[entry]);
    }
}

/// Another thread keeps writing two keys whose sum is constant.
#[test]
fn a_transaction_is_copied_as_a_whole_while_others_are_applied() {
    let replica = Replica::new();
    let pair = |amount: u64| {
        let mut batch = WriteBatch::new();
        batch.set("a", amount.to_string()).set("b", (1_000_000 - amount).to_string());
        batch
    };
    for number in 0..300 {
        replica.store.set(format!("filler {number}"), [b'x'; 500]).unwrap();
    }
    replica.commit(&pair(0));
    let stop = AtomicBool::new(false);
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for index in 1.. {
                let id = EntryId { term: Term(1), index: EntryIndex(index) };
                let payload = Payload::Effects(&pair(index));
                replica.log.append(&[NewEntry { id, payload }]).unwrap();
                let applied = replica.gate.apply(&replica.log, id.index, 2);
                runtime.block_on(applied).unwrap();
                if stop.load(Ordering::Relaxed) {
                    return;
                }
            }
        });
        // Stops the other thread even if an assertion fails.
        let _end = Raise(&stop);
        for _ in 0..5 {
            let (at, values) = finish(&mut replica.copy(), || ()).unwrap();
            let value = |key: &str| {
                std::str::from_utf8(&values[key.as_bytes()]).unwrap().parse::<u64>().unwrap()
            };
            assert_eq!((value("a"), value("a") + value("b")), (at.entry.index.0, 1_000_000));
        }
    });
}

/// Raises a flag when it is dropped.
struct Raise<'f>(&'f AtomicBool);

impl Drop for Raise<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn the_log_keeps_what_a_copy_needs_and_a_purged_entry_ends_it() {
    let mut replica = Replica::new();
    (0..9).for_each(|key| replica.write(&[(key, Some(9))]));
    assert_eq!(replica.copies.oldest(), None);
    let mut copy = replica.copy();
    assert_eq!(replica.copies.oldest(), Some(EntryIndex(9)));
    (0..9).for_each(|key| replica.write(&[(key, None)]));
    replica.log.purge(EntryId { term: Term(1), index: EntryIndex(12) }).unwrap();
    assert!(matches!(finish(&mut copy, || ()), Err(CopyError::Purged)));
    drop(copy);
    assert_eq!(replica.copies.oldest(), None);
    let (at, values) = finish(&mut replica.copy(), || ()).unwrap();
    assert_eq!((at.entry.index.0, values.len()), (17, 0));
}

#[test]
fn a_replica_that_is_removed_ends_a_copy() {
    let mut replica = Replica::new();
    replica.write(&[(1, Some(9))]);
    let mut copy = replica.copy();
    replica.gate.seal();
    assert!(matches!(finish(&mut copy, || ()), Err(CopyError::Replaced)));
}

#[test]
fn a_split_ends_a_copy() {
    let mut replica = Replica::new();
    let listener: split::Listener = Arc::new(|_| ());
    let extent: split::Extent = Arc::new(|_, _| Arc::new(|_| true));
    replica.data = replica.data.clone().with_splits(listener, extent).unwrap();
    replica.log = replica.data.log(SHARD).unwrap();
    replica.write(&[(1, Some(9))]);
    let mut copy = replica.copy();
    let voters = [(crate::security::identity::NodeId(1), "10.0.0.1:1".to_owned())];
    replica.commit(&split::effects(&replica.store, SHARD, ShardId(2), &voters).unwrap());
    assert!(matches!(finish(&mut copy, || ()), Err(CopyError::Split)));
}
