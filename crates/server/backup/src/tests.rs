//! Tests backup and restore using model shards, whose state is just a list of commands, and
//! in-memory storage that can inject a fault at any call.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use aryavarth_topology::ChangeStreamPosition;

use crate::log::ORIGIN;
use crate::*;

const SCHEDULE: BackupSchedule =
    BackupSchedule { every: Duration::from_millis(30), keep: Duration::from_millis(45) };
const HALVES: [BackupSlotRange; 2] =
    [BackupSlotRange { first: 0, last: 8191 }, BackupSlotRange { first: 8192, last: 16383 }];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    /// The request fails without reaching the storage.
    Refused,
    /// The request takes effect, but the connection breaks before the reply arrives.
    Unanswered,
    /// The storage is full: every write fails, starting with the chosen call.
    Full,
    /// Simulates a crash: every call fails, starting with the chosen one.
    Crash,
}

#[derive(Default)]
struct Bucket {
    objects: BTreeMap<String, Vec<u8>>,
    calls: usize,
    fault: Option<(usize, Fault)>,
}

#[derive(Clone, Default)]
struct Memory(Arc<Mutex<Bucket>>);

impl Memory {
    fn bucket(&self) -> MutexGuard<'_, Bucket> {
        self.0.lock().unwrap()
    }

    fn archive(&self) -> Archive {
        let mut archive = Archive::new(self.clone());
        archive.object_size = 70;
        archive
    }

    fn call<T>(
        &self,
        name: &str,
        work: impl FnOnce(&mut BTreeMap<String, Vec<u8>>) -> T,
    ) -> Result<T> {
        let mut bucket = self.bucket();
        bucket.calls += 1;
        match bucket.fault {
            Some((at, Fault::Unanswered)) if at == bucket.calls => drop(work(&mut bucket.objects)),
            Some((at, Fault::Refused)) if at == bucket.calls => {}
            Some((at, Fault::Full)) if at <= bucket.calls && name == "put" => {}
            Some((at, Fault::Crash)) if at <= bucket.calls => {}
            _ => return Ok(work(&mut bucket.objects)),
        }
        Err(Error::Storage("injected".to_owned()))
    }
}

impl BackupStorage for Memory {
    fn put(&self, name: &str, bytes: Vec<u8>) -> Result<()> {
        self.call("put", |objects| drop(objects.insert(name.to_owned(), bytes)))
    }

    fn get(&self, name: &str) -> Result<Option<Vec<u8>>> {
        self.call("get", |objects| objects.get(name).cloned())
    }

    fn remove(&self, name: &str) -> Result<()> {
        self.call("remove", |objects| drop(objects.remove(name)))
    }

    fn list(&self, folder: &str) -> Result<Vec<String>> {
        let is_inside =
            |name: &&String| folder.is_empty() || name.starts_with(&format!("{folder}/"));
        self.call("list", |objects| objects.keys().filter(is_inside).cloned().collect())
    }
}

/// A model cluster with one shard, which can be split in two. Each command records its stream
/// position and which half of the slots it affects.
#[derive(Default)]
struct Cluster {
    now: Cell<u64>,
    is_split: Cell<bool>,
    /// Every committed change, paired with the number of its shard.
    changes: RefCell<Vec<(u16, BackupEntry)>>,
    /// If set, the change streams report all changes up to this position as lost.
    lost: Cell<Option<ChangeStreamPosition>>,
}

struct Leader<'c>(&'c Cluster, u16);

impl Cluster {
    /// Commits a batch of three changes to each half of the slot range.
    fn write(&self) {
        let time = self.now.get() + 5;
        for number in 1..=6 {
            let half = u16::from(number > 3);
            let position = ChangeStreamPosition { time, number };
            let batch_end = 3 + 3 * u64::from(half);
            let entry = BackupEntry {
                position,
                batch_end,
                database: half,
                command: position.to_string().into(),
            };
            self.changes.borrow_mut().push((if self.is_split.get() { 1 + half } else { 1 }, entry));
        }
        self.now.set(time + 5);
    }

    fn state(&self, end: ChangeStreamPosition) -> [Vec<Vec<u8>>; 2] {
        let changes = self.changes.borrow();
        by_half(changes.iter().map(|(_, it)| it.clone()).filter(|it| it.position <= end).collect())
    }

    /// Runs one backup round for each shard, as a newly elected leader would. Returns the time up
    /// to which the data is reported as backed up.
    fn back_up(&self, archive: &Archive) -> Result<u64> {
        let leaders = (1..=1 + u16::from(self.is_split.get())).map(|shard| Leader(self, shard));
        for leader in leaders {
            LogShipper::resume(archive, leader.1)?.upload_changes(archive, &leader)?;
            maintain_backups(archive, &archive.load_catalog()?, &leader, SCHEDULE, self.now.get())?;
        }
        Ok(self.now.get())
    }
}

