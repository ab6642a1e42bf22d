//! Appends records for replicated logs and keeps the in-memory tables consistent with them.
//!
//! Lock order: the appender, then the tables.

use std::sync::{Arc, MutexGuard};

use super::codec::{ENTRY_HEADER_LENGTH, STATE_KEY};
use super::tables::{ReplicaTables, Replicas};
use crate::error::{Error, Result};
use crate::ids::{KeyspaceNumber, Sequence, ShardId, ValueTag};
use crate::log::append::{Appendable, check_batch_size, space_claim_for_batch};
use crate::log::reserve::SpaceClaim;
use crate::log::{Appender, Segment};
use crate::record::{BatchPosition, Record, RecordKind, encoded_length};
use crate::store::contents::StoreContents;
use crate::store::core::StoreCore;
use crate::store::write::batch::WriteBatch;
use crate::store::write::deadline::PendingLogOperation;

/// A record to append to a replicated log.
pub(super) enum RecordDraft<'a> {
    Header { shard: ShardId, key: [u8; ENTRY_HEADER_LENGTH], config: &'a [u8] },
    Effect { shard: ShardId, draft: PendingLogOperation<'a> },
    State { shard: ShardId, value: Vec<u8> },
}

impl Appendable for RecordDraft<'_> {
    fn record(&self, sequence: Sequence, batch: BatchPosition) -> Record<'_> {
        let (kind, shard, key, value) = match self {
            RecordDraft::Header { shard, key, config } => {
                (RecordKind::Entry, *shard, &key[..], *config)
            }
            RecordDraft::State { shard, value } => {
                (RecordKind::State, *shard, STATE_KEY, &value[..])
            }
            RecordDraft::Effect { shard, draft } => {
                return draft.as_log_record(*shard, sequence, batch);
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

    /// Allows replicated records to use reserved disk space. This is safe because, when space is
    /// short, the leader rejects writes that would grow the store before they become log entries.
    /// It is necessary because a replica that rejected an entry would stall, and could then no
    /// longer apply the removals that would free space.
    fn claim(&self) -> SpaceClaim {
        match self {
            RecordDraft::State { .. } => SpaceClaim::Compaction,
            RecordDraft::Header { .. } | RecordDraft::Effect { .. } => SpaceClaim::Remove,
        }
    }
}

/// Checks that `batch` fits in one log entry. Call this before creating the entry, because a log
/// that rejects an entry cannot make progress.
///
/// # Errors
/// Returns [`Error::TooLarge`] if the batch does not fit.
pub fn check_batch_fits_entry(batch: &WriteBatch) -> Result<()> {
    let header = encoded_length(ENTRY_HEADER_LENGTH, 0, None);
    let effects = batch.operations().map(|operation| operation.encoded_length());
    check_batch_size(std::iter::once(header).chain(effects)).map(drop)
}

/// The location of a newly appended batch in the log.
pub(super) struct WrittenBatch {
    pub(super) segment: Arc<Segment>,
    pub(super) first: Sequence,
    pub(super) offset: u64,
    pub(super) header: u64,
    pub(super) length: u64,
}

pub(super) fn write(appender: &mut Appender, records: &[RecordDraft<'_>]) -> Result<WrittenBatch> {
    let mut written: Option<WrittenBatch> = None;
    appender.append(records, space_claim_for_batch(records), |_, segment, placed| {
        match &mut written {
            Some(written) => written.length += placed.length,
            None => {
                written = Some(WrittenBatch {
                    segment: Arc::clone(segment),
                    first: placed.sequence,
                    offset: placed.offset,
                    header: placed.length,
                    length: placed.length,
                });
            }
        }
    })?;
    Ok(written.expect("a batch is not empty"))
}

impl ReplicaTables {
    /// Returns the log of `shard`, or an error if this node has no replica of it.
    pub(super) fn local_shard_log(
        &mut self,
        shard: ShardId,
    ) -> Result<&mut super::tables::ShardLog> {
        let log = self.shards.get_mut(&shard).filter(|log| log.has_local_replica());
        log.ok_or(Error::NoReplica { shard })
    }
}

/// A guard that locks both the log appender and the replica tables, so that they are updated
/// atomically.
pub struct ReplicatedLogsGuard<'a> {
    pub(super) contents: &'a StoreContents,
    pub(super) replicas: &'a Replicas,
    // Fields are dropped in order, so the tables are unlocked before the appender.
    pub(super) tables: MutexGuard<'a, ReplicaTables>,
    pub(super) appender: MutexGuard<'a, Appender>,
}

impl<'a> ReplicatedLogsGuard<'a> {
    /// Locks the replica tables. Taking the appender's guard as an argument enforces the lock
    /// order.
    pub fn new(
        contents: &'a StoreContents,
        appender: MutexGuard<'a, Appender>,
        replicas: &'a Replicas,
    ) -> ReplicatedLogsGuard<'a> {
        ReplicatedLogsGuard { contents, replicas, tables: replicas.lock(), appender }
    }

    /// Runs `change` while holding the locks on the appender and on the replica tables. Fails if
    /// the store is closed.
    pub(super) fn with_lock(
        core: &'a StoreCore,
        change: impl FnOnce(&mut ReplicatedLogsGuard<'a>) -> Result<()>,
    ) -> Result<()> {
        let appender = core.log_end.lock();
        // Check under the appender lock, which closing the store also takes. Once the store is
        // closed, another process may own the log.
        core.contents.check_open()?;
        let mut logs = ReplicatedLogsGuard::new(&core.contents, appender, &core.replicas);
        change(&mut logs)?;
        drop(logs);
        core.syncer.run_post_write_maintenance();
        Ok(())
    }
}
