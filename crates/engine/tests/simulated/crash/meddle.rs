//! Tests writes that race with compaction and checkpointing, by injecting a write before each disk
//! access that the background work makes.
//!
//! A wrapper around the simulated disk runs a writer just before a chosen call. This reliably hits
//! narrow windows, such as when a record has been copied but the index does not point to the copy
//! yet.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aryavarth::disk::sim::{CallKind, CrashPlan, Fault, SimDisk};
use aryavarth::disk::{Access, Disk, DiskFile, DiskLock, LockError};
use aryavarth::{Durability, LogOperation, Options, SegmentId, UnixMillis, read_log};

use crate::common::model::{Bytes, Contents};
use crate::common::workloads::{numbered_key, padded_value};
use crate::common::{KvStore, PanicContext, STORE, observe, store_folder};

type InjectedWrite = Box<dyn FnOnce() + Send>;

/// A disk wrapper that runs a callback just before a chosen disk call. Only calls that copy records
/// or write a checkpoint can be chosen.
#[derive(Clone, Default)]
struct Gate {
    disk: SimDisk,
    waiting: Arc<Mutex<Option<(usize, InjectedWrite)>>>,
}

impl std::fmt::Debug for Gate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Gate")
    }
}

impl Gate {
    /// Schedules `meddler` to run just before a disk call, after letting `count` calls pass.
    fn inject_after(&self, count: usize, meddler: impl FnOnce() + Send + 'static) {
        *self.waiting.lock().unwrap() = Some((count, Box::new(meddler)));
    }

    /// Cancels the scheduled callback, returning `true` if it had not run yet.
    fn close(&self) -> bool {
        self.waiting.lock().unwrap().take().is_some()
    }

    fn pass(&self) {
        let mut waiting = self.waiting.lock().unwrap();
        match waiting.take() {
            Some((0, meddler)) => {
                drop(waiting);
                meddler();
            }
            other => *waiting = other.map(|(count, meddler)| (count - 1, meddler)),
        }
    }
}

#[derive(Debug)]
struct GatedFile {
    gate: Gate,
    file: Arc<dyn DiskFile>,
    /// The lowest file offset at which a concurrent write can be injected. I/O below this offset
    /// runs under a lock that the injected write would need.
    open_from: u64,
}

impl GatedFile {
    fn pass(&self, offset: u64) {
        if offset >= self.open_from {
            self.gate.pass();
        }
    }
}

impl DiskFile for GatedFile {
    fn read(&self, offset: u64, length: usize) -> io::Result<Cow<'_, [u8]>> {
        self.file.read(offset, length)
    }
    fn read_copy(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        self.pass(offset);
        self.file.read_copy(offset, length)
    }
    fn has_faulted(&self) -> bool {
        self.file.has_faulted()
    }
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.pass(offset);
        self.file.write_at(offset, bytes)
    }
    fn allocate(&self, length: u64) -> io::Result<()> {
        self.file.allocate(length)
    }
    fn truncate(&self, length: u64) -> io::Result<()> {
        self.file.truncate(length)
    }
    fn length(&self) -> u64 {
        self.file.length()
    }
    fn sync(&self) -> io::Result<()> {
        self.file.sync()
    }
}

impl Disk for Gate {
    fn open(&self, path: &Path, access: Access) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.disk.open(path, access)?;
        let name = path.to_string_lossy();
        let open_from = match () {
            () if name.contains("checkpoint") => 0,
            // Do not intercept writes at offset 0, because the segment header is written while the
            // segment list is locked. The manifest is excluded for the same reason.
            () if name.ends_with(".seg") => 1,
            () => u64::MAX,
        };
        Ok(Arc::new(GatedFile { gate: self.clone(), file, open_from }))
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk.remove(path)
    }
    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.hard_link(from, to)
    }
    fn links(&self, path: &Path) -> io::Result<u64> {
        self.disk.links(path)
    }
    fn create_directory(&self, path: &Path) -> io::Result<()> {
        self.disk.create_directory(path)
    }
    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        self.disk.list(path)
    }
    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        self.disk.sync_directory(path)
    }
    fn lock(&self, path: &Path) -> Result<Box<dyn DiskLock>, LockError> {
        self.disk.lock(path)
    }
    fn lock_shared(&self, path: &Path) -> Result<Box<dyn DiskLock>, LockError> {
        self.disk.lock_shared(path)
    }
    fn free_space(&self, path: &Path) -> io::Result<u64> {
        self.disk.free_space(path)
    }
    fn wall_clock(&self) -> UnixMillis {
        self.disk.wall_clock()
    }
    fn monotonic(&self) -> Duration {
        self.disk.monotonic()
    }
    fn random(&self) -> u64 {
        self.disk.random()
    }
}

