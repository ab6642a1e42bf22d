//! Reserves disk space, so that a store on a full disk can still be emptied.
//!
//! Freeing space needs space: a remove appends a record, and compaction copies live records before
//! it deletes a segment. The store therefore keeps a file without content, which it truncates when
//! nothing else is free. The file grows back before any other file of the store may grow.
//!
//! ```text
//!  volume:  log, checkpoint, … │ free │ updates │ removes │ compaction │ manifest
//!                                     └────────────── the reserve ───────────────┘
//! ```
//!
//! Each write has a [`Claim`], which says how far into the reserve it may reach. Whether the write
//! is accepted depends only on the *spare* space, which is the free space and the reserve together,
//! and on the *garbage* that compaction can free. No permission is remembered between writes.
//!
//! # Invariants
//! - The file has no content. After a crash it may be missing, shorter or longer.
//! - A write that grows the store is accepted only while the reserve is complete, and an update
//!   leaves the share for removes. So live data does not occupy that share, except for a
//!   [`Claim::Remainder`] until the data that it replaces has been removed.
//! - A remove leaves compaction its share, or half of the spare space and the garbage together if
//!   that is less. A remove creates at least as much garbage as it writes, so no number of removes
//!   lowers this limit, and compaction never plans to use more than the limit.
//!
//! It follows that compaction can always continue, and that it gives back all that removes have
//! taken. Once it has done so, a remove can use half of the spare space again. This also holds for a
//! store that never had a complete reserve, such as a copy on a volume that is barely large enough.
//!
//! Compaction cannot move a value that is larger than its share, or free what precedes that value in
//! its segment. As the one exception to the limit, the removal of such a value may use that share.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::disk::{Access, Disk, DiskFile};
use crate::error::{Error, Result};
use crate::names::Names;

/// Allocation unit of file systems, in bytes.
const BLOCK: u64 = 4 << 10;
/// Minimum size of each share, in bytes. A new segment and its first records take a few blocks.
const MIN_SHARE: u64 = 4 * BLOCK;
/// Maximum share for removes, in bytes.
const MAX_FOR_REMOVES: u64 = 192 << 20;
/// Maximum share for updates, in bytes.
const MAX_FOR_UPDATES: u64 = 64 << 20;
/// Tombstones count as garbage once they are more than one in this many bytes of the log. Dropping
/// them may require rewriting all segments.
pub const TOLERATED_TOMBSTONES: u64 = 256;
/// Maximum free space at which the disk counts as nearly full, in bytes.
const MAX_MARGIN: u64 = 1 << 30;
/// Maximum size of the file.
const CAPACITY: u64 = 1 << 30;
/// Time after which a [request for room](Reserve::request) expires. Without this limit, garbage that
/// compaction cannot free would hold up all writers indefinitely. It is shorter than the time after
/// which a server considers a waiting thread stalled.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// How full the disk of a store is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fullness {
    /// The store can grow by a tenth or more.
    Ample,
    /// The store can grow by less than a tenth.
    Nearly,
    /// There is space for a few more writes that grow the store. Leaders of replicated logs refuse
    /// such writes from here on, so that every replica has space for the writes that were accepted.
    Tight,
    /// Writes that grow the store are refused. Updates and removes use the reserve.
    Full,
    /// Live data has used up the share for updates, so only removes are accepted.
    Exhausted,
    /// Garbage has taken so much of the reserve that writers should wait for compaction.
    Backlogged,
}

/// The purpose for which disk space is needed, which decides how much of the reserve may be used.
/// Later variants may use more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Claim {
    /// A write that adds data. It may not use the reserve.
    Growth,
    /// A write that changes existing data and may add a little, such as a deadline.
    Update,
    /// A copy of the part of some data that remains, written so that the whole can be removed
    /// afterwards. It always leaves space for that removal.
    Remainder,
    /// A write after which the store has no more live data than before. Entries of replicated logs
    /// also have this claim, because their leader has checked the space.
    Remove,
    /// Compaction, and the states of replicated logs.
    Compaction,
    /// A new version of the manifest.
    Manifest,
}

/// How the reserve is divided, in bytes. It depends on the size of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Shares {
    updates: u64,
    removes: u64,
    compaction: u64,
    manifest: u64,
    /// Not reserved. The disk is nearly full if less than this is free.
    margin: u64,
    /// Bytes of the log that compaction can free.
    garbage: u64,
}

