//! Reserves disk space for removes, compaction and the manifest.
//!
//! ```text
//!  volume:  log, checkpoint, … │ free │ reserve: manifest │ compaction │ removes
//!           writes that grow the store ─▶│      ◀── shrinks when nothing else is free ──
//! ```
//!
//! The reserve is a file without content. When the disk is full, the file is truncated, and an
//! operation that must not fail uses the space. The file grows back as soon as there is space,
//! before any other file may grow. So keys can always be removed from a full store, and compaction
//! always has the space to free more.
//!
//! # Invariants
//! - The file has no content. After a crash it may be missing, shorter or longer.
//! - A write that grows the store is accepted only while the reserve is complete.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::disk::{Access, Disk, DiskFile};
use crate::error::{Error, Result};
use crate::names::Names;

/// Allocation unit of file systems, in bytes.
const BLOCK: u64 = 4 << 10;
/// Minimum reserve for removes, and for compaction. A new segment and its first records take a few
/// blocks.
const MIN_SHARE: u64 = 4 * BLOCK;
/// Maximum reserve for removes, in bytes.
const MAX_FOR_REMOVES: u64 = 256 << 20;
/// Maximum free space at which the disk counts as nearly full, in bytes.
const MAX_MARGIN: u64 = 1 << 30;
/// Maximum size of the file.
const CAPACITY: u64 = 1 << 30;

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
    /// Writes that grow the store are refused. Removes still work.
    Full,
}

/// The purpose for which space is needed. Each must leave the space reserved for the later ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Claim {
    /// Writes that grow the store. They may not use the reserve.
    Growth,
    /// Removes, and entries of replicated logs. The leader checks for space before it creates
    /// entries.
    Remove,
    /// Compaction, and the states of replicated logs.
    Compaction,
    Manifest,
}

/// How the reserve is divided, in bytes. It depends on the size of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Shares {
    removes: u64,
    compaction: u64,
    manifest: u64,
    /// Not reserved. The disk is nearly full if less than this is free.
    margin: u64,
}

impl Shares {
    /// The shares for a log of `log` bytes in `segments` segments of at most `segment_size` bytes.
    pub fn of(log: u64, segments: u64, segment_size: u64) -> Shares {
        let part = |share: u64| (log / share).max(MIN_SHARE);
        Shares {
            removes: part(64).min(MAX_FOR_REMOVES),
            // If this is less than a segment, compaction rewrites segments in parts.
            compaction: part(16).min(segment_size.max(MIN_SHARE)),
            manifest: 4 * BLOCK + 32 * segments,
            margin: part(32).min(MAX_MARGIN),
        }
    }

    /// The total size, rounded up so that it seldom changes while the log grows.
    pub fn total(&self) -> u64 {
        let total = self.removes + self.compaction + self.manifest;
        total.next_multiple_of((total / 8).next_power_of_two().max(BLOCK)).min(CAPACITY)
    }

    /// The space that `claim` must leave.
    fn left_by(&self, claim: Claim, compaction: Use) -> u64 {
        match claim {
            Claim::Growth => self.total(),
            Claim::Remove if compaction == Use::None => self.manifest,
            Claim::Remove => self.compaction + self.manifest,
            Claim::Compaction => self.manifest,
            Claim::Manifest => 0,
        }
    }
}

/// Whether compaction needs its share.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Use {
    /// It does, or may.
    #[default]
    Some,
    /// Compaction has just found nothing to free.
    None,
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
    compaction: Use,
    releases_for_compaction: u64,
}

impl State {
    fn held(&self) -> u64 {
        self.file.as_ref().map_or(0, |file| file.length())
    }

    fn left_by(&self, claim: Claim) -> u64 {
        self.shares.left_by(claim, self.compaction)
    }

    fn takes_removes(&self, compaction: Use) -> bool {
        let left = self.held().saturating_sub(self.shares.left_by(Claim::Remove, compaction));
        left >= self.shares.removes / 2
    }
}

#[derive(Debug)]
pub struct Reserve {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    folder: PathBuf,
    state: Mutex<State>,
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
            is_short: AtomicBool::new(false),
            refused: AtomicU64::new(0),
            is_ample: AtomicBool::new(true),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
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
        if state.takes_removes(Use::Some) {
            state.compaction = Use::Some;
        }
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

    /// Whether `claim` can use `bytes`, free or reserved, and still leave the space reserved for
    /// others.
    pub fn affords(&self, claim: Claim, bytes: u64) -> bool {
        let mut state = self.state();
        let _ = self.open(&mut state, Missing::Leave);
        let free = self.disk.free_space(&self.folder).unwrap_or(0);
        claim == Claim::Manifest || state.held() + free >= state.left_by(claim) + bytes
    }

    /// Records whether compaction needs its share. If not, removes may use it until half of their
    /// own is restored.
    pub fn note_compaction(&self, compaction: Use) {
        self.state().compaction = compaction;
    }

    /// Releases about `bytes` for `claim`.
    pub fn release(&self, claim: Claim, bytes: u64) -> Released {
        let mut state = self.state();
        if self.open(&mut state, Missing::Leave).is_err() {
            return Released::Nothing;
        }
        let (held, left) = (state.held(), state.left_by(claim));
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
        let state = self.state();
        state.takes_removes(state.compaction)
    }

    /// How full the disk is. Always asks the file system.
    pub fn look(&self) -> Fullness {
        let margin = self.state().shares.margin;
        let free = self.disk.free_space(&self.folder).unwrap_or(0);
        let refused = self.refused.load(Ordering::Relaxed);
        let fullness = match () {
            () if self.is_short() || free < refused => Fullness::Full,
            () if free < margin => Fullness::Tight,
            () if free < 3 * margin => Fullness::Nearly,
            () => Fullness::Ample,
        };
        self.is_ample.store(fullness == Fullness::Ample, Ordering::Release);
        fullness
    }

    /// How full the disk is. Asks the file system only if space was not ample at the last check.
    pub fn fullness(&self) -> Fullness {
        if self.is_ample.load(Ordering::Acquire) { Fullness::Ample } else { self.look() }
    }

    /// Size of the reserve in bytes.
    pub fn held(&self) -> u64 {
        self.state().held()
    }

    /// Bytes that compaction may take from the reserve.
    pub fn left_for_compaction(&self) -> u64 {
        let state = self.state();
        state.held().saturating_sub(state.left_by(Claim::Compaction))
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
    }
}

/// What to do if the reserve does not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Missing {
    Create,
    Leave,
}
