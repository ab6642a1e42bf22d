//! A randomized test that mixes operations on three replicated logs with direct writes, such as
//! snapshot installs. After every step, the store's contents must match an in-memory model.
//!
//! ```text
//!  log 0: append, apply, truncate, purge ─┐
//!  log 1: …                               ├─▶ store ─▶ compact, checkpoint, kill ─▶ compare
//!  direct writes and snapshot installs ───┘
//! ```

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::ManuallyDrop;
use std::ops::Range;
use std::time::Duration;

use aryavarth_testkit::{is_exhaustive, quick_or_full};
use proptest::prelude::*;
use proptest::test_runner::{Config, TestError, TestRunner};

use super::open;
use crate::compaction::CompactionGoal;
use crate::compaction::tests::copy_segment_without_removing;
use crate::disk::Disk;
use crate::disk::sim::{CrashPlan, SimDisk};
use crate::{
    ChangesOnLogReset, Durability, EntryId, EntryIndex, KvStore, NewEntry, Options, Payload,
    ShardId, Term, UnixMillis, WriteBatch,
};

const SHARDS: Range<u16> = 0..3;
const KEYS: Range<u8> = 0..6;

/// A randomly generated change to one key.
#[derive(Clone, Copy, Debug)]
enum Effect {
    Set {
        length: usize,
        lives: Option<u64>,
    },
    /// Rewrites the key's most recently applied value with a new expiry time.
    Again {
        lives: Option<u64>,
    },
    Remove,
}

type Effects = Vec<(u8, Effect)>;

#[derive(Clone, Debug)]
enum Step {
    /// Appends an entry to a log.
    Append(u16, Effects),
    /// Applies a shard's entries, except for the given number at the end.
    Apply(u16, usize),
    /// Truncates a shard's log so that only the given number of unapplied entries remain.
    Truncate(u16, usize),
    /// Purges a shard's applied entries, keeping the given number.
    Purge(u16, usize),
    /// Writes directly to keys that belong to no replicated log.
    Write(Effects),
    /// Replaces a shard's log and values with a snapshot.
    Install(u16, Effects),
    /// Removes a replica and its values, and creates a new one.
    Replace(u16),
    /// Advances the clock by the given number of milliseconds.
    Pass(u64),
    Checkpoint,
    Compact,
    /// Compacts one segment, as background compaction would.
    CompactOne,
    /// Kills the process after compaction has copied a segment, which leaves duplicate records.
    CutCompaction,
    /// Kills the process. The listed shards do not relearn their commit index until they are next
    /// used.
    Kill(BTreeSet<u16>),
    /// Syncs and then simulates a power failure.
    PowerCut,
}

fn lives() -> impl Strategy<Value = Option<u64>> {
    prop_oneof![4 => Just(None), 1 => (1..50u64).prop_map(Some)]
}

fn effects() -> impl Strategy<Value = Effects> {
    let length = prop_oneof![3 => 0..40usize, 1 => 300..900usize];
    let set = (length, lives()).prop_map(|(length, lives)| Effect::Set { length, lives });
    let moment = prop_oneof![Just(None), (1..500u64).prop_map(Some)];
    let again = moment.prop_map(|lives| Effect::Again { lives });
    let effect = prop_oneof![3 => set, 2 => again, 1 => Just(Effect::Remove)];
    proptest::collection::vec((KEYS, effect), 1..4)
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        20 => (SHARDS, effects()).prop_map(|(shard, effects)| Step::Append(shard, effects)),
        12 => (SHARDS, 0..3usize).prop_map(|(shard, but)| Step::Apply(shard, but)),
        5 => (SHARDS, 0..3usize).prop_map(|(shard, but)| Step::Truncate(shard, but)),
        8 => (SHARDS, 0..2usize).prop_map(|(shard, but)| Step::Purge(shard, but)),
        12 => effects().prop_map(Step::Write),
        3 => (SHARDS, effects()).prop_map(|(shard, effects)| Step::Install(shard, effects)),
        1 => SHARDS.prop_map(Step::Replace),
        2 => (1..60u64).prop_map(Step::Pass),
        2 => Just(Step::Checkpoint),
        2 => Just(Step::Compact),
        9 => Just(Step::CompactOne),
        3 => Just(Step::CutCompaction),
        2 => proptest::collection::btree_set(SHARDS, 0..2).prop_map(Step::Kill),
        1 => Just(Step::PowerCut),
    ]
}

/// A value and its expiry time.
type Value = (String, Option<u64>);
type Values = BTreeMap<String, Value>;

/// A write batch and its expected effect on the model.
#[derive(Clone, Debug, Default)]
struct Change {
    batch: WriteBatch,
    values: Vec<(String, Option<Value>)>,
}

