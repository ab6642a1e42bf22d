//! Copies the change stream of a shard to the archive.
//!
//! The archive is the only state: a new leader continues after the last part that it finds there.

use aryavarth_topology::Position;

use crate::names::{SHARD_OF_FUNCTIONS, functions_name};
use crate::{Archive, Copied, Entry, Error, Part, Pieces, Result, Slots};

/// The start of the stream of a shard that was split off.
pub(crate) const ORIGIN: Position = Position { time: 0, number: 1 };
/// Maximum number of reads of the stream in one call, while the clock is behind the backup.
const READS_AFTER_STEP: usize = 256;

/// A shard that this server leads.
pub trait Shard {
    fn number(&self) -> u16;
    /// Waits until all changes so far can be read.
    fn mark(&self) -> Result<Mark>;
    /// Some durable changes that follow a position.
    fn read(&self, after: Position) -> Result<Read>;
    /// The command that replaces all libraries of functions by the present ones.
    fn functions(&self) -> Result<Vec<u8>>;
    /// Adds commands that create all keys of one moment.
    fn copy(&self, pieces: &mut Pieces<'_>) -> Result<Copied>;
}

pub struct Mark {
    /// No later change has this time or an earlier one.
    pub time: u64,
    pub slots: Slots,
}

pub enum Read {
    /// Empty at the end of the stream.
    Changes(Vec<Entry>),
    /// The next changes were not recorded, or not kept.
    Lost { resumes_after: Position },
}

pub struct Shipped {
    /// The archive has the changes up to this time.
    pub until: u64,
    /// Whether changes were skipped, or the shard was split.
    pub needs_full: bool,
}

/// The end of a shard's log in the archive.
pub struct Log {
    newest: Option<Part>,
    /// The libraries of functions that this leader has written last.
    functions: Vec<u8>,
}

impl Log {
    pub fn resume(archive: &Archive, shard: u16) -> Result<Log> {
        let newest = archive.catalog_of(shard)?.log(shard).last().copied();
        Ok(Log { newest, functions: Vec::new() })
    }

    /// Writes all changes so far, in at least one part. After an error, it can be called again.
    pub fn ship(&mut self, archive: &Archive, shard: &dyn Shard) -> Result<Shipped> {
        let Mark { time, slots } = shard.mark()?;
        // Shards are never merged.
        if self.newest.is_some_and(|newest| !newest.slots.contains(slots)) {
            return Err(Error::Diverged(shard.number()));
        }
        let start = self.newest.map_or(ORIGIN, |part| part.last);
        let mut part =
            Part { shard: shard.number(), after: start, last: start, until: time, slots };
        let mut needs_full = self.newest.is_some_and(|newest| newest.slots != slots);
        // After the clock has stepped back, all changes are later than `time`.
        let before_step = self.newest.map(|newest| newest.until).filter(|until| *until > time);
        let mut bytes = Vec::new();
        let mut reads = 0;
        // More changes of the last millisecond may follow.
        let cut = |part: Part| Part { until: time.min(part.last.time.saturating_sub(1)), ..part };
        loop {
            match shard.read(part.last)? {
                Read::Changes(entries) => {
                    let Some(last) = entries.last().map(|entry| entry.position) else { break };
                    if bytes.len() >= archive.object_size {
                        self.put(archive, cut(part), std::mem::take(&mut bytes))?;
                        part.after = part.last;
                    }
                    entries.iter().for_each(|entry| entry.append_to(&mut bytes));
                    part.last = last;
                    reads += 1;
                    if last.time > time && (before_step.is_none() || reads >= READS_AFTER_STEP) {
                        break;
                    }
                }
                Read::Lost { resumes_after } if resumes_after <= part.last => {
                    return Err(Error::Diverged(part.shard));
                }
                Read::Lost { resumes_after } => {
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
        if part.shard == SHARD_OF_FUNCTIONS {
            self.put_functions(archive, shard.functions()?, part.until)?;
        }
        self.put(archive, part, bytes)?;
        Ok(Shipped { until: time, needs_full })
    }

    /// Functions are in no change stream, as a cluster keeps them in its topology.
    fn put_functions(&mut self, archive: &Archive, command: Vec<u8>, time: u64) -> Result<()> {
        if command != self.functions {
            archive.put(&functions_name(time), command.clone())?;
            self.functions = command;
        }
        Ok(())
    }

    fn put(&mut self, archive: &Archive, part: Part, bytes: Vec<u8>) -> Result<()> {
        archive.put(&part.name(), bytes)?;
        let is_replaced = |old: &Part| {
            old.is_empty()
                && (old.last, old.slots) == (part.after, part.slots)
                && old.until < part.until
        };
        // Otherwise an idle shard would add objects for ever.
        self.newest
            .replace(part)
            .filter(is_replaced)
            .map_or(Ok(()), |old| archive.remove(&old.name()))
    }
}
