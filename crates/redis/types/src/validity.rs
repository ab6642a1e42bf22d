//! The rules that a value must satisfy, whichever format it arrives or leaves in.
//!
//! Values enter a store by commands, by `RESTORE` with a payload of Redis or in our stored form, by
//! RDB files, by replication and by `import`. They leave it by saves, backups, exports and
//! replication. If one entrance accepted a value that another one refuses, a client could store a
//! key with which no later backup can be restored. Therefore a decoder checks only the syntax of
//! its own format, and leaves the question of which values exist to this module.
//!
//! ```text
//!  RDB payload or file ─▶ rdb::decode, RdbReader ─┐               ┌─▶ save, backup, replica
//!  JSON of an export ───▶ types::pack ────────────┼─▶ validity ─▶ store ─▶ validity
//!  stored form ─────────▶ types::admit ───────────┘               └─▶ export
//! ```
//!
//! The rules are applied again when a value leaves the store, because an earlier release may have
//! stored an invalid one. The copy then fails with an [`InvalidKey`] instead of being unreadable.
//! Commands do not apply the rules, so that such a key can still be read, repaired and deleted.
//!
//! # Invariant
//! The rules accept every value that commands can create. For example, they say nothing about the
//! counters of a stream, which `XSETID` and `XADD` can make overflow.

use std::collections::HashSet;

use crate::rdb::{EntryId, Group, Object, Stream};
use crate::stream::Retention;

/// The reason why a value is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Defect {
    /// The bytes do not follow the syntax of their format.
    #[error("it is malformed, or has the format of another release")]
    Malformed,
    #[error("it is empty")]
    Empty,
    /// Two members, fields, consumer groups or consumers have the same name.
    #[error("names repeat")]
    RepeatedName,
    #[error("a score is not a number")]
    NotANumber,
    #[error("a stream entry has no fields")]
    EntryWithoutFields,
    /// The ids of the entries or of the pending entries do not ascend from 0-1, or an entry is
    /// above the last id of its stream.
    #[error("stream ids are out of order")]
    UnorderedIds,
    #[error("a pending entry has no consumer")]
    MissingConsumer,
    #[error("the settings of its idempotent producers are out of range")]
    Retention,
}

impl Defect {
    fn remedy(self) -> &'static str {
        match self {
            // The value may be intact, for example after a downgrade.
            Defect::Malformed => "restore a backup, or export the key with the build that wrote it",
            _ => "delete the key or write it again",
        }
    }
}

/// A key whose stored value cannot be copied, because no format could read it back.
#[derive(Debug, thiserror::Error)]
#[error("{} has an invalid value: {defect}; {}", named(key), defect.remedy())]
pub struct InvalidKey {
    pub key: Vec<u8>,
    pub defect: Defect,
}

/// Formats a key for a message, as in `key "user:1"`. A long key is truncated, and bytes that are
/// not UTF-8 are escaped as `redis-cli` reads them.
pub fn named(key: &[u8]) -> String {
    const MAX_LENGTH: usize = 100;
    let (start, is_truncated) = match str::from_utf8(key) {
        Ok(text) => {
            let start: String = text.chars().take(MAX_LENGTH).collect();
            (format!("{start:?}"), start.len() < text.len())
        }
        Err(_) => {
            let start = &key[..key.len().min(MAX_LENGTH)];
            (format!("\"{}\"", start.escape_ascii()), start.len() < key.len())
        }
    };
    format!("key {start}{}", if is_truncated { "…" } else { "" })
}

/// Checks a whole value.
///
/// # Errors
/// The first defect that was found.
pub fn check(object: &Object) -> Result<(), Defect> {
    match object {
        // A `ModuleValue` cannot be constructed with a state that its type refuses.
        Object::String(_) | Object::Module(_) => Ok(()),
        Object::List(items) => check_length(items.len()),
        Object::Set(members) => check_names(members.iter().map(Vec::as_slice)),
        Object::SortedSet(members) => {
            check_scores(members.iter().map(|(_, score)| *score))?;
            check_names(members.iter().map(|(name, _)| name.as_slice()))
        }
        Object::Hash(fields) => check_names(fields.iter().map(|field| field.name.as_slice())),
        Object::Stream(stream) => check_stream(stream),
    }
}

/// Checks the number of elements of a list, set, sorted set or hash.
pub(crate) fn check_length(length: usize) -> Result<(), Defect> {
    require(length > 0, Defect::Empty)
}

/// Checks the members of a set or a sorted set, or the field names of a hash.
pub(crate) fn check_names<'n>(names: impl Iterator<Item = &'n [u8]>) -> Result<(), Defect> {
    check_length(count_distinct(names)?)
}

/// Checks the scores of a sorted set.
pub(crate) fn check_scores(mut scores: impl Iterator<Item = f64>) -> Result<(), Defect> {
    require(!scores.any(f64::is_nan), Defect::NotANumber)
}

fn check_stream(stream: &Stream) -> Result<(), Defect> {
    let last_entry = stream.entries.checked_last_id()?;
    require(last_entry <= stream.last_id, Defect::UnorderedIds)?;
    if let Some(producers) = &stream.producers {
        let Retention { seconds, max_size } = producers.retention;
        Retention::new(seconds, max_size).ok_or(Defect::Retention)?;
    }
    count_distinct(stream.groups.iter().map(|group| group.name.as_slice()))?;
    stream.groups.iter().try_for_each(check_group)
}

fn check_group(group: &Group) -> Result<(), Defect> {
    let consumers = count_distinct(group.consumers.iter().map(|it| it.name.as_slice()))?;
    require(group.pending.is_sorted_by(|one, next| one.id < next.id), Defect::UnorderedIds)?;
    // No entry has the id 0-0, and a large stream stores its consumers under that id.
    require(group.pending.iter().all(|it| it.id != EntryId::default()), Defect::UnorderedIds)?;
    require(group.pending.iter().all(|it| it.consumer < consumers), Defect::MissingConsumer)
}

/// Returns the number of names, or an error if one of them occurs twice.
fn count_distinct<'n>(mut names: impl Iterator<Item = &'n [u8]>) -> Result<usize, Defect> {
    let mut seen = HashSet::with_capacity(names.size_hint().0);
    require(names.all(|name| seen.insert(name)), Defect::RepeatedName)?;
    Ok(seen.len())
}

pub(crate) fn require(condition: bool, defect: Defect) -> Result<(), Defect> {
    if condition { Ok(()) } else { Err(defect) }
}

#[cfg(test)]
mod tests;