impl Change {
    fn remove(&mut self, key: String) {
        self.batch.remove(&key);
        self.values.push((key, None));
    }

    fn apply(self, values: &mut Values) {
        for (key, value) in self.values {
            match value {
                Some(value) => drop(values.insert(key, value)),
                None => drop(values.remove(&key)),
            }
        }
    }
}

/// The expected state of one replicated log.
#[derive(Debug, Default)]
struct Log {
    values: Values,
    /// The entries that have been neither purged nor truncated.
    entries: VecDeque<(EntryId, Change)>,
    /// Number of retained entries that have been applied.
    applied: usize,
    /// The last purged entry.
    base: Option<EntryId>,
}

impl Log {
    fn last(&self) -> Option<EntryId> {
        self.entries.back().map(|(id, _)| *id).or(self.base)
    }

    fn last_applied(&self) -> Option<EntryId> {
        let applied = self.applied.checked_sub(1).map(|position| self.entries[position].0);
        applied.or(self.base)
    }
}

/// Opens a store with colliding hashes and a memory budget of zero, so that writes skip reading the
/// records that they replace.
fn open_cold(disk: &SimDisk) -> KvStore {
    let options = Options::tiny_for_tests()
        .memory_budget(0)
        .durability(Durability::Os)
        .with_colliding_hashes();
    KvStore::open_with("/store", options.disk(std::sync::Arc::new(disk.clone()))).unwrap()
}

struct World {
    open: fn(&SimDisk) -> KvStore,
    disk: SimDisk,
    /// The store under test. It is never closed, because the test simulates kills and because a
    /// store that has panicked cannot be closed.
    store: ManuallyDrop<KvStore>,
    logs: BTreeMap<u16, Log>,
    /// The shards that have not yet reapplied everything that they had applied before the last
    /// kill.
    behind: BTreeSet<u16>,
    /// The expected values of the keys that belong to no replicated log.
    unlogged: Values,
    now: u64,
    /// A counter that makes every value unique and provides a new term after each truncation.
    count: u64,
}

impl World {
    fn new(open: fn(&SimDisk) -> KvStore) -> World {
        let disk = SimDisk::with_seed(3);
        let store = ManuallyDrop::new(open(&disk));
        let now = disk.wall_clock().0;
        let logs = SHARDS.map(|shard| (shard, Log::default())).collect();
        World {
            open,
            disk,
            store,
            logs,
            behind: BTreeSet::new(),
            unlogged: Values::new(),
            now,
            count: 1,
        }
    }

    fn change(&mut self, owner: &str, effects: &Effects) -> Change {
        let mut change = Change::default();
        for (key, effect) in effects {
            self.count += 1;
            let key = format!("{owner}:{key}");
            let (value, lives) = match effect {
                Effect::Set { length, lives } => {
                    (Some(format!("{}{}", self.count, ".".repeat(*length))), lives)
                }
                Effect::Again { lives } => {
                    let log = owner.parse().ok().and_then(|shard: u16| self.logs.get(&shard));
                    let values = log.map_or(&self.unlogged, |log| &log.values);
                    (values.get(&key).map(|(value, _)| value.clone()), lives)
                }
                Effect::Remove => (None, &None),
            };
            let Some(value) = value else {
                change.remove(key);
                continue;
            };
            let until = lives.map(|lives| self.now + lives);
            match until {
                Some(until) => change.batch.set_expiring(&key, &value, UnixMillis(until)),
                None => change.batch.set(&key, &value),
            };
            change.values.push((key, Some((value, until))));
        }
        change
    }

    fn take(&mut self, step: &Step) {
        if let Step::Append(shard, _)
        | Step::Apply(shard, _)
        | Step::Truncate(shard, _)
        | Step::Purge(shard, _)
        | Step::Install(shard, _)
        | Step::Replace(shard) = step
            && self.behind.remove(shard)
        {
            self.catch_up(*shard);
        }
        match step {
            Step::Append(shard, effects) => self.append(*shard, effects),
            Step::Apply(shard, but) => self.apply(*shard, *but),
            Step::Truncate(shard, but) => self.truncate(*shard, *but),
            Step::Purge(shard, but) => self.purge(*shard, *but),
            Step::Write(effects) => {
                let change = self.change("-", effects);
                self.store.write_unsynced(&change.batch).unwrap();
                change.apply(&mut self.unlogged);
            }
            Step::Install(shard, effects) => self.install(*shard, effects),
            Step::Replace(shard) => self.replace(*shard),
            Step::Pass(millis) => {
                self.now += millis;
                self.disk.advance_clocks(Duration::from_millis(*millis));
            }
            Step::Checkpoint => self.store.checkpoint().unwrap(),
            Step::Compact => {
                self.store.sync().unwrap();
                self.store.compact().unwrap();
            }
            Step::CompactOne => {
                self.store.core().compactor.run_background(CompactionGoal::Full).unwrap();
            }
            Step::CutCompaction => {
                copy_segment_without_removing(self.store.core());
                self.reopen(CrashPlan::KillProcess, &BTreeSet::new());
            }
            Step::Kill(behind) => self.reopen(CrashPlan::KillProcess, behind),
            Step::PowerCut => {
                self.store.sync().unwrap();
                self.reopen(CrashPlan::LoseUnsynced, &BTreeSet::new());
            }
        }
    }

