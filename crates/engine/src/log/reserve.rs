//! Reserves disk space, so that data can still be deleted when the disk is full.
//!
//! Freeing space requires space: a removal appends a tombstone, and compaction copies live records
//! before it deletes a segment. The store therefore keeps a placeholder file, which it truncates
//! when nothing else is free. That file must grow back before any other file of the store may grow.
//!
//! ```text
//!  volume:  log, checkpoint, … │ free │ updates │ removes │ compaction │ manifest
//!                                     └────────────── the reserve ───────────────┘
//! ```
//!
//! Each write carries a [`SpaceClaim`], which determines how much of the reserve it may use.
//! Whether the write is accepted depends only on the *spare* space (the free space plus the
//! reserve) and on the *garbage* that compaction can reclaim. No allowance is carried over between
//! writes.
//!
//! Some space is *unsettled*: it is neither spare nor counted as garbage, but may soon be. This is
//! true of the copies that a running compaction has made, of a removed segment that is still open,
//! and of a replicated entry that has not yet superseded the records that it overwrites. Such space
//! does not count as available, but a write that needs it waits instead of being rejected.
//!
//! # Invariants
//! - The file contains no data. After a crash, it may be missing, shorter or longer.
//! - A write that grows the store is accepted only while the reserve is complete, and an update
//!   never uses the space reserved for removals. Live data therefore never occupies that space,
//!   except for a [`SpaceClaim::Remainder`] until the data that it replaces has been removed.
//! - A removal must leave a minimum of space for compaction. This limit is compaction's quota in
//!   the reserve, or half the sum of spare space and garbage if that is less. Because a removal
//!   creates at least as much garbage as it writes, no number of removals can lower this limit, and
//!   compaction never plans to use more than the limit.
//!
//! It follows that compaction can always make progress, and that it gives back all the space that
//! removals have used. After that, a removal can again use half of the spare space. This holds even
//! for a store that never had a complete reserve, such as a copy on a volume that is barely large
//! enough.
//!
//! Compaction cannot move a value that is larger than its quota, or free anything that precedes
//! such a value in its segment. As the only exception to the limit, removing such a value may use
//! compaction's quota.

mod bulk_removal;

use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::disk::{Access, Disk, DiskFile};
use crate::error::{Error, Result};
use crate::names::StorePaths;

/// Allocation unit of file systems, in bytes.
const BLOCK: u64 = 4 << 10;
/// Minimum number of bytes reserved for each purpose, because a new segment and its first records
/// need a few disk blocks.
const MIN_SHARE: u64 = 4 * BLOCK;
/// Maximum space reserved for removals, in bytes.
const MAX_FOR_REMOVES: u64 = 192 << 20;
/// Maximum space reserved for updates, in bytes.
const MAX_FOR_UPDATES: u64 = 64 << 20;
/// Determines how many bytes of tombstones are tolerated: a value of 256 allows 1/256 of the log's
/// size. Only the excess counts as reclaimable garbage, because dropping tombstones may require
/// rewriting every segment.
pub const TOMBSTONE_TOLERANCE_DIVISOR: u64 = 256;
/// Maximum free space at which the disk counts as nearly full, in bytes.
const MAX_MARGIN: u64 = 1 << 30;
/// The amount of garbage above which all writes wait for compaction on a full disk, as a multiple of
/// [`ReserveQuotas::margin`]. This is a quarter of the log, but between 128 KiB and 8 GiB.
const MUCH_GARBAGE_IN_MARGINS: u64 = 8;
/// How long writes wait for garbage to be reclaimed while compaction makes no progress.
const GARBAGE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of the reserve file in bytes.
const CAPACITY: u64 = 1 << 30;
/// How long a [request for disk space](DiskReserve::request_space) stays in effect. Without a
/// limit, garbage that compaction cannot reclaim would block all writers indefinitely.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// How full the disk of a store is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskFullness {
    /// There is enough free space for the store to grow by at least 10 %.
    Ample,
    /// The remaining space allows the store to grow by less than a tenth.
    Nearly,
    /// There is only room for a few more writes that grow the store. Leaders of replicated logs
    /// start rejecting such writes at this level, so that every replica has space for the writes
    /// that have already been accepted.
    Tight,
    /// Writes that grow the store are rejected. Updates and removals use the reserve.
    Full,
    /// Live data has used up the space reserved for updates, so only removals are accepted.
    Exhausted,
    /// Garbage has taken so much of the reserve, or of a full disk, that writers should wait for
    /// compaction.
    Backlogged,
}

