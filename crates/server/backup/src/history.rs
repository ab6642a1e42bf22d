//! Isolates the backups of different stores that share one backup location.
//!
//! A *history* is the sequence of states that one store goes through. Each history is written to
//! its own folder, so a store can never overwrite or prune another store's backups. A copy of a
//! store initially has the same history id as the original. To detect that case, each shard records
//! which process is writing its log in a [`LogWriterId`].

use crate::{Archive, Catalog, Error, RestorePlan, Result, Timestamp};

const FOLDER: &str = "history-";
/// History id given to backups that are stored outside any `history-` folder.
const UNNAMED: &str = "unnamed";

/// All backups of one store: the folder that holds them, and a catalog of its contents.
pub struct BackupHistory {
    pub id: String,
    pub archive: Archive,
    pub catalog: Catalog,
}

/// Identifies the process that most recently wrote to a shard's backup log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogWriterId {
    /// A monotonically increasing counter that is persisted in the store.
    pub generation: u64,
    pub process: u64,
}

impl Archive {
    /// Returns a view of the archive that is restricted to the folder of history `id`.
    pub fn scoped_to_history(&self, id: &str) -> Archive {
        self.with_folder(if id == UNNAMED { String::new() } else { format!("{FOLDER}{id}/") })
    }

    /// Lists all histories that contain backups, from least to most recently written.
    pub fn histories(&self) -> Result<Vec<BackupHistory>> {
        let mut names = std::collections::BTreeMap::<String, Vec<String>>::new();
        for name in self.list("")? {
            let inside = name.strip_prefix(FOLDER).and_then(|rest| rest.split_once('/'));
            let (id, name) = inside.unwrap_or((UNNAMED, &name));
            names.entry(id.to_owned()).or_default().push(name.to_owned());
        }
        let history = |(id, names): (String, Vec<String>)| BackupHistory {
            archive: self.scoped_to_history(&id),
            catalog: Catalog::from_object_names(&names),
            id,
        };
        let mut all: Vec<BackupHistory> = names.into_iter().map(history).collect();
        all.retain(|it| {
            let Catalog { logs, pieces, fulls, broken, seal, .. } = &it.catalog;
            logs.len() + pieces.len() + fulls.len() + broken.len() > 0 || seal.is_some()
        });
        all.sort_by_key(|it| it.catalog.logs.values().flatten().map(|part| part.until).max());
        Ok(all)
    }

    /// Returns the history with the given id or, if `id` is `None`, the only history in the
    /// archive.
    ///
    /// # Errors
    /// Returns [`Error::Ambiguous`] if `id` does not identify exactly one history. Defaulting to
    /// the newest would be unsafe, because it may belong to an empty store.
    pub fn select_history(&self, id: Option<&str>) -> Result<BackupHistory> {
        let mut all = self.histories()?;
        let chosen = match id {
            _ if all.is_empty() => return Err(Error::Empty),
            Some(id) => all.iter().position(|it| it.id == id),
            None => (all.len() == 1).then_some(0),
        };
        match chosen {
            Some(index) => Ok(all.swap_remove(index)),
            None => Err(Error::Ambiguous(all.iter().map(BackupHistory::summary).collect())),
        }
    }

    /// Checks that no other process has taken over the shard's backup log. `first` identifies this
    /// process. Another writer conflicts with it if that writer's generation is equal or higher.
    ///
    /// # Errors
    /// Returns [`Error::Diverged`] on a conflict, which means that this store was rolled back or
    /// that a copy of it is running.
    pub fn check_no_competing_writer(&self, shard: u16, first: LogWriterId) -> Result<()> {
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

    pub fn set_writer(&self, shard: u16, writer: LogWriterId) -> Result<()> {
        let numbers = [writer.generation, writer.process].map(u64::to_be_bytes);
        self.put(&writer_name(shard), numbers.concat())
    }
}

fn writer_name(shard: u16) -> String {
    format!("shard-{shard}/writer")
}

impl BackupHistory {
    fn summary(&self) -> String {
        let windows = RestorePlan::restorable_time_ranges(&self.catalog);
        match windows.first().zip(windows.last()) {
            Some((first, last)) => {
                format!("{} ({} to {})", self.id, Timestamp(*first.start()), Timestamp(*last.end()))
            }
            None => format!("{} (nothing restorable)", self.id),
        }
    }
}