impl Shares {
    /// Returns the shares for a log of `log` bytes, of which `garbage` can be freed, in `segments`
    /// segments of at most `segment_size` bytes.
    pub fn of(log: u64, garbage: u64, segments: u64, segment_size: u64) -> Shares {
        let part = |share: u64| (log / share).max(MIN_SHARE);
        Shares {
            updates: part(64).min(MAX_FOR_UPDATES),
            removes: part(64).min(MAX_FOR_REMOVES),
            // If this is less than a segment, compaction rewrites segments in parts.
            compaction: part(16).min(segment_size.max(MIN_SHARE)),
            manifest: 4 * BLOCK + 32 * segments,
            margin: part(32).min(MAX_MARGIN),
            garbage,
        }
    }

    /// The total size, rounded up so that it seldom changes while the log grows.
    pub fn total(&self) -> u64 {
        let total = self.updates + self.removes + self.compaction + self.manifest;
        total.next_multiple_of((total / 8).next_power_of_two().max(BLOCK)).min(CAPACITY)
    }

    /// Returns the space that no remove takes from compaction.
    fn kept_for_compaction(&self, spare: u64) -> u64 {
        self.compaction.min(spare.saturating_add(self.garbage).saturating_sub(self.manifest) / 2)
    }

    /// Returns how much of the `spare` space a write with this claim must leave.
    fn left_by(&self, claim: Claim, spare: u64) -> u64 {
        let compaction = self.kept_for_compaction(spare);
        match claim {
            Claim::Growth => self.total(),
            Claim::Update => self.manifest + self.compaction + self.removes,
            Claim::Remainder => self.manifest + compaction.max(self.compaction / 2),
            Claim::Remove => self.manifest + compaction,
            Claim::Compaction => self.manifest,
            Claim::Manifest => 0,
        }
    }

    /// Returns how much of the `spare` space a write with this claim may use.
    fn room(&self, claim: Claim, spare: u64) -> u64 {
        spare.saturating_sub(self.left_by(claim, spare))
    }

    /// Whether compaction would add noticeably to the `spare` space.
    fn is_worth_compacting(&self, spare: u64) -> bool {
        self.garbage > self.updates.min(spare) / 4
    }

    /// Returns the state of a disk on which the store cannot grow.
    fn shortage(&self, spare: u64) -> Fullness {
        let room = self.room(Claim::Update, spare);
        if room < self.updates / 2 && self.is_worth_compacting(spare) {
            Fullness::Backlogged
        } else if room == 0 {
            Fullness::Exhausted
        } else {
            Fullness::Full
        }
    }
}

/// A measurement of the disk space that writes can use, whether it is free or reserved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Room {
    shares: Shares,
    spare: u64,
}

impl Room {
    /// Returns the room of a store whose disk never becomes full.
    pub fn unlimited() -> Room {
        Room { shares: Shares::default(), spare: u64::MAX }
    }

    /// Returns how many bytes a write with this claim can use without waiting for compaction.
    pub fn now(&self, claim: Claim) -> u64 {
        self.shares.room(claim, self.spare)
    }

    /// Estimates how many bytes a write with this claim can use once all garbage has been freed.
    /// The estimate assumes a complete reserve, because compaction borrows from it while it runs.
    pub fn after_compaction(&self, claim: Claim) -> u64 {
        let spare = self.spare.saturating_add(self.shares.garbage).max(self.shares.total());
        Shares { garbage: 0, ..self.shares }.room(claim, spare)
    }

    /// Whether a write of `bytes` does not fit now, but is expected to fit after compaction.
    pub(crate) fn needs_compaction(&self, claim: Claim, bytes: u64) -> bool {
        self.now(claim) < bytes && bytes <= self.after_compaction(claim)
    }
}

/// A write that is being held back until compaction has made room for it.
#[derive(Clone, Copy, Debug)]
struct RoomRequest {
    claim: Claim,
    bytes: u64,
    /// When the request expires, by the monotonic clock.
    until: Duration,
}

/// The result of the last check of the disk. Its lock is never held during I/O.
#[derive(Debug, Default)]
struct LastCheck {
    room: Option<Room>,
    unmet_request: Option<RoomRequest>,
}

/// Whether the reserve released space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Released {
    /// There is more free space than before.
    Some,
    /// No space is left for this purpose.
    Nothing,
}

#[derive(Debug, Default)]
struct State {
    file: Option<Arc<dyn DiskFile>>,
    shares: Shares,
    releases_for_compaction: u64,
}

impl State {
    fn held(&self) -> u64 {
        self.file.as_ref().map_or(0, |file| file.length())
    }
}

