//! The names of objects in the folder `history-ID`. Times are milliseconds since 1970.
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

/// The shard whose leader backs up the libraries of functions. It always exists.
pub(crate) const SHARD_OF_FUNCTIONS: u16 = 1;

pub(crate) fn functions_name(time: u64) -> String {
    format!("shard-{SHARD_OF_FUNCTIONS}/functions/{time}")
}

/// A range of slots. Two ranges of one cluster are disjoint, or one contains the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Slots {
    pub first: u16,
    pub last: u16,
}

/// Consecutive changes of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part {
    pub shard: u16,
    /// The position before its first change.
    pub after: Position,
    pub last: Position,
    /// No change of this time or an earlier one follows `last`, unless the clock has stepped back.
    pub until: u64,
    /// The shard had these slots at `until`, or later.
    pub slots: Slots,
}

/// An attempt at a full backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Attempt {
    pub shard: u16,
    pub began: u64,
    pub random: u64,
}

/// All keys of a shard after one change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Full {
    pub attempt: Attempt,
    /// No change in it is later.
    pub time: u64,
    pub position: Position,
    pub slots: Slots,
    pub pieces: u64,
}

/// Says that a one-off backup is complete.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Seal {
    /// That of its newest full backup.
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

    /// The lowest of these slots that none of `ranges` has.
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

    /// Such a part only shows that nothing was written. The next part replaces it.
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
    /// `None` for other objects.
    pub fn parse(name: &str) -> Option<Name> {
        let (shard, rest) = name.strip_prefix("shard-")?.split_once('/')?;
        let shard = shard.parse().ok()?;
        let (kind, rest) = rest.split_once('/')?;
        let numbers: Option<Vec<u64>> = rest.split(['_', '-']).map(|it| it.parse().ok()).collect();
        let at = |time, number| Position { time, number };
        let slots = |first: u64, last: u64| {
            Some(Slots { first: first.try_into().ok()?, last: last.try_into().ok()? })
        };
        // Restore plans add to these times, which must not overflow.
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
