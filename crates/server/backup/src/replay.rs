//! Reads the objects of a plan, one after the other.

use aryavarth_topology::Position;

use crate::names::functions_name;
use crate::plan::Step;
use crate::{Archive, Entry, Error, Part, Plan, Result};

impl Plan {
    /// What the newest full backup of the plan has stored as [`Copied::settings`](crate::Copied::settings).
    pub fn settings(&self, archive: &Archive) -> Result<String> {
        let newest = self.steps.iter().rev().find_map(|step| match step {
            Step::Full(full) => Some(full.name()),
            Step::Log { .. } | Step::Functions { .. } => None,
        });
        let name = newest.ok_or(Error::NoFull)?;
        String::from_utf8(archive.get(&name)?).map_err(|_| Error::Corrupt(name))
    }

    /// Calls `run` with the commands that turn an empty store into that of the moment.
    ///
    /// # Errors
    /// If an object is missing or corrupt. The commands so far are useless then.
    pub fn replay<E: From<Error>>(
        &self,
        archive: &Archive,
        run: &mut dyn FnMut(Entry) -> Result<(), E>,
    ) -> Result<(), E> {
        for step in &self.steps {
            match step {
                Step::Full(full) => {
                    archive.get(&full.name())?;
                    for number in 0..full.pieces {
                        read(archive, full.attempt.piece(number))?
                            .into_iter()
                            .try_for_each(&mut *run)?;
                    }
                }
                Step::Log { after, parts } => self.replay_log(archive, *after, parts, run)?,
                Step::Functions { time } => {
                    let command = archive.get(&functions_name(*time))?;
                    run(Entry { position: Position::ZERO, batch_end: 0, database: 0, command })?;
                }
            }
        }
        Ok(())
    }

    fn replay_log<E: From<Error>>(
        &self,
        archive: &Archive,
        mut after: Position,
        parts: &[Part],
        run: &mut dyn FnMut(Entry) -> Result<(), E>,
    ) -> Result<(), E> {
        for part in parts {
            if part.last == after {
                continue;
            }
            let entries = read(archive, part.name())?;
            // Otherwise the part belongs to another history of the shard.
            if part.after != after && !entries.iter().any(|entry| entry.position == after) {
                return Err(Error::Gap { shard: part.shard, after }.into());
            }
            for entry in entries.into_iter().filter(|entry| entry.position > after) {
                if (Position { number: entry.batch_end, ..entry.position }) > self.end {
                    return Ok(());
                }
                run(entry)?;
            }
            after = part.last;
        }
        Ok(())
    }
}

fn read(archive: &Archive, name: String) -> Result<Vec<Entry>> {
    Entry::decode_all(&archive.get(&name)?).ok_or(Error::Corrupt(name))
}
