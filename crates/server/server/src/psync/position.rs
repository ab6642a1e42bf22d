//! The place of a single server's data in a stream of replication, and its record in the store.
//!
//! ```text
//!  8de1787ba490483314a4d30f1c628bc5025eb761 1207 3 plain exact
//!  replication id                           │    │ │     └ how the data fits the offset
//!                                      offset    │ └ `search` if the source has had an index
//!                                                └ the database that the stream has selected
//! ```
//!
//! # Invariant
//! - A record allows a partial resynchronization only while it is the newest write of the store. So a
//!   writer that does not know of it, such as an application of the library, cannot make it untrue.

use std::sync::Arc;

use aryavarth::{Keyspace, KvStore, WriteBatch};
use aryavarth_keyspace::Data;
use aryavarth_keyspace::changes::ChangeStream;
use aryavarth_keyspace::error::CommandResult;
use aryavarth_topology::CHANGES;
use aryavarth_topology::reserved::REPLICATION_POSITION as KEY;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Position {
    pub id: Arc<str>,
    /// Number of bytes of the stream whose writes the data has.
    pub offset: u64,
    /// The database that the stream has selected there.
    pub database: u64,
    /// Whether the source has had a search index.
    pub has_search: bool,
    pub fit: Fit,
}

/// What the data has besides the writes up to an offset, from the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fit {
    Exact,
    /// A part of a change that takes several batches and can be repeated, such as `FLUSHALL`.
    Begun,
    /// Other changes. Only a snapshot makes it equal to the source again.
    Diverged,
    /// No data: it was removed to make room for a snapshot. Clients must wait for that snapshot.
    Emptied,
}

const FITS: [(Fit, &str); 4] = [
    (Fit::Exact, "exact"),
    (Fit::Begun, "begun"),
    (Fit::Diverged, "diverged"),
    (Fit::Emptied, "emptied"),
];

impl Position {
    /// A position at which no database is selected yet.
    pub fn new(id: &str, offset: u64) -> Position {
        Position { id: id.into(), offset, database: 0, has_search: false, fit: Fit::Exact }
    }

    /// The position of a replica that has removed its data.
    pub fn emptied() -> Position {
        Position::new(&"0".repeat(40), 0).at_best(Fit::Emptied)
    }

    /// The same position with this fit, unless its own is worse.
    pub fn at_best(self, fit: Fit) -> Position {
        Position { fit: self.fit.max(fit), ..self }
    }

    /// The position in the store, if there is one.
    pub fn stored(data: &Data) -> Option<Position> {
        let (version, position) = data.read_bookkeeping(KEY, |entry| {
            (entry.version, str::from_utf8(entry.value).ok().and_then(Position::parse))
        })?;
        let is_newest = version == data.last_version();
        position.map(|it| if is_newest { it } else { it.at_best(Fit::Diverged) })
    }

    /// Whether a store has a position.
    pub fn exists_in(store: &KvStore) -> bool {
        let has_key = || store.keyspace(CHANGES.name, Keyspace::ordered())?.contains(KEY);
        ChangeStream::exists_in(store) && has_key().unwrap_or(false)
    }

    /// Adds the record to a batch. The store must have [its keyspace](Data::open_bookkeeping).
    pub fn add_to(&self, batch: &mut WriteBatch) {
        batch.in_keyspace(CHANGES.number).set(KEY, self.text());
    }

    /// A batch with only the record.
    pub fn batch(&self) -> WriteBatch {
        let mut batch = WriteBatch::new();
        self.add_to(&mut batch);
        batch
    }

    /// Removes the record before clients write. `SWAPDB` and expiry change the data without a write.
    ///
    /// # Errors
    /// If the store takes no writes.
    pub fn remove(data: &Data) -> CommandResult {
        let mut batch = WriteBatch::new();
        Position::add_removal(&mut batch);
        data.commit_bookkeeping(batch)
    }

    pub fn add_removal(batch: &mut WriteBatch) {
        batch.in_keyspace(CHANGES.number).remove(KEY);
    }

    fn text(&self) -> String {
        let Position { id, offset, database, has_search, fit } = self;
        let source = if *has_search { "search" } else { "plain" };
        let fit = FITS.iter().find(|(known, _)| known == fit).map_or("", |(_, word)| word);
        format!("{id} {offset} {database} {source} {fit}")
    }

    fn parse(text: &str) -> Option<Position> {
        let [id, offset, database, source, fit] = *text.split(' ').collect::<Vec<_>>() else {
            return None;
        };
        Some(Position {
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
            let position = Position { database: 3, has_search, fit, ..Position::new("ab", 1207) };
            assert_eq!(Position::parse(&position.text()), Some(position));
        }
        assert_eq!(Position::new("ab", 7).text(), "ab 7 0 plain exact");
        for text in ["", "ab 7 0 plain", "ab -1 0 plain exact", "ab 7 0 plain later"] {
            assert_eq!(Position::parse(text), None, "{text:?}");
        }
    }
}
