//! Makes each disk call of a workload fail once in every way that it can.

use std::io::ErrorKind;

use aryavarth::disk::Disk;
use aryavarth::disk::sim::{CallKind, CrashPlan, DiskCall, Fault, SimDisk, SyncFailureMode};
use aryavarth::{Durability, Error};
use aryavarth_testkit::{quick_or_full, sample};

use crate::common::model::{Bytes, Contents, WorkloadHistory, WorkloadStep};
use crate::common::observe::{self, CheckDepth};
use crate::common::run::{execute_step, reopen};
use crate::common::workloads::{WorkloadBuilder, maintenance_workload};
use crate::common::{KvStore, PanicContext, STORE, options, store_folder};

fn new_disk() -> SimDisk {
    SimDisk::with_seed(1)
}

fn writes() -> Vec<WorkloadStep> {
    let mut script = WorkloadBuilder::new();
    script.set(1, 40).set(2, 300).set(1, 7).remove(2).batch(&[3, 4, 5], &[1], 60);
    script.set_if_absent(6, 20).add_step(WorkloadStep::Sync);
    for number in 0..6 {
        script.set(number, 900);
    }
    script
        .batch(&[0, 1, 2, 3], &[4, 5], 1200)
        .set(9, 5000)
        .remove(3)
        .add_step(WorkloadStep::Reopen);
    script.set(2, 100).remove(9).batch(&[1], &[2], 10);
    script.finish()
}

/// The contents that a store may have, given the results that it has returned.
struct Allowed {
    /// The contents if only the acknowledged writes took effect.
    certain: Contents,
    /// The alternative contents, in case a write whose outcome is unknown took effect as well.
    perhaps: Option<Contents>,
}

impl Allowed {
    fn assert(&self, found: &Contents, what: &str) {
        assert!(
            *found == self.certain || Some(found) == self.perhaps.as_ref(),
            "{what}\nfound    {found:?}\nexpected {:?}\nor       {:?}",
            self.certain,
            self.perhaps,
        );
    }

    /// Checks the contents found after reopening, which resolves any unknown outcome.
    fn confirm(&mut self, found: Contents) {
        self.assert(&found, "reopened");
        self.certain = found;
        self.perhaps = None;
    }
}

/// Returns the ways in which a disk call of the given kind can fail.
fn faults(kind: CallKind) -> Vec<Fault> {
    let plain = Fault::Error(ErrorKind::Other);
    match kind {
        CallKind::Write => {
            let short = [0, 1, 20, 40, 200].map(Fault::ShortWrite);
            short.into_iter().chain([Fault::DeviceError]).collect()
        }
        CallKind::Sync | CallKind::SyncDirectory => vec![
            Fault::SyncFails(SyncFailureMode::Dropped),
            Fault::SyncFails(SyncFailureMode::Kept),
            Fault::StorageFull,
        ],
        CallKind::Allocate => vec![Fault::StorageFull, plain],
        CallKind::Open | CallKind::Rename | CallKind::CreateDirectory => {
            vec![Fault::StorageFull, plain]
        }
        CallKind::HardLink => vec![Fault::Error(ErrorKind::CrossesDevices), plain],
        CallKind::Read | CallKind::ReadCopy => vec![Fault::DeviceError],
        CallKind::Truncate | CallKind::Remove | CallKind::List | CallKind::Lock => vec![plain],
    }
}

/// A run of a workload with one injected disk fault.
struct Faulty<'a> {
    disk: SimDisk,
    history: &'a WorkloadHistory,
    keys: Vec<Bytes>,
    call: &'a DiskCall,
    fault: Fault,
    allowed: Allowed,
    durability: Durability,
    is_rebooted: bool,
}

