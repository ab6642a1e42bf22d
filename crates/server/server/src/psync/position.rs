//! A standalone server's position in a replication stream, and the record that persists it in the
//! store.
//!
//! ```text
//!  8de1787ba490483314a4d30f1c628bc5025eb761 1207 3 plain exact
//!  replication id                           │    │ │     └ accuracy of the offset
//!                                      offset    │ └ `search` if the source has had an index
//!                                                └ the database that the stream has selected
//! ```
//!
//! # Invariant
//! - The record permits a partial resynchronization only while it is the newest write in the store.
//!   A writer that is unaware of it, such as an application using the library, therefore
//!   invalidates it automatically.

use std::sync::Arc;

use aryavarth::{Keyspace, KvStore, WriteBatch};
use aryavarth_keyspace::Data;
use aryavarth_keyspace::changes::ChangeStream;
use aryavarth_keyspace::error::CommandResult;
use aryavarth_topology::CHANGES;
use aryavarth_topology::reserved::REPLICATION_POSITION as KEY;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReplicationPosition {
    pub id: Arc<str>,
    /// Number of bytes of the replication stream that have been applied to the dataset.
    pub offset: u64,
    /// The database that the stream has selected at this offset.
    pub database: u64,
    /// Whether the replication source has had a search index at any point.
    pub has_search: bool,
    pub fit: OffsetAccuracy,
}

/// How closely the dataset matches the replication stream at an offset, ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum OffsetAccuracy {
    Exact,
    /// The dataset matches the offset, but also contains part of the next change. That change spans
    /// several batches and is safe to repeat, as with `FLUSHALL`.
    Begun,
    /// The dataset has diverged from the source, and only a full snapshot can resynchronize it.
    Diverged,
    /// The dataset was deleted to make room for a snapshot. Clients must wait for that snapshot.
    Emptied,
}

const FITS: [(OffsetAccuracy, &str); 4] = [
    (OffsetAccuracy::Exact, "exact"),
    (OffsetAccuracy::Begun, "begun"),
    (OffsetAccuracy::Diverged, "diverged"),
    (OffsetAccuracy::Emptied, "emptied"),
];

impl ReplicationPosition {
    /// Creates a position at which the stream has not selected a database yet.
    pub fn new(id: &str, offset: u64) -> ReplicationPosition {
        ReplicationPosition {
            id: id.into(),
            offset,
            database: 0,
            has_search: false,
            fit: OffsetAccuracy::Exact,
        }
    }

    /// Returns the position of a replica that has deleted its dataset.
    pub fn for_empty_dataset() -> ReplicationPosition {
        ReplicationPosition::new(&"0".repeat(40), 0).with_max_accuracy(OffsetAccuracy::Emptied)
    }

    /// Returns this position with its accuracy lowered to `accuracy`, unless the accuracy is
    /// already worse.
    pub fn with_max_accuracy(self, accuracy: OffsetAccuracy) -> ReplicationPosition {
        ReplicationPosition { fit: self.fit.max(accuracy), ..self }
    }

    /// Reads the persisted replication position, if there is one.
    pub fn read_stored(data: &Data) -> Option<ReplicationPosition> {
        let (version, position) = data.read_bookkeeping_record(KEY, |entry| {
            (entry.version, str::from_utf8(entry.value).ok().and_then(ReplicationPosition::parse))
        })?;
        let is_newest = version == data.last_sequence();
        position
            .map(|it| if is_newest { it } else { it.with_max_accuracy(OffsetAccuracy::Diverged) })
    }

    /// Returns whether `store` contains a replication position.
    pub fn exists_in(store: &KvStore) -> bool {
        let has_key = || store.keyspace(CHANGES.name, Keyspace::ordered())?.contains(KEY);
        ChangeStream::exists_in_store(store) && has_key().unwrap_or(false)
    }

    /// Adds the position record to a batch. The [bookkeeping
    /// keyspace](Data::open_bookkeeping_keyspace) must already exist.
    pub fn add_to_batch(&self, batch: &mut WriteBatch) {
        batch.in_keyspace(CHANGES.number).set(KEY, self.text());
    }

    /// Returns a batch that contains only the position record.
    pub fn to_batch(&self) -> WriteBatch {
        let mut batch = WriteBatch::new();
        self.add_to_batch(&mut batch);
        batch
    }

    /// Deletes the stored replication position. Call this before clients are allowed to write. An
    /// ordinary write would invalidate the position, but `SWAPDB` and key expiry change the data
    /// without making such a write.
    ///
    /// # Errors
    /// Fails if the store is not accepting writes.
    pub fn remove(data: &Data) -> CommandResult {
        let mut batch = WriteBatch::new();
        ReplicationPosition::add_delete_to_batch(&mut batch);
        data.commit_bookkeeping(batch)
    }

    pub fn add_delete_to_batch(batch: &mut WriteBatch) {
        batch.in_keyspace(CHANGES.number).remove(KEY);
    }

    fn text(&self) -> String {
        let ReplicationPosition { id, offset, database, has_search, fit } = self;
        let source = if *has_search { "search" } else { "plain" };
        let fit = FITS.iter().find(|(known, _)| known == fit).map_or("", |(_, word)| word);
        format!("{id} {offset} {database} {source} {fit}")
    }

    fn parse(text: &str) -> Option<ReplicationPosition> {
        let [id, offset, database, source, fit] = *text.split(' ').collect::<Vec<_>>() else {
            return None;
        };
        Some(ReplicationPosition {
            id: id.into(),
            offset: offset.parse().ok()?,
            database: database.parse().ok()?,
            has_search: source == "search",
            fit: FITS.into_iter().find(|(_, word)| *word == fit)?.0,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_is_read_as_it_was_written() {
        for ((fit, _), has_search) in FITS.into_iter().zip([true, false, true, false]) {
            let position = ReplicationPosition {
                database: 3,
                has_search,
                fit,
                ..ReplicationPosition::new("ab", 1207)
            };
            assert_eq!(ReplicationPosition::parse(&position.text()), Some(position));
        }
        assert_eq!(ReplicationPosition::new("ab", 7).text(), "ab 7 0 plain exact");
        for text in ["", "ab 7 0 plain", "ab -1 0 plain exact", "ab 7 0 plain later"] {
            assert_eq!(ReplicationPosition::parse(text), None, "{text:?}");
        }
    }
}
