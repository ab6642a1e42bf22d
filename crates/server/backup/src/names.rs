//! The naming scheme for backup objects inside a `history-ID` folder. All times are Unix timestamps
//! in milliseconds.
//!
//! ```text
//!  shard-1/writer                                        ID of the process that writes the log
//!  shard-1/functions/TIME                                all function libraries as of TIME
//!  shard-1/log/AFTER_LAST_UNTIL_SLOTS                    a part of the log
//!  shard-1/piece/BEGAN-RANDOM_NUMBER                     a piece of a full backup
//!  shard-1/full/BEGAN-RANDOM_TIME_POSITION_SLOTS_PIECES  the manifest of a full backup
//!  shard-1/seal/TIME_FULLS                               marks a one-off backup as complete
//! ```

use std::fmt;

use aryavarth_topology::ChangeStreamPosition;

/// The shard whose leader backs up the function libraries. Shard 1 is used because it always
/// exists.
pub(crate) const FUNCTION_BACKUP_SHARD: u16 = 1;

pub(crate) fn functions_object_name(time: u64) -> String {
    format!("shard-{FUNCTION_BACKUP_SHARD}/functions/{time}")
}

/// An inclusive range of hash slots. Within one cluster, any two ranges are either disjoint or
/// nested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BackupSlotRange {
    pub first: u16,
    pub last: u16,
}

/// Describes one object of a shard's backup log, which holds a run of consecutive changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogPart {
    pub shard: u16,
    /// The stream position immediately before the first change in this log part.
    pub after: ChangeStreamPosition,
    pub last: ChangeStreamPosition,
    /// The time, in Unix milliseconds, up to which the log is complete. Every change after `last`
    /// has a greater timestamp, unless the clock has jumped backwards.
    pub until: u64,
    /// The slots that the shard owned, observed at or after the time `until`.
    pub slots: BackupSlotRange,
}

/// Identifies one attempt to write a full backup of a shard, whether or not it completed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BackupAttempt {
    pub shard: u16,
    pub began: u64,
    pub random: u64,
}

/// Describes a completed full backup: a snapshot of all keys of a shard at one position in its
/// change stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FullBackup {
    pub attempt: BackupAttempt,
    /// Upper bound on the timestamps of the changes included in the backup, in Unix milliseconds.
    pub time: u64,
    pub position: ChangeStreamPosition,
    pub slots: BackupSlotRange,
    pub pieces: u64,
}

/// A marker object whose presence shows that a one-off backup is complete.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CompletionMarker {
    /// Timestamp of the newest full backup that this marker covers, in Unix milliseconds.
    pub time: u64,
    pub fulls: u64,
}

pub(crate) enum ObjectName {
    Seal(CompletionMarker),
    Part(LogPart),
    Piece(BackupAttempt, u64),
    Full(FullBackup),
    Functions(u64),
}

impl BackupSlotRange {
    pub const ALL: BackupSlotRange = BackupSlotRange { first: 0, last: 16383 };

    pub(crate) fn contains(self, other: BackupSlotRange) -> bool {
        self.first <= other.first && other.last <= self.last
    }

    /// Returns the lowest slot in this range that is not covered by any of `ranges`.
    pub fn first_uncovered_slot(
        self,
        ranges: impl Iterator<Item = BackupSlotRange>,
    ) -> Option<u16> {
        let mut ranges: Vec<BackupSlotRange> = ranges.collect();
        ranges.sort_by_key(|range| range.first);
        let pass = |next: u16, range: &BackupSlotRange| match range.first <= next {
            true => next.max(range.last.saturating_add(1)),
            false => next,
        };
        Some(ranges.iter().fold(self.first, pass)).filter(|next| *next <= self.last)
    }
}

impl fmt::Display for BackupSlotRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.first, self.last)
    }
}

impl LogPart {
    pub(crate) fn name(&self) -> String {
        let LogPart { shard, after, last, until, slots } = self;
        format!("shard-{shard}/log/{after}_{last}_{until}_{slots}")
    }

    /// Returns whether this log part contains no changes. An empty part only records that the shard
    /// was idle, and is superseded by the next part.
    pub(crate) fn is_empty(&self) -> bool {
        self.after == self.last
    }
}

impl BackupAttempt {
    pub(crate) fn chunk_object_name(&self, number: u64) -> String {
        format!("shard-{}/piece/{}-{}_{number}", self.shard, self.began, self.random)
    }
}

impl FullBackup {
    pub(crate) fn name(&self) -> String {
        let FullBackup {
            attempt: BackupAttempt { shard, began, random },
            time,
            position,
            slots,
            pieces,
        } = self;
        format!("shard-{shard}/full/{began}-{random}_{time}_{position}_{slots}_{pieces}")
    }
}

impl CompletionMarker {
    pub fn name(self) -> String {
        format!("shard-{FUNCTION_BACKUP_SHARD}/seal/{}_{}", self.time, self.fulls)
    }
}

impl ObjectName {
    /// Parses an object name. Returns `None` if it is not one of the recognized kinds of backup
    /// object.
    pub fn parse(name: &str) -> Option<ObjectName> {
        let (shard, rest) = name.strip_prefix("shard-")?.split_once('/')?;
        let shard = shard.parse().ok()?;
        let (kind, rest) = rest.split_once('/')?;
        let numbers: Option<Vec<u64>> = rest.split(['_', '-']).map(|it| it.parse().ok()).collect();
        let at = |time, number| ChangeStreamPosition { time, number };
        let slots = |first: u64, last: u64| {
            Some(BackupSlotRange { first: first.try_into().ok()?, last: last.try_into().ok()? })
        };
        // Reject huge timestamps, so that arithmetic on them cannot overflow when a restore is
        // planned.
        let is_time = |time: u64| i64::try_from(time).is_ok();
        Some(match (kind, &numbers?[..]) {
            ("log", &[after_time, after_number, time, number, until, first, last])
                if is_time(until) =>
            {
                let after = at(after_time, after_number);
                let slots = slots(first, last)?;
                ObjectName::Part(LogPart { shard, after, last: at(time, number), until, slots })
            }
            ("seal", &[time, fulls]) if is_time(time) => {
                ObjectName::Seal(CompletionMarker { time, fulls })
            }
            ("functions", &[time]) => ObjectName::Functions(time),
            ("piece", &[began, random, number]) => {
                ObjectName::Piece(BackupAttempt { shard, began, random }, number)
            }
            ("full", &[began, random, time, change_time, number, first, last, pieces])
                if is_time(time) =>
            {
                let attempt = BackupAttempt { shard, began, random };
                let slots = slots(first, last)?;
                ObjectName::Full(FullBackup {
                    attempt,
                    time,
                    position: at(change_time, number),
                    slots,
                    pieces,
                })
            }
            _ => return None,
        })
    }
}