const KEYS: usize = 6;

/// Creates a store with stale records in every segment.
fn stale_store(gate: &Gate) -> (KvStore, Contents) {
    let options = Options::tiny_for_tests().disk(Arc::new(gate.clone()));
    let store = KvStore::open_with(STORE, options).unwrap();
    let mut contents = Contents::default();
    for round in 0..3 {
        for number in round..KEYS {
            let bytes = padded_value(&format!("{round} {number}"), 600);
            store.set(numbered_key(number), &bytes).unwrap();
            contents.put(&numbered_key(number), Some(&bytes));
        }
    }
    store.remove(numbered_key(5)).unwrap();
    contents.put(&numbered_key(5), None);
    (store, contents)
}

/// Runs `work` on a store and checks the result. `write` is injected just before disk call number
/// `count` of `work`. Returns `false` if `work` finishes without reaching that call.
fn meddle(count: usize, write: &[(Bytes, Option<Bytes>)], work: fn(&KvStore)) -> bool {
    let gate = Gate::default();
    let (store, mut contents) = stale_store(&gate);
    let inside = store.clone();
    let written = write.to_vec();
    gate.inject_after(count, move || {
        for (key, value) in &written {
            match value {
                Some(value) => inside.set(key, value).unwrap(),
                None => drop(inside.remove(key).unwrap()),
            }
        }
    });
    work(&store);
    if gate.close() {
        return false;
    }
    for (key, value) in write {
        contents.put(key, value.as_deref());
    }
    let keys: Vec<_> = (0..KEYS).map(numbered_key).collect();
    let _context = PanicContext(|| format!("meddled before call {count}: {write:?}"));
    assert_eq!(observe::read_contents(&store, &keys), contents);
    for plan in gate.disk.crash_plans() {
        let image = gate.disk.crashed_image(plan);
        let found = observe::recover_and_verify(
            &image,
            Durability::Always,
            &keys,
            observe::CheckDepth::Brief,
        );
        assert_eq!(found, contents, "{plan:?}");
    }
    store.compact().unwrap();
    assert_eq!(observe::read_contents(&store, &keys), contents, "compacted once more");
    store.close().unwrap();
    let image = gate.disk.crashed_image(CrashPlan::LoseUnsynced);
    let found = observe::recover_and_verify(
        &image,
        Durability::Always,
        &keys,
        observe::CheckDepth::Thorough,
    );
    assert_eq!(found, contents, "closed");
    true
}

fn inject_at_every_call(least: usize, work: fn(&KvStore)) {
    let all = |value: Option<&[u8]>| -> Vec<(Bytes, Option<Bytes>)> {
        (0..KEYS).map(|number| (numbered_key(number), value.map(<[u8]>::to_vec))).collect()
    };
    for write in [all(Some(b"new")), all(None)] {
        let calls = (0..).take_while(|count| meddle(*count, &write, work)).count();
        assert!(calls >= least, "{calls} calls");
    }
}

#[test]
fn writes_in_the_middle_of_compaction() {
    inject_at_every_call(4, |store| {
        store.compact().unwrap();
    });
}

#[test]
fn writes_in_the_middle_of_a_checkpoint() {
    inject_at_every_call(1, |store| store.checkpoint().unwrap());
}

#[test]
fn compaction_after_a_checkpoint_with_writes_in_its_middle() {
    inject_at_every_call(4, |store| {
        store.checkpoint().unwrap();
        store.compact().unwrap();
        store.checkpoint().unwrap();
    });
}

