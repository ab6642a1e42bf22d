//! Plans a point-in-time restore by choosing which backup objects to replay, and in which order.
//!
//! Each slot is restored from a full backup, followed by the log up to the target time. Shard
//! splits complicate this, because the changes to a slot may continue in the log of another shard:
//!
//! ```text
//!  shard 1    full ──────── log ──┬── log ─────────│
//!  shard 33                 split └── log ─────────│ target time
//! ```
//!
//! A shard that was split off after the full backup is replayed from the start of its own log,
//! after its parent. A parent always has a lower shard number than its children, so replaying in
//! numeric order is sufficient.

use std::ops::RangeInclusive;
use std::time::UNIX_EPOCH;

use aryavarth_topology::ChangeStreamPosition;

use crate::log::ORIGIN;
use crate::{BackupSlotRange, Catalog, Error, FullBackup, LogPart, Result};

/// The point in a store's history up to which a backup is restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestorePoint {
    /// Restore the most recent state in the backup.
    End,
    /// Restore all changes up to and including this Unix timestamp, in milliseconds.
    Time(u64),
    /// Restore all batches that end at or before this position in the change stream.
    Position(ChangeStreamPosition),
}

#[derive(Debug)]
pub struct RestorePlan {
    /// The change stream position at which replay stops, inclusive.
    pub end: ChangeStreamPosition,
    pub(crate) steps: Vec<RestoreStep>,
}

#[derive(Debug)]
pub(crate) enum RestoreStep {
    Full(FullBackup),
    Log { after: ChangeStreamPosition, parts: Vec<LogPart> },
    Functions { time: u64 },
}

impl RestorePoint {
    /// Parses a restore target: either a time such as `2026-12-21T10:15:00Z` or a stream position
    /// such as `1798265371204-3`.
    pub fn parse(text: &str) -> Result<RestorePoint> {
        if let Some(position) =
            ChangeStreamPosition::parse(text.as_bytes()).filter(|_| text.contains('-'))
        {
            return Ok(RestorePoint::Position(position));
        }
        let time =
            humantime::parse_rfc3339(text).ok().and_then(|it| it.duration_since(UNIX_EPOCH).ok());
        let expected = "give a time in UTC, such as 2026-12-21T10:15:00Z, or a position, such as 1798265371204-3";
        time.map(|time| RestorePoint::Time(time.as_millis() as u64)).ok_or(Error::Until(expected))
    }
}

impl RestorePlan {
    /// Plans a restore up to `until` from the objects in `catalog`.
    ///
    /// # Errors
    /// Fails if the backups do not cover the target. [`RestorePoint::End`] also fails if a gap in a
    /// log makes newer changes unreachable.
    pub fn new(catalog: &Catalog, until: RestorePoint) -> Result<RestorePlan> {
        match until {
            RestorePoint::End if catalog.is_one_off() => {
                let (time, fulls) = catalog.sealed_backups()?;
                let steps = fulls.into_iter().map(RestoreStep::Full).collect();
                Ok(RestorePlan { end: ChangeStreamPosition { time, number: u64::MAX }, steps })
            }
            _ if catalog.is_one_off() => Err(Error::Until("this backup has only one moment")),
            RestorePoint::Time(time) => RestorePlan::at(catalog, time, time),
            RestorePoint::Position(_) if catalog.logs.len() > 1 => {
                Err(Error::Until("each shard has its own positions: give a time"))
            }
            RestorePoint::Position(end) => {
                // Start from a strictly older full backup, because one taken in the same
                // millisecond may already include changes after `end`.
                Ok(RestorePlan {
                    end,
                    ..RestorePlan::at(catalog, end.time.saturating_sub(1), end.time)?
                })
            }
            RestorePoint::End => {
                let newest_full = *catalog.fulls.last().ok_or(Error::NoFull)?;
                let time = RestorePlan::restorable_time_ranges(catalog).last().map(|it| *it.end());
                let Some(time) = time else {
                    return RestorePlan::at_newest_full(catalog, newest_full);
                };
                let logs = catalog.logs.keys().filter_map(|shard| {
                    let full = catalog
                        .fulls
                        .iter()
                        .rfind(|it| it.attempt.shard == *shard && it.time <= time);
                    catalog
                        .contiguous_log_parts(
                            *shard,
                            full.map_or(ORIGIN, |it| it.position),
                            time + 1,
                        )
                        .err()
                });
                let gap = logs.into_iter().find(|error| matches!(error, Error::Gap { .. }));
                let has_newer_full = |shard: u16| {
                    catalog.fulls.iter().any(|it| it.attempt.shard == shard && it.time > time)
                };
                match gap {
                    Some(Error::Gap { shard, .. }) if has_newer_full(shard) => {
                        RestorePlan::at_newest_full(catalog, newest_full)
                    }
                    Some(gap) => Err(gap),
                    None => RestorePlan::at(catalog, time, time),
                }
            }
        }
    }