impl Leader<'_> {
    fn slots(&self) -> BackupSlotRange {
        if self.0.is_split.get() { HALVES[usize::from(self.1 - 1)] } else { BackupSlotRange::ALL }
    }

    fn stream(&self) -> Vec<BackupEntry> {
        self.0
            .changes
            .borrow()
            .iter()
            .filter(|(shard, _)| *shard == self.1)
            .map(|(_, it)| it.clone())
            .collect()
    }
}

impl BackupSource for Leader<'_> {
    fn functions(&self) -> Result<Vec<u8>> {
        Ok(Vec::new())
    }

    fn number(&self) -> u16 {
        self.1
    }

    fn mark(&self) -> Result<Watermark> {
        Ok(Watermark { time: self.0.now.get(), slots: self.slots() })
    }

    fn read(&self, after: ChangeStreamPosition) -> Result<StreamReadOutcome> {
        Ok(match self.0.lost.get().filter(|lost| *lost > after) {
            Some(resumes_after) => StreamReadOutcome::Lost { resumes_after },
            None => StreamReadOutcome::Changes(
                self.stream().into_iter().filter(|it| it.position > after).take(2).collect(),
            ),
        })
    }

    fn copy(&self, pieces: &mut FullBackupWriter<'_>) -> Result<ShardSnapshotInfo> {
        for (_, entry) in self.0.changes.borrow().iter() {
            if self.slots().contains(HALVES[usize::from(entry.database)]) {
                pieces.add(entry.database, entry.command.clone())?;
            }
        }
        let position = self.stream().last().map_or(ORIGIN, |entry| entry.position);
        Ok(ShardSnapshotInfo {
            position,
            time: self.0.now.get(),
            slots: self.slots(),
            settings: String::new(),
        })
    }
}

fn by_half(entries: Vec<BackupEntry>) -> [Vec<Vec<u8>>; 2] {
    [0, 1].map(|half| {
        entries.iter().filter(|it| it.database == half).map(|it| it.command.clone()).collect()
    })
}

fn restored(archive: &Archive, until: RestorePoint) -> Result<[Vec<Vec<u8>>; 2]> {
    let mut entries = Vec::new();
    RestorePlan::new(&archive.load_catalog()?, until)?.replay(archive, &mut |entry| {
        entries.push(entry);
        Ok(())
    })?;
    Ok(by_half(entries))
}

/// Checks that restores inside the reported restore windows produce the exact state, and that those
/// outside fail. Returns the windows.
fn check_all_times(cluster: &Cluster, memory: &Memory) -> Vec<(u64, u64)> {
    let objects = memory.bucket().objects.clone();
    let archive = Memory(Arc::new(Mutex::new(Bucket { objects, ..Bucket::default() }))).archive();
    let windows = RestorePlan::restorable_time_ranges(&archive.load_catalog().unwrap());
    for time in (0..=cluster.now.get() + 5).step_by(5) {
        let is_listed = windows.iter().any(|window| window.contains(&time));
        let expected =
            is_listed.then(|| cluster.state(ChangeStreamPosition { time, number: u64::MAX }));
        assert_eq!(
            restored(&archive, RestorePoint::Time(time)).ok(),
            expected,
            "at {time} of {windows:?}"
        );
    }
    windows.into_iter().map(|window| window.into_inner()).collect()
}

