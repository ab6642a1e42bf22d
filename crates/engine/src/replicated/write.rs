//! Appends records of replicated logs, and changes the tables with them.
//!
//! Lock order: the appender, then the tables.

use std::sync::{Arc, MutexGuard};

use super::codec::{ENTRY_HEADER_LENGTH, STATE_KEY};
use super::tables::{Replicas, Tables};
use crate::error::{Error, Result};
use crate::ids::{KeyspaceNumber, Sequence, ShardId, ValueTag};
use crate::log::append::{Draft, check_batch, claim_of};
use crate::log::reserve::Claim;
use crate::log::{Appender, Segment};
use crate::record::{Batch, Kind, Record, encoded_length};
use crate::store::batch::WriteBatch;
use crate::store::contents::Contents;
use crate::store::core::Core;
use crate::store::deadline::DeadlineDraft;

/// A record to append to a replicated log.
pub(super) enum RecordDraft<'a> {
    Header { shard: ShardId, key: [u8; ENTRY_HEADER_LENGTH], config: &'a [u8] },
    Effect { shard: ShardId, draft: DeadlineDraft<'a> },
    State { shard: ShardId, value: Vec<u8> },
}

impl Draft for RecordDraft<'_> {
    fn record(&self, sequence: Sequence, batch: Batch) -> Record<'_> {
        let (kind, shard, key, value) = match self {
            RecordDraft::Header { shard, key, config } => (Kind::Entry, *shard, &key[..], *config),
            RecordDraft::State { shard, value } => (Kind::State, *shard, STATE_KEY, &value[..]),
            RecordDraft::Effect { shard, draft } => {
                return draft.record_of(*shard, sequence, batch);
            }
        };
        let keyspace = KeyspaceNumber::DEFAULT;
        let tag = ValueTag::PLAIN;
        Record { kind, batch, shard, keyspace, sequence, expires_at: None, tag, key, value }
    }

    fn encoded_length(&self) -> u64 {
        match self {
            RecordDraft::Header { key, config, .. } => {
                encoded_length(key.len(), config.len(), None)
            }
            RecordDraft::State { value, .. } => encoded_length(STATE_KEY.len(), value.len(), None),
            RecordDraft::Effect { draft, .. } => draft.encoded_length(),
        }
    }

    /// The leader refuses writes that grow the store before it creates entries. If a replica
    /// refused an entry, it would stop, and then removes could not free space.
    fn claim(&self) -> Claim {
        match self {
            RecordDraft::State { .. } => Claim::Compaction,
            RecordDraft::Header { .. } | RecordDraft::Effect { .. } => Claim::Remove,
        }
    }
}

/// Checks that an entry can have these effects. Call this first, because a log that refuses an
/// entry cannot continue.
///
/// # Errors
/// [`Error::TooLarge`].
pub fn check_effects(batch: &WriteBatch) -> Result<()> {
    let header = encoded_length(ENTRY_HEADER_LENGTH, 0, None);
    let effects = batch.operations().map(|operation| operation.encoded_length());
    check_batch(std::iter::once(header).chain(effects)).map(drop)
}

/// The place of an appended batch.
pub(super) struct Written {
    pub(super) segment: Arc<Segment>,
    pub(super) first: Sequence,
    pub(super) offset: u64,
    pub(super) header: u64,
    pub(super) length: u64,
}

pub(super) fn write(appender: &mut Appender, records: &[RecordDraft<'_>]) -> Result<Written> {
    let mut written: Option<Written> = None;
    appender.append(records, claim_of(records), |_, segment, placed| match &mut written {
        Some(written) => written.length += placed.length,
        None => {
            written = Some(Written {
                segment: Arc::clone(segment),
                first: placed.sequence,
                offset: placed.offset,
                header: placed.length,
                length: placed.length,
            });
        }
    })?;
    Ok(written.expect("a batch is not empty"))
}

impl Tables {
    /// The log of a shard that has a replica on this node.
    pub(super) fn replica(&mut self, shard: ShardId) -> Result<&mut super::tables::ShardLog> {
        let log = self.shards.get_mut(&shard).filter(|log| log.is_here());
        log.ok_or(Error::NoReplica { shard })
    }
}

/// The end of the log and the tables, locked so that they change together.
pub struct LockedLogs<'a> {
    pub(super) contents: &'a Contents,
    pub(super) replicas: &'a Replicas,
    // Unlocked in this order.
    pub(super) tables: MutexGuard<'a, Tables>,
    pub(super) appender: MutexGuard<'a, Appender>,
}

impl<'a> LockedLogs<'a> {
    /// Locks the tables, after the appender.
    pub fn new(
        contents: &'a Contents,
        appender: MutexGuard<'a, Appender>,
        replicas: &'a Replicas,
    ) -> LockedLogs<'a> {
        LockedLogs { contents, replicas, tables: replicas.lock(), appender }
    }

    /// Runs `change` with both locks, unless the store is closed.
    pub(super) fn change(
        core: &'a Core,
        change: impl FnOnce(&mut LockedLogs<'a>) -> Result<()>,
    ) -> Result<()> {
        let appender = core.log_end.lock();
        // Checked under the lock, which closing the store takes as well. Afterwards another process
        // may own the log.
        core.contents.check_open()?;
        let mut logs = LockedLogs::new(&core.contents, appender, &core.replicas);
        change(&mut logs)?;
        drop(logs);
        core.syncer.after_write();
        Ok(())
    }
}
