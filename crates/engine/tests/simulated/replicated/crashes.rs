//! Crashes a workload on two replicated logs at every disk call and checks the recovered state.
//!
//! Both logs are stored in one physical log, so they must be recovered to the same step of the
//! workload. That step must be no earlier than the last one synced and no later than the last one
//! started.

use std::collections::{BTreeMap, HashSet};

use aryavarth::disk::Disk;
use aryavarth::disk::sim::{CallKind, CrashPlan, DiskCall, SimDisk};
use aryavarth::{
    Durability, EntryIndex, Error, KvStore, LoggedPayload, NewEntry, Payload, ReplicatedLog,
    ShardId, WriteBatch,
};
use aryavarth_testkit::{is_exhaustive, quick_or_full, sample_in_round};

use super::model::{LogWorkloadStep, Map, ShardLogModels, workload};
use crate::common::{PanicContext, STORE, observe, options};

const SHARDS: [u16; 2] = [1, 2];

/// How far a test run had got when it crashed: the number of steps that had been synced, and the
/// number that had been started.
#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    synced: usize,
    begun: usize,
}

type Handles = BTreeMap<u16, ReplicatedLog>;

fn open(disk: &SimDisk) -> Result<(KvStore, Handles), Error> {
    let store = KvStore::open_with(STORE, options(disk, Durability::Os))?;
    let mut handles = Handles::new();
    for shard in SHARDS {
        handles.insert(shard, store.create_replica(ShardId(shard))?);
    }
    Ok((store, handles))
}

fn perform(
    store: &KvStore,
    handles: &Handles,
    step: &LogWorkloadStep,
    before: &ShardLogModels,
    after: &ShardLogModels,
) -> Result<(), Error> {
    let log = |shard: &u16| &after.0[shard];
    match step {
        LogWorkloadStep::Append(shard, effects) => {
            let mut batch = WriteBatch::new();
            for (key, value) in effects {
                match value {
                    Some(value) => batch.set(key, value),
                    None => batch.remove(key),
                };
            }
            let id = log(shard).last_entry_id().unwrap();
            handles[shard].append(&[NewEntry { id, payload: Payload::Effects(&batch) }])
        }
        LogWorkloadStep::Config(shard, config) => {
            let id = log(shard).last_entry_id().unwrap();
            let payload = Payload::Config(config.as_bytes());
            handles[shard].append(&[NewEntry { id, payload }])?;
            handles[shard].save_commit_index(id)?;
            handles[shard].apply(id.index)
        }
        LogWorkloadStep::Vote(shard) => handles[shard].save_vote(&log(shard).term.to_le_bytes()),
        LogWorkloadStep::Commit(shard, _) => {
            let log = log(shard);
            let (id, _) = log.entries[log.committed - 1];
            handles[shard].save_commit_index(id)?;
            handles[shard].apply(id.index)
        }
        LogWorkloadStep::Truncate(shard, _) => {
            handles[shard].truncate_after(log(shard).last_entry_id().map(|id| id.index))
        }
        LogWorkloadStep::Purge(shard, _) => handles[shard].purge(log(shard).purged.unwrap()),
        LogWorkloadStep::Reset(shard) => {
            let base = before.0[shard].entries[before.0[shard].committed - 1].0;
            let config = log(shard).config_after_entries(usize::MAX);
            let config = config
                .map(|(index, config)| (log(shard).entries[index as usize].0, config.as_bytes()));
            handles[shard].reset(base, config)
        }
        LogWorkloadStep::Sync => store.sync(),
        LogWorkloadStep::Checkpoint => store.checkpoint(),
        LogWorkloadStep::Compact => store.compact().map(drop),
    }
}

fn run(disk: &SimDisk, states: &[ShardLogModels], steps: &[LogWorkloadStep]) -> Progress {
    let mut progress = Progress::default();
    let Some((store, handles)) = unless_crashed(disk, open(disk)) else { return progress };
    for (number, step) in steps.iter().enumerate() {
        progress.begun = number + 1;
        let done = perform(&store, &handles, step, &states[number], &states[number + 1]);
        let Some(()) = unless_crashed(disk, done) else { return progress };
        if matches!(step, LogWorkloadStep::Sync | LogWorkloadStep::Checkpoint) {
            progress.synced = number + 1;
        }
    }
    progress
}

fn unless_crashed<T>(disk: &SimDisk, outcome: Result<T, Error>) -> Option<T> {
    match outcome {
        Ok(value) => Some(value),
        Err(error) => {
            assert!(disk.is_crashed(), "{error}");
            None
        }
    }
}

