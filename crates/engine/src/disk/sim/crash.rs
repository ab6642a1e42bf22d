//! Computes the possible states of the simulated disk after a crash.

use std::sync::Arc;

use super::random::Random;
use super::state::{DiskChange, DiskState, FileId, UnsyncedChange};

/// The device writes this many bytes atomically.
const SECTOR: u64 = 512;
/// Up to this number of unsynced changes, every combination is tried.
const EXHAUSTIVE: usize = 6;
/// With at most this many unsynced changes, the crash plans try keeping each prefix of the changes
/// and losing each individual change. With more changes, an evenly spaced sample is used.
const SPREAD: usize = 64;
/// If the last write before a crash has at most this many bytes, a torn write is simulated at every
/// byte offset. For a longer write, only every eighth offset is tried.
const TORN_EACH_BYTE: usize = 256;
/// Number of seeds tried for each kind of randomized crash plan.
const SEEDS: u64 = 8;

/// Which unsynced changes survive a crash. Changes are numbered from 0 in order; see
/// [`SimDisk::unsynced_change_count`](super::SimDisk::unsynced_change_count).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum CrashPlan {
    /// The process is killed but the system keeps running. Nothing is lost, and unsynced changes
    /// remain unsynced.
    KillProcess,
    /// A power failure that loses all unsynced changes.
    LoseUnsynced,
    /// A power failure that keeps all unsynced changes.
    KeepAll,
    /// A power failure that keeps the first `n` unsynced changes, where `n` is the given number,
    /// and loses the rest.
    KeepPrefix(usize),
    /// A power failure that loses only the change with the given index.
    LoseOne(usize),
    /// A power failure that keeps only the change with the given index.
    KeepOne(usize),
    /// A power failure in which each of the first 64 changes survives if its bit is set in the
    /// mask.
    KeepMask(u64),
    /// A power failure that keeps a random subset of the changes. The subset is chosen with the
    /// given seed.
    KeepSubset(u64),
    /// A power failure that keeps changes to directory entries but loses changes to file contents.
    LoseBytes,
    /// A power failure that keeps changes to file contents but loses changes to directory entries.
    LoseNames,
    /// A power failure that keeps all changes, except that the last write is cut off after the
    /// given number of bytes.
    TearLast(usize),
    /// A power failure that cuts off every write at a random byte, chosen with the given seed.
    /// Other changes survive.
    TearEach(u64),
    /// A power failure that keeps random 512-byte sectors of every write, chosen with the given
    /// seed. Other changes survive.
    TearSectors(u64),
}

/// How much of an unsynced change survives a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Survival {
    Whole,
    Gone,
    /// The given number of leading bytes of the write survive.
    Prefix(usize),
    /// Random sectors of the write survive, chosen with the given seed.
    Sectors(u64),
}

impl DiskState {
    /// Returns the state of the disk after the crash described by `plan`.
    pub(super) fn after_crash(&self, plan: CrashPlan) -> DiskState {
        if plan == CrashPlan::KillProcess {
            return self.after_process_kill();
        }
        let mut names = self.durable_names.clone();
        let mut files = self.files.clone();
        for (unsynced, survival) in
            self.unsynced_changes().iter().zip(survivals(plan, self.unsynced_changes()))
        {
            if survival == Survival::Gone {
                continue;
            }
            unsynced.apply_to_directory(&mut names);
            for (file, change) in surviving(&unsynced.change, survival) {
                if let Some(contents) = files.get_mut(&file) {
                    change.apply(Arc::make_mut(&mut contents.durable));
                }
            }
        }
        self.after_reboot(names, files)
    }
}

/// Returns the crash scenarios worth testing for the given unsynced changes.
pub(super) fn crash_plans_for(unsynced: &[UnsyncedChange]) -> Vec<CrashPlan> {
    let mut plans = vec![CrashPlan::KillProcess, CrashPlan::LoseUnsynced];
    if unsynced.is_empty() {
        return plans;
    }
    let count = unsynced.len();
    plans.extend([CrashPlan::KeepAll, CrashPlan::LoseBytes, CrashPlan::LoseNames]);
    if count <= EXHAUSTIVE {
        plans.extend((1..(1 << count) - 1).map(CrashPlan::KeepMask));
    } else {
        plans.extend(spread(1, count).map(CrashPlan::KeepPrefix));
        plans.extend(spread(0, count).map(CrashPlan::LoseOne));
        plans.extend(spread(0, count).map(CrashPlan::KeepOne));
        plans.extend((0..SEEDS).map(CrashPlan::KeepSubset));
    }
    if let Some((offset, length)) = last_write(unsynced) {
        plans.extend(tears(offset, length).map(CrashPlan::TearLast));
        plans.extend((0..SEEDS).map(CrashPlan::TearEach));
        plans.extend((0..SEEDS).map(CrashPlan::TearSectors));
    }
    plans
}

