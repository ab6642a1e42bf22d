//! Keeps the backups of different stores apart.
//!
//! A *history* is the sequence of states of one store. Each has its own folder, so no store replaces or
//! removes the backups of another. Two copies of a store share an id at first: [`Writer`] detects that.

use crate::{Archive, Catalog, Error, Plan, Result, Timestamp};

const FOLDER: &str = "history-";
/// The id of backups that are in no such folder.
const UNNAMED: &str = "unnamed";

/// The backups of one store.
pub struct History {
    pub id: String,
    pub archive: Archive,
    pub catalog: Catalog,
}

/// The process that has written a shard's log last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Writer {
    /// A number that the store keeps, and that only rises.
    pub generation: u64,
    pub process: u64,
}

impl Archive {
    /// The folder of one history.
    pub fn history(&self, id: &str) -> Archive {
        self.within(if id == UNNAMED { String::new() } else { format!("{FOLDER}{id}/") })
    }

    /// All histories that have backups, the least recently written first.
    pub fn histories(&self) -> Result<Vec<History>> {
        let mut names = std::collections::BTreeMap::<String, Vec<String>>::new();
        for name in self.list("")? {
            let inside = name.strip_prefix(FOLDER).and_then(|rest| rest.split_once('/'));
            let (id, name) = inside.unwrap_or((UNNAMED, &name));
            names.entry(id.to_owned()).or_default().push(name.to_owned());
        }
        let history = |(id, names): (String, Vec<String>)| History {
            archive: self.history(&id),
            catalog: Catalog::of(&names),
            id,
        };
        let mut all: Vec<History> = names.into_iter().map(history).collect();
        all.retain(|it| {
            let Catalog { logs, pieces, fulls, broken, seal, .. } = &it.catalog;
            logs.len() + pieces.len() + fulls.len() + broken.len() > 0 || seal.is_some()
        });
        all.sort_by_key(|it| it.catalog.logs.values().flatten().map(|part| part.until).max());
        Ok(all)
    }

    /// The history with this id, or the only one.
    ///
    /// # Errors
    /// [`Error::Ambiguous`] instead of a guess: the newest history may be that of an empty store.
    pub fn select(&self, id: Option<&str>) -> Result<History> {
        let mut all = self.histories()?;
        let chosen = match id {
            _ if all.is_empty() => return Err(Error::Empty),
            Some(id) => all.iter().position(|it| it.id == id),
            None => (all.len() == 1).then_some(0),
        };
        match chosen {
            Some(index) => Ok(all.swap_remove(index)),
            None => Err(Error::Ambiguous(all.iter().map(History::summary).collect())),
        }
    }

    /// Checks that no other process has written a shard's log with `first.generation` or a later one.
    ///
    /// # Errors
    /// [`Error::Diverged`] if one has: this store was rolled back, or a copy of it is running.
    pub fn check_writer(&self, shard: u16, first: Writer) -> Result<()> {
        let bytes = match self.get(&writer_name(shard)) {
            Err(Error::Missing(_)) => return Ok(()),
            found => found?,
        };
        let ([generation, process], []) = bytes.as_chunks() else {
            return Err(Error::Corrupt(writer_name(shard)));
        };
        let is_other = u64::from_be_bytes(*process) != first.process;
        if is_other && u64::from_be_bytes(*generation) >= first.generation {
            return Err(Error::Diverged(shard));
        }
        Ok(())
    }

    pub fn set_writer(&self, shard: u16, writer: Writer) -> Result<()> {
        let numbers = [writer.generation, writer.process].map(u64::to_be_bytes);
        self.put(&writer_name(shard), numbers.concat())
    }
}

fn writer_name(shard: u16) -> String {
    format!("shard-{shard}/writer")
}

impl History {
    fn summary(&self) -> String {
        let windows = Plan::windows(&self.catalog);
        match windows.first().zip(windows.last()) {
            Some((first, last)) => {
                format!("{} ({} to {})", self.id, Timestamp(*first.start()), Timestamp(*last.end()))
            }
            None => format!("{} (nothing restorable)", self.id),
        }
    }
}
