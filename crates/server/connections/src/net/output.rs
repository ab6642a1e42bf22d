//! A connection's output buffer, which holds back each reply until the write batch it depends on
//! has completed.
//!
//! A command writes its reply immediately, before the data that it wrote or read is committed.
//! Sending the reply at that point could acknowledge a write that later fails. The buffer therefore
//! groups consecutive replies that depend on the same batch into a *region*, and releases the
//! regions in order. If a batch fails, each reply in its region is replaced with an error.
//!
//! In this example, the replies for batch 9 must wait for batch 7 as well, because a client expects
//! replies in request order:
//!
//! ```text
//!            sent │ sendable   │ held for batch 7 │ held for batch 9
//!  bytes  ────────┼────────────┼──────────────────┼──────────────────
//!              written      held[0].start      held[1].start      end
//! ```
//!
//! # Invariants
//! - Batches may belong to different shard queues. A region is released once its batch has
//!   completed and all earlier regions have been released.
//! - The start offsets in `held` are in ascending order. A region without replies may be empty.
//! - Every reply after `held[0].start` is counted in its region.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use aryavarth_resp::{OwnedRequest, Protocol, Reply};
use aryavarth_write_path::{BatchError, BatchId, BatchNumber, BatchOutcomes, QueueId};

use super::shared_parts::SharedOutputChunks;
use super::waits::{ReplyLatencyTracker, RequestGroup, SlowlogCandidate};
use crate::clients::Publication;
use crate::stats::TimedRequest;

/// Maximum buffer capacity, in bytes, that an idle connection retains.
const IDLE_CAPACITY: usize = 512;
/// Maximum buffer capacity, in bytes, that an active connection retains after sending all its
/// output.
const MAX_RETAINED_CAPACITY: usize = 256 << 10;
/// Minimum number of sent bytes before they are removed from the front of the buffer.
const DRAIN_THRESHOLD: usize = 256 << 10;

/// Message parts of at least this many bytes are shared between recipients instead of copied.
const SHARING_THRESHOLD: usize = 16 << 10;

/// Placeholder batch ID for replies that depend on no batch and only have to wait for earlier
/// replies.
const INDEPENDENT: BatchId = BatchId { queue_id: QueueId::FIRST, number: BatchNumber(0) };

/// A run of consecutive replies in the output buffer that are held back until the same batch
/// completes.
#[derive(Clone, Copy, Debug)]
struct HeldRegion {
    start: usize,
    number: BatchNumber,
    replies: u32,
    queue_id: QueueId,
}

impl HeldRegion {
    fn new(start: usize, batch: BatchId, replies: u32) -> HeldRegion {
        HeldRegion { start, number: batch.number, replies, queue_id: batch.queue_id }
    }

    #[inline]
    fn batch(&self) -> BatchId {
        BatchId { queue_id: self.queue_id, number: self.number }
    }
}

/// A message that is not published until the client's earlier replies can be sent. This ensures
/// that subscribers can see the writes that the publisher made before it.
#[derive(Debug)]
struct PendingPublication {
    /// Determines when this message is published. The output buffer counts the groups of replies
    /// that it has released for sending, and the message waits until that count reaches this value.
    due: u64,
    /// Whether the message is part of a transaction that also writes, in which case it is dropped
    /// if that write fails.
    is_in_batch: bool,
    publication: Publication,
}

/// A connection's buffer of unsent replies.
#[derive(Debug, Default)]
pub struct OutputBuffer {
    bytes: Vec<u8>,
    written: usize,
    /// Length of the newest reply, in bytes.
    newest: usize,
    /// Large message payloads that are shared with other connections and interleaved with `bytes`
    /// when sent.
    shared: SharedOutputChunks,
    held: VecDeque<HeldRegion>,
    /// Total number of groups of held replies that have been released for sending so far.
    released: u64,
    /// The requests whose replies are still held, tracked to measure their latency.
    waits: ReplyLatencyTracker,
    lost: Vec<String>,
    /// Whether a request failed without taking effect, so that it is safe to retry.
    may_retry: bool,
    /// Messages published by this client that have not yet been sent to subscribers.
    publications: VecDeque<PendingPublication>,
    /// Memory used by the pending `publications`, in bytes.
    published: usize,
    /// Whether anything was sent since the last call of `shrink_if_idle`.
    used: bool,
}