    fn append(&mut self, shard: u16, effects: &Effects) {
        let change = self.change(&shard.to_string(), effects);
        let log = self.logs.get_mut(&shard).unwrap();
        let index = log.last().map_or(EntryIndex(0), |last| last.index.next());
        let id = EntryId { term: Term(self.count), index };
        let entry = NewEntry { id, payload: Payload::Effects(&change.batch) };
        self.store.create_replica(ShardId(shard)).unwrap().append(&[entry]).unwrap();
        log.entries.push_back((id, change));
    }

    fn apply(&mut self, shard: u16, but: usize) {
        let log = self.logs.get_mut(&shard).unwrap();
        let count = log.entries.len().saturating_sub(but);
        if count <= log.applied {
            return;
        }
        for (_, change) in log.entries.range(log.applied..count) {
            change.clone().apply(&mut log.values);
        }
        log.applied = count;
        let id = log.last_applied().unwrap();
        let replicated = self.store.create_replica(ShardId(shard)).unwrap();
        replicated.save_commit_index(id).unwrap();
        replicated.apply(id.index).unwrap();
    }

    fn truncate(&mut self, shard: u16, but: usize) {
        let log = self.logs.get_mut(&shard).unwrap();
        log.entries.truncate(log.applied + but);
        let last = log.last().map(|id| id.index);
        self.store.create_replica(ShardId(shard)).unwrap().truncate_after(last).unwrap();
    }

    fn purge(&mut self, shard: u16, but: usize) {
        let log = self.logs.get_mut(&shard).unwrap();
        let count = log.applied.saturating_sub(but);
        if let Some((id, _)) = log.entries.drain(..count).next_back() {
            log.applied -= count;
            log.base = Some(id);
            self.store.create_replica(ShardId(shard)).unwrap().purge(id).unwrap();
        }
    }

    /// Installs a snapshot the way a replica does: writes the new values, removes the old ones, and
    /// resets the log.
    fn install(&mut self, shard: u16, effects: &Effects) {
        let mut change = self.change(&shard.to_string(), effects);
        let log = self.logs.get_mut(&shard).unwrap();
        let sent: Vec<String> = change.values.iter().map(|(key, _)| key.clone()).collect();
        log.values.keys().filter(|key| !sent.contains(key)).for_each(|k| change.remove(k.clone()));
        self.store.write_unsynced(&change.batch).unwrap();
        change.apply(&mut log.values);
        let index = log.last().map_or(EntryIndex(7), |last| last.index.next());
        let base = EntryId { term: Term(self.count), index };
        // Write one key atomically with the reset, as a replica does with its own metadata.
        let key = format!("{shard}:itself");
        let value = base.index.0.to_string();
        let mut writes = ChangesOnLogReset::default();
        writes.effects.set(&key, &value);
        log.values.insert(key, (value, None));
        self.store
            .create_replica(ShardId(shard))
            .unwrap()
            .reset_with_writes(base, None, &writes)
            .unwrap();
        *log = Log { values: std::mem::take(&mut log.values), base: Some(base), ..Log::default() };
    }

    fn replace(&mut self, shard: u16) {
        let log = self.logs.insert(shard, Log::default()).unwrap();
        self.store.create_replica(ShardId(shard)).unwrap().remove_replica().unwrap();
        let mut change = Change::default();
        log.values.into_keys().for_each(|key| change.remove(key));
        if !change.batch.is_empty() {
            self.store.write_unsynced(&change.batch).unwrap();
        }
        self.store.mark_leftover_keys_cleared(ShardId(shard)).unwrap();
        drop(self.store.create_replica(ShardId(shard)).unwrap());
    }

    fn reopen(&mut self, plan: CrashPlan, behind: &BTreeSet<u16>) {
        self.disk = self.disk.crashed_image(plan);
        self.store = ManuallyDrop::new((self.open)(&self.disk));
        self.disk.evict_pages();
        self.behind.clone_from(behind);
        for (shard, log) in &self.logs {
            let replicated = self.store.create_replica(ShardId(*shard)).unwrap();
            assert_eq!(replicated.state().unwrap().last, log.last());
            if !behind.contains(shard) {
                self.catch_up(*shard);
            }
        }
    }

