//! A model of the expected state of two replicated logs after each step of a workload.

use std::collections::BTreeMap;

use aryavarth::{EntryId, EntryIndex, Term};

pub type Map = BTreeMap<String, String>;

/// The writes of a log entry: each key with its new value, or `None` for a removal.
pub type EntryWrites = Vec<(&'static str, Option<String>)>;

/// One workload operation on a shard's log or on the whole store.
#[derive(Clone, Debug)]
pub enum LogWorkloadStep {
    /// Appends an entry that sets or removes keys.
    Append(u16, EntryWrites),
    /// Appends a configuration entry and commits it.
    Config(u16, &'static str),
    /// Starts a new term by saving a vote.
    Vote(u16),
    /// Commits and applies all entries except the given number at the end of the log.
    Commit(u16, u64),
    /// Removes the given number of entries from the end of the log.
    Truncate(u16, u64),
    /// Purges the applied entries, keeping the given number of the newest ones.
    Purge(u16, u64),
    /// Resets the log to start after the last committed entry, keeping the applied values.
    Reset(u16),
    Sync,
    Checkpoint,
    Compact,
}

/// The expected state of one replicated log.
#[derive(Clone, Debug, Default)]
pub struct LogModel {
    pub term: u64,
    /// Every entry and its writes, including entries that have been purged.
    pub entries: Vec<(EntryId, EntryWrites)>,
    pub purged: Option<EntryId>,
    /// How many entries are committed.
    pub committed: usize,
    /// The configurations, each with the index of its entry.
    pub configs: Vec<(u64, &'static str)>,
}

impl LogModel {
    pub fn last_entry_id(&self) -> Option<EntryId> {
        self.entries.last().map(|(id, _)| *id)
    }

    /// Returns the keys and values that result from applying the first `count` entries.
    pub fn values_after_entries(&self, count: usize) -> Map {
        let mut map = Map::new();
        for (key, value) in self.entries[..count].iter().flat_map(|(_, effects)| effects) {
            match value {
                Some(value) => drop(map.insert((*key).to_owned(), value.clone())),
                None => drop(map.remove(*key)),
            }
        }
        map
    }

    /// Returns the newest configuration among the first `count` entries.
    pub fn config_after_entries(&self, count: usize) -> Option<(u64, &'static str)> {
        self.configs.iter().copied().rfind(|(index, _)| *index < count as u64)
    }

    /// Returns the index of the first entry that has not been purged.
    pub fn first_retained_index(&self) -> usize {
        self.purged.map_or(0, |purged| purged.index.0 as usize + 1)
    }
}

/// The expected state of all replicated logs, keyed by shard.
#[derive(Clone, Debug, Default)]
pub struct ShardLogModels(pub BTreeMap<u16, LogModel>);

impl ShardLogModels {
    pub fn apply(&mut self, step: &LogWorkloadStep) {
        match step {
            LogWorkloadStep::Append(shard, effects) => self.append(*shard, effects.clone()),
            LogWorkloadStep::Config(shard, config) => {
                self.append(*shard, Vec::new());
                let log = self.log_mut(*shard);
                log.configs.push((log.entries.len() as u64 - 1, config));
                log.committed = log.entries.len();
            }
            LogWorkloadStep::Vote(shard) => self.log_mut(*shard).term += 1,
            LogWorkloadStep::Commit(shard, behind) => {
                let log = self.log_mut(*shard);
                log.committed = log.committed.max(log.entries.len() - *behind as usize);
            }
            LogWorkloadStep::Truncate(shard, count) => {
                let log = self.log_mut(*shard);
                log.entries.truncate(log.entries.len() - *count as usize);
                assert!(log.committed <= log.entries.len(), "the workload is a possible one");
            }
            LogWorkloadStep::Purge(shard, kept) => {
                let log = self.log_mut(*shard);
                log.purged = Some(log.entries[log.committed - 1 - *kept as usize].0);
            }
            LogWorkloadStep::Reset(shard) => {
                let log = self.log_mut(*shard);
                log.entries.truncate(log.committed);
                log.purged = log.last_entry_id();
            }
            LogWorkloadStep::Sync | LogWorkloadStep::Checkpoint | LogWorkloadStep::Compact => {}
        }
    }

    fn append(&mut self, shard: u16, effects: EntryWrites) {
        let log = self.log_mut(shard);
        let index = EntryIndex(log.entries.len() as u64);
        log.entries.push((EntryId { term: Term(log.term), index }, effects));
    }

    pub fn log_mut(&mut self, shard: u16) -> &mut LogModel {
        self.0.entry(shard).or_default()
    }
}

fn set(shard: u16, key: &'static str, value: impl Into<String>) -> LogWorkloadStep {
    LogWorkloadStep::Append(shard, vec![(key, Some(value.into()))])
}

/// Returns a workload that uses every operation on two shards and writes enough data for several
/// segments.
pub fn workload() -> Vec<LogWorkloadStep> {
    let long = |letter: &str| letter.repeat(700);
    let mut steps = vec![
        LogWorkloadStep::Vote(1),
        LogWorkloadStep::Config(1, "one"),
        LogWorkloadStep::Vote(2),
        set(1, "a", "1"),
        set(2, "x", "1"),
        LogWorkloadStep::Sync,
        LogWorkloadStep::Commit(1, 0),
        LogWorkloadStep::Append(
            1,
            vec![("a", None), ("b", Some("2".into())), ("c", Some("2".into()))],
        ),
        LogWorkloadStep::Commit(2, 0),
        set(2, "y", long("y")),
        set(1, "b", "lost"),
        LogWorkloadStep::Append(1, vec![("c", None)]),
        LogWorkloadStep::Sync,
        LogWorkloadStep::Truncate(1, 2),
        LogWorkloadStep::Vote(1),
        LogWorkloadStep::Sync,
        set(1, "b", "3"),
        LogWorkloadStep::Commit(1, 0),
        LogWorkloadStep::Append(2, vec![("x", None)]),
        LogWorkloadStep::Checkpoint,
    ];
    for round in 0..4 {
        steps.push(set(1, "f", long("f")));
        steps.push(set(2, "g", long("g")));
        steps.push(set(1, "h", format!("{round}")));
        steps.push(LogWorkloadStep::Commit(1, u64::from(round % 2 == 0)));
        steps.push(LogWorkloadStep::Sync);
    }
    steps.extend([
        LogWorkloadStep::Commit(2, 1),
        LogWorkloadStep::Purge(1, 1),
        LogWorkloadStep::Purge(2, 0),
        LogWorkloadStep::Sync,
        LogWorkloadStep::Compact,
        set(2, "z", "9"),
        LogWorkloadStep::Checkpoint,
        LogWorkloadStep::Commit(2, 0),
        LogWorkloadStep::Append(2, vec![("g", None), ("y", None)]),
        LogWorkloadStep::Reset(1),
        set(1, "a", "after"),
        LogWorkloadStep::Sync,
        LogWorkloadStep::Commit(1, 0),
        LogWorkloadStep::Commit(2, 0),
        LogWorkloadStep::Purge(2, 0),
        set(2, "x", "again"),
        LogWorkloadStep::Sync,
        LogWorkloadStep::Compact,
        LogWorkloadStep::Truncate(2, 1),
        LogWorkloadStep::Config(2, "two"),
    ]);
    steps
}