impl OutputBuffer {
    /// Frees the buffer if nothing was sent since the last call.
    pub fn shrink_if_idle(&mut self) {
        if std::mem::take(&mut self.used) || !self.bytes.is_empty() {
            return;
        }
        if self.bytes.capacity() > IDLE_CAPACITY {
            self.bytes = Vec::new();
        }
        self.waits.shrink();
    }

    /// Returns the buffer to which replies are appended.
    #[inline]
    pub fn buffer(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    /// Returns the buffer offset at which the next reply will start.
    #[inline]
    pub fn end_offset(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the number of bytes that have not been sent yet.
    #[inline]
    pub fn pending_bytes(&self) -> usize {
        self.bytes.len() - self.written + self.shared.unsent_bytes()
    }

    /// Like [`pending_bytes`](OutputBuffer::pending_bytes), but excludes the most recent reply.
    #[inline]
    pub fn backlog_bytes(&self) -> usize {
        self.pending_bytes().saturating_sub(self.newest)
    }

    /// Appends `part` to the message being written, sharing it instead of copying if it is large.
    /// `receiver_count` is the number of connections that receive it.
    pub fn append_shared(&mut self, part: &Arc<[u8]>, receiver_count: usize) {
        if part.len() < SHARING_THRESHOLD {
            self.bytes.extend_from_slice(part);
        } else {
            self.shared.push(self.bytes.len(), part, receiver_count);
        }
    }

    /// Appends a reply.
    pub fn append(&mut self, reply: Vec<u8>) {
        if self.bytes.is_empty() {
            self.bytes = reply;
        } else {
            self.bytes.extend_from_slice(&reply);
        }
    }

    /// Returns the total size of unsent replies and pending publications, which is used to apply
    /// backpressure to the client's requests.
    #[inline]
    pub fn queued_bytes(&self) -> usize {
        self.pending_bytes() + self.published
    }

    #[inline]
    pub fn memory_usage(&self) -> usize {
        let held = self.held.capacity() * size_of::<HeldRegion>();
        let bytes = self.bytes.capacity() + self.shared.memory_usage();
        bytes + held + self.waits.memory_usage() + self.published
    }

    /// Returns whether any output is being held until a batch completes.
    #[inline]
    pub fn is_awaiting_commit(&self) -> bool {
        !self.held.is_empty()
    }

    /// Returns whether any reply is waiting for a batch or any of the client's messages is waiting
    /// to be published.
    pub fn has_held_output(&self) -> bool {
        self.is_awaiting_commit() || !self.publications.is_empty()
    }

    /// Discards all output from offset `start` onward.
    pub fn truncate(&mut self, start: usize) {
        self.bytes.truncate(start);
        self.shared.truncate(start);
    }

    /// Finishes the reply that begins at offset `start`. If `batch` is given, the reply is held
    /// until that batch completes.
    #[inline]
    pub fn finish_reply(&mut self, start: usize, batch: Option<BatchId>) {
        self.newest = self.bytes.len().saturating_sub(start);
        let batch = batch.unwrap_or(INDEPENDENT);
        match self.held.back_mut() {
            None if batch == INDEPENDENT => {}
            Some(last) if last.batch() == batch => last.replies += 1,
            _ => self.held.push_back(HeldRegion::new(start, batch, 1)),
        }
    }

    /// Records that a command without a reply depends on `batch`. Later replies must wait for it,
    /// too.
    #[inline]
    pub fn add_batch_dependency(&mut self, batch: BatchId) {
        if self.held.back().is_none_or(|last| last.batch() != batch) {
            self.held.push_back(HeldRegion::new(self.bytes.len(), batch, 0));
        }
    }

    /// Records that a request failed without taking effect, so that it is safe to retry.
    #[inline]
    pub fn mark_retryable(&mut self) {
        self.may_retry = true;
    }

    /// Returns whether a request failed without taking effect, so that the node that forwarded it
    /// can safely retry.
    #[inline]
    pub fn may_retry(&self) -> bool {
        self.may_retry
    }

    /// Registers the request for the most recent reply, so that its latency can be measured when
    /// the reply is released.
    #[inline]
    pub fn track_latency(&mut self, request: TimedRequest) {
        self.waits.add(request, self.due());
    }

    /// Saves the arguments of a write received at `read_at`, so that it can be added to the slow
    /// log if its reply is delayed. `was_slow` indicates that its execution alone exceeded the
    /// threshold.
    #[inline(always)]
    pub fn add_slowlog_candidate(
        &mut self,
        read_at: Duration,
        was_slow: bool,
        words: impl FnOnce() -> OwnedRequest,
    ) {
        self.waits.add_slowlog_candidate(read_at, self.due(), was_slow, words);
    }

    /// Queues a message to be published once the most recent reply is released. `is_in_batch`
    /// indicates whether that reply depends on a batch.
    pub fn publish(&mut self, publication: Publication, is_in_batch: bool) {
        let due = self.due();
        self.published += publication.size();
        self.publications.push_back(PendingPublication { due, is_in_batch, publication });
    }

    /// Removes and returns the next message that is ready to be published.
    #[inline]
    pub fn next_publication(&mut self) -> Option<Publication> {
        let next = self.publications.front()?;
        if next.due > self.released {
            return None;
        }
        let next = self.publications.pop_front()?;
        self.published -= next.publication.size();
        Some(next.publication)
    }

    /// Returns the total number of reply groups that must have been released before the most recent
    /// reply can be sent. This includes the groups that have been released already.
    #[inline]
    fn due(&self) -> u64 {
        self.released + self.held.len() as u64
    }

    /// Removes and returns the next group of requests whose replies have been released.
    #[inline]
    pub fn pop_answered_requests(&mut self) -> Option<RequestGroup> {
        self.waits.pop_answered_requests(self.released)
    }

    /// Removes and returns the next slow log candidate whose reply has been released.
    #[inline]
    pub fn next_slowlog_candidate(&mut self) -> Option<SlowlogCandidate> {
        self.waits.next_slowlog_candidate(self.released)
    }

    /// [Releases](OutputBuffer::release_completed_replies) the replies of completed batches, and
    /// returns the bytes that can be sent now.
    #[cfg(test)]
    pub fn release_and_get_sendable_bytes(
        &mut self,
        write_queues: &aryavarth_write_path::WriteQueues,
        protocol: Protocol,
    ) -> &[u8] {
        self.release_completed_replies(
            |queue_id| write_queues.get(queue_id).batch_outcomes(),
            protocol,
        );
        self.ready_bytes()
    }

    /// Returns the next contiguous slice that can be sent. More output may be ready after it.
    #[inline]
    pub fn ready_bytes(&self) -> &[u8] {
        let end = self.held.front().map_or(self.bytes.len(), |held| held.start);
        match self.shared.first_offset() {
            Some(at) if at == self.written => self.shared.front(),
            Some(at) => &self.bytes[self.written..end.min(at)],
            None => &self.bytes[self.written..end],
        }
    }

    /// Marks the given number of output bytes as written to the socket.
    pub fn mark_sent(&mut self, bytes: usize) {
        if self.shared.first_offset() == Some(self.written) {
            self.shared.mark_sent(bytes);
        } else {
            self.written += bytes;
        }
        if self.written == self.bytes.len() && self.shared.is_empty() {
            // The whole buffer has been sent, so any regions that are still held must be empty.
            self.held.iter_mut().for_each(|held| held.start = 0);
            self.written = 0;
            self.bytes.clear();
            self.used = true;
            if self.bytes.capacity() > MAX_RETAINED_CAPACITY {
                self.bytes = Vec::new();
            }
        } else if self.written >= DRAIN_THRESHOLD && self.written >= self.bytes.len() / 2 {
            self.bytes.drain(..self.written);
            let written = self.written;
            self.held.iter_mut().for_each(|held| held.start -= written);
            self.shared.shift_offsets_back(written);
            self.written = 0;
        }
    }

    /// Releases the replies whose batches have completed. Call this promptly, because batch
    /// failures are not retained indefinitely.
    pub fn release_completed_replies<'o>(
        &mut self,
        outcomes_of: impl Fn(QueueId) -> &'o BatchOutcomes,
        protocol: Protocol,
    ) {
        while let Some(held) = self.held.front().copied() {
            let outcomes = outcomes_of(held.queue_id);
            if held.number > outcomes.last_completed_batch() {
                return;
            }
            self.held.pop_front();
            self.released += 1;
            if let Some(error) = outcomes.batch_error(held.number) {
                self.may_retry |= error == BatchError::NotLed;
                self.drop_publications();
                self.replace(held, &error.to_string(), protocol);
            }
        }
    }

    /// Drops the pending publications that belong to the failed batch that was just released.
    fn drop_publications(&mut self) {
        let failed = self.released;
        self.publications.retain(|it| !(it.is_in_batch && it.due == failed));
        self.published = self.publications.iter().map(|it| it.publication.size()).sum();
    }

    /// Takes the error messages that have replaced the replies of failed batches since the last
    /// call.
    #[inline]
    pub fn take_batch_errors(&mut self) -> Vec<String> {
        std::mem::take(&mut self.lost)
    }

    /// Replaces each reply of a failed batch with an error.
    fn replace(&mut self, held: HeldRegion, error: &str, protocol: Protocol) {
        let end = self.held.front().map_or(self.bytes.len(), |next| next.start);
        let mut errors = Vec::new();
        for _ in 0..held.replies {
            Reply::new(&mut errors, protocol).error(error);
            self.lost.push(error.to_owned());
        }
        let length = errors.len();
        self.bytes.splice(held.start..end, errors);
        let moved = |start: usize| start - end + held.start + length;
        self.held.iter_mut().for_each(|later| later.start = moved(later.start));
        self.shared.remap_offsets(held.start, moved);
    }
}

#[cfg(test)]
mod tests {
    use aryavarth_write_path::fake::fake_write_queues;