    /// Reapplies the entries that had been applied before a kill, because the recovered commit
    /// index may be lower.
    fn catch_up(&self, shard: u16) {
        if let Some(id) = self.logs[&shard].last_applied() {
            self.store.create_replica(ShardId(shard)).unwrap().apply(id.index).unwrap();
        }
    }

    fn check(&self) {
        let text = |bytes| String::from_utf8(bytes).unwrap();
        let found = self.store.iter().map(|entry| entry.unwrap());
        let found = found.map(|entry| (text(entry.key), text(entry.value)));
        let is_committed = |(key, _): &(String, String)| {
            !self.behind.iter().any(|shard| key.starts_with(&format!("{shard}:")))
        };
        let found: BTreeMap<_, _> = found.filter(is_committed).collect();
        let logs = self.logs.iter().filter(|(shard, _)| !self.behind.contains(shard));
        let all = logs.map(|(_, log)| &log.values).chain([&self.unlogged]).flatten();
        let lives = all.filter(|(_, (_, until))| until.is_none_or(|until| until > self.now));
        let expected = lives.map(|(key, (value, _))| (key.clone(), value.clone()));
        assert_eq!(found, expected.collect());
    }
}

fn run(steps: &[Step]) {
    for mut world in [World::new(open), World::new(open_cold)] {
        for step in steps {
            world.disk.evict_pages();
            world.take(step);
            world.check();
        }
    }
}

#[test]
fn random_steps_leave_what_a_map_has() {
    let mut config = Config { failure_persistence: None, ..Config::default() };
    if std::env::var_os("PROPTEST_CASES").is_none() {
        config.cases = if is_exhaustive() { 1000 } else { quick_or_full(12, 150) };
    }
    let steps = proptest::collection::vec(step(), 1..250);
    let outcome = TestRunner::new(config).run(&steps, |steps| {
        run(&steps);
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

/// Covers the case in which compaction finds that a log entry has replaced a value, but the commit
/// of that entry has not been persisted yet.
#[test]
fn a_value_stays_while_a_restart_can_uncover_the_record_that_refers_to_it() {
    let set = |key, length| (key, Effect::Set { length, lives: None });
    let again = |key, lives| (key, Effect::Again { lives });
    let mut steps = vec![
        Step::Write(vec![set(4, 513)]),
        Step::Append(
            0,
            vec![set(0, 0), set(0, 0), (0, Effect::Set { length: 545, lives: Some(1) })],
        ),
        Step::Write(vec![again(4, None), set(0, 1), set(0, 25)]),
        Step::Write(vec![set(0, 753), set(3, 32)]),
        Step::Write(vec![again(3, Some(1)), set(0, 600)]),
        Step::Apply(0, 0),
        Step::Write(vec![set(0, 8)]),
    ];
    steps.extend([8, 0, 0, 0, 0].map(|length| Step::Append(0, vec![set(0, length)])));
    steps.extend([
        Step::Install(0, vec![again(0, None)]),
        Step::Checkpoint,
        Step::Append(0, vec![set(0, 0)]),
        Step::Apply(0, 0),
        Step::Compact,
        Step::Kill(BTreeSet::from([0])),
    ]);
    run(&steps);
}

/// A `Deadline` record points to a value that compaction has already removed. The newer record that
/// shadows it must be kept, or a restart would expose the dangling pointer.
#[test]
fn a_record_stays_while_a_restart_can_uncover_an_older_one_without_a_value() {
    let entry = |effect| [Step::Append(0, vec![(0, effect)]), Step::Apply(0, 0)];
    let set = |length| Effect::Set { length, lives: None };
    let mut world = World::new(open);
    for effect in
        [set(600), Effect::Again { lives: Some(400) }, Effect::Again { lives: None }, set(10)]
    {
        entry(effect).iter().for_each(|step| world.take(step));
        (0..8).for_each(|_| world.take(&Step::Write(vec![(1, set(800))])));
    }
    // Exclude the segments with deadline records from compaction, as if they had too little stale
    // data.
    let segments = world.store.contents().segments.all();
    segments.iter().filter(|it| it.has_deadline_records()).for_each(|it| it.pause_compaction(None));
    world.take(&Step::Purge(0, 0));
    world.take(&Step::Compact);
    entry(set(20)).iter().for_each(|step| world.take(step));
    world.take(&Step::Compact);
    world.take(&Step::Kill(BTreeSet::from([0])));
    world.check();
}
