//! A model-based test of replica storage that applies random operations to two nodes, without
//! running Raft. After each step, every replica must contain exactly the shard's contents as of its
//! last applied entry, and removed replicas must have left no keys behind.
//!
//! ```text
//!  committed entries ─▶ copy, apply, purge ─▶ node 0 ─ snapshot ─▶ node 1 ◀─ uncommitted entries
//!  (shard 1 is split into 2, 3, 4)              └─ compaction, crashes ─┘
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::mem::ManuallyDrop;
use std::ops::Range;
use std::sync::Arc;

use aryavarth::disk::sim::{CrashPlan, SimDisk};
use aryavarth::{Durability, KvStore, Options, WriteBatch};
use aryavarth_replication::engine::{EngineStore, ShardResolver};
use aryavarth_replication::entry_log::{EntryId, EntryIndex, NewEntry, Payload, ShardId, Term};
use aryavarth_replication::store::{NodeStore, ShardData, SnapshotInstaller};
use aryavarth_replication::{EntryLog, NodeId, split};
use parking_lot::Mutex;
use proptest::prelude::*;
use proptest::test_runner::{Config, TestError, TestRunner};

/// The test keys, two for each possible shard.
const KEYS: Range<u16> = 0..8;
const SHARDS: Range<u16> = 1..5;
const NODES: Range<usize> = 0..2;
/// The first byte of reserved internal keys, which are excluded from comparisons.
const RESERVED: u8 = 0;

type Effects = Vec<(u16, Option<usize>)>;

#[derive(Clone, Debug)]
enum Step {
    /// Commits these writes as one log entry, in the shard that owns the first key written.
    Commit(Effects),
    /// Commits a split that creates the given shard from the one that currently owns its keys.
    Split(u16),
    /// A node receives more committed entries of a shard.
    Copy(usize, u16, usize),
    /// A node receives an uncommitted entry, which will later be truncated from its log.
    Overrule(usize, u16, Effects),
    /// A node applies its entries for a shard, except for the given number of most recent ones.
    Apply(usize, u16, usize),
    /// A node purges its applied entries, except for the given number of most recent ones.
    Purge(usize, u16, usize),
    /// A node begins to receive a snapshot from the other one.
    Send(usize, u16),
    /// A node finishes installing the snapshots that it is receiving.
    Install(usize),
    /// The snapshots that a node is receiving are aborted.
    CutOff(usize),
    /// The second node drops a replica. If the flag is set, the node is killed before the keys are
    /// removed.
    Drop(u16, bool),
    /// A node learns which shards exist.
    Hear(usize),
    Compact(usize),
    Checkpoint(usize),
    Kill(usize),
}

fn step() -> impl Strategy<Value = Step> {
    let effects = || {
        let length = prop_oneof![1 => Just(None), 4 => (0..400usize).prop_map(Some)];
        proptest::collection::vec((KEYS, length), 1..4)
    };
    prop_oneof![
        20 => effects().prop_map(Step::Commit),
        2 => (2..SHARDS.end).prop_map(Step::Split),
        16 => (NODES, SHARDS, 1..6usize).prop_map(|(node, shard, n)| Step::Copy(node, shard, n)),
        3 => (NODES, SHARDS, effects()).prop_map(|(node, shard, e)| Step::Overrule(node, shard, e)),
        12 => (NODES, SHARDS, 0..3usize).prop_map(|(node, shard, n)| Step::Apply(node, shard, n)),
        6 => (NODES, SHARDS, 0..2usize).prop_map(|(node, shard, n)| Step::Purge(node, shard, n)),
        5 => (NODES, SHARDS).prop_map(|(to, shard)| Step::Send(to, shard)),
        6 => NODES.prop_map(Step::Install),
        1 => NODES.prop_map(Step::CutOff),
        2 => (SHARDS, any::<bool>()).prop_map(|(shard, killed)| Step::Drop(shard, killed)),
        1 => NODES.prop_map(Step::Hear),
        6 => NODES.prop_map(Step::Compact),
        2 => NODES.prop_map(Step::Checkpoint),
        3 => NODES.prop_map(Step::Kill),
    ]
}

type Values = BTreeMap<u16, String>;

/// The committed entries of a group, each with the shard's contents after that entry.
type Committed = Vec<(EntryId, Arc<WriteBatch>, Values)>;

/// Returns the shard that currently owns a key. `home` is the shard that will own the key after all
/// splits, and `open` is the set of shards that exist so far.
fn owner(open: &BTreeSet<ShardId>, home: u16) -> ShardId {
    open.range(..=ShardId(home)).next_back().copied().unwrap_or(ShardId(1))
}