    use super::*;
    use crate::stats::TimedRequestKind;

    fn reply(output: &mut OutputBuffer, text: &str, batch: Option<u64>) {
        let start = output.end_offset();
        Reply::new(output.buffer(), Protocol::Two).simple_string(text);
        output.finish_reply(start, batch.map(first));
    }

    fn first(number: u64) -> BatchId {
        BatchId { queue_id: QueueId::FIRST, number: BatchNumber(number) }
    }

    fn sendable(
        output: &mut OutputBuffer,
        write_queues: &aryavarth_write_path::WriteQueues,
    ) -> String {
        let text = output
            .release_and_get_sendable_bytes(write_queues, Protocol::Two)
            .escape_ascii()
            .to_string();
        text.replace("\\r\\n", " ")
    }

    #[test]
    fn replies_wait_for_their_batch_and_for_each_other() {
        let mut output = OutputBuffer::default();
        let write_queues = fake_write_queues(1);
        let outcomes = write_queues.get(QueueId::FIRST).batch_outcomes();
        reply(&mut output, "a", None);
        reply(&mut output, "b", Some(1));
        reply(&mut output, "c", None);
        reply(&mut output, "d", Some(2));
        assert_eq!(sendable(&mut output, &write_queues), "+a ");
        outcomes.complete_up_to(BatchNumber(1));
        assert_eq!(sendable(&mut output, &write_queues), "+a +b +c ");
        output.mark_sent(12);
        outcomes.complete_up_to(BatchNumber(2));
        assert_eq!(sendable(&mut output, &write_queues), "+d ");
        assert!(!output.is_awaiting_commit());
    }

