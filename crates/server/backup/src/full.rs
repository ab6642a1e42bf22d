//! Takes a full backup of a shard when one is needed, and removes the objects that have fallen out
//! of the retention period.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use aryavarth_topology::Position;

use crate::names::{Attempt, SHARD_OF_FUNCTIONS, functions_name};
use crate::{Archive, Catalog, Entry, Error, Full, Result, Shard, Slots};

#[derive(Clone, Copy, Debug)]
pub struct Schedule {
    /// The interval between full backups.
    pub every: Duration,
    /// The retention period. Every point in time within this period before now remains restorable.
    pub keep: Duration,
}

/// Metadata of the shard snapshot that was written to a full backup.
pub struct Copied {
    /// The change stream position of the last change included in the snapshot.
    pub position: Position,
    pub time: u64,
    pub slots: Slots,
    /// The server settings that a restore needs in order to accept all keys.
    pub settings: String,
}

/// Buffers the commands of a full backup and writes them to the archive as numbered pieces.
pub struct Pieces<'a> {
    pub(crate) archive: &'a Archive,
    attempt: Attempt,
    written: u64,
    bytes: Vec<u8>,
}

impl<'a> Pieces<'a> {
    pub(crate) fn begin(archive: &'a Archive, shard: u16, began: u64) -> Pieces<'a> {
        let attempt = Attempt { shard, began, random: RandomState::new().hash_one(began) };
        Pieces { archive, attempt, written: 0, bytes: Vec::new() }
    }

    /// Starts the full backup over as a new attempt. The pieces written so far are cleaned up
    /// later, like those of an interrupted backup.
    pub fn restart(&mut self) {
        *self = Pieces::begin(self.archive, self.attempt.shard, self.attempt.began);
    }

    /// Writes the last piece and returns the description of the full backup. The caller must still
    /// write the manifest.
    pub(crate) fn finish(mut self, position: Position, time: u64, slots: Slots) -> Result<Full> {
        self.flush()?;
        let attempt = self.attempt;
        let time = time.max(position.time);
        Ok(Full { attempt, time, position, slots, pieces: self.written })
    }

    pub fn add(&mut self, database: u16, command: Vec<u8>) -> Result<()> {
        Entry { position: Position::ZERO, batch_end: 0, database, command }
            .append_to(&mut self.bytes);
        if self.bytes.len() >= self.archive.object_size { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<()> {
        if !self.bytes.is_empty() {
            self.archive.put(&self.attempt.piece(self.written), std::mem::take(&mut self.bytes))?;
            self.written += 1;
        }
        Ok(())
    }
}

/// Removes a shard's obsolete backup objects, and takes a new full backup if one is due or if a log
/// gap or shard split has occurred since the last one. Returns the newest full backup.
///
/// The shard's log must have been [shipped](crate::Log::ship) before `catalog` was read.
pub fn upkeep(
    archive: &Archive,
    catalog: &Catalog,
    shard: &dyn Shard,
    schedule: Schedule,
    now: u64,
) -> Result<Full> {
    let number = shard.number();
    // Remove old objects first, because that frees space in a full bucket. If the removal fails,
    // the backup is still taken and the error is returned afterwards.
    let removed =
        remove_old(archive, catalog, number, now.saturating_sub(schedule.keep.as_millis() as u64));
    let newest = catalog.fulls.iter().rfind(|full| full.attempt.shard == number);
    let is_good = |full: &&Full| {
        let has_gap =
            matches!(catalog.chain(number, full.position, u64::MAX), Err(Error::Gap { .. }));
        // A split requires a new full backup. As long as restores depend on one from before the
        // split, the other half of the shard cannot recover from a gap in its log.
        let was_split = catalog.log(number).last().is_some_and(|it| it.slots != full.slots);
        !has_gap && !was_split && now < full.time + schedule.every.as_millis() as u64
    };
    let full =
        newest.filter(is_good).map_or_else(|| write(archive, shard, now), |full| Ok(*full))?;
    removed.map(|()| full)
}

fn write(archive: &Archive, shard: &dyn Shard, began: u64) -> Result<Full> {
    let mut pieces = Pieces::begin(archive, shard.number(), began);
    let copied = shard.copy(&mut pieces)?;
    pieces.complete(copied)
}

/// Removes the objects of a shard that are not needed to restore to the timestamp `oldest` or any
/// later one.
fn remove_old(archive: &Archive, catalog: &Catalog, shard: u16, oldest: u64) -> Result<()> {
    let remove_pieces = |attempt| archive.remove_pieces(catalog, attempt);
    catalog.unfinished().filter(|attempt| attempt.shard == shard).try_for_each(remove_pieces)?;
    let cover = catalog.cover(oldest).unwrap_or_default();
    let Some(needed) = cover.iter().find(|full| full.attempt.shard == shard) else { return Ok(()) };
    let fulls = catalog.fulls.iter().chain(&catalog.broken);
    for full in fulls.filter(|full| full.attempt.shard == shard && full.time < needed.time) {
        archive.remove(&full.name())?;
        remove_pieces(full.attempt)?;
    }
    if shard == SHARD_OF_FUNCTIONS {
        let mut outdated = catalog.functions.range(..needed.time);
        outdated.try_for_each(|time| archive.remove(&functions_name(*time)))?;
    }
    let mut parts = catalog.log(shard).iter().filter(|part| part.last < needed.position);
    parts.try_for_each(|part| archive.remove(&part.name()))
}
