//! The part of a checkpoint that describes one index.

use std::sync::Arc;

use aryavarth::KeyspaceNumber;
use aryavarth_base::containment::contain_panic;
use aryavarth_postings::{Segment, SegmentDirectory};
use aryavarth_query::IndexDefinition;
use aryavarth_resp::OwnedRequest;
use aryavarth_search_index::{Index, SavedIndex};

use super::{LiveIndex, Phase, SAVE_TIMEOUT};
use crate::changes::ScanProgress;
use crate::error::Result;

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct IndexCheckpoint {
    #[prost(bytes = "vec", tag = 1)]
    name: Vec<u8>,
    #[prost(bytes = "vec", repeated, tag = 2)]
    words: Vec<Vec<u8>>,
    #[prost(uint32, tag = 3)]
    keyspace: u32,
    #[prost(message, required, tag = 4)]
    index: SavedIndex,
    /// The keys that the saved segments do not cover: those that the scan has not reached, those
    /// waiting to be indexed, and those still in the buffer.
    #[prost(message, required, tag = 5)]
    unread: ScanProgress,
    #[prost(uint64, optional, tag = 6)]
    exceeded_key_limit: Option<u64>,
}

pub(crate) enum CheckpointCaptureOutcome {
    Saved(Box<IndexCheckpoint>, Vec<Arc<Segment>>),
    /// The index cannot be saved, and will be rebuilt after a restart.
    Nothing,
    /// The index is locked or has in-memory segments, so the previous checkpoint should be kept.
    NotNow,
}

impl IndexCheckpoint {
    pub fn definition(&self) -> Result<IndexDefinition> {
        Ok(IndexDefinition::new(
            &self.name,
            OwnedRequest::from_arguments(self.words.iter().map(Vec::as_slice)),
        )?)
    }
}

impl LiveIndex {
    /// Captures the index for a checkpoint. The result covers every change that was delivered
    /// before this call: either the change is already in a segment, or its key is listed for
    /// reindexing.
    pub(crate) fn capture_checkpoint(&self) -> CheckpointCaptureOutcome {
        let Some(state) = self.state.try_read_for(SAVE_TIMEOUT) else {
            return CheckpointCaptureOutcome::NotNow;
        };
        let pending = self.inbox.lock();
        let has_gap = pending.has_gap;
        let keyspace = pending.keyspace.0.into();
        let exceeded_key_limit = pending.exceeded_key_limit.map(|limit| limit as u64);
        drop(pending);
        if has_gap
            || state.recovery.may_have_skipped_keys()
            || state.index.corruption_error().is_some()
        {
            return CheckpointCaptureOutcome::Nothing;
        }
        let (index, buffered) = match contain_panic("checkpoint of an index", || state.index.save())
        {
            Ok(Ok(Some(saved))) => saved,
            Ok(Ok(None)) => return CheckpointCaptureOutcome::NotNow,
            _ => return CheckpointCaptureOutcome::Nothing,
        };
        let mut unread = self.inbox.lock_scan_progress().clone();
        unread.add(buffered);
        unread.add(self.inbox.pending_keys());
        let name = self.name.clone();
        let words = self.words.args().iter().map(Vec::from).collect();
        let saved = IndexCheckpoint { name, words, keyspace, index, unread, exceeded_key_limit };
        CheckpointCaptureOutcome::Saved(saved.into(), state.index.segments().to_vec())
    }

    /// Restores a newly created index from a checkpoint. The caller must then deliver all changes
    /// made since the checkpoint.
    pub(crate) fn restore(
        &self,
        saved: IndexCheckpoint,
        folder: &Arc<SegmentDirectory>,
    ) -> Result<()> {
        let mut state = self.state.write();
        let Phase::New(graphs) = &state.phase else { return Ok(()) };
        let resume = || Index::new(Arc::clone(&self.schema), graphs).restore(saved.index, folder);
        state.index =
            contain_panic(format_args!("files of {}", self.name.escape_ascii()), resume)??;
        state.phase = Phase::Loading;
        *self.inbox.lock_scan_progress() = saved.unread;
        let mut pending = self.inbox.lock();
        (pending.has_gap, pending.keyspace) = (false, KeyspaceNumber(saved.keyspace as u16));
        pending.exceeded_key_limit = saved.exceeded_key_limit.map(|limit| limit as usize);
        Ok(())
    }

    /// Hands the keys that are waiting to be indexed over to the initial scan, so that the index is
    /// not considered complete until they have been indexed.
    pub(crate) fn move_pending_keys_to_scan(&self) {
        let _state = self.state.write();
        let mut keys = self.inbox.lock().take_batch(usize::MAX);
        let mut scan = self.inbox.lock_scan_progress();
        keys.extend(scan.take_batch(usize::MAX));
        scan.add(keys);
    }
}
