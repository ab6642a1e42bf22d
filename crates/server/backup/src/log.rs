//! Log shipping: copies a shard's change stream to the backup archive.
//!
//! The archive itself is the only record of progress. After a failover, the new leader lists the
//! archive and resumes after the last log part it finds.

use aryavarth_topology::ChangeStreamPosition;

use crate::names::{FUNCTION_BACKUP_SHARD, functions_object_name};
use crate::{
    Archive, BackupEntry, BackupSlotRange, Error, FullBackupWriter, LogPart, Result,
    ShardSnapshotInfo,
};

/// The position at which the change stream begins for a shard that was created by a split.
pub(crate) const ORIGIN: ChangeStreamPosition = ChangeStreamPosition { time: 0, number: 1 };
/// Maximum number of change stream reads in one `upload_changes` call. The limit applies only while
/// the system clock is behind the newest timestamp in the backup.
const MAX_READS_AFTER_CLOCK_JUMP: usize = 256;

/// The data source for a backup: a shard of which this server is the leader.
pub trait BackupSource {
    fn number(&self) -> u16;
    /// Waits until all changes made so far are readable, and returns a watermark that covers them.
    fn mark(&self) -> Result<Watermark>;
    /// Reads the next group of durable changes that follow the given stream position.
    fn read(&self, after: ChangeStreamPosition) -> Result<StreamReadOutcome>;
    /// Returns an encoded command that replaces all function libraries with the ones currently
    /// loaded.
    fn functions(&self) -> Result<Vec<u8>>;
    /// Writes a point-in-time snapshot of the shard to `pieces`, as commands that recreate every
    /// key.
    fn copy(&self, pieces: &mut FullBackupWriter<'_>) -> Result<ShardSnapshotInfo>;
}

pub struct Watermark {
    /// Watermark in Unix milliseconds. Every future change will have a strictly greater timestamp.
    pub time: u64,
    pub slots: BackupSlotRange,
}

pub enum StreamReadOutcome {
    /// The next changes in the stream, or an empty list if the reader has caught up.
    Changes(Vec<BackupEntry>),
    /// The stream has a gap, because the next changes were never recorded or are no longer
    /// retained.
    Lost { resumes_after: ChangeStreamPosition },
}

pub struct LogShippingOutcome {
    /// The time, in Unix milliseconds, up to which changes have been archived.
    pub until: u64,
    /// Whether a new full backup is needed, because the log skipped changes or the shard was split.
    pub needs_full: bool,
}

/// Appends a shard's changes to its log in the archive, and tracks where that log ends.
pub struct LogShipper {
    newest: Option<LogPart>,
    /// The function libraries that this leader last archived, kept to avoid uploading them again
    /// unchanged.
    functions: Vec<u8>,
}

impl LogShipper {
    pub fn resume(archive: &Archive, shard: u16) -> Result<LogShipper> {
        let newest = archive.load_shard_catalog(shard)?.log_parts(shard).last().copied();
        Ok(LogShipper { newest, functions: Vec::new() })
    }

    /// Uploads all changes made so far, always writing at least one log part. The call is safe to
    /// retry after an error.
    pub fn upload_changes(
        &mut self,
        archive: &Archive,
        shard: &dyn BackupSource,
    ) -> Result<LogShippingOutcome> {
        let Watermark { time, slots } = shard.mark()?;
        // Shards are never merged, so a shard that has gained slots cannot be the one that wrote
        // this log.
        if self.newest.is_some_and(|newest| !newest.slots.contains(slots)) {
            return Err(Error::Diverged(shard.number()));
        }
        let start = self.newest.map_or(ORIGIN, |part| part.last);
        let mut part =
            LogPart { shard: shard.number(), after: start, last: start, until: time, slots };
        let mut needs_full = self.newest.is_some_and(|newest| newest.slots != slots);
        // Detect a system clock that has jumped backwards. In that case every change has a
        // timestamp greater than `time`.
        let before_step = self.newest.map(|newest| newest.until).filter(|until| *until > time);
        let mut bytes = Vec::new();
        let mut reads = 0;
        // If a log part is closed early, more changes may follow with the same timestamp as its
        // last change. The part is therefore marked as complete only up to the previous
        // millisecond.
        let cut =
            |part: LogPart| LogPart { until: time.min(part.last.time.saturating_sub(1)), ..part };
        loop {
            match shard.read(part.last)? {
                StreamReadOutcome::Changes(entries) => {
                    let Some(last) = entries.last().map(|entry| entry.position) else { break };
                    if bytes.len() >= archive.object_size {
                        self.put(archive, cut(part), std::mem::take(&mut bytes))?;
                        part.after = part.last;
                    }
                    entries.iter().for_each(|entry| entry.append_to(&mut bytes));
                    part.last = last;
                    reads += 1;
                    if last.time > time
                        && (before_step.is_none() || reads >= MAX_READS_AFTER_CLOCK_JUMP)
                    {
                        break;
                    }
                }
                StreamReadOutcome::Lost { resumes_after } if resumes_after <= part.last => {
                    return Err(Error::Diverged(part.shard));
                }
                StreamReadOutcome::Lost { resumes_after } => {
                    if !part.is_empty() {
                        self.put(archive, cut(part), std::mem::take(&mut bytes))?;
                    }
                    (part.after, part.last, needs_full) = (resumes_after, resumes_after, true);
                }
            }
        }
        if let Some(before_step) = before_step {
            part.until = before_step.max(part.last.time);
        }
        if part.shard == FUNCTION_BACKUP_SHARD {
            self.put_functions(archive, shard.functions()?, part.until)?;
        }
        self.put(archive, part, bytes)?;
        Ok(LogShippingOutcome { until: time, needs_full })
    }

    /// Archives the function libraries if they have changed. They need separate handling because a
    /// cluster stores them in its topology, so they appear in no change stream.
    fn put_functions(&mut self, archive: &Archive, command: Vec<u8>, time: u64) -> Result<()> {
        if command != self.functions {
            archive.put(&functions_object_name(time), command.clone())?;
            self.functions = command;
        }
        Ok(())
    }

    fn put(&mut self, archive: &Archive, part: LogPart, bytes: Vec<u8>) -> Result<()> {
        archive.put(&part.name(), bytes)?;
        let is_replaced = |old: &LogPart| {
            old.is_empty()
                && (old.last, old.slots) == (part.after, part.slots)
                && old.until < part.until
        };
        // Delete the previous part if it was empty and is now superseded. Otherwise an idle shard
        // would accumulate objects indefinitely.
        self.newest
            .replace(part)
            .filter(is_replaced)
            .map_or(Ok(()), |old| archive.remove(&old.name()))
    }
}