    /// Plans a restore to the time of the newest full backup, which the logs may not have reached
    /// yet. A full backup of all slots is a consistent snapshot without any log, whereas several
    /// shards need their logs to arrive at a common point in time.
    fn at_newest_full(catalog: &Catalog, full: FullBackup) -> Result<RestorePlan> {
        let is_only_shard = full.slots == BackupSlotRange::ALL && catalog.logs.len() == 1;
        match RestorePlan::at(catalog, full.time, full.time) {
            Err(Error::LogEnds { .. }) if is_only_shard => Ok(RestorePlan {
                end: ChangeStreamPosition { time: full.time, number: u64::MAX },
                steps: vec![RestoreStep::Full(full)],
            }),
            planned => planned,
        }
    }

    /// Plans a restore up to `time`, starting from full backups taken no later than `full_time`.
    fn at(catalog: &Catalog, full_time: u64, time: u64) -> Result<RestorePlan> {
        let mut steps = Vec::new();
        let mut newest_full = 0;
        for full in catalog.select_full_backups(full_time)? {
            newest_full = full.time;
            steps.push(RestoreStep::Full(full));
            let parts = catalog.contiguous_log_parts(full.attempt.shard, full.position, time)?;
            let mut reached: Vec<_> = parts.last().map(|part| part.slots).into_iter().collect();
            steps.push(RestoreStep::Log { after: full.position, parts });
            for (shard, log) in catalog.logs.iter().filter(|(it, _)| **it > full.attempt.shard) {
                let slots = log[0].slots;
                // Replay the log of a shard that was created by a split only if the logs selected
                // so far do not cover its slots. At the time being restored, those slots may still
                // have belonged to the original shard.
                if full.slots.contains(slots)
                    && slots.first_uncovered_slot(reached.iter().copied()).is_some()
                {
                    let parts = catalog.contiguous_log_parts(*shard, ORIGIN, time)?;
                    reached.extend(parts.last().map(|part| part.slots));
                    steps.push(RestoreStep::Log { after: ORIGIN, parts });
                }
            }
            if let Some(slot) = full.slots.first_uncovered_slot(reached.into_iter()) {
                return Err(Error::NoLog(slot));
            }
        }
        let functions = catalog.functions.range(..=time).next_back();
        steps.extend(
            functions.filter(|it| **it >= newest_full).map(|&time| RestoreStep::Functions { time }),
        );
        Ok(RestorePlan { end: ChangeStreamPosition { time, number: u64::MAX }, steps })
    }

    /// Returns the time ranges within which a point-in-time restore is possible, in ascending
    /// order.
    pub fn restorable_time_ranges(catalog: &Catalog) -> Vec<RangeInclusive<u64>> {
        if let Ok((time, _)) = catalog.sealed_backups() {
            return vec![time..=time];
        }
        let is_reached = |time| RestorePlan::at(catalog, time, time).is_ok();
        let end = catalog.logs.values().flatten().map(|part| part.until).max().unwrap_or(0);
        let starts: Vec<u64> = catalog.fulls.iter().map(|full| full.time).collect();
        let mut windows: Vec<RangeInclusive<u64>> = Vec::new();
        for (index, &start) in starts.iter().enumerate().filter(|(_, it)| is_reached(**it)) {
            // Find the end of this restorable time range by binary search. Until the next full
            // backup, every restore starts from the same full backups, so the range extends as far
            // as their logs do.
            let mut beyond = starts.get(index + 1).copied().unwrap_or(end + 1).max(start + 1);
            let mut last = if is_reached(beyond - 1) { beyond - 1 } else { start };
            while last + 1 < beyond {
                let middle = last.midpoint(beyond);
                if is_reached(middle) { last = middle } else { beyond = middle }
            }
            let joined = windows.pop_if(|before| before.end() + 1 >= start);
            windows.push(joined.map_or(start, |before| *before.start())..=last);
        }
        windows
    }
}