fn holds(log: &dyn EntryLog, id: EntryId) -> bool {
    log.id_at(id.index) == Some(id)
}

fn home(key: u16) -> u16 {
    SHARDS.start + key / 2
}

/// Parses the number of a test key.
fn number(key: &[u8]) -> u16 {
    std::str::from_utf8(key).unwrap().parse().unwrap()
}

struct Node {
    disk: SimDisk,
    /// The store is never closed cleanly, because the test simulates killing the process.
    store: ManuallyDrop<KvStore>,
    data: EngineStore,
    /// The shards that this node knows to exist.
    open: Arc<Mutex<BTreeSet<ShardId>>>,
    /// The snapshots that this node is receiving, each with its base entry.
    incoming: BTreeMap<ShardId, (Box<dyn SnapshotInstaller>, EntryId)>,
    /// Replicas that an aborted snapshot has left inconsistent, each with the entry that it must
    /// apply to become consistent again.
    mixed: BTreeMap<ShardId, EntryIndex>,
}

fn open(disk: SimDisk, open: Arc<Mutex<BTreeSet<ShardId>>>) -> Node {
    let options = Options::tiny_for_tests().durability(Durability::Os).disk(Arc::new(disk.clone()));
    let store = KvStore::open_with("/store", options).unwrap();
    let known = Arc::clone(&open);
    let owner: ShardResolver = Arc::new(move |key| {
        let owner = || owner(&known.lock(), home(number(key)));
        split::shard_of(key).unwrap_or_else(owner)
    });
    let received = Arc::clone(&open);
    let listener = Arc::new(move |into: &BTreeSet<ShardId>| received.lock().extend(into));
    let whole = Arc::clone(&owner);
    let extent: split::ShardExtent = Arc::new(move |shard, split_off| {
        let owner = Arc::clone(&whole);
        let end = split_off.range(shard..).find(|other| **other != shard);
        let homes = shard.0..end.map_or(SHARDS.end, |end| end.0);
        Arc::new(move |key| match split::shard_of(key) {
            Some(_) => owner(key) == shard,
            None => homes.contains(&home(number(key))),
        })
    });
    let data = EngineStore::new(store.clone(), owner).with_splits(listener, extent).unwrap();
    let incoming = BTreeMap::new();
    let mixed = BTreeMap::new();
    Node { disk, store: ManuallyDrop::new(store), data, open, incoming, mixed }
}

impl Node {
    fn has(&self, shard: ShardId) -> bool {
        self.data.shards().contains(&shard)
    }

    fn applied(&self, shard: ShardId) -> Option<EntryId> {
        self.data.log(shard).unwrap().state().applied
    }

    /// Returns whether the keys of `shard` are still part of another local replica, which has not
    /// yet applied the split that created `shard`.
    fn covers(&self, shard: ShardId) -> bool {
        self.data.shards().into_iter().filter(|here| *here < shard).any(|here| {
            let splits = self.data.known_splits(here);
            !splits.range(here..=shard).any(|split| *split != here)
        })
    }

    fn kill(&mut self) {
        let applied: Vec<_> =
            self.data.shards().into_iter().map(|shard| (shard, self.applied(shard))).collect();
        self.cut_off();
        let open_before = Arc::clone(&self.open);
        let mixed = std::mem::take(&mut self.mixed);
        *self = open(self.disk.crashed_image(CrashPlan::KillProcess), open_before);
        self.mixed = mixed;
        // Reapply the entries, as Raft would after relearning the commit position.
        for (shard, applied) in applied {
            let log = self.data.log(shard).unwrap();
            applied.into_iter().for_each(|id| log.apply(id.index).unwrap());
        }
        self.clear_left_behind();
    }

    fn cut_off(&mut self) {
        for (shard, (install, base)) in std::mem::take(&mut self.incoming) {
            drop(install);
            let mixed = self.mixed.entry(shard).or_default();
            *mixed = base.index.max(*mixed);
        }
    }

    fn clear_left_behind(&self) {
        self.data
            .shards_pending_cleanup()
            .into_iter()
            .for_each(|shard| self.data.clear_shard(shard).unwrap());
    }

    fn values(&self) -> Values {
        let text = |bytes| String::from_utf8(bytes).unwrap();
        let all = self.store.iter().map(|entry| entry.unwrap());
        let all = all.filter(|entry| entry.key[0] != RESERVED);
        all.map(|entry| (text(entry.key).parse().unwrap(), text(entry.value))).collect()
    }
}

struct World {
    committed: BTreeMap<ShardId, Committed>,
    /// A reference store that contains all committed writes.
    leader: ManuallyDrop<KvStore>,
    nodes: Vec<Node>,
    count: u64,
}

