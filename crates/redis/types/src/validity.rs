//! The validity rules that every value must satisfy, regardless of the format it is imported from
//! or exported to.
//!
//! Values enter a store through commands, `RESTORE` (with either a Redis payload or our storage
//! format), RDB files, replication and `import`. They leave it through saves, backups, exports and
//! replication. If one input path accepted a value that another rejects, a client could store a key
//! that makes every later backup impossible to restore. Each decoder therefore checks only the
//! syntax of its own format, and this module alone decides which values are valid.
//!
//! ```text
//!  RDB payload or file ─▶ rdb::decode, RdbReader ─┐               ┌─▶ save, backup, replica
//!  JSON of an export ───▶ types::pack ────────────┼─▶ validity ─▶ store ─▶ validity
//!  stored form ─────────▶ types::admit ───────────┘               └─▶ export
//! ```
//!
//! The rules are checked again when a value leaves the store, because an earlier release may have
//! stored an invalid one. The export then fails with an [`InvalidKey`] rather than producing
//! unreadable output. Commands do not apply the rules, so such a key can still be read, repaired
//! and deleted.
//!
//! # Invariant
//! The rules accept every value that commands can create. For example, they do not constrain a
//! stream's counters, which `XSETID` and `XADD` can cause to overflow.

use std::collections::HashSet;

use crate::rdb::{ConsumerGroup, EntryId, Object, Stream};
use crate::stream::MessageRetention;

/// The reason why a value is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ValueValidationError {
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
    /// Entry IDs or pending entry IDs are not strictly ascending or are below 0-1, or an entry's ID
    /// exceeds the stream's last ID.
    #[error("stream ids are out of order")]
    UnorderedIds,
    #[error("a pending entry has no consumer")]
    MissingConsumer,
    #[error("the settings of its idempotent producers are out of range")]
    Retention,
}

impl ValueValidationError {
    fn remedy(self) -> &'static str {
        match self {
            // Do not suggest deleting the key, because the value may be intact, for example after a
            // downgrade.
            ValueValidationError::Malformed => {
                "restore a backup, or export the key with the build that wrote it"
            }
            _ => "delete the key or write it again",
        }
    }
}

/// The error for a key that cannot be exported because its stored value is invalid. Such a value
/// could not be imported again, whichever export format was used.
#[derive(Debug, thiserror::Error)]
#[error("{} has an invalid value: {defect}; {}", format_key_for_message(key), defect.remedy())]
pub struct InvalidKey {
    pub key: Vec<u8>,
    pub defect: ValueValidationError,
}

/// Formats a key for a message, as in `key "user:1"`. A long key is truncated, and bytes that are
/// not UTF-8 are escaped in the syntax that `redis-cli` accepts.
pub fn format_key_for_message(key: &[u8]) -> String {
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

/// Checks a complete value against the validity rules.
///
/// # Errors
/// Returns the first defect found.
pub fn validate_object(object: &Object) -> Result<(), ValueValidationError> {
    match object {
        // Every string is valid, and a `ModuleValue` is validated when it is constructed.
        Object::String(_) | Object::Module(_) => Ok(()),
        Object::List(items) => check_not_empty(items.len()),
        Object::Set(members) => check_unique_names(members.iter().map(Vec::as_slice)),
        Object::SortedSet(members) => {
            check_scores(members.iter().map(|(_, score)| *score))?;
            check_unique_names(members.iter().map(|(name, _)| name.as_slice()))
        }
        Object::Hash(fields) => {
            check_unique_names(fields.iter().map(|field| field.name.as_slice()))
        }
        Object::Stream(stream) => check_stream(stream),
    }
}

/// Checks that a list, set, sorted set or hash is not empty.
pub(crate) fn check_not_empty(length: usize) -> Result<(), ValueValidationError> {
    ensure_valid(length > 0, ValueValidationError::Empty)
}

/// Checks that there is at least one member or field name, and that none is duplicated.
pub(crate) fn check_unique_names<'n>(
    names: impl Iterator<Item = &'n [u8]>,
) -> Result<(), ValueValidationError> {
    check_not_empty(count_distinct(names)?)
}

/// Checks that no score in a sorted set is NaN.
pub(crate) fn check_scores(
    mut scores: impl Iterator<Item = f64>,
) -> Result<(), ValueValidationError> {
    ensure_valid(!scores.any(f64::is_nan), ValueValidationError::NotANumber)
}

fn check_stream(stream: &Stream) -> Result<(), ValueValidationError> {
    let last_entry = stream.entries.checked_last_id()?;
    ensure_valid(last_entry <= stream.last_id, ValueValidationError::UnorderedIds)?;
    if let Some(producers) = &stream.producers {
        let MessageRetention { seconds, max_size } = producers.retention;
        MessageRetention::new(seconds, max_size).ok_or(ValueValidationError::Retention)?;
    }
    count_distinct(stream.groups.iter().map(|group| group.name.as_slice()))?;
    stream.groups.iter().try_for_each(check_group)
}

fn check_group(group: &ConsumerGroup) -> Result<(), ValueValidationError> {
    let consumers = count_distinct(group.consumers.iter().map(|it| it.name.as_slice()))?;
    ensure_valid(
        group.pending.is_sorted_by(|one, next| one.id < next.id),
        ValueValidationError::UnorderedIds,
    )?;
    // Reject a pending entry with the ID 0-0. No real entry can have this ID, and large streams use
    // it as the key prefix for their consumers.
    ensure_valid(
        group.pending.iter().all(|it| it.id != EntryId::default()),
        ValueValidationError::UnorderedIds,
    )?;
    ensure_valid(
        group.pending.iter().all(|it| it.consumer < consumers),
        ValueValidationError::MissingConsumer,
    )
}

/// Returns the number of names, or an error if one of them occurs twice.
fn count_distinct<'n>(
    mut names: impl Iterator<Item = &'n [u8]>,
) -> Result<usize, ValueValidationError> {
    let mut seen = HashSet::with_capacity(names.size_hint().0);
    ensure_valid(names.all(|name| seen.insert(name)), ValueValidationError::RepeatedName)?;
    Ok(seen.len())
}

pub(crate) fn ensure_valid(
    condition: bool,
    defect: ValueValidationError,
) -> Result<(), ValueValidationError> {
    if condition { Ok(()) } else { Err(defect) }
}

#[cfg(test)]
mod tests;
