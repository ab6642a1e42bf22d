//! A common interface to a store in a local directory or on a server.
//!
//! Subcommands work with a [`Store`] without knowing which kind it is. Operations that only one
//! kind supports are called on that variant directly.

mod catalog;
mod directory;
mod ingest;
mod large_collections;
mod span;

use std::time::Duration;

use aryavarth::{
    Entry, Keyspace, KvStore, SetOptions, SetOutcome, UnixMillis, ValueTag, WriteBatch,
};
use aryavarth_topology::reserved::{FUNCTIONS, is_reserved};
use aryavarth_types::types;

pub use catalog::{AddEntryOutcome, catalog_entries, validate_index_definition};
pub use directory::{
    Directory, check_no_interrupted_restore, invalidate_change_stream, missing_keyspace_error,
    saved_topology,
};
pub use ingest::{Batch, BatchOutcome, IngestTarget, RejectedRecord};
use large_collections::fail_on_unreadable;
pub use large_collections::{LargeCollectionReader, failure_from_dump_error};
pub use span::{Direction, KeyRange};

use crate::failure::Result;
use crate::remote::RemoteStore;

/// A key with its value and metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub key: Vec<u8>,
    /// The stored value. If values were not requested, this may be empty or contain only the byte
    /// that identifies the type.
    pub value: Vec<u8>,
    /// The tag that identifies the value's type.
    pub tag: ValueTag,
    /// The record's version, or `None` if it was read from a server.
    pub version: Option<u64>,
    /// The key's expiry time, or `None` if it has none or it was not requested.
    pub expires_at: Option<UnixMillis>,
}

impl Record {
    /// Creates a record for a string value read from a server.
    pub fn string(key: Vec<u8>, value: Vec<u8>, expires_at: Option<UnixMillis>) -> Record {
        Record { key, value, tag: ValueTag::PLAIN, version: None, expires_at }
    }
}

impl From<Entry> for Record {
    fn from(entry: Entry) -> Record {
        let Entry { key, value, tag, version, expires_at } = entry;
        let expires_at = types::key_deadline(tag, &value, expires_at);
        Record { key, value, tag, version: Some(version.0), expires_at }
    }
}

/// Selects which parts of a record to read in addition to its key. A local store may return more
/// than was requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordDetail {
    Key,
    Expiry,
    Value,
    Everything,
}

impl RecordDetail {
    pub fn has_values(self) -> bool {
        matches!(self, RecordDetail::Value | RecordDetail::Everything)
    }

    pub fn has_expiry(self) -> bool {
        matches!(self, RecordDetail::Expiry | RecordDetail::Everything)
    }
}

/// Whether an iteration continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IterationControl {
    Continue,
    Stop,
}

/// Selects records to list.
#[derive(Clone, Copy, Debug)]
pub struct Query<'a> {
    /// Only keys that begin with this prefix are listed.
    pub prefix: &'a [u8],
    pub span: KeyRange<'a>,
    /// Which parts of each record to read.
    pub detail: RecordDetail,
}

/// The precondition under which `set` writes a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetCondition {
    Always,
    IfAbsent,
    IfPresent,
}

/// The precondition and time to live for a `set` operation.
#[derive(Clone, Copy, Debug)]
pub struct SetParams {
    pub condition: SetCondition,
    /// The time to live. `None` if the key does not expire.
    pub ttl: Option<Duration>,
}

/// The result of a `set`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetResult {
    Written,
    /// Nothing was written, because the precondition was not met.
    Declined,
}

/// An open store.
pub enum Store {
    /// A local store, which is locked against other processes until it is closed.
    Directory(Box<Directory>),
    Server(Box<RemoteStore>),
}

impl Store {
    pub fn get_record(&mut self, key: &[u8], detail: RecordDetail) -> Result<Option<Record>> {
        match self {
            Store::Directory(directory) => {
                let Some(entry) = directory.keyspace.get_entry(key)? else { return Ok(None) };
                directory.large_collections.load_value(
                    entry.into(),
                    detail,
                    &mut fail_on_unreadable,
                )
            }
            Store::Server(server) => server.get_record(key, detail),
        }
    }