impl World {
    fn new() -> World {
        let first = EntryId { term: Term(1), index: EntryIndex(0) };
        let start = |seed| {
            let node = open(SimDisk::with_seed(seed), Arc::new(Mutex::new([ShardId(1)].into())));
            let log = node.data.log(ShardId(1)).unwrap();
            log.append(&[NewEntry { id: first, payload: Payload::Config(b"both") }]).unwrap();
            log.apply(first.index).unwrap();
            node
        };
        let blank = (first, Arc::default(), Values::new());
        let options = Options::tiny_for_tests().disk(Arc::new(SimDisk::new()));
        World {
            committed: BTreeMap::from([(ShardId(1), vec![blank])]),
            leader: ManuallyDrop::new(KvStore::open_with("/store", options).unwrap()),
            nodes: NODES.map(|node| start(node as u64)).collect(),
            count: 1,
        }
    }

    fn batch(&mut self, shard: ShardId, effects: &Effects) -> (WriteBatch, Values) {
        let open = self.committed.keys().copied().collect();
        let mut values = self.committed[&shard].last().unwrap().2.clone();
        let mut batch = WriteBatch::new();
        for (key, length) in effects.iter().filter(|(key, _)| owner(&open, home(*key)) == shard) {
            self.count += 1;
            match length {
                Some(length) => {
                    let value = format!("{}{}", self.count, ".".repeat(*length));
                    batch.set(key.to_string(), &value);
                    values.insert(*key, value);
                }
                None => {
                    batch.remove(key.to_string());
                    values.remove(key);
                }
            }
        }
        (batch, values)
    }

    fn commit(&mut self, shard: ShardId, batch: WriteBatch, values: Values) {
        self.count += 1;
        self.leader.write(&batch).unwrap();
        let log = self.committed.get_mut(&shard).unwrap();
        let id = EntryId { term: Term(self.count), index: EntryIndex(log.len() as u64) };
        log.push((id, Arc::new(batch), values));
    }

    fn split(&mut self, into: ShardId) {
        let open: BTreeSet<ShardId> = self.committed.keys().copied().collect();
        let from = owner(&open, into.0);
        if from == into {
            return;
        }
        let voters = [(NodeId(1), "10.0.0.1:1".to_owned())];
        let batch = split::build_split_batch(&self.leader, from, into, &voters).unwrap();
        let before = self.committed[&from].last().unwrap().2.clone();
        let end = open.range(into..).next().map_or(SHARDS.end, |next| next.0);
        let (goes, stays) =
            before.into_iter().partition(|(key, _)| (into.0..end).contains(&home(*key)));
        self.commit(from, batch, stays);
        let base = EntryId { term: Term(0), index: EntryIndex(0) };
        self.committed.insert(into, vec![(base, Arc::default(), goes)]);
    }

    /// Truncates a node's uncommitted entries for `shard`, and returns the number of committed
    /// entries that it has.
    fn agree(&self, node: usize, shard: ShardId) -> Option<usize> {
        let node = &self.nodes[node];
        if !node.has(shard) || node.incoming.contains_key(&shard) {
            return None;
        }
        let log = node.data.log(shard).unwrap();
        let committed = &self.committed[&shard];
        let last = log.state().last?;
        let applied = log.state().applied?;
        let has = |id: &EntryId| *id == applied || holds(log.as_ref(), *id);
        let most = committed.len().min(last.index.0 as usize + 1);
        let common = committed[..most].iter().rposition(|(id, ..)| has(id)).unwrap();
        if last != committed[common].0 {
            log.truncate_after(Some(committed[common].0)).unwrap();
        }
        Some(common + 1)
    }

    fn copy(&self, node: usize, shard: ShardId, count: usize) {
        let Some(has) = self.agree(node, shard) else { return };
        let log = self.nodes[node].data.log(shard).unwrap();
        for (id, batch, _) in self.committed[&shard].iter().skip(has).take(count) {
            log.append(&[NewEntry { id: *id, payload: Payload::Effects(batch) }]).unwrap();
        }
    }

    /// Appends an entry that will never commit, as an isolated leader would.
    fn overrule(&mut self, node: usize, shard: ShardId, effects: &Effects) {
        let (batch, _) = self.batch(shard, effects);
        if self.agree(node, shard) != Some(self.committed[&shard].len()) || batch.is_empty() {
            return;
        }
        self.count += 1;
        let index = EntryIndex(self.committed[&shard].len() as u64);
        let id = EntryId { term: Term(self.count), index };
        let log = self.nodes[node].data.log(shard).unwrap();
        log.append(&[NewEntry { id, payload: Payload::Effects(&batch) }]).unwrap();
    }