/// Runs ten backup rounds that include a shard split, an idle period and pruning. An injected fault
/// lasts until the end of the round in which it occurs.
fn run(fault: Option<(usize, Fault)>) -> (Memory, Vec<(u64, u64)>) {
    let cluster = Cluster::default();
    let memory = Memory::default();
    memory.bucket().fault = fault;
    let mut reported = None;
    for round in 0..10 {
        cluster.is_split.set(round >= 3);
        match round {
            6 | 7 => cluster.now.set(cluster.now.get() + 10),
            _ => cluster.write(),
        }
        let outcome = cluster.back_up(&memory.archive());
        if outcome.is_err() {
            memory.bucket().fault = None;
            let windows = check_all_times(&cluster, &memory);
            let has = |time| windows.iter().any(|(from, to)| (*from..=*to).contains(&time));
            assert!(reported.is_none_or(has), "{fault:?} loses {reported:?}: {windows:?}");
        }
        reported = outcome.ok().or(reported);
    }
    let calls = memory.bucket().calls;
    memory.bucket().fault = None;
    cluster.back_up(&memory.archive()).unwrap();
    memory.bucket().calls = calls;
    let windows = check_all_times(&cluster, &memory);
    (memory, windows)
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_fault_at_any_call_loses_nothing() {
    let (memory, windows) = run(None);
    assert_eq!(windows, [(40, 100)], "the backup of time 10 is removed");
    let calls = memory.bucket().calls;
    assert!(calls > 100, "{calls}");
    for fault in [Fault::Refused, Fault::Unanswered, Fault::Full, Fault::Crash] {
        for call in 1..=calls {
            let (memory, windows) = run(Some((call, fault)));
            assert!(matches!(windows[..], [(..=55, 100)]), "{fault:?} at {call}: {windows:?}");
            assert_eq!(memory.archive().load_catalog().unwrap().unfinished_attempts().count(), 0);
        }
    }
}

fn two_rounds() -> (Cluster, Memory) {
    let cluster = Cluster::default();
    let memory = Memory::default();
    for _ in 0..2 {
        cluster.write();
        cluster.back_up(&memory.archive()).unwrap();
    }
    (cluster, memory)
}

#[test]
fn a_missing_or_corrupt_object_never_gives_wrong_data() {
    let (cluster, memory) = two_rounds();
    let objects = memory.bucket().objects.clone();
    let archive = memory.archive();
    let expected = cluster.state(ChangeStreamPosition { time: 20, number: 0 });
    let mut refused = 0;
    for (name, bytes) in objects.iter().filter(|(name, _)| *name != "source") {
        memory.bucket().objects.remove(name);
        check_all_times(&cluster, &memory);
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1;
            memory.bucket().objects.insert(name.clone(), flipped);
            assert_eq!(
                archive.verify(&archive.load_catalog().unwrap()).unwrap().len(),
                1,
                "{name}"
            );
            match restored(&archive, RestorePoint::End) {
                Ok(state) => assert_eq!(state, expected),
                Err(_) => refused += 1,
            }
        }
        memory.bucket().objects.insert(name.clone(), bytes.clone());
    }
    assert!(refused > 0);
}

#[test]
fn a_gap_is_refused_and_followed_by_a_full_backup() {
    let (cluster, memory) = two_rounds();
    let archive = memory.archive();
    cluster.write();
    cluster.lost.set(Some(ChangeStreamPosition { time: 25, number: 2 }));
    assert!(
        LogShipper::resume(&archive, 1)
            .unwrap()
            .upload_changes(&archive, &Leader(&cluster, 1))
            .unwrap()
            .needs_full
    );
    assert!(matches!(restored(&archive, RestorePoint::End), Err(Error::Gap { shard: 1, .. })));
    cluster.back_up(&archive).unwrap();
    assert_eq!(check_all_times(&cluster, &memory), [(10, 20), (30, 30)]);
    assert!(restored(&archive, RestorePoint::End).is_ok());
}

#[test]
fn a_full_backup_is_restorable_before_the_log_reaches_it() {
    for (cluster, memory) in [(Cluster::default(), Memory::default()), two_rounds()] {
        let archive = memory.archive();
        let leader = Leader(&cluster, 1);
        let upload_with_gap = || {
            cluster.write();
            cluster.lost.set(leader.stream().last().map(|entry| entry.position));
            LogShipper::resume(&archive, 1).unwrap().upload_changes(&archive, &leader).unwrap();
        };
        upload_with_gap();
        cluster.write();
        let time = cluster.now.get();
        maintain_backups(&archive, &archive.load_catalog().unwrap(), &leader, SCHEDULE, time)
            .unwrap();
        let all = cluster.state(ChangeStreamPosition { time, number: u64::MAX });
        assert_eq!(restored(&archive, RestorePoint::End).unwrap(), all);
        // A gap after the full backup does hide newer writes.
        upload_with_gap();
        assert!(matches!(restored(&archive, RestorePoint::End), Err(Error::Gap { .. })));
    }
}

#[test]
fn a_split_needs_the_log_of_the_new_shard_and_no_full_backup() {
    let (cluster, memory) = two_rounds();
    let archive = memory.archive();
    cluster.is_split.set(true);
    cluster.write();
    for (shard, end) in [(1, 20), (2, 30)] {
        LogShipper::resume(&archive, shard)
            .unwrap()
            .upload_changes(&archive, &Leader(&cluster, shard))
            .unwrap();
        assert_eq!(check_all_times(&cluster, &memory), [(10, end)]);
    }
}