    #[test]
    fn a_write_without_a_reply_holds_back_later_replies() {
        let mut output = OutputBuffer::default();
        let write_queues = fake_write_queues(1);
        let outcomes = write_queues.get(QueueId::FIRST).batch_outcomes();
        reply(&mut output, "a", None);
        output.add_batch_dependency(first(1));
        output.add_batch_dependency(first(1));
        assert_eq!(sendable(&mut output, &write_queues), "+a ");
        output.mark_sent(4);
        assert!(output.is_awaiting_commit());
        reply(&mut output, "b", Some(1));
        output.add_batch_dependency(first(2));
        reply(&mut output, "c", None);
        assert_eq!(sendable(&mut output, &write_queues), "");
        outcomes.fail(
            BatchNumber(2)..=BatchNumber(2),
            &BatchError::Refused("no reply waits for this".to_owned()),
        );
        outcomes.complete_up_to(BatchNumber(2));
        assert_eq!(sendable(&mut output, &write_queues), "+b +c ");
        assert!(!output.is_awaiting_commit());
    }

    #[test]
    fn a_client_waits_until_the_batch_has_completed() {
        let mut output = OutputBuffer::default();
        let write_queues = fake_write_queues(1);
        let outcomes = write_queues.get(QueueId::FIRST).batch_outcomes();
        let request = |kind, milli| TimedRequest { kind, read_at: Duration::from_millis(milli) };
        reply(&mut output, "read", None);
        output.track_latency(request(TimedRequestKind::Read, 1));
        reply(&mut output, "write", Some(1));
        output.track_latency(request(TimedRequestKind::Write, 1));
        reply(&mut output, "read behind it", None);
        output.track_latency(request(TimedRequestKind::Read, 1));
        let mut counts = || {
            output.release_and_get_sendable_bytes(&write_queues, Protocol::Two);
            let answered = std::iter::from_fn(|| output.pop_answered_requests());
            answered.map(|answered| (answered.reads, answered.writes)).collect::<Vec<_>>()
        };
        assert_eq!(counts(), [(1, 0)]);
        assert!(counts().is_empty(), "each is reported once");
        outcomes.complete_up_to(BatchNumber(1));
        assert_eq!(counts(), [(0, 1), (1, 0)]);
    }

