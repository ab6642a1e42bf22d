//! Executes a restore plan by reading its backup objects in order.

use aryavarth_topology::ChangeStreamPosition;

use crate::names::functions_object_name;
use crate::plan::RestoreStep;
use crate::{Archive, BackupEntry, Error, LogPart, RestorePlan, Result};

impl RestorePlan {
    /// Returns the [`ShardSnapshotInfo::settings`](crate::ShardSnapshotInfo::settings) that were
    /// saved with the plan's newest full backup.
    pub fn read_saved_settings(&self, archive: &Archive) -> Result<String> {
        let newest = self.steps.iter().rev().find_map(|step| match step {
            RestoreStep::Full(full) => Some(full.name()),
            RestoreStep::Log { .. } | RestoreStep::Functions { .. } => None,
        });
        let name = newest.ok_or(Error::NoFull)?;
        String::from_utf8(archive.get(&name)?).map_err(|_| Error::Corrupt(name))
    }

    /// Calls `run` with each command needed to bring an empty store to the target state.
    ///
    /// # Errors
    /// Fails if an object is missing or corrupt. The caller must then discard the partially
    /// restored data.
    pub fn replay<E: From<Error>>(
        &self,
        archive: &Archive,
        run: &mut dyn FnMut(BackupEntry) -> Result<(), E>,
    ) -> Result<(), E> {
        for step in &self.steps {
            match step {
                RestoreStep::Full(full) => {
                    archive.get(&full.name())?;
                    for number in 0..full.pieces {
                        read(archive, full.attempt.chunk_object_name(number))?
                            .into_iter()
                            .try_for_each(&mut *run)?;
                    }
                }
                RestoreStep::Log { after, parts } => {
                    self.replay_log(archive, *after, parts, run)?
                }
                RestoreStep::Functions { time } => {
                    let command = archive.get(&functions_object_name(*time))?;
                    run(BackupEntry {
                        position: ChangeStreamPosition::ZERO,
                        batch_end: 0,
                        database: 0,
                        command,
                    })?;
                }
            }
        }
        Ok(())
    }

    fn replay_log<E: From<Error>>(
        &self,
        archive: &Archive,
        mut after: ChangeStreamPosition,
        parts: &[LogPart],
        run: &mut dyn FnMut(BackupEntry) -> Result<(), E>,
    ) -> Result<(), E> {
        for part in parts {
            if part.last == after {
                continue;
            }
            let entries = read(archive, part.name())?;
            // The position reached so far must be at the start of this log part or inside it.
            // Otherwise, the part belongs to a divergent history of the shard.
            if part.after != after && !entries.iter().any(|entry| entry.position == after) {
                return Err(Error::Gap { shard: part.shard, after }.into());
            }
            for entry in entries.into_iter().filter(|entry| entry.position > after) {
                if (ChangeStreamPosition { number: entry.batch_end, ..entry.position }) > self.end {
                    return Ok(());
                }
                run(entry)?;
            }
            after = part.last;
        }
        Ok(())
    }
}

fn read(archive: &Archive, name: String) -> Result<Vec<BackupEntry>> {
    BackupEntry::decode_all(&archive.get(&name)?).ok_or(Error::Corrupt(name))
}