/// The purpose for which disk space is needed, which decides how much of the reserve may be used.
/// Later variants may use more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SpaceClaim {
    /// A write that adds data. It may not use the reserve.
    Growth,
    /// A write that changes existing data and may add a little, such as a deadline.
    Update,
    /// A write that is part of a partial deletion. It copies the data that should be kept, so that
    /// the original can then be removed as a whole. It must leave enough disk space for that
    /// removal.
    Remainder,
    /// A write that does not increase the amount of live data. Replicated log entries also use this
    /// claim, because their leader has already checked for space.
    Remove,
    /// Output of compaction, or a state record of a replicated log.
    Compaction,
    /// A new version of the manifest.
    Manifest,
}

/// The number of reserved bytes for each purpose, which scales with the size of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReserveQuotas {
    updates: u64,
    removes: u64,
    /// Additional space for removals, which the application has [requested](bulk_removal).
    bulk_removal: u64,
    compaction: u64,
    manifest: u64,
    /// The free space below which the disk counts as nearly full. This space is not itself
    /// reserved.
    margin: u64,
    /// Bytes of the log that compaction can free.
    garbage: u64,
    /// Bytes that may become free or reclaimable soon, once a running compaction has finished or
    /// pending replicated entries have been applied.
    unsettled: u64,
}

impl ReserveQuotas {
    /// Computes how much disk space to reserve for each purpose. The log is `log_bytes` bytes long,
    /// contains `garbage_bytes` reclaimable bytes, and consists of `segment_count` segments of at
    /// most `segment_size` bytes.
    pub fn for_log(
        log_bytes: u64,
        garbage_bytes: u64,
        segment_count: u64,
        segment_size: u64,
    ) -> ReserveQuotas {
        let part = |share: u64| (log_bytes / share).max(MIN_SHARE);
        ReserveQuotas {
            updates: part(64).min(MAX_FOR_UPDATES),
            removes: part(64).min(MAX_FOR_REMOVES),
            bulk_removal: 0,
            // The space reserved for compaction may be less than one segment, in which case
            // segments are rewritten incrementally.
            compaction: part(16).min(segment_size.max(MIN_SHARE)),
            manifest: 4 * BLOCK + 32 * segment_count,
            margin: part(32).min(MAX_MARGIN),
            garbage: garbage_bytes,
            unsettled: 0,
        }
    }

    /// Returns these quotas with `bytes` added to the space that may become free or reclaimable
    /// soon, for example when a running compaction finishes.
    pub fn with_unsettled_bytes(self, bytes: u64) -> ReserveQuotas {
        ReserveQuotas { unsettled: self.unsettled.saturating_add(bytes), ..self }
    }

    /// Returns the quotas that would apply if all the space held by running compactions and
    /// unapplied entries turned out to be reclaimable.
    fn best_case(self) -> ReserveQuotas {
        ReserveQuotas { garbage: self.garbage.saturating_add(self.unsettled), unsettled: 0, ..self }
    }

    /// Returns these quotas with `bytes` of additional space for removals.
    pub fn with_bulk_removal(self, bytes: u64) -> ReserveQuotas {
        ReserveQuotas { bulk_removal: bytes, ..self }
    }

    /// Returns the total size of the reserve in bytes, rounded up so that it rarely changes as the
    /// log grows.
    pub fn total_bytes(&self) -> u64 {
        let total = self.updates + self.removes + self.compaction + self.manifest;
        let rounded = total.next_multiple_of((total / 8).next_power_of_two().max(BLOCK));
        (rounded + self.bulk_removal).min(CAPACITY)
    }

    /// Returns how many bytes of disk space are kept for compaction. Even writes that remove keys
    /// must not use them.
    fn kept_for_compaction(&self, spare: u64) -> u64 {
        self.compaction.min(spare.saturating_add(self.garbage).saturating_sub(self.manifest) / 2)
    }