/// A power failure loses writes that the manifest has already accounted for, so the log continues
/// with a gap in its versions. A later recovery must not mistake that gap for data loss.
#[test]
fn a_gap_in_versions_is_not_mistaken_for_data_loss() {
    let gate = Gate::default();
    let options = Options::tiny_for_tests().durability(Durability::Os).disk(Arc::new(gate.clone()));
    let (store, _) = stale_store(&gate);
    store.close().unwrap();
    let store = KvStore::open_with(STORE, options).unwrap();
    let inside = store.clone();
    let watched = gate.clone();
    let cut = Arc::<Mutex<Option<SimDisk>>>::default();
    let seen = Arc::clone(&cut);
    gate.inject_after(0, move || {
        inside.set("kept", "1").unwrap();
        inside.sync().unwrap();
        for number in 0..3 {
            inside.set("lost", [number]).unwrap();
        }
        let disk = watched.disk.clone();
        // By the next disk call, compaction has created its output segment and recorded it in the
        // manifest.
        watched.inject_after(0, move || {
            *seen.lock().unwrap() = Some(disk.crashed_image(CrashPlan::LoseUnsynced));
        });
    });
    store.compact().unwrap();
    let cut = cut.lock().unwrap().take().expect("both have run");
    drop(store);
    let open = |disk: &SimDisk| observe::open(disk, Durability::Always);
    let large = padded_value("large", 5000);
    let whole = cut.crashed_image(CrashPlan::KillProcess);
    let store = open(&whole);
    assert_eq!((store.get("kept").unwrap().is_some(), store.get("lost").unwrap()), (true, None));
    let before = whole.device_call_count();
    store.set("large", &large).unwrap();
    // The large write started a new segment. If the disk is too full to record that the old segment
    // is sealed, that segment stays unsealed.
    let calls = whole.trace();
    let allocations = calls.iter().filter(|call| call.kind == CallKind::Allocate);
    let mut acknowledged = 0;
    for call in allocations.filter(|call| call.number > before) {
        let disk = cut.crashed_image(CrashPlan::KillProcess);
        let store = open(&disk);
        store.get("kept").unwrap();
        store.get("lost").unwrap();
        disk.fail_at(call.number, Fault::StorageFull);
        let is_set = store.set("large", &large).is_ok();
        acknowledged += u32::from(is_set);
        let _context = PanicContext(|| format!("{call:?} failed"));
        let again = open(&disk.crashed_image(CrashPlan::LoseUnsynced));
        assert_eq!(again.get("large").unwrap().is_some(), is_set);
        assert!(again.get("kept").unwrap().is_some());
    }
    assert!(acknowledged > 0, "noting that a segment is sealed can wait");
}

/// Recovers a crash image without its checkpoint, which forces the whole log to be read.
fn reread(disk: &SimDisk, plan: CrashPlan) -> Contents {
    let image = disk.crashed_image(plan);
    let checkpoint = store_folder().join("checkpoint");
    if image.files().iter().any(|(path, _)| *path == checkpoint) {
        image.delete(&checkpoint);
    }
    let keys: Vec<_> = (0..MANY).map(numbered_key).collect();
    observe::recover_and_verify(&image, Durability::Always, &keys, observe::CheckDepth::Brief)
}

/// The number of keys in the large store, chosen so that their values span several segments.
const MANY: usize = 16;

fn large_store(gate: &Gate, durability: Durability) -> KvStore {
    let options = Options::tiny_for_tests().durability(durability).disk(Arc::new(gate.clone()));
    let store = KvStore::open_with(STORE, options).unwrap();
    for number in 0..MANY {
        store.set(numbered_key(number), padded_value(&format!("old {number}"), 600)).unwrap();
        store.set("stale", padded_value("stale", 300)).unwrap();
    }
    store.remove("stale").unwrap();
    store.sync().unwrap();
    store
}

/// Compaction drops a value that is overwritten while it is being copied. It must first sync the
/// new value, or a power failure could lose both.
#[test]
fn a_synced_value_goes_only_after_its_successor_is_synced() {
    let calls = (0..).take_while(|count| {
        let gate = Gate::default();
        let store = large_store(&gate, Durability::Os);
        let inside = store.clone();
        gate.inject_after(*count, move || {
            (0..MANY).for_each(|number| inside.set(numbered_key(number), "new").unwrap());
        });
        store.compact().unwrap();
        if gate.close() {
            return false;
        }
        let found = reread(&gate.disk, CrashPlan::LoseUnsynced);
        for number in 0..MANY {
            let there = found.0.get(&numbered_key(number));
            assert!(there.is_some(), "meddled before call {count}: {number} is gone");
        }
        true
    });
    assert!(calls.count() > 8);
}