    fn apply(&mut self, node: usize, shard: ShardId, but: usize) {
        // Apply only committed entries. Entries that will never commit may still be in the log.
        let node = &mut self.nodes[node];
        if !node.has(shard) || node.incoming.contains_key(&shard) {
            return;
        }
        let log = node.data.log(shard).unwrap();
        let held = self.committed[&shard].iter().filter(|(id, ..)| holds(log.as_ref(), *id));
        if let Some((id, ..)) = held.rev().nth(but)
            && Some(*id) > log.state().applied
        {
            log.save_committed(*id).unwrap();
            log.apply(id.index).unwrap();
            node.mixed.retain(|of, until| *of != shard || *until > id.index);
            node.clear_left_behind();
        }
    }

    fn purge(&self, node: usize, shard: ShardId, but: usize) {
        let node = &self.nodes[node];
        if node.has(shard)
            && let Some(applied) = node.applied(shard)
            && let Some(position) = (applied.index.0 as usize).checked_sub(but)
        {
            node.data.log(shard).unwrap().purge(self.committed[&shard][position].0).unwrap();
        }
    }

    fn send(&mut self, to: usize, shard: ShardId) {
        let from = &self.nodes[1 - to];
        if !from.has(shard) || from.incoming.contains_key(&shard) || from.mixed.contains_key(&shard)
        {
            return;
        }
        let Some(base) = from.applied(shard) else { return };
        let split_off = ShardData::split_off(&from.data, shard).unwrap();
        let node = &self.nodes[to];
        if node.incoming.contains_key(&shard) {
            return;
        }
        if !node.has(shard) {
            if node.covers(shard) {
                return;
            }
            // In production, the topology tells the node that this shard exists and belongs on it.
            node.open.lock().extend(self.committed.keys());
            node.data.clear_shard(shard).unwrap();
        }
        let log = node.data.log(shard).unwrap();
        let is_here = log.state().applied.is_some_and(|applied| applied.index >= base.index);
        if is_here
            || holds(log.as_ref(), base)
            || !node.data.can_install_snapshot(shard, &split_off)
        {
            return;
        }
        let mut install = node.data.begin_install(shard).unwrap();
        for chunk in from.data.export(shard).unwrap() {
            install.chunk(&chunk.unwrap()).unwrap();
        }
        self.nodes[to].incoming.insert(shard, (install, base));
    }

    fn install(&mut self, node: usize) {
        let node = &mut self.nodes[node];
        for (shard, (install, base)) in std::mem::take(&mut node.incoming) {
            install.finish(base, b"both").unwrap();
            node.mixed.remove(&shard);
        }
        node.clear_left_behind();
    }

    fn drop_replica(&mut self, shard: ShardId, killed: bool) {
        let node = &mut self.nodes[1];
        // Skip replicas that hold a partial snapshot, because they may contain extra keys. If the
        // snapshot wrote a key that an older log entry then deleted, the key reappears after a
        // crash. Such keys are removed before the replica is recreated.
        if !node.has(shard) || node.incoming.contains_key(&shard) || node.mixed.contains_key(&shard)
        {
            return;
        }
        node.data.log(shard).unwrap().forget().unwrap();
        if killed {
            node.kill();
        } else {
            node.data.clear_shard(shard).unwrap();
        }
    }

    fn take(&mut self, step: &Step) {
        let is_there = |shard: u16| self.committed.contains_key(&ShardId(shard));
        match step {
            Step::Commit(effects) => {
                let open = self.committed.keys().copied().collect();
                let shard = owner(&open, home(effects[0].0));
                let (batch, values) = self.batch(shard, effects);
                self.commit(shard, batch, values);
            }
            Step::Split(into) => self.split(ShardId(*into)),
            Step::Copy(_, shard, _)
            | Step::Overrule(_, shard, _)
            | Step::Apply(_, shard, _)
            | Step::Purge(_, shard, _)
            | Step::Send(_, shard)
            | Step::Drop(shard, _)
                if !is_there(*shard) => {}
            Step::Copy(node, shard, count) => self.copy(*node, ShardId(*shard), *count),
            Step::Overrule(node, shard, effects) => self.overrule(*node, ShardId(*shard), effects),
            Step::Apply(node, shard, but) => self.apply(*node, ShardId(*shard), *but),
            Step::Purge(node, shard, but) => self.purge(*node, ShardId(*shard), *but),
            Step::Send(to, shard) => self.send(*to, ShardId(*shard)),
            Step::Install(node) => self.install(*node),
            Step::CutOff(node) => self.nodes[*node].cut_off(),
            Step::Drop(shard, killed) => self.drop_replica(ShardId(*shard), *killed),
            Step::Hear(node) => {
                self.nodes[*node].open.lock().extend(self.committed.keys());
            }
            Step::Compact(node) => {
                self.nodes[*node].store.sync().unwrap();
                self.nodes[*node].store.compact().unwrap();
            }
            Step::Checkpoint(node) => self.nodes[*node].store.checkpoint().unwrap(),
            Step::Kill(node) => self.nodes[*node].kill(),
        }
    }

