//! The part of a checkpoint that describes one index.

use std::sync::Arc;

use aryavarth::KeyspaceNumber;
use aryavarth_base::containment::contain_panic;
use aryavarth_postings::{Segment, SegmentDirectory};
use aryavarth_query::Definition;
use aryavarth_resp::OwnedRequest;
use aryavarth_search_index::{Index, SavedIndex};

use super::{LiveIndex, Phase, SAVE_TIMEOUT};
use crate::changes::ScanProgress;
use crate::error::Result;

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct SavedLiveIndex {
    #[prost(bytes = "vec", tag = 1)]
    name: Vec<u8>,
    #[prost(bytes = "vec", repeated, tag = 2)]
    words: Vec<Vec<u8>>,
    #[prost(uint32, tag = 3)]
    keyspace: u32,
    #[prost(message, required, tag = 4)]
    index: SavedIndex,
    /// Everything that is missing from the segments: the remainder of the scan, the pending keys
    /// and the buffered keys.
    #[prost(message, required, tag = 5)]
    unread: ScanProgress,
    #[prost(uint64, optional, tag = 6)]
    exceeded_key_limit: Option<u64>,
}

pub(crate) enum CaptureOutcome {
    Saved(Box<SavedLiveIndex>, Vec<Arc<Segment>>),
    /// The index cannot be saved, and will be rebuilt after a restart.
    Nothing,
    /// The index is locked or has in-memory segments, so the previous checkpoint should be kept.
    NotNow,
}

impl SavedLiveIndex {
    pub fn definition(&self) -> Result<Definition> {
        Ok(Definition::new(
            &self.name,
            OwnedRequest::from_arguments(self.words.iter().map(Vec::as_slice)),
        )?)
    }
}

impl LiveIndex {
    /// Captures the index for a checkpoint. Every change delivered before this call is either in
    /// the segments or among the saved unread keys.
    pub(crate) fn capture(&self) -> CaptureOutcome {
        let Some(state) = self.state.try_read_for(SAVE_TIMEOUT) else {
            return CaptureOutcome::NotNow;
        };
        let pending = self.inbox.lock();
        let has_gap = pending.has_gap;
        let keyspace = pending.keyspace.0.into();
        let exceeded_key_limit = pending.exceeded_key_limit.map(|limit| limit as u64);
        drop(pending);
        if has_gap || state.recovery.may_exclude_keys() || state.index.corruption().is_some() {
            return CaptureOutcome::Nothing;
        }
        let (index, buffered) = match contain_panic("checkpoint of an index", || state.index.save())
        {
            Ok(Ok(Some(saved))) => saved,
            Ok(Ok(None)) => return CaptureOutcome::NotNow,
            _ => return CaptureOutcome::Nothing,
        };
        let mut unread = self.inbox.scan().clone();
        unread.add(buffered);
        unread.add(self.inbox.pending_keys());
        let name = self.name.clone();
        let words = self.words.args().iter().map(Vec::from).collect();
        let saved = SavedLiveIndex { name, words, keyspace, index, unread, exceeded_key_limit };
        CaptureOutcome::Saved(saved.into(), state.index.segments().to_vec())
    }

    /// Restores a newly created index from a checkpoint. The caller must then deliver all changes
    /// made since the checkpoint.
    pub(crate) fn restore(
        &self,
        saved: SavedLiveIndex,
        folder: &Arc<SegmentDirectory>,
    ) -> Result<()> {
        let mut state = self.state.write();
        let Phase::New(graphs) = &state.phase else { return Ok(()) };
        let resume = || Index::new(Arc::clone(&self.schema), graphs).restore(saved.index, folder);
        state.index =
            contain_panic(format_args!("files of {}", self.name.escape_ascii()), resume)??;
        state.phase = Phase::Loading;
        *self.inbox.scan() = saved.unread;
        let mut pending = self.inbox.lock();
        (pending.has_gap, pending.keyspace) = (false, KeyspaceNumber(saved.keyspace as u16));
        pending.exceeded_key_limit = saved.exceeded_key_limit.map(|limit| limit as usize);
        Ok(())
    }

    /// Moves the pending keys into the initial scan, so that the index is not considered complete
    /// until it has read them.
    pub(crate) fn load_pending(&self) {
        let _state = self.state.write();
        let mut keys = self.inbox.lock().take(usize::MAX);
        let mut scan = self.inbox.scan();
        keys.extend(scan.take(usize::MAX));
        scan.add(keys);
    }
}