    #[test]
    fn what_depends_on_a_failed_batch_becomes_an_error() {
        let mut output = OutputBuffer::default();
        let write_queues = fake_write_queues(1);
        let outcomes = write_queues.get(QueueId::FIRST).batch_outcomes();
        reply(&mut output, "a", None);
        reply(&mut output, "b", Some(1));
        reply(&mut output, "c", None);
        reply(&mut output, "d", Some(2));
        reply(&mut output, "e", Some(3));
        let no = BatchError::Refused("no".to_owned());
        outcomes.fail(BatchNumber(1)..=BatchNumber(1), &no);
        outcomes.fail(BatchNumber(3)..=BatchNumber(3), &no);
        outcomes.complete_up_to(BatchNumber(3));
        assert_eq!(sendable(&mut output, &write_queues), "+a -ERR no +c +d -ERR no ");
    }

    #[test]
    fn a_request_may_be_sent_again_if_its_batch_was_not_logged() {
        let mut output = OutputBuffer::default();
        let write_queues = fake_write_queues(1);
        let outcomes = write_queues.get(QueueId::FIRST).batch_outcomes();
        let errors = [BatchError::Undecided("no majority".to_owned()), BatchError::NotLed];
        for (number, error) in (1..).zip(errors) {
            reply(&mut output, "a", Some(number));
            outcomes.fail(BatchNumber(number)..=BatchNumber(number), &error);
            outcomes.complete_up_to(BatchNumber(number));
            output.release_and_get_sendable_bytes(&write_queues, Protocol::Two);
            assert_eq!(output.may_retry(), error == BatchError::NotLed);
        }
    }

    #[test]
    fn messages_follow_the_writes_before_them() {
        let mut output = OutputBuffer::default();
        let write_queues = fake_write_queues(1);
        let outcomes = write_queues.get(QueueId::FIRST).batch_outcomes();
        let message = |receivers| Publication { receivers, ..Publication::default() };
        output.publish(message(1), false);
        reply(&mut output, "write", Some(1));
        reply(&mut output, "publish", None);
        output.publish(message(2), false);
        reply(&mut output, "transaction", Some(2));
        output.publish(message(3), true);
        reply(&mut output, "publish", None);
        output.publish(message(4), false);
        let mut next = || {
            output.release_and_get_sendable_bytes(&write_queues, Protocol::Two);
            std::iter::from_fn(|| output.next_publication())
                .map(|it| it.receivers)
                .collect::<Vec<_>>()
        };
        assert_eq!(next(), [1]);
        outcomes.complete_up_to(BatchNumber(1));
        assert_eq!(next(), [2]);
        outcomes.fail(BatchNumber(2)..=BatchNumber(2), &BatchError::Refused("no".to_owned()));
        outcomes.complete_up_to(BatchNumber(2));
        assert_eq!(next(), [4], "a transaction that fails publishes nothing");
    }
}