impl Faulty<'_> {
    fn run(mut self) {
        let store = self.steps();
        self.check_afterwards(store);
    }

    /// Performs the workload's steps, checking all keys after each one.
    fn steps(&mut self) -> KvStore {
        let mut store = self.open();
        // True if the fault had not been injected yet when the store was last opened. Any fault
        // then affects the current store instance rather than an earlier one.
        let mut is_own = !self.has_failed();
        for (index, step) in self.history.steps.iter().enumerate() {
            let what = format!("step {index}, {step:?}");
            if let WorkloadStep::Reopen = step {
                let _ = store.close();
                store = self.open();
                is_own = !self.has_failed();
                continue;
            }
            self.step(&store, step, &what);
            self.check_reads(&store, &what);
            if is_own && self.has_failed() {
                self.check_fence(&store, &what);
            }
        }
        store
    }

    fn has_failed(&self) -> bool {
        self.is_rebooted || self.disk.device_call_count() >= self.call.number
    }

    /// Opens the store, retrying once if the injected fault makes the first attempt fail.
    ///
    /// A failed directory sync means that the file system's journal has aborted. In that case the
    /// machine is rebooted, which loses the unsynced directory entries.
    fn open(&mut self) -> KvStore {
        let stopped = self.call.kind == CallKind::SyncDirectory
            && self.fault == Fault::SyncFails(SyncFailureMode::Dropped);
        if stopped && self.has_failed() && !self.is_rebooted {
            self.is_rebooted = true;
            self.disk = self.disk.crashed_image(CrashPlan::LoseUnsynced);
        }
        let store = reopen(&self.disk, self.durability).or_else(|_| {
            if stopped {
                self.is_rebooted = true;
                self.disk = self.disk.crashed_image(CrashPlan::LoseUnsynced);
            }
            reopen(&self.disk, self.durability)
        });
        let store = store.expect("the fault was there only once");
        self.allowed.confirm(self.read_twice(&store));
        store
    }

    /// Reads all keys, retrying once if a read hits the injected fault.
    fn read_twice(&self, store: &KvStore) -> Contents {
        let mut contents = Contents::default();
        for key in &self.keys {
            let value = store.get(key).or_else(|_| store.get(key));
            contents.put(key, value.expect("the fault was there only once").as_deref());
        }
        contents
    }

    fn step(&mut self, store: &KvStore, step: &WorkloadStep, what: &str) {
        let mut after = self.allowed.certain.clone();
        let writes = step.apply(&mut after, self.disk.wall_clock());
        match execute_step(store, &self.disk, step) {
            Ok(wrote) => {
                assert_eq!(wrote, writes, "{what}");
                assert!(!wrote || self.allowed.perhaps.is_none(), "{what}: behind the fence");
                self.allowed.certain = after;
            }
            Err(Error::OutcomeUnknown { .. }) if writes => {
                assert_eq!(self.allowed.perhaps, None, "{what}: unknown behind the fence");
                self.allowed.perhaps = Some(after);
            }
            Err(_) => {}
        }
    }

    /// Checks that reads still work and return the acknowledged values. At most one may fail
    /// because of an injected read fault.
    fn check_reads(&self, store: &KvStore, what: &str) {
        let mut errors = 0;
        for key in &self.keys {
            match store.get(key) {
                Ok(value) => {
                    let bytes = self.allowed.certain.0.get(key).map(|value| value.bytes.clone());
                    assert_eq!(value, bytes, "{what}");
                }
                Err(_) => errors += 1,
            }
        }
        assert!(errors <= 1, "{what}: one fault, {errors} keys in error");
    }

    /// Checks that a failed sync of the log fences the store against further writes, and that a
    /// full disk does not.
    fn check_fence(&self, store: &KvStore, what: &str) {
        let is_log = self.call.path.extension().is_some_and(|e| e == "seg")
            && self.call.path.starts_with(STORE);
        let outcome = store.compare_and_swap("none", aryavarth::Expected::Absent, None);
        match (self.call.kind, self.fault) {
            (CallKind::Sync, Fault::SyncFails(_)) if is_log => {
                assert!(matches!(outcome, Err(Error::Fenced { .. })), "{what}: {outcome:?}");
            }
            (CallKind::Allocate, Fault::StorageFull) => {
                assert!(outcome.is_ok(), "{what}: {outcome:?}");
            }
            _ => {}
        }
    }

    fn check_afterwards(&mut self, store: KvStore) {
        // First, check recovery from a crash at this point.
        for plan in [CrashPlan::LoseUnsynced, CrashPlan::KeepAll, CrashPlan::KillProcess] {
            let image = self.disk.crashed_image(plan);
            let found =
                observe::recover_and_verify(&image, self.durability, &self.keys, CheckDepth::Brief);
            self.allowed.assert(&found, &format!("{plan:?}"));
        }
        // Then check recovery after closing the store cleanly.
        let _ = store.close();
        drop(self.open());
        let found = observe::recover_and_verify(
            &self.disk,
            self.durability,
            &self.keys,
            CheckDepth::Thorough,
        );
        self.allowed.assert(&found, "reopened twice");
    }
}