    fn check(&self) {
        for (number, node) in self.nodes.iter().enumerate() {
            if !node.incoming.is_empty() || !node.mixed.is_empty() {
                continue;
            }
            let mut expected = Values::new();
            for shard in node.data.shards() {
                let applied = node.applied(shard);
                let values =
                    applied.map(|id| self.committed[&shard][id.index.0 as usize].2.clone());
                expected.extend(values.unwrap_or_default());
            }
            assert_eq!(node.values(), expected, "node {number}");
        }
    }
}

/// After a shard is split, a node drops its replicas of both halves. It then receives a snapshot of
/// the original shard that was taken before the split.
#[test]
fn keys_from_before_a_split_are_removed_again() {
    let mut world = World::new();
    let steps = [
        Step::Commit(vec![(4, Some(1))]),
        Step::Split(3),
        Step::Copy(1, 1, 9),
        Step::Apply(1, 1, 0),
        Step::Drop(1, false),
        Step::Drop(3, false),
        Step::Copy(0, 1, 1),
        Step::Apply(0, 1, 0),
        Step::Send(1, 1),
        Step::Install(1),
        Step::Copy(1, 1, 9),
        Step::Apply(1, 1, 0),
        Step::Kill(1),
    ];
    for step in &steps {
        world.take(step);
        world.check();
    }
    assert_eq!(world.nodes[1].data.shards(), [ShardId(1)]);
}

/// A shard's range ends where a previously split-off shard begins. A replica created by a split
/// must know this boundary immediately.
#[test]
fn a_new_replica_does_not_own_keys_of_later_shards() {
    let mut world = World::new();
    let steps = [
        Step::Commit(vec![(6, Some(0))]),
        Step::Split(3),
        Step::Split(4),
        Step::Split(2),
        Step::Copy(0, 1, 2),
        Step::Apply(0, 1, 0),
        Step::Copy(0, 3, 1),
        Step::Apply(0, 3, 0),
        Step::Copy(1, 1, 3),
        Step::Apply(1, 1, 0),
        Step::Send(1, 3),
        Step::Install(1),
    ];
    for step in &steps {
        world.take(step);
        world.check();
    }
    let shards = world.nodes[1].data.shards();
    assert!(shards.contains(&ShardId(2)) && !shards.contains(&ShardId(4)));
}

/// A new replica may receive a snapshot that predates a split that the previous replica had already
/// applied.
#[test]
fn a_removed_replica_forgets_its_splits() {
    let mut world = World::new();
    let steps = [
        Step::Commit(vec![(2, Some(1))]),
        Step::Commit(vec![(2, Some(2))]),
        Step::Split(2),
        Step::Commit(vec![(2, Some(3))]),
        Step::Copy(1, 1, 9),
        Step::Apply(1, 1, 0),
        Step::Drop(2, false),
        Step::Drop(1, false),
        Step::Copy(0, 1, 1),
        Step::Apply(0, 1, 0),
        Step::Send(1, 1),
        Step::Copy(0, 1, 9),
        Step::Apply(0, 1, 0),
        Step::Copy(0, 2, 9),
        Step::Apply(0, 2, 0),
        Step::Send(1, 2),
        Step::Install(1),
        Step::Copy(1, 1, 1),
        Step::Apply(1, 1, 0),
    ];
    for step in &steps {
        world.take(step);
        world.check();
    }
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn replicas_equal_their_shards() {
    let mut config = Config { failure_persistence: None, ..Config::default() };
    if std::env::var_os("PROPTEST_CASES").is_none() {
        config.cases = 150;
    }
    let steps = proptest::collection::vec(step(), 1..300);
    let outcome = TestRunner::new(config).run(&steps, |steps| {
        let mut world = World::new();
        for step in &steps {
            world.take(step);
            world.check();
        }
        Ok(())
    });
    match outcome {
        Err(TestError::Fail(why, steps)) => {
            let steps: Vec<String> = steps.iter().map(|step| format!("{step:?}")).collect();
            panic!("{why}\nafter\n{}", steps.join("\n"));
        }
        outcome => outcome.unwrap(),
    }
}
