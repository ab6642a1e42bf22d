//! An inventory of the full backups and logs in an archive, built from the object names alone.

use std::collections::{BTreeMap, BTreeSet};

use aryavarth_topology::ChangeStreamPosition;

use crate::names::{BackupAttempt, CompletionMarker, ObjectName};
use crate::{BackupSlotRange, Error, FullBackup, LogPart, Result, Timestamp};

#[derive(Debug, Default)]
pub struct Catalog {
    /// The complete full backups, oldest first.
    pub fulls: Vec<FullBackup>,
    /// Full backups that have a manifest but are missing at least one piece.
    pub broken: Vec<FullBackup>,
    /// The log parts of each shard, sorted by their last position. Parts may overlap after a
    /// failover.
    pub logs: BTreeMap<u16, Vec<LogPart>>,
    pub(crate) pieces: BTreeMap<BackupAttempt, BTreeSet<u64>>,
    /// The timestamps, in Unix milliseconds, at which the function libraries were backed up.
    pub(crate) functions: BTreeSet<u64>,
    pub(crate) seal: Option<CompletionMarker>,
}

impl Catalog {
    pub(crate) fn from_object_names(names: &[String]) -> Catalog {
        let mut catalog = Catalog::default();
        let mut fulls = Vec::new();
        for name in names.iter().filter_map(|name| ObjectName::parse(name)) {
            match name {
                ObjectName::Part(part) => catalog.logs.entry(part.shard).or_default().push(part),
                ObjectName::Piece(of, number) => {
                    _ = catalog.pieces.entry(of).or_default().insert(number)
                }
                ObjectName::Seal(seal) => catalog.seal = Some(seal),
                ObjectName::Full(full) => fulls.push(full),
                ObjectName::Functions(time) => _ = catalog.functions.insert(time),
            }
        }
        catalog.logs.values_mut().for_each(|log| log.sort_by_key(|part| (part.last, part.until)));
        fulls.sort_by_key(|full| full.time);
        let has = |of, number| catalog.pieces.get(&of).is_some_and(|it| it.contains(&number));
        let is_complete =
            |full: &FullBackup| (0..full.pieces).all(|number| has(full.attempt, number));
        (catalog.fulls, catalog.broken) = fulls.into_iter().partition(is_complete);
        catalog
    }

    /// Returns the full backups that have no manifest, because they are still being written or were
    /// interrupted.
    pub fn unfinished_attempts(&self) -> impl Iterator<Item = BackupAttempt> {
        let has_manifest =
            |of: &BackupAttempt| self.fulls.iter().chain(&self.broken).any(|it| it.attempt == *of);
        self.pieces.keys().copied().filter(move |attempt| !has_manifest(attempt))
    }

    pub(crate) fn log_parts(&self, shard: u16) -> &[LogPart] {
        self.logs.get(&shard).map_or(&[], Vec::as_slice)
    }

    /// Returns the newest full backups taken at or before `time` that together cover each slot
    /// exactly once, oldest first. Fails if some slot has no such backup.
    pub(crate) fn select_full_backups(&self, time: u64) -> Result<Vec<FullBackup>> {
        let mut chosen: Vec<FullBackup> = Vec::new();
        let lacks = |slots: BackupSlotRange, chosen: &[FullBackup]| {
            slots.first_uncovered_slot(chosen.iter().map(|full| full.slots)).is_some()
        };
        for full in self.fulls.iter().rev().filter(|full| full.time <= time) {
            if lacks(full.slots, &chosen) {
                // A backup taken before a shard split covers both halves, so it replaces any newer
                // backup of just one half.
                chosen.retain(|newer| !full.slots.contains(newer.slots));
                chosen.insert(0, *full);
            }
        }
        if lacks(BackupSlotRange::ALL, &chosen) { Err(Error::NoFull) } else { Ok(chosen) }
    }

    /// Returns the log parts that contain a range of the shard's changes. The range starts at the
    /// stream position given by `after` and ends at the timestamp `time`. The result is never
    /// empty. Fails if the log has a gap or ends too early.
    pub(crate) fn contiguous_log_parts(
        &self,
        shard: u16,
        mut after: ChangeStreamPosition,
        time: u64,
    ) -> Result<Vec<LogPart>> {
        let log = self.log_parts(shard);
        let mut chain = Vec::new();
        let mut has_later = false;
        let mut parts = log[log.partition_point(|part| part.last < after)..].iter();
        while let Some(part) = parts.next() {
            has_later = part.after > after;
            if has_later {
                continue;
            }
            chain.push(*part);
            after = part.last;
            if part.until >= time {
                // Later parts can contain changes at or before `time` only if the clock stepped
                // backwards. Include them in that case.
                for part in parts.take_while(|part| part.last.time <= time) {
                    if part.after <= after && after < part.last {
                        chain.push(*part);
                        after = part.last;
                    }
                }
                return Ok(chain);
            }
        }
        match has_later {
            true => Err(Error::Gap { shard, after }),
            false => Err(Error::LogEnds { shard, needed: Timestamp(time) }),
        }
    }
}