    /// Returns how many of the `spare` (free or reserved) bytes the given kind of write must leave
    /// for higher-priority work.
    fn left_by(&self, claim: SpaceClaim, spare: u64) -> u64 {
        let compaction = self.kept_for_compaction(spare);
        match claim {
            SpaceClaim::Growth => self.total_bytes(),
            SpaceClaim::Update => {
                self.manifest + self.compaction + self.removes + self.bulk_removal
            }
            SpaceClaim::Remainder => self.manifest + compaction.max(self.compaction / 2),
            SpaceClaim::Remove => self.manifest + compaction,
            SpaceClaim::Compaction => self.manifest,
            SpaceClaim::Manifest => 0,
        }
    }

    /// Returns how many bytes the given kind of write may use. `spare` is the sum of the free and
    /// the reserved disk space.
    fn room(&self, claim: SpaceClaim, spare: u64) -> u64 {
        spare.saturating_sub(self.left_by(claim, spare))
    }

    /// Returns whether compaction would noticeably increase the `spare` space.
    fn is_worth_compacting(&self, spare: u64) -> bool {
        self.garbage > self.updates.min(spare) / 4
    }

    /// Returns the fullness level of a disk on which the store can no longer grow.
    fn shortage(&self, spare: u64) -> DiskFullness {
        let room = self.room(SpaceClaim::Update, spare);
        if room < self.updates / 2 && self.best_case().is_worth_compacting(spare) {
            DiskFullness::Backlogged
        } else if room == 0 {
            DiskFullness::Exhausted
        } else {
            DiskFullness::Full
        }
    }
}

/// A measurement of the disk space that writes can use, whether it is free or reserved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AvailableSpace {
    shares: ReserveQuotas,
    spare: u64,
}

impl AvailableSpace {
    /// Returns a value that represents unlimited disk space.
    pub fn unlimited() -> AvailableSpace {
        AvailableSpace { shares: ReserveQuotas::default(), spare: u64::MAX }
    }

    /// Returns how many bytes the given kind of write can use without waiting for compaction.
    pub fn available_now(&self, claim: SpaceClaim) -> u64 {
        self.shares.room(claim, self.spare)
    }

    /// Estimates how many bytes the given kind of write can use once all garbage has been
    /// reclaimed. The reserve is counted at its full size, because compaction only borrows from it
    /// temporarily.
    pub fn available_after_compaction(&self, claim: SpaceClaim) -> u64 {
        let spare = self.spare.saturating_add(self.shares.garbage).max(self.shares.total_bytes());
        ReserveQuotas { garbage: 0, ..self.shares }.room(claim, spare)
    }

    /// Returns whether a write of `bytes` does not fit on the disk now, but is expected to fit
    /// after compaction.
    fn needs_compaction(&self, claim: SpaceClaim, bytes: u64) -> bool {
        let best_case = AvailableSpace { shares: self.shares.best_case(), ..*self };
        self.available_now(claim) < bytes
            && bytes <= best_case.available_after_compaction(claim)
            && best_case.shares.is_worth_compacting(self.spare)
    }
}

/// A write that is being held back until compaction has made room for it.
#[derive(Clone, Copy, Debug)]
struct RoomRequest {
    claim: SpaceClaim,
    bytes: u64,
    /// When the request expires, by the monotonic clock.
    until: Duration,
}

/// A period during which writes wait because a full disk holds much garbage. It is forgotten as soon
/// as compaction has noticeably reduced the garbage, or the disk has room again.
#[derive(Clone, Copy, Debug)]
struct GarbageWait {
    /// The most bytes of garbage that were measured during this period.
    peak_garbage: u64,
    /// When writes stop waiting, by the monotonic clock.
    until: Duration,
}

/// The result of the last check of the disk. Its lock is never held during I/O.
#[derive(Debug, Default)]
struct LastCheck {
    room: Option<AvailableSpace>,
    unmet_request: Option<RoomRequest>,
    garbage_wait: Option<GarbageWait>,
}

/// Whether the reserve released space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReleaseOutcome {
    /// Part of the reserve was turned into free space.
    Some,
    /// No more reserved space may be released for this kind of write.
    Nothing,
}