    pub fn set(&mut self, key: &[u8], value: &[u8], params: SetParams) -> Result<SetResult> {
        match self {
            Store::Directory(directory) => {
                let outcome = directory.keyspace.set_with(key, value, params.options())?;
                Ok(match outcome {
                    SetOutcome::Written(_) => SetResult::Written,
                    SetOutcome::Declined(_) => SetResult::Declined,
                })
            }
            Store::Server(server) => server.set(key, value, params),
        }
    }

    /// Removes keys atomically, and returns which of them existed.
    pub fn remove(&mut self, keys: &[Vec<u8>]) -> Result<Vec<bool>> {
        match self {
            Store::Directory(directory) => remove(&directory.keyspace, keys),
            Store::Server(server) => server.remove(keys),
        }
    }

    /// Counts the keys in `range`, or those that begin with `prefix`.
    pub fn count(&mut self, prefix: Option<&[u8]>, range: KeyRange<'_>) -> Result<u64> {
        match (self, prefix) {
            (Store::Server(server), prefix) => {
                range.check_supported_by_server()?;
                server.count(prefix)
            }
            (Store::Directory(directory), None) if !range.is_full_scan() => {
                directory.store.sweep_expired()?;
                Ok(directory.keyspace.count(range.bounds())?)
            }
            (Store::Directory(directory), None) if !belongs_to_cluster(&directory.store) => {
                directory.store.sweep_expired()?;
                let functions = directory.keyspace.contains(FUNCTIONS)?;
                Ok(directory.keyspace.len() - u64::from(functions))
            }
            (Store::Directory(directory), prefix) => {
                let count = |n, entry: aryavarth::Result<Entry>| {
                    entry.map(|entry| n + u64::from(!is_reserved(&entry.key)))
                };
                Ok(directory.keyspace.iter_prefix(prefix.unwrap_or_default()).try_fold(0, count)?)
            }
        }
    }

    /// Calls `each` once for every record that matches the query, in key order if the keyspace is
    /// ordered. When values are requested from a server, keys of unknown types are skipped. Returns
    /// the number of skipped keys.
    pub fn list(
        &mut self,
        query: &Query<'_>,
        each: &mut dyn FnMut(Record) -> Result<IterationControl>,
    ) -> Result<u64> {
        match self {
            Store::Directory(directory) => {
                for entry in query.span.entries(&directory.keyspace, query.prefix) {
                    let entry = entry?;
                    if is_reserved(&entry.key) {
                        continue;
                    }
                    let all = &directory.large_collections;
                    let record =
                        all.load_value(entry.into(), query.detail, &mut fail_on_unreadable)?;
                    if let Some(record) = record
                        && each(record)? == IterationControl::Stop
                    {
                        break;
                    }
                }
                Ok(0)
            }
            Store::Server(server) => {
                query.span.check_supported_by_server()?;
                server.list(query, each)
            }
        }
    }

    pub fn close(self) -> Result<()> {
        match self {
            Store::Directory(directory) => Ok(directory.store.close()?),
            Store::Server(_) => Ok(()),
        }
    }
}

/// Returns whether the store belongs to a cluster node, in which case direct writes would bypass
/// replication.
pub fn belongs_to_cluster(store: &KvStore) -> bool {
    !store.replicated_shards().is_empty()
}

impl SetParams {
    fn options(self) -> SetOptions<'static> {
        let options = match self.condition {
            SetCondition::Always => SetOptions::new(),
            SetCondition::IfAbsent => SetOptions::new().only_if_absent(),
            SetCondition::IfPresent => SetOptions::new().only_if_present(),
        };
        self.ttl.map_or(options, |ttl| options.expire_in(ttl))
    }
}

fn remove(keyspace: &Keyspace, keys: &[Vec<u8>]) -> Result<Vec<bool>> {
    let mut batch = WriteBatch::new();
    let mut found = Vec::with_capacity(keys.len());
    for key in keys {
        // The check cannot race with the removal, because this process has exclusive access to the
        // store.
        let there = keyspace.contains(key)?;
        if there {
            batch.remove(&key[..]);
        }
        found.push(there);
    }
    if !batch.is_empty() {
        keyspace.write(&batch)?;
    }
    Ok(found)
}
