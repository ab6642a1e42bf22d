//! The stored feed, a replication feed whose in-memory backlog is the tail of the persistent change
//! stream. It shares its ID, offsets and bytes with the stream's
//! [spans](aryavarth_keyspace::changes::spans).
//!
//! # Invariant
//! - A replica receives nothing, not even a `PING`, before its span has committed. The next leader
//!   therefore knows every offset that a replica can ask for.

use aryavarth::WriteBatch;
use aryavarth_connections::clients::ClientId;
use aryavarth_keyspace::Data;
use aryavarth_keyspace::changes::backlog::Backlog;
use aryavarth_keyspace::changes::spans::{ReplicationCursor, ReplicationSpan};
use aryavarth_keyspace::error::{CommandResult, LEADERSHIP_LOST};
use aryavarth_resp::Command;
use aryavarth_settings::ReplicaFormat;
use aryavarth_write_path::{BatchAnnotation, QueueId, QueueState, ReplicaSignal};
use parking_lot::MutexGuard;

use super::{History, ReplicaPhase, ReplicationFeed, packed};

#[derive(Default)]
pub(super) struct StoredFeedState {
    /// Encoded commands that change no data, such as `PING`, waiting to be committed in a batch.
    pub messages: Vec<u8>,
    /// Whether any messages have been dropped since the last batch.
    has_lost: bool,
}

impl ReplicationFeed {
    pub fn is_persistent(&self) -> bool {
        self.history.lock().stored.is_some()
    }

    /// Returns whether the feed can [join](ReplicationFeed::attach_to_change_stream) the change
    /// stream without forcing any replica to resynchronize.
    pub fn can_attach_to_change_stream(&self) -> bool {
        self.history.lock().may_join()
    }

    /// Enables the replication feed, starting at the current end of the change stream. The caller
    /// must have locked all keys.
    pub fn attach_to_change_stream(&self, cursor: ReplicationCursor) {
        let mut history = self.history.lock();
        if history.may_join() {
            history.id = String::from_utf8_lossy(&cursor.id).into_owned();
            history.capture_new_bytes();
            history.backlog = Backlog::starting_after(cursor.offset);
            history.tap.iter_mut().for_each(|tap| tap.offset = cursor.offset);
            (history.changed_until, history.joined_at) = (cursor.offset, cursor.offset);
            (history.field_deadlines_until, history.selected) = (0, None);
            (history.stored, history.previous) = (Some(StoredFeedState::default()), None);
            self.observed.set_replication_feed_enabled(true);
        }
    }

    /// Retains all new changes for a replica while it catches up from the change stream. Returns
    /// the replication ID and the offset up to which the replica must read that stream, or `None`
    /// if the feed is not being persisted in the change stream.
    pub fn retain_backlog_for_replica(&self, client: ClientId) -> Option<(String, u64)> {
        let mut history = self.history.lock();
        let offset = history.stored.is_some().then(|| history.backlog.end_offset())?;
        let replica = history.replica(client)?;
        (replica.phase, replica.sent) = (ReplicaPhase::Snapshot, offset);
        Some((history.id.clone(), offset))
    }

    /// Locks the write queue, or returns `None` if this node can no longer write in the feed's
    /// term.
    pub fn lock_queue<'d>(&self, data: &'d Data) -> Option<MutexGuard<'d, QueueState>> {
        let mut state = data.lock_queue(QueueId::FIRST);
        let leads =
            !data.shutdown_signal().is_closing() && data.prepare_write_if_leader(&mut state);
        let term = data.cluster().map(|_| state.term());
        (leads && self.history.lock().term == term).then_some(state)
    }

    /// Appends a committed change that is not part of any batch. If the feed is stored, blocks
    /// until the change has been persisted.
    ///
    /// # Errors
    /// Fails if the change cannot be stored.
    pub fn add_change(&self, data: &Data, commands: &[Command]) -> CommandResult {
        let kind = ReplicaSignal::Change;
        let commands = packed(commands);
        let mut history = self.history.lock();
        if history.stored.is_none() {
            if self.is_enabled() {
                history.append_signal(kind, &commands);
                self.grown.notify_all();
            }
            return Ok(());
        }
        drop(history);
        let batch = self
            .lock_queue(data)
            .ok_or(LEADERSHIP_LOST)?
            .propose_change_stream_head(vec![BatchAnnotation::Signal { kind, commands }]);
        Ok(data.await_commit(batch)?)
    }

    pub fn has_messages(&self) -> bool {
        self.history.lock().stored.as_ref().is_some_and(|it| !it.messages.is_empty())
    }

    /// Takes the queued messages, if any, and returns them as an annotation to be committed with a
    /// batch.
    pub fn take_messages(&self) -> Option<BatchAnnotation> {
        let commands = std::mem::take(self.history.lock().stored.as_mut()?).messages;
        (!commands.is_empty())
            .then_some(BatchAnnotation::Signal { kind: ReplicaSignal::Message, commands })
    }
}

impl History {
    fn may_join(&self) -> bool {
        !self.has_older_format()
            && self.relayed.is_none()
            && self.stored.is_none()
            && !self.replicas.iter().any(|it| it.phase.needs_backlog())
    }

    pub(super) fn enqueue_message(&mut self, command: &[u8]) {
        let Some(stored) = &mut self.stored else { return };
        if stored.messages.len() as u64 <= self.max_lag {
            stored.messages.extend_from_slice(command);
        } else if !std::mem::replace(&mut stored.has_lost, true) {
            tracing::warn!("messages for replicas lost: the change stream is not keeping up");
        }
        self.has_news = true;
    }

    pub(super) fn append_span(&mut self, span: &ReplicationSpan<'_>, batch: &WriteBatch) {
        if span.id != self.id.as_bytes() || span.offsets.start != self.backlog.end_offset() {
            return self.restart("the change stream has changes that the feed lacks");
        }
        span.append(batch, &mut self.backlog);
        if span.has_changes {
            self.changed_until = self.backlog.end_offset();
        }
        if span.has_field_deadlines && self.format == ReplicaFormat::Auto {
            self.drop_replicas_without_field_deadlines();
        }
    }

    /// Stops persisting the replication feed and keeps it only in memory. This is called when a
    /// batch was not recorded in the change stream. The feed can keep its replication ID, because
    /// the change stream will not use that ID again.
    pub(super) fn detach_from_change_stream(&mut self) {
        if let Some(stored) = self.stored.take() {
            tracing::warn!(
                "change not stored for replicas: they need a snapshot after the next restart or failover"
            );
            self.append_signal(ReplicaSignal::Message, &stored.messages);
        }
    }
}