#[derive(Debug, Default)]
struct State {
    file: Option<Arc<dyn DiskFile>>,
    shares: ReserveQuotas,
    releases_for_compaction: u64,
    /// The number of [`CompactionLoan`]s that exist.
    loans: u32,
    /// The total of free, reserved and reclaimable bytes before the running segment rewrites began,
    /// or 0 if none is running.
    recoverable_before_loans: u64,
}

/// A guard that is held while compaction rewrites a segment. Any disk space consumed during that
/// time is attributed to compaction, and is expected to become free again afterwards.
#[derive(Debug)]
pub struct CompactionLoan<'a>(&'a DiskReserve);

impl Drop for CompactionLoan<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state();
        state.loans -= 1;
        if state.loans == 0 {
            state.recoverable_before_loans = 0;
        }
    }
}

impl State {
    /// Returns the total of free, reserved and reclaimable space in bytes. The `free` argument is
    /// the disk's current free space.
    fn recoverable(&self, free: u64) -> u64 {
        free.saturating_add(self.held() + self.shares.garbage)
    }

    fn held(&self) -> u64 {
        self.file.as_ref().map_or(0, |file| file.length())
    }
}

#[derive(Debug)]
pub struct DiskReserve {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    folder: PathBuf,
    state: Mutex<State>,
    last_check: Mutex<LastCheck>,
    /// Whether some of the reserve is in use.
    is_short: AtomicBool,
    /// Size in bytes of the last allocation that failed for lack of space, or 0 if one has
    /// succeeded since.
    refused: AtomicU64,
    /// Whether the last check found enough free disk space for the store to grow by at least a
    /// tenth.
    is_ample: AtomicBool,
    /// Extra bytes reserved for one large removal, on top of the space that is always reserved for
    /// removals.
    bulk_removal: AtomicU64,
    /// Whether an oversized file may be truncated. Initially it may not, because it could hold the
    /// space for a [bulk removal](bulk_removal) that the application is about to request again.
    may_shrink: AtomicBool,
}