fn faulty<'a>(history: &'a WorkloadHistory, call: &'a DiskCall, fault: Fault) -> Faulty<'a> {
    let disk = new_disk();
    disk.fail_at(call.number, fault);
    Faulty {
        disk,
        is_rebooted: false,
        history,
        keys: history.keys(),
        call,
        fault,
        allowed: Allowed { certain: Contents::default(), perhaps: None },
        durability: Durability::Always,
    }
}

fn try_all(history: &WorkloadHistory) {
    let never = DiskCall { number: u64::MAX, kind: CallKind::Lock, path: store_folder().into() };
    let mut whole = faulty(history, &never, Fault::DeviceError);
    drop(whole.steps());
    let mut tried = 0;
    for call in sample(whole.disk.trace(), 6) {
        for fault in faults(call.kind) {
            let _context = PanicContext(|| format!("{call:?} fails with {fault:?}"));
            faulty(history, &call, fault).run();
            tried += 1;
        }
    }
    eprintln!("{tried} faults");
    assert!(tried > quick_or_full(50, 300));
}

#[test]
fn each_call_of_writes_fails() {
    try_all(&WorkloadHistory::new(Contents::default(), writes(), new_disk().wall_clock()));
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn each_call_of_maintenance_fails() {
    let mut steps = maintenance_workload();
    // Remove expiry and clock changes from the workload, because other tests cover them.
    steps.retain(|step| !matches!(step, WorkloadStep::Advance(_)));
    for step in &mut steps {
        if let WorkloadStep::SetExpiring(key, value, _) = step {
            *step = WorkloadStep::Set(key.clone(), value.clone());
        }
    }
    try_all(&WorkloadHistory::new(Contents::default(), steps, new_disk().wall_clock()));
}

#[test]
fn a_fence_stays_until_the_store_is_reopened() {
    let disk = new_disk();
    let store = KvStore::open_with(STORE, options(&disk, Durability::Always)).unwrap();
    store.set("a", "1").unwrap();
    disk.fail_next(CallKind::Sync, Fault::SyncFails(SyncFailureMode::Dropped));
    assert!(matches!(store.set("a", "2"), Err(Error::OutcomeUnknown { .. })));
    assert_eq!(store.get("a").unwrap().unwrap(), b"1", "what is not durable is not shown");
    for _ in 0..3 {
        assert!(matches!(store.set("b", "1"), Err(Error::Fenced { .. })));
        assert!(matches!(store.remove("a"), Err(Error::Fenced { .. })));
        assert!(store.compact().is_err() && store.checkpoint().is_err() && store.sync().is_err());
    }
    drop(store);
    let store = reopen(&disk, Durability::Always).unwrap();
    assert!(store.get("a").unwrap().is_some());
    assert_eq!(store.get("b").unwrap(), None);
    store.set("b", "2").unwrap();
}
