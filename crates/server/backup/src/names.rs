//! The naming scheme for backup objects inside a `history-ID` folder. All times are Unix timestamps
//! in milliseconds.
//!
//! ```text
//!  shard-1/writer                                             the process that writes the log
//!  shard-1/functions/TIME                                     all libraries of functions from then on
//!  shard-1/log/AFTER_LAST_UNTIL_SLOTS                         a part of the log
//!  shard-1/piece/BEGAN-RANDOM_NUMBER                          a piece of a full backup
//!  shard-1/full/BEGAN-RANDOM_TIME_POSITION_SLOTS_PIECES       its manifest
//!  shard-1/seal/TIME_FULLS                                    the end of a one-off backup
//! ```

use std::fmt;

use aryavarth_topology::Position;

/// The shard whose leader backs up the function libraries. Shard 1 is used because it always
/// exists.
pub(crate) const SHARD_OF_FUNCTIONS: u16 = 1;

pub(crate) fn functions_name(time: u64) -> String {
    format!("shard-{SHARD_OF_FUNCTIONS}/functions/{time}")
}

/// An inclusive range of hash slots. Within one cluster, any two ranges are either disjoint or
/// nested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Slots {
    pub first: u16,
    pub last: u16,
}

/// Describes one object of a shard's backup log, which holds a run of consecutive changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part {
    pub shard: u16,
    /// The stream position immediately before the first change in this log part.
    pub after: Position,
    pub last: Position,
    /// The time, in Unix milliseconds, up to which the log is complete. Every change after `last`
    /// has a greater timestamp, unless the clock has jumped backwards.
    pub until: u64,
    /// The slots that the shard owned, observed at or after the time `until`.
    pub slots: Slots,
}

/// Identifies one attempt to write a full backup of a shard, whether or not it completed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Attempt {
    pub shard: u16,
    pub began: u64,
    pub random: u64,
}

/// Describes a completed full backup: a snapshot of all keys of a shard at one position in its
/// change stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Full {
    pub attempt: Attempt,
    /// Upper bound on the timestamps of the changes included in the backup, in Unix milliseconds.
    pub time: u64,
    pub position: Position,
    pub slots: Slots,
    pub pieces: u64,
}

/// A marker object whose presence shows that a one-off backup is complete.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Seal {
    /// Timestamp of the newest full backup that the seal covers, in Unix milliseconds.
    pub time: u64,
    pub fulls: u64,
}

pub(crate) enum Name {
    Seal(Seal),
    Part(Part),
    Piece(Attempt, u64),
    Full(Full),
    Functions(u64),
}

impl Slots {
    pub const ALL: Slots = Slots { first: 0, last: 16383 };

    pub(crate) fn contains(self, other: Slots) -> bool {
        self.first <= other.first && other.last <= self.last
    }

    /// Returns the lowest slot in this range that is not covered by any of `ranges`.
    pub fn lowest_outside(self, ranges: impl Iterator<Item = Slots>) -> Option<u16> {
        let mut ranges: Vec<Slots> = ranges.collect();
        ranges.sort_by_key(|range| range.first);
        let pass = |next: u16, range: &Slots| match range.first <= next {
            true => next.max(range.last.saturating_add(1)),
            false => next,
        };
        Some(ranges.iter().fold(self.first, pass)).filter(|next| *next <= self.last)
    }
}

impl fmt::Display for Slots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.first, self.last)
    }
}

impl Part {
    pub(crate) fn name(&self) -> String {
        let Part { shard, after, last, until, slots } = self;
        format!("shard-{shard}/log/{after}_{last}_{until}_{slots}")
    }

    /// Returns whether this log part contains no changes. An empty part only records that the shard
    /// was idle, and is superseded by the next part.
    pub(crate) fn is_empty(&self) -> bool {
        self.after == self.last
    }
}

impl Attempt {
    pub(crate) fn piece(&self, number: u64) -> String {
        format!("shard-{}/piece/{}-{}_{number}", self.shard, self.began, self.random)
    }
}

impl Full {
    pub(crate) fn name(&self) -> String {
        let Full { attempt: Attempt { shard, began, random }, time, position, slots, pieces } =
            self;
        format!("shard-{shard}/full/{began}-{random}_{time}_{position}_{slots}_{pieces}")
    }
}

impl Seal {
    pub fn name(self) -> String {
        format!("shard-{SHARD_OF_FUNCTIONS}/seal/{}_{}", self.time, self.fulls)
    }
}

impl Name {
    /// Parses an object name. Returns `None` if it is not one of the recognized kinds of backup
    /// object.
    pub fn parse(name: &str) -> Option<Name> {
        let (shard, rest) = name.strip_prefix("shard-")?.split_once('/')?;
        let shard = shard.parse().ok()?;
        let (kind, rest) = rest.split_once('/')?;
        let numbers: Option<Vec<u64>> = rest.split(['_', '-']).map(|it| it.parse().ok()).collect();
        let at = |time, number| Position { time, number };
        let slots = |first: u64, last: u64| {
            Some(Slots { first: first.try_into().ok()?, last: last.try_into().ok()? })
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
                Name::Part(Part { shard, after, last: at(time, number), until, slots })
            }
            ("seal", &[time, fulls]) if is_time(time) => Name::Seal(Seal { time, fulls }),
            ("functions", &[time]) => Name::Functions(time),
            ("piece", &[began, random, number]) => {
                Name::Piece(Attempt { shard, began, random }, number)
            }
            ("full", &[began, random, time, change_time, number, first, last, pieces])
                if is_time(time) =>
            {
                let attempt = Attempt { shard, began, random };
                let slots = slots(first, last)?;
                Name::Full(Full { attempt, time, position: at(change_time, number), slots, pieces })
            }
            _ => return None,
        })
    }
}