/// Changing a deadline during compaction writes a record that refers to the value's old location.
/// The value must not be lost as a result.
#[test]
fn a_value_survives_a_deadline_change_during_compaction() {
    let calls = (0..).take_while(|count| {
        let gate = Gate::default();
        let store = large_store(&gate, Durability::Always);
        let in_a_day = |number| store.expire_in(numbered_key(number), Duration::from_secs(86_400));
        // Before compaction starts, set an expiry time on half of the keys. This gives each of them
        // a deadline record that points to its value.
        (0..MANY / 2).for_each(|number| assert!(in_a_day(number).unwrap()));
        let inside = store.clone();
        gate.inject_after(*count, move || {
            (0..MANY / 2).for_each(|number| assert!(inside.persist(numbered_key(number)).unwrap()));
            let soon = Duration::from_secs(3600);
            let mut others = MANY / 2..MANY;
            assert!(others.all(|number| inside.expire_in(numbered_key(number), soon).unwrap()));
        });
        store.compact().unwrap();
        if gate.close() {
            return false;
        }
        let _context = PanicContext(|| format!("meddled before call {count}"));
        let check = || {
            let found = reread(&gate.disk, CrashPlan::LoseUnsynced);
            for number in 0..MANY {
                let written = padded_value(&format!("old {number}"), 600);
                let there = &found.0[&numbered_key(number)];
                assert_eq!(store.get(numbered_key(number)).unwrap().as_ref(), Some(&written));
                let expires = there.expires_at.is_some();
                assert_eq!((&there.bytes, expires), (&written, number >= MANY / 2));
            }
        };
        check();
        store.compact().unwrap();
        check();
        true
    });
    assert!(calls.count() > 8);
}

/// A key that is removed while compaction copies its record must stay removed. A tombstone is
/// dropped once all older segments are gone, so a copy in a newer segment could outlive the
/// tombstone and resurrect the key.
#[test]
fn what_was_removed_while_it_was_copied_stays_hidden() {
    let mut copies = 0;
    let calls = (0..).take_while(|count| {
        let gate = Gate::default();
        let store = large_store(&gate, Durability::Always);
        let inside = store.clone();
        let watched = gate.clone();
        let images = Arc::<Mutex<Vec<SimDisk>>>::default();
        let seen = Arc::clone(&images);
        gate.inject_after(*count, move || {
            (0..MANY).for_each(|number| assert!(inside.remove(numbered_key(number)).unwrap()));
            watch(&watched, seen);
        });
        store.compact().unwrap();
        gate.close();
        let _context = PanicContext(|| format!("meddled before call {count}"));
        let images = std::mem::take(&mut *images.lock().unwrap());
        copies += images.iter().map(check_births).sum::<usize>();
        assert_eq!(reread(&gate.disk, CrashPlan::KillProcess).0.is_empty(), !images.is_empty());
        !images.is_empty()
    });
    assert!(calls.count() > 8);
    assert!(copies > 0, "something was removed while it was copied");
}

/// Before each subsequent disk call, saves the disk image that would result if the process were
/// killed at that point.
fn watch(gate: &Gate, images: Arc<Mutex<Vec<SimDisk>>>) {
    let inside = gate.clone();
    gate.inject_after(0, move || {
        images.lock().unwrap().push(inside.disk.crashed_image(CrashPlan::KillProcess));
        watch(&inside, images);
    });
}

/// For every removed value that is still on disk, checks that the segment holding the value is no
/// newer than the key's tombstone. Returns the number of such values.
fn check_births(disk: &SimDisk) -> usize {
    let mut sets = Vec::new();
    let mut removes = BTreeMap::new();
    read_log(STORE, &Options::tiny_for_tests().disk(Arc::new(disk.clone())), |record| {
        match record.operation {
            LogOperation::Set { key, .. } => sets.push((key, record.position.segment)),
            LogOperation::Remove { key } => drop(removes.insert(key, record.sequence)),
            _ => {}
        }
        ControlFlow::Continue(())
    })
    .unwrap();
    let born = |segment: SegmentId| {
        // Read the sequence number at which the segment was created, following the layout in
        // `log/segment/header.rs`.
        let header = disk.contents(&store_folder().join(format!("{:010}.seg", segment.0)));
        u64::from_le_bytes(header[32..40].try_into().unwrap())
    };
    let hidden = sets.iter().filter_map(|(key, segment)| Some((removes.get(key)?, *segment)));
    hidden.inspect(|(removed, segment)| assert!(born(*segment) <= removed.0)).count()
}