#[derive(Debug)]
pub struct Reserve {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    folder: PathBuf,
    state: Mutex<State>,
    last_check: Mutex<LastCheck>,
    /// Whether some of the reserve is in use.
    is_short: AtomicBool,
    /// The size of the last refused growth in bytes. 0 after a successful growth.
    refused: AtomicU64,
    /// Whether the last check found that the store can grow by a tenth or more.
    is_ample: AtomicBool,
}

impl Reserve {
    pub fn new(disk: Arc<dyn Disk>, names: &Names) -> Reserve {
        Reserve {
            disk,
            path: names.reserve(),
            folder: names.folder().to_owned(),
            state: Mutex::default(),
            last_check: Mutex::default(),
            is_short: AtomicBool::new(false),
            refused: AtomicU64::new(0),
            is_ample: AtomicBool::new(true),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn last_check(&self) -> MutexGuard<'_, LastCheck> {
        self.last_check.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the shares without changing the file.
    pub fn divide(&self, shares: Shares) {
        self.state().shares = shares;
    }

    /// Grows the reserve to the size of `soon`. If there is too little space, takes what there is,
    /// up to the size of `now`.
    ///
    /// # Errors
    /// [`Error::DiskFull`], [`Error::Io`].
    pub fn restore(&self, now: Shares, soon: Shares) -> Result<()> {
        let mut state = self.state();
        state.shares = now;
        let restored = self.open(&mut state, Missing::Create).and_then(|()| {
            let file = state.file.as_ref().expect("it was made if it was missing");
            self.resize(&**file, now.total(), soon.total())
        });
        self.is_short.store(state.held() < now.total(), Ordering::Release);
        drop(state);
        self.look();
        restored
    }

    fn resize(&self, file: &dyn DiskFile, now: u64, soon: u64) -> Result<()> {
        let held = file.length();
        let failed = |error| Error::io("resize", &self.path, error);
        if held >= soon {
            // The log has shrunk. A failure to shrink the reserve does not matter.
            let _ = if held > 2 * soon { file.truncate(soon) } else { Ok(()) };
            return Ok(());
        }
        // Some file systems search for long if more space is requested than there is.
        let free = self.disk.free_space(&self.folder).map_err(failed)?;
        if free >= soon - held {
            return file.allocate(soon).map_err(failed);
        }
        let there_is = held + free / BLOCK * BLOCK;
        if held < now {
            file.allocate(there_is.min(now)).map_err(failed)?;
        }
        Err(Error::DiskFull { path: self.path.clone() })
    }

    fn free(&self) -> u64 {
        self.disk.free_space(&self.folder).unwrap_or(0)
    }

    /// Returns the shares, and the spare space in bytes.
    fn measure(&self) -> (Shares, u64) {
        let mut state = self.state();
        let _ = self.open(&mut state, Missing::Leave);
        (state.shares, state.held() + self.free())
    }

    /// Returns how many bytes, free or reserved, a write with this claim may use now.
    pub fn room(&self, claim: Claim) -> u64 {
        let (shares, spare) = self.measure();
        shares.room(claim, spare)
    }

    /// Returns how many bytes a write with this claim could use if the disk had no free space.
    pub fn reserved_room(&self, claim: Claim) -> u64 {
        let (shares, spare) = self.measure();
        shares.room(claim, spare.min(shares.total()))
    }

    /// Returns how many bytes compaction can rely on, whatever is written concurrently.
    pub fn assured_for_compaction(&self) -> u64 {
        let (shares, spare) = self.measure();
        shares.kept_for_compaction(spare).min(shares.room(Claim::Compaction, spare))
    }

    /// Whether compaction would add noticeably to the room for updates and removes.
    pub fn is_worth_compacting(&self) -> bool {
        let (shares, spare) = self.measure();
        shares.is_worth_compacting(spare)
    }

    /// Releases about `bytes` for `claim`.
    pub fn release(&self, claim: Claim, bytes: u64) -> Released {
        let mut state = self.state();
        if self.open(&mut state, Missing::Leave).is_err() {
            return Released::Nothing;
        }
        let held = state.held();
        let left = state.shares.left_by(claim, held + self.free());
        let Some(file) = state.file.as_ref().filter(|_| held > left) else {
            return Released::Nothing;
        };
        self.is_short.store(true, Ordering::Release);
        let length = held.saturating_sub(bytes.next_multiple_of(BLOCK)).max(left);
        match file.truncate(length) {
            Ok(()) => {
                state.releases_for_compaction += u64::from(claim == Claim::Compaction);
                Released::Some
            }
            Err(_) => Released::Nothing,
        }
    }

    /// How often compaction has taken reserved space.
    pub fn releases_for_compaction(&self) -> u64 {
        self.state().releases_for_compaction
    }

    fn open(&self, state: &mut State, missing: Missing) -> Result<()> {
        if state.file.is_some() {
            return Ok(());
        }
        let open = |access| self.disk.open(&self.path, access);
        let opened = match open(Access::ReadWrite { capacity: CAPACITY }) {
            Err(error) if error.kind() == ErrorKind::NotFound => match missing {
                Missing::Leave => return Ok(()),
                Missing::Create => open(Access::CreateNew { capacity: CAPACITY }),
            },
            opened => opened,
        };
        state.file = Some(opened.map_err(|error| Error::io("open", &self.path, error))?);
        Ok(())
    }

    /// Whether at least half of the share for removes is left.
    pub fn takes_removes(&self) -> bool {
        let (shares, spare) = self.measure();
        shares.room(Claim::Remove, spare) >= shares.removes / 2
    }

    /// How full the disk is. Always asks the file system.
    pub fn look(&self) -> Fullness {
        let state = self.state();
        let shares = state.shares;
        let held = state.held();
        let free = self.free();
        drop(state);
        let margin = shares.margin;
        let refused = self.refused.load(Ordering::Relaxed);
        let fullness = match () {
            () if self.is_short() => shares.shortage(held + free),
            () if free < refused => Fullness::Full,
            () if free < margin => Fullness::Tight,
            () if free < 3 * margin => Fullness::Nearly,
            () => Fullness::Ample,
        };
        let room = Room { shares, spare: held.saturating_add(free) };
        let mut last_check = self.last_check();
        last_check.room = Some(room);
        last_check.unmet_request = last_check.unmet_request.filter(|request| {
            room.needs_compaction(request.claim, request.bytes)
                && shares.is_worth_compacting(room.spare)
                && self.disk.monotonic() < request.until
        });
        let is_ample = fullness == Fullness::Ample && last_check.unmet_request.is_none();
        self.is_ample.store(is_ample, Ordering::Release);
        fullness
    }

    /// How full the disk is. Asks the file system only if space was not ample at the last check.
    pub fn fullness(&self) -> Fullness {
        if self.is_ample.load(Ordering::Acquire) {
            return Fullness::Ample;
        }
        let fullness = self.look();
        if self.last_check().unmet_request.is_some() { Fullness::Backlogged } else { fullness }
    }

    /// Returns the room for writes. While space is ample, this reuses the last measurement, which is
    /// renewed whenever a segment grows.
    pub fn recent_room(&self) -> Room {
        let room = self.last_check().room.filter(|_| self.is_ample.load(Ordering::Acquire));
        room.unwrap_or_else(|| self.current_room())
    }

    /// Measures the room for writes.
    pub fn current_room(&self) -> Room {
        self.look();
        self.last_check().room.expect("the disk has just been checked")
    }

    /// Makes [`fullness`](Reserve::fullness) return [`Fullness::Backlogged`] until a write of `bytes`
    /// fits, so that compaction runs and other writers wait. This replaces any earlier request, and
    /// has no effect if compaction cannot make enough room.
    pub fn request(&self, claim: Claim, bytes: u64) {
        let until = self.disk.monotonic() + REQUEST_TIMEOUT;
        self.last_check().unmet_request = Some(RoomRequest { claim, bytes, until });
        self.look();
    }

    /// Size of the reserve in bytes.
    pub fn held(&self) -> u64 {
        self.state().held()
    }

    /// Whether some of the reserve is in use.
    pub fn is_short(&self) -> bool {
        self.is_short.load(Ordering::Acquire)
    }

    /// Records whether the log could grow by `bytes`.
    pub fn note_growth(&self, bytes: u64, outcome: &Result<()>) {
        match outcome {
            Ok(()) => self.refused.store(0, Ordering::Relaxed),
            Err(Error::DiskFull { .. }) => self.refused.store(bytes, Ordering::Relaxed),
            Err(_) => {}
        }
        self.look();
    }
}

/// What to do if the reserve does not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Missing {
    Create,
    Leave,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_of_any_size_never_lower_the_space_that_is_kept_for_compaction() {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..1000 {
            let mut shares = Shares::of(random.u64(..4 << 30), 0, 10, 64 << 20);
            // The reserve may never have been complete.
            let mut spare = random.u64(shares.manifest..=shares.total());
            let kept = shares.kept_for_compaction(spare);
            for _ in 0..50 {
                let written = random.u64(..=shares.room(Claim::Remove, spare));
                spare -= written;
                shares.garbage += written + random.u64(..=written);
                assert!(shares.kept_for_compaction(spare) >= kept);
                assert!(shares.room(Claim::Compaction, spare) >= kept);
            }
        }
    }
}