impl DiskReserve {
    pub fn new(disk: Arc<dyn Disk>, paths: &StorePaths) -> DiskReserve {
        DiskReserve {
            disk,
            path: paths.reserve_file_path(),
            folder: paths.folder().to_owned(),
            state: Mutex::default(),
            last_check: Mutex::default(),
            is_short: AtomicBool::new(false),
            refused: AtomicU64::new(0),
            is_ample: AtomicBool::new(true),
            bulk_removal: AtomicU64::new(0),
            may_shrink: AtomicBool::new(false),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn last_check(&self) -> MutexGuard<'_, LastCheck> {
        self.last_check.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Updates how many bytes are set aside for each purpose, without resizing the reserve file.
    pub fn set_quotas(&self, quotas: ReserveQuotas) {
        self.state().shares = quotas;
    }

    /// Grows the reserve file to the total of `upcoming_quotas`. If the disk is too full for that,
    /// takes as much space as possible, up to the total of `current_quotas`.
    ///
    /// # Errors
    /// Returns [`Error::DiskFull`] if the reserve could not be fully restored, and [`Error::Io`] on
    /// other failures.
    pub fn replenish(
        &self,
        current_quotas: ReserveQuotas,
        upcoming_quotas: ReserveQuotas,
    ) -> Result<()> {
        let mut state = self.state();
        state.shares = current_quotas;
        let restored = self.open(&mut state, Missing::Create).and_then(|()| {
            let file = state.file.as_ref().expect("it was made if it was missing");
            self.resize(&**file, current_quotas.total_bytes(), upcoming_quotas.total_bytes())
        });
        self.is_short.store(state.held() < current_quotas.total_bytes(), Ordering::Release);
        drop(state);
        self.refresh_fullness();
        restored
    }

    fn resize(&self, file: &dyn DiskFile, now: u64, soon: u64) -> Result<()> {
        let held = file.length();
        let failed = |error| Error::io("resize", &self.path, error);
        if held <= 2 * soon {
            self.allow_shrinking();
        } else if self.may_shrink.load(Ordering::Relaxed) {
            // Shrink the reserve if the log has become much smaller. A failure here is harmless.
            let _ = file.truncate(soon);
        }
        if held >= soon {
            return Ok(());
        }
        // Check the free space first, because some file systems are slow to reject an allocation
        // that is too large.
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

    /// Returns the reserve's quota for each purpose, and the sum of the free disk space and the
    /// space that the reserve holds. All values are in bytes.
    fn measure(&self) -> (ReserveQuotas, u64) {
        let mut state = self.state();
        let _ = self.open(&mut state, Missing::Leave);
        (state.shares, state.held() + self.free())
    }

    /// Returns how many bytes, free or reserved, the given kind of write may use now.
    pub fn available_bytes(&self, claim: SpaceClaim) -> u64 {
        let (shares, spare) = self.measure();
        shares.room(claim, spare)
    }

    /// Returns how many reserved bytes the given kind of write could use if the disk had no free
    /// space.
    pub fn available_reserved_bytes(&self, claim: SpaceClaim) -> u64 {
        let (shares, spare) = self.measure();
        shares.room(claim, spare.min(shares.total_bytes()))
    }

    /// Returns how many bytes of disk space are guaranteed to be available to compaction,
    /// regardless of concurrent writes.
    pub fn guaranteed_compaction_bytes(&self) -> u64 {
        let (shares, spare) = self.measure();
        shares.kept_for_compaction(spare).min(shares.room(SpaceClaim::Compaction, spare))
    }

    /// Returns whether compaction would noticeably increase the space available for updates and
    /// removals.
    pub fn is_worth_compacting(&self) -> bool {
        let (shares, spare) = self.measure();
        shares.is_worth_compacting(spare)
    }

    /// Shrinks the reserve file by about `bytes`, but releases no more space than a write with the
    /// given `claim` may use.
    pub fn release(&self, claim: SpaceClaim, bytes: u64) -> ReleaseOutcome {
        let mut state = self.state();
        if self.open(&mut state, Missing::Leave).is_err() {
            return ReleaseOutcome::Nothing;
        }
        let held = state.held();
        let left = state.shares.left_by(claim, held + self.free());
        let Some(file) = state.file.as_ref().filter(|_| held > left) else {
            return ReleaseOutcome::Nothing;
        };
        self.is_short.store(true, Ordering::Release);
        let length = held.saturating_sub(bytes.next_multiple_of(BLOCK)).max(left);
        match file.truncate(length) {
            Ok(()) => {
                state.releases_for_compaction += u64::from(claim == SpaceClaim::Compaction);
                ReleaseOutcome::Some
            }
            Err(_) => ReleaseOutcome::Nothing,
        }
    }

    /// Marks the start of a segment's rewrite, given the current quotas. The caller keeps the guard
    /// until the space of the old segment has been released.
    pub fn lend_to_compaction(&self, shares: ReserveQuotas) -> CompactionLoan<'_> {
        let mut state = self.state();
        state.shares = shares;
        state.loans += 1;
        state.recoverable_before_loans =
            state.recoverable_before_loans.max(state.recoverable(self.free()));
        CompactionLoan(self)
    }

    /// Returns how many times reserved space has been released for compaction.
    pub fn compaction_release_count(&self) -> u64 {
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

    /// Returns whether at least half of the space reserved for removals is left.
    pub fn has_space_for_removals(&self) -> bool {
        let (shares, spare) = self.measure();
        shares.room(SpaceClaim::Remove, spare) >= shares.removes / 2
    }

    /// Queries the file system and returns how full the disk is.
    pub fn refresh_fullness(&self) -> DiskFullness {
        let state = self.state();
        let held = state.held();
        let free = self.free();
        let lent = state.recoverable_before_loans.saturating_sub(state.recoverable(free));
        let shares = state.shares.with_unsettled_bytes(lent);
        drop(state);
        let margin = shares.margin;
        let refused = self.refused.load(Ordering::Relaxed);
        let fullness = match () {
            () if self.is_partly_used() => shares.shortage(held + free),
            () if free < refused => DiskFullness::Full,
            () if free < margin => DiskFullness::Tight,
            () if free < 3 * margin => DiskFullness::Nearly,
            () => DiskFullness::Ample,
        };
        let room = AvailableSpace { shares, spare: held.saturating_add(free) };
        let mut last_check = self.last_check();
        last_check.room = Some(room);
        // A quota can reject writes although the file system reports free space.
        if fullness < DiskFullness::Tight && refused == 0 {
            last_check.garbage_wait = None;
        }
        last_check.garbage_wait =
            last_check.garbage_wait.filter(|wait| shares.garbage + margin > wait.peak_garbage).map(
                |wait| GarbageWait { peak_garbage: wait.peak_garbage.max(shares.garbage), ..wait },
            );
        last_check.unmet_request = last_check.unmet_request.filter(|request| {
            room.needs_compaction(request.claim, request.bytes)
                && self.disk.monotonic() < request.until
        });
        let is_ample = fullness == DiskFullness::Ample && last_check.unmet_request.is_none();
        self.is_ample.store(is_ample, Ordering::Release);
        fullness
    }

    /// Returns how full the disk is, querying the file system only if space was not ample at the
    /// last check.
    pub fn fullness(&self) -> DiskFullness {
        if self.is_ample.load(Ordering::Acquire) {
            return DiskFullness::Ample;
        }
        let fullness = self.refresh_fullness();
        if self.last_check().unmet_request.is_some() { DiskFullness::Backlogged } else { fullness }
    }

    /// Returns whether a write that finds the disk full should wait for compaction instead of being
    /// rejected, because much of the log is garbage. Some garbage cannot be reclaimed, so this
    /// returns `false` once compaction has made no progress for [`GARBAGE_TIMEOUT`].
    pub fn should_wait_for_compaction(&self) -> bool {
        let now = self.disk.monotonic();
        let mut last_check = self.last_check();
        let Some(AvailableSpace { shares, .. }) = last_check.room else { return false };
        let new_wait = GarbageWait { peak_garbage: shares.garbage, until: now + GARBAGE_TIMEOUT };
        shares.best_case().garbage > MUCH_GARBAGE_IN_MARGINS * shares.margin
            && now < last_check.garbage_wait.get_or_insert(new_wait).until
    }

    /// Returns the disk space available for writes. While space is ample, this reuses the last
    /// measurement, which is refreshed whenever a segment grows.
    pub fn cached_available_space(&self) -> AvailableSpace {
        let room = self.last_check().room.filter(|_| self.is_ample.load(Ordering::Acquire));
        room.unwrap_or_else(|| self.measure_available_space())
    }

    /// Measures the disk space that is currently available for writes.
    pub fn measure_available_space(&self) -> AvailableSpace {
        self.refresh_fullness();
        self.last_check().room.expect("the disk has just been checked")
    }

    /// Makes [`fullness`](DiskReserve::fullness) return [`DiskFullness::Backlogged`] until a write
    /// of `bytes` fits, so that compaction runs and other writers wait. This replaces any earlier
    /// request, and has no effect if compaction cannot make enough room.
    ///
    /// Returns whether the write fits now or is expected to fit after compaction.
    pub fn request_space(&self, claim: SpaceClaim, bytes: u64) -> bool {
        let room = self.measure_available_space();
        if !room.needs_compaction(claim, bytes) {
            return bytes <= room.available_now(claim);
        }
        let until = self.disk.monotonic() + REQUEST_TIMEOUT;
        self.last_check().unmet_request = Some(RoomRequest { claim, bytes, until });
        self.refresh_fullness();
        true
    }

    /// Returns the current size of the reserve file in bytes.
    pub fn reserved_bytes(&self) -> u64 {
        self.state().held()
    }

    /// Returns whether part of the reserve has been used.
    pub fn is_partly_used(&self) -> bool {
        self.is_short.load(Ordering::Acquire)
    }

    /// Records the outcome of an attempt to grow the log by `bytes`.
    pub fn record_growth(&self, bytes: u64, outcome: &Result<()>) {
        match outcome {
            Ok(()) => self.refused.store(0, Ordering::Relaxed),
            Err(Error::DiskFull { .. }) => self.refused.store(bytes, Ordering::Relaxed),
            Err(_) => {}
        }
        self.refresh_fullness();
    }
}

/// Whether to create the reserve file if it does not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Missing {
    Create,
    Leave,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::sim::SimDisk;
    use crate::options::{Maintenance, Options};
    use crate::store::KvStore;

    #[test]
    fn writes_wait_for_garbage_only_while_compaction_makes_progress() {
        let disk = SimDisk::new();
        let options = Options::tiny_for_tests().maintenance(Maintenance::Manual);
        let store = KvStore::open_with("/store", options.disk(Arc::new(disk.clone()))).unwrap();
        let reserve = &store.contents().segments.reserve;
        let waits_with_garbage = |percent: u64| {
            reserve.set_quotas(ReserveQuotas::for_log(100 << 20, percent << 20, 2, 64 << 20));
            reserve.refresh_fullness();
            reserve.should_wait_for_compaction()
        };
        disk.fill();
        assert!(!waits_with_garbage(20));
        assert!(waits_with_garbage(50));
        disk.advance_clocks(GARBAGE_TIMEOUT);
        assert!(!waits_with_garbage(50));
        assert!(!waits_with_garbage(70));
        assert!(waits_with_garbage(60));

        disk.advance_clocks(GARBAGE_TIMEOUT);
        assert!(!waits_with_garbage(60));
        disk.set_capacity(1 << 30);
        reserve.refresh_fullness();
        disk.fill();
        assert!(waits_with_garbage(60), "an expired wait does not apply to the next full disk");
    }

    #[test]
    fn writes_wait_for_unsettled_space_but_not_for_live_data() {
        let disk = SimDisk::new();
        let options = Options::tiny_for_tests().maintenance(Maintenance::Manual);
        let store = KvStore::open_with("/store", options.disk(Arc::new(disk.clone()))).unwrap();
        store.set("key", "value").unwrap();
        disk.fill();
        let segments = &store.contents().segments;
        let reserve = &segments.reserve;
        let outlook = || {
            (reserve.refresh_fullness(), reserve.request_space(SpaceClaim::Update, MIN_SHARE / 2))
        };

        let loan = reserve.lend_to_compaction(segments.reserve_quotas(0));
        reserve.release(SpaceClaim::Compaction, CAPACITY);
        disk.fill();
        assert_eq!(outlook(), (DiskFullness::Backlogged, true));

        drop(loan);
        assert_eq!(outlook(), (DiskFullness::Exhausted, false));

        reserve.set_quotas(segments.reserve_quotas(0).with_unsettled_bytes(3 * MIN_SHARE));
        assert_eq!(outlook(), (DiskFullness::Backlogged, true));
    }

    #[test]
    #[cfg(feature = "server")]
    fn the_space_for_a_bulk_removal_is_kept_until_the_first_request_after_a_restart() {
        const BYTES: u64 = 1 << 20;
        let disk = SimDisk::new();
        disk.set_capacity(8 * BYTES);
        let open = || {
            let options = Options::tiny_for_tests().maintenance(Maintenance::Manual);
            KvStore::open_with("/store", options.disk(Arc::new(disk.clone()))).unwrap()
        };
        let store = open();
        store.set("key", "value").unwrap();
        store.reserve_for_bulk_removal(|| BYTES);
        store.close().unwrap();

        let store = open();
        let segments = &store.contents().segments;
        segments.replenish_disk_reserve(0).unwrap();
        assert!(segments.reserve.reserved_bytes() >= BYTES);
        store.reserve_for_bulk_removal(|| 0);
        assert!(segments.reserve.reserved_bytes() < BYTES);
    }

    #[test]
    fn removes_of_any_size_never_lower_the_space_that_is_kept_for_compaction() {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..1000 {
            let mut shares = ReserveQuotas::for_log(random.u64(..4 << 30), 0, 10, 64 << 20);
            // Start with a random amount of space, because the disk may never have had room for the
            // full reserve.
            let mut spare = random.u64(shares.manifest..=shares.total_bytes());
            let kept = shares.kept_for_compaction(spare);
            for _ in 0..50 {
                let written = random.u64(..=shares.room(SpaceClaim::Remove, spare));
                spare -= written;
                shares.garbage += written + random.u64(..=written);
                assert!(shares.kept_for_compaction(spare) >= kept);
                assert!(shares.room(SpaceClaim::Compaction, spare) >= kept);
            }
        }
    }
}
