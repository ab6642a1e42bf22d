//! Crashes a workload at every disk call and checks recovery from each disk image that the crash
//! could leave behind.
//!
//! ```text
//!  run 0:  no crash; records the disk calls 1 … N
//!  run k:  crash at call k ─▶ one image per crash plan ─▶ recover ─▶ compare with the model
//!                                                           └─ crash again during recovery
//! ```
//!
//! Many crashes produce the same image, so each distinct image is reopened only once. The recovered
//! contents are then checked against the states allowed by each of those crashes.

use std::collections::HashMap;
use std::ops::RangeInclusive;

use aryavarth::disk::Disk;
use aryavarth::disk::sim::{CallKind, CrashPlan, DiskCall, SimDisk};
use aryavarth::{Durability, UnixMillis};
use aryavarth_testkit::{is_exhaustive, sample_in_round};

use crate::common::model::{Bytes, Contents, WorkloadHistory};
use crate::common::observe::CheckDepth;
use crate::common::run::{WorkloadProgress, run_workload};
use crate::common::{PanicContext, observe};

/// The contents of the store and its backups, as recovered from a crash image.
#[derive(Clone, Debug)]
struct Recovered {
    contents: Contents,
    backups: Vec<(&'static str, Option<Contents>)>,
}

/// A function that creates the disk in its initial state for a workload.
pub type MakeDisk = fn() -> SimDisk;

/// Enumerates and checks all crashes of one workload.
pub struct ExhaustiveCrashTest<'a> {
    history: &'a WorkloadHistory,
    durability: Durability,
    make_disk: MakeDisk,
    /// One in this many disk images is also tested with a second crash during recovery.
    again: u128,
    /// An additional check that runs on each raw disk image.
    inspect: fn(&SimDisk),
    keys: Vec<Bytes>,
    found: HashMap<u128, Recovered>,
    /// Number of crash images checked so far, including duplicates.
    pub images: u64,
}