/// Returns all numbers in `first..end`, or an evenly spaced sample that includes the first and last
/// if there are too many.
fn spread(first: usize, end: usize) -> impl Iterator<Item = usize> {
    let count = end - first;
    let taken = count.min(SPREAD);
    (0..taken).map(move |index| first + index * (count - 1) / (taken - 1).max(1))
}

/// Returns the positions at which to tear a write of `length` bytes at `offset`. Short writes are
/// torn at every byte. Long writes are torn at every eighth byte, and on either side of each sector
/// boundary.
fn tears(offset: u64, length: usize) -> impl Iterator<Item = usize> {
    (1..length).filter(move |bytes| {
        let place = offset + *bytes as u64;
        let in_sector = place % SECTOR;
        length <= TORN_EACH_BYTE
            || place.is_multiple_of(8)
            || in_sector == 1
            || in_sector == SECTOR - 1
    })
}

fn last_write(unsynced: &[UnsyncedChange]) -> Option<(u64, usize)> {
    unsynced.iter().rev().find_map(|unsynced| match &unsynced.change {
        DiskChange::Write { offset, bytes, .. } => Some((*offset, bytes.len())),
        DiskChange::Resize { .. } | DiskChange::Names { .. } => None,
    })
}

/// Determines how much of each unsynced change survives under `plan`.
fn survivals(plan: CrashPlan, unsynced: &[UnsyncedChange]) -> Vec<Survival> {
    let last_write = unsynced.iter().rposition(|unsynced| is_write(&unsynced.change));
    let mut random = Random::new(match plan {
        CrashPlan::KeepSubset(seed) | CrashPlan::TearEach(seed) | CrashPlan::TearSectors(seed) => {
            seed
        }
        _ => 0,
    });
    let survival = |(index, unsynced): (usize, &UnsyncedChange)| {
        let is_name = matches!(unsynced.change, DiskChange::Names { .. });
        match plan {
            CrashPlan::KillProcess | CrashPlan::KeepAll => Survival::Whole,
            CrashPlan::LoseUnsynced => Survival::Gone,
            CrashPlan::KeepPrefix(count) => keep(index < count),
            CrashPlan::LoseOne(lost) => keep(index != lost),
            CrashPlan::KeepOne(kept) => keep(index == kept),
            CrashPlan::KeepMask(mask) => keep(index < 64 && mask >> index & 1 == 1),
            CrashPlan::KeepSubset(_) => keep(random.coin_flip()),
            CrashPlan::LoseBytes => keep(is_name),
            CrashPlan::LoseNames => keep(!is_name),
            CrashPlan::TearLast(bytes) if last_write == Some(index) => Survival::Prefix(bytes),
            CrashPlan::TearLast(_) => Survival::Whole,
            CrashPlan::TearEach(_) => {
                let end = length(&unsynced.change) as u64 + 1;
                Survival::Prefix(random.below(end) as usize)
            }
            CrashPlan::TearSectors(_) => Survival::Sectors(random.u64()),
        }
    };
    unsynced.iter().enumerate().map(survival).collect()
}

fn keep(kept: bool) -> Survival {
    if kept { Survival::Whole } else { Survival::Gone }
}

fn is_write(change: &DiskChange) -> bool {
    matches!(change, DiskChange::Write { .. })
}

fn length(change: &DiskChange) -> usize {
    match change {
        DiskChange::Write { bytes, .. } => bytes.len(),
        DiskChange::Resize { .. } | DiskChange::Names { .. } => 0,
    }
}

/// Returns the surviving pieces of a change to a file. Only writes can survive partially.
fn surviving(change: &DiskChange, survival: Survival) -> Vec<(FileId, DiskChange)> {
    match (change, survival) {
        (DiskChange::Names { .. }, _) | (_, Survival::Gone) => Vec::new(),
        (DiskChange::Resize { file, .. }, _) => vec![(*file, change.clone())],
        (DiskChange::Write { file, .. }, Survival::Whole) => vec![(*file, change.clone())],
        (DiskChange::Write { file, offset, bytes }, Survival::Prefix(count)) => {
            vec![part(*file, *offset, &bytes[..count.min(bytes.len())])]
        }
        (DiskChange::Write { file, offset, bytes }, Survival::Sectors(seed)) => {
            let mut random = Random::new(seed);
            let mut parts = sectors(*offset, bytes);
            parts.retain(|_| random.coin_flip());
            parts.into_iter().map(|(offset, bytes)| part(*file, offset, bytes)).collect()
        }
    }
}

fn part(file: FileId, offset: u64, bytes: &[u8]) -> (FileId, DiskChange) {
    (file, DiskChange::Write { file, offset, bytes: bytes.into() })
}

/// Splits a write at sector boundaries.
fn sectors(mut offset: u64, mut bytes: &[u8]) -> Vec<(u64, &[u8])> {
    let mut sectors = Vec::new();
    while !bytes.is_empty() {
        let room = (SECTOR - offset % SECTOR) as usize;
        let (sector, rest) = bytes.split_at(room.min(bytes.len()));
        sectors.push((offset, sector));
        offset += sector.len() as u64;
        bytes = rest;
    }
    sectors
}