/// Returns whether the recovered store matches the model `states` of both logs, with no more
/// entries committed than in `at_most`.
fn matches_model(
    store: &KvStore,
    handles: &Handles,
    states: &ShardLogModels,
    at_most: &ShardLogModels,
) -> bool {
    let mut expected = vec![Map::new()];
    for shard in SHARDS {
        let found = &handles[&shard];
        let log = states.0.get(&shard).cloned().unwrap_or_default();
        let state = found.state().unwrap();
        let vote = (log.term > 0).then(|| log.term.to_le_bytes().to_vec());
        if state.vote != vote || state.purged != log.purged || state.last != log.last_entry_id() {
            return false;
        }
        let entries = found.read(EntryIndex(0)..EntryIndex(u64::MAX), u64::MAX).unwrap();
        let kept = &log.entries[log.first_retained_index()..];
        if entries.len() != kept.len() {
            return false;
        }
        for (entry, (id, effects)) in entries.iter().zip(kept) {
            let same = match &entry.payload {
                LoggedPayload::Effects(batch) => batch.len() == effects.len(),
                LoggedPayload::Config(_) => effects.is_empty(),
                LoggedPayload::NoOp => false,
            };
            if entry.id != *id || !same {
                return false;
            }
        }
        // The recovered commit index may lag, while the values loaded from a checkpoint may be
        // ahead of it.
        let committed = state.committed.map_or(0, |id| id.index.0 as usize + 1);
        let most = at_most.0.get(&shard).map_or(0, |log| log.committed).min(log.entries.len());
        if committed > most || committed < log.first_retained_index() {
            return false;
        }
        let config = state.config.map(|(id, bytes)| (id.index.0, bytes));
        let known = log
            .config_after_entries(committed)
            .map(|(index, text)| (index, text.as_bytes().to_vec()));
        if config != known {
            return false;
        }
        expected = (committed..=most)
            .flat_map(|count| {
                let values = log.values_after_entries(count);
                expected.iter().map(move |map| {
                    map.iter().chain(&values).map(|(k, v)| (k.clone(), v.clone())).collect()
                })
            })
            .collect();
    }
    expected.contains(&contents(store))
}

fn contents(store: &KvStore) -> Map {
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    store.iter().map(|entry| entry.unwrap()).map(|e| (text(e.key), text(e.value))).collect()
}

fn check(image: &SimDisk, states: &[ShardLogModels], progress: Progress) {
    let disk = image.crashed_image(CrashPlan::KillProcess);
    let (store, handles) = open(&disk).unwrap();
    let allowed = progress.synced..=progress.begun;
    let found = allowed
        .clone()
        .find(|steps| matches_model(&store, &handles, &states[*steps], &states[progress.begun]));
    let Some(steps) = found else {
        let state = |shard| handles[&shard].state().unwrap();
        panic!(
            "found neither of {allowed:?}: {:?}\n1: {:?}\n2: {:?}\n{:?}\nexpected {:?}",
            contents(&store),
            state(1),
            state(2),
            states[progress.synced]
                .0
                .values()
                .map(|l| (l.term, l.purged, l.last_entry_id(), l.committed))
                .collect::<Vec<_>>(),
            states[progress.begun]
                .0
                .values()
                .map(|l| (l.term, l.purged, l.last_entry_id(), l.committed))
                .collect::<Vec<_>>()
        );
    };
    // Starting from the recovered state, apply all committed entries. The resulting values must
    // match the model.
    let mut expected = Map::new();
    for shard in SHARDS {
        let log = states[steps].0.get(&shard).cloned().unwrap_or_default();
        if let Some(count) = log.committed.checked_sub(1) {
            handles[&shard].apply(EntryIndex(count as u64)).unwrap();
        }
        expected.extend(log.values_after_entries(log.committed));
    }
    let overtaken = is_overtaken(&states[steps], &states[progress.begun]);
    if !overtaken {
        assert_eq!(contents(&store), expected, "after {steps} steps");
    }
    store.sync().unwrap();
    store.compact().unwrap();
    drop(handles);
    let before = contents(&store);
    store.close().unwrap();
    let (store, handles) = open(&disk).unwrap();
    if !overtaken {
        assert_eq!(contents(&store), before, "after compaction");
    }
    for shard in SHARDS {
        let log = states[steps].0.get(&shard).cloned().unwrap_or_default();
        assert_eq!(handles[&shard].state().unwrap().last, log.last_entry_id());
    }
}

/// Returns whether `later` has committed more entries than the recovered state, in which case the
/// index may be ahead of the log.
fn is_overtaken(found: &ShardLogModels, later: &ShardLogModels) -> bool {
    let committed =
        |logs: &ShardLogModels| SHARDS.map(|shard| logs.0.get(&shard).map_or(0, |l| l.committed));
    committed(found) != committed(later)
}

#[test]
fn every_crash_leaves_a_prefix_of_what_was_done() {
    let steps = workload();
    let mut states = vec![ShardLogModels::default()];
    for step in &steps {
        let mut next = states[states.len() - 1].clone();
        next.apply(step);
        states.push(next);
    }
    let disk = SimDisk::with_seed(1);
    assert_eq!(run(&disk, &states, &steps).begun, steps.len());
    let trace = disk.trace();
    let changes = |call: &&DiskCall| {
        !matches!(call.kind, CallKind::Read | CallKind::ReadCopy | CallKind::List)
    };
    let mut images = 0u64;
    let mut seen = HashSet::new();
    for call in trace.iter().filter(changes) {
        let disk = SimDisk::with_seed(1);
        disk.crash_at(call.number);
        let progress = run(&disk, &states, &steps);
        assert!(disk.is_crashed());
        let plans = disk.crash_plans();
        let tears = |plan: &CrashPlan| matches!(plan, CrashPlan::TearLast(_));
        let every = if is_exhaustive() { 1 } else { 24 };
        let chosen = plans.iter().enumerate().filter(|(n, plan)| !tears(plan) || n % every == 0);
        for (_, plan) in sample_in_round(chosen, 11, call.number) {
            let image = disk.crashed_image(*plan);
            images += 1;
            let fingerprint = (observe::fingerprint(&image), progress.synced, progress.begun);
            if seen.insert(fingerprint) {
                let _context =
                    PanicContext(|| format!("crash at {call:?}, {plan:?}, {progress:?}"));
                check(&image, &states, progress);
            }
        }
    }
    assert!(images > quick_or_full(90, 1000), "there was something to lose: {images}");
    eprintln!("{} calls, {images} images, {} distinct", trace.len(), seen.len());
    assert!(disk.wall_clock().0 > 0);
}