impl<'a> ExhaustiveCrashTest<'a> {
    /// Creates a test that crashes the workload `history` at every disk call, using disks created
    /// by `make_disk`.
    pub fn new(
        history: &'a WorkloadHistory,
        durability: Durability,
        make_disk: MakeDisk,
    ) -> ExhaustiveCrashTest<'a> {
        ExhaustiveCrashTest {
            history,
            durability,
            make_disk,
            again: if is_exhaustive() { 25 } else { 40 },
            inspect: |_| {},
            keys: history.keys(),
            found: HashMap::new(),
            images: 0,
        }
    }

    /// Runs `inspect` on every crash image, both before and after it is opened.
    pub fn with_image_inspector(mut self, inspect: fn(&SimDisk)) -> ExhaustiveCrashTest<'a> {
        self.inspect = inspect;
        self
    }

    /// Crashes the workload at every disk call and checks each recovery.
    pub fn run(mut self) {
        let disk = (self.make_disk)();
        let (progress, store) = run_workload(self.history, &disk, self.durability);
        assert_eq!(progress.acknowledged, self.history.steps.len());
        drop(store);
        let trace = disk.trace();
        // There is no need to crash before a read. Crashing before the next modification produces
        // the same disk image and checks it against stricter requirements.
        for call in trace.iter().filter(|call| changes_disk(call)) {
            self.crash_before(call);
            if call.kind == CallKind::Write {
                self.kill_within(call);
            }
        }
        let end =
            DiskCall { number: disk.device_call_count() + 1, ..trace[trace.len() - 1].clone() };
        for plan in sampled_crash_plans(&disk) {
            self.check(&disk, &end, plan, &progress);
        }
        let images = self.images;
        let distinct = self.found.len();
        assert!(images > trace.len() as u64 / 10, "there was something to lose");
        eprintln!("{} calls, {images} images, {distinct} distinct", trace.len());
    }

    /// Checks a crash immediately before `call`, so that the call has no effect.
    fn crash_before(&mut self, call: &DiskCall) {
        let disk = (self.make_disk)();
        disk.crash_at(call.number);
        let (progress, store) = run_workload(self.history, &disk, self.durability);
        drop(store);
        assert!(disk.is_crashed());
        for plan in sampled_crash_plans(&disk) {
            self.check(&disk, call, plan, &progress);
        }
    }

    /// Kills the process partway through the write `call`, when only part of the data has reached
    /// the operating system, and checks the recovery.
    fn kill_within(&mut self, call: &DiskCall) {
        for torn in sample_in_round(&WRITE_TEARS, 9, call.number) {
            let disk = (self.make_disk)();
            disk.crash_during_write(call.number, *torn);
            let (progress, store) = run_workload(self.history, &disk, self.durability);
            drop(store);
            assert!(disk.is_crashed());
            self.check(&disk, call, CrashPlan::KillProcess, &progress);
        }
    }

    /// Checks that the contents recovered from one crash image are among the allowed states.
    fn check(
        &mut self,
        disk: &SimDisk,
        call: &DiskCall,
        plan: CrashPlan,
        progress: &WorkloadProgress,
    ) {
        let _context = PanicContext(|| format!("crash at {call:?}, {plan:?}, {progress:?}"));
        self.images += 1;
        let image = disk.crashed_image(plan);
        let is_killed = plan == CrashPlan::KillProcess;
        let allowed = if is_killed {
            progress.step_range_after_kill()
        } else {
            progress.step_range_after_power_loss()
        };
        let id = observe::fingerprint(&image)
            ^ u128::from(is_killed)
            ^ (image.unsynced_change_count() as u128) << 1;
        if !self.found.contains_key(&id) {
            let is_torn = matches!(plan, CrashPlan::TearLast(_));
            let depth = if is_torn && !id.is_multiple_of(8) {
                CheckDepth::Brief
            } else {
                CheckDepth::Thorough
            };
            let found = self.explore(&image, depth);
            if id.is_multiple_of(self.again) {
                // Unsynced writes that survived the kill may still be lost in a power failure,
                // because no reader has observed them since.
                let steps = if is_killed {
                    progress.step_range_after_power_loss()
                } else {
                    allowed.clone()
                };
                self.crash_again(&image, steps);
            }
            self.found.insert(id, found);
        }
        let found = &self.found[&id];
        let now = image.wall_clock();
        self.assert_allowed(&found.contents, allowed, now);
        for (directory, contents) in &found.backups {
            let completed = progress.backups.iter().find(|(name, _)| name == directory);
            match (completed, contents) {
                (Some((_, steps)), Some(contents)) => {
                    let expected = self.history.after[*steps].unexpired_entries(now);
                    assert_eq!(contents.unexpired_entries(now), expected, "backup {directory}");
                }
                (Some(_), None) => panic!("the backup {directory} does not open"),
                (None, _) => {}
            }
        }
    }

    /// Opens the store and its backups in a crash image that has not been checked before, and
    /// returns their recovered contents.
    fn explore(&self, image: &SimDisk, depth: CheckDepth) -> Recovered {
        (self.inspect)(image);
        let backups = ["/first", "/second"].map(|directory| {
            let copy = image.crashed_image(CrashPlan::KillProcess);
            (directory, observe::read_backup(&copy, directory, &self.keys))
        });
        let copy = image.crashed_image(CrashPlan::KillProcess);
        let contents = observe::recover_and_verify(&copy, self.durability, &self.keys, depth);
        (self.inspect)(&copy);
        Recovered { contents, backups: backups.into() }
    }

    /// For each disk call made while recovering `image`, simulates a second crash at that call and
    /// checks that the store still recovers.
    fn crash_again(&self, image: &SimDisk, steps: RangeInclusive<usize>) {
        let whole = image.crashed_image(CrashPlan::KillProcess);
        drop(observe::open(&whole, self.durability));
        for call in whole.trace().iter().filter(|call| changes_disk(call)) {
            let disk = image.crashed_image(CrashPlan::KillProcess);
            disk.crash_at(call.number);
            drop(crate::common::run::reopen(&disk, self.durability));
            for plan in sampled_crash_plans(&disk) {
                let _context = PanicContext(|| format!("again at {call:?}, {plan:?}"));
                let image = disk.crashed_image(plan);
                (self.inspect)(&image);
                let found = observe::recover_and_verify(
                    &image,
                    self.durability,
                    &self.keys,
                    CheckDepth::Brief,
                );
                self.assert_allowed(&found, steps.clone(), image.wall_clock());
            }
        }
    }

    fn assert_allowed(&self, found: &Contents, steps: RangeInclusive<usize>, now: UnixMillis) {
        let found = found.unexpired_entries(now);
        let after = |steps: usize| self.history.after[steps].unexpired_entries(now);
        assert!(
            steps.clone().any(|steps| after(steps) == found),
            "found    {found:?}\nexpected {:?}\nor       {:?}",
            after(*steps.start()),
            after(*steps.end()),
        );
    }
}

/// Returns every crash plan for `disk`, but only an even sample of the many ways to tear a long
/// write. At the quick test depth, the plans that lose only some unsynced changes are sampled too.
pub fn sampled_crash_plans(disk: &SimDisk) -> Vec<CrashPlan> {
    let mut plans = disk.crash_plans();
    let is_tear = |plan: &CrashPlan| matches!(plan, CrashPlan::TearLast(_));
    let tears = plans.iter().filter(|plan| is_tear(plan)).count();
    let every = if tears <= FEW_TEARS || is_exhaustive() { 1 } else { tears.div_ceil(SPREAD) };
    let mut tear = 0;
    plans.retain(|plan| {
        tear += usize::from(is_tear(plan));
        !is_tear(plan) || tear % every == 0
    });
    let partial_losses = plans.split_off(2);
    assert_eq!(plans, [CrashPlan::KillProcess, CrashPlan::LoseUnsynced]);
    plans.extend(sample_in_round(partial_losses, 23, disk.device_call_count()));
    plans
}

/// If a write can be torn at no more than this many positions, the test tries all of them. Short
/// writes are therefore torn at every byte.
const FEW_TEARS: usize = 260;
/// Approximate number of tear positions sampled for a write that has too many to try them all.
const SPREAD: usize = 100;
/// The points at which to tear a write. Each is the number of bytes that are written before the
/// process is killed.
const WRITE_TEARS: [usize; 9] = [1, 4, 27, 28, 36, 64, 100, 511, 1000];

/// Returns whether `call` can affect the disk image that a crash leaves behind.
pub fn changes_disk(call: &DiskCall) -> bool {
    !matches!(call.kind, CallKind::Read | CallKind::ReadCopy | CallKind::List)
}