#[test]
fn a_gap_after_a_split_ends_with_the_next_full_backups() {
    let cluster = Cluster::default();
    let memory = Memory::default();
    cluster.write();
    cluster.back_up(&memory.archive()).unwrap();
    cluster.is_split.set(true);
    cluster.write();
    let archive = memory.archive();
    let parent = Leader(&cluster, 1);
    assert!(
        LogShipper::resume(&archive, 1)
            .unwrap()
            .upload_changes(&archive, &parent)
            .unwrap()
            .needs_full
    );
    // Only the new shard loses changes.
    cluster.lost.set(Some(ChangeStreamPosition { time: 15, number: 5 }));
    let child = Leader(&cluster, 2);
    LogShipper::resume(&archive, 2).unwrap().upload_changes(&archive, &child).unwrap();
    for leader in [parent, child] {
        maintain_backups(&archive, &archive.load_catalog().unwrap(), &leader, SCHEDULE, 20)
            .unwrap();
    }
    assert_eq!(check_all_times(&cluster, &memory), [(10, 10), (20, 20)]);
}

/// Stream positions are monotonic, so after the clock jumps backwards, new changes keep the
/// timestamp of the last change before the jump.
#[test]
fn no_change_is_omitted_after_the_clock_steps_back() {
    let (cluster, memory) = two_rounds();
    let archive = memory.archive();
    cluster.write();
    cluster.now.set(12);
    for first in [7, 13] {
        for number in first..first + 6 {
            let position = ChangeStreamPosition { time: 25, number };
            let command = position.to_string().into();
            let entry = BackupEntry { position, batch_end: number, database: 0, command };
            cluster.changes.borrow_mut().push((1, entry));
        }
        cluster.back_up(&archive).unwrap();
        let all = cluster.state(ChangeStreamPosition { time: 25, number: u64::MAX });
        assert_eq!(restored(&archive, RestorePoint::End).unwrap(), all);
    }
}

#[test]
fn a_deposed_leader_repeats_no_change() {
    let (cluster, memory) = two_rounds();
    let archive = memory.archive();
    let mut logs = [(); 2].map(|()| LogShipper::resume(&archive, 1).unwrap());
    for turn in [0, 1, 0] {
        cluster.write();
        logs[turn].upload_changes(&archive, &Leader(&cluster, 1)).unwrap();
    }
    assert_eq!(check_all_times(&cluster, &memory), [(10, 50)]);
}

#[test]
fn a_position_never_cuts_a_batch() {
    let (cluster, memory) = two_rounds();
    for (asked, reached) in [("15-2", 0), ("15-3", 3), ("15-5", 3), ("15-6", 6)] {
        let state = restored(&memory.archive(), RestorePoint::parse(asked).unwrap()).unwrap();
        assert_eq!(
            state,
            cluster.state(ChangeStreamPosition { time: 15, number: reached }),
            "{asked}"
        );
    }
    assert_eq!(RestorePoint::parse("1970-01-01T00:00:01.5Z").unwrap(), RestorePoint::Time(1500));
}

#[test]
fn an_idle_shard_adds_one_object() {
    let (cluster, memory) = two_rounds();
    let archive = memory.archive();
    let before = memory.bucket().objects.len();
    let mut log = LogShipper::resume(&archive, 1).unwrap();
    for now in 21..30 {
        cluster.now.set(now);
        log.upload_changes(&archive, &Leader(&cluster, 1)).unwrap();
    }
    assert_eq!(memory.bucket().objects.len(), before + 1);
    assert_eq!(check_all_times(&cluster, &memory), [(10, 29)]);
}

#[test]
fn a_history_is_never_guessed_and_never_pruned_by_another() {
    let root = Memory::default().archive();
    let old = Cluster::default();
    let new = Cluster::default();
    old.write();
    old.back_up(&root.scoped_to_history("old")).unwrap();
    assert_eq!(root.select_history(None).unwrap().id, "old");
    for _ in 0..20 {
        new.write();
        new.back_up(&root.scoped_to_history("new")).unwrap();
    }
    assert!(matches!(root.select_history(None), Err(Error::Ambiguous(all)) if all.len() == 2));
    let chosen = root.select_history(Some("old")).unwrap();
    let end = ChangeStreamPosition { time: u64::MAX, number: 0 };
    assert_eq!(restored(&chosen.archive, RestorePoint::End).unwrap(), old.state(end));
}

#[test]
fn only_a_later_generation_takes_over_a_log() {
    let archive = Memory::default().archive();
    archive.set_writer(1, LogWriterId { generation: 5, process: 1 }).unwrap();
    for (generation, process, may) in [(3, 1, true), (6, 2, true), (5, 2, false), (4, 2, false)] {
        assert_eq!(
            archive.check_no_competing_writer(1, LogWriterId { generation, process }).is_ok(),
            may
        );
    }
}
