//! Replies that wait for the client to read them, or for the batches on which they depend.
//!
//! ```text
//!            sent │ may go out │ held for batch 7 │ held for batch 9
//!  bytes  ────────┼────────────┼──────────────────┼──────────────────
//!              written      held[0].start      held[1].start      end
//! ```
//!
//! # Invariants
//! - Batches may belong to different shard queues. A region is released once its batch has
//!   completed and all earlier regions are released.
//! - The starts in `held` ascend. A region without replies may be empty.
//! - Every reply after `held[0].start` is counted in its region.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use aryavarth_resp::{OwnedRequest, Protocol, Reply};
use aryavarth_write_path::{BatchError, BatchId, BatchNumber, Outcomes, QueueId};

use super::shared_parts::SharedParts;
use super::waits::{Answered, KeptWrite, Waits};
use crate::clients::Publication;
use crate::stats::Awaited;

/// Buffer capacity that an idle connection keeps.
const KEPT: usize = 512;
/// Buffer capacity that a busy connection keeps.
const MAX_KEPT: usize = 256 << 10;
/// Sent bytes are dropped from the front once they are this many.
const DROPPED_AT: usize = 256 << 10;

/// Length from which on a part of a message is shared instead of copied, in bytes.
const SHARED_FROM: usize = 16 << 10;

/// Stands for replies that depend on no batch and only wait for earlier replies.
const INDEPENDENT: BatchId = BatchId { queue_id: QueueId::FIRST, number: BatchNumber(0) };

/// A region of replies that depend on the same batch.
#[derive(Clone, Copy, Debug)]
struct Held {
    start: usize,
    number: BatchNumber,
    replies: u32,
    queue_id: QueueId,
}

impl Held {
    fn new(start: usize, batch: BatchId, replies: u32) -> Held {
        Held { start, number: batch.number, replies, queue_id: batch.queue_id }
    }

    #[inline]
    fn batch(&self) -> BatchId {
        BatchId { queue_id: self.queue_id, number: self.number }
    }
}

/// A message that is published once the replies before it may be sent. So its receivers see the
/// earlier writes of the publisher.
#[derive(Debug)]
struct PendingPublication {
    /// The number of released regions from which on it may be published.
    due: u64,
    /// Whether it belongs to a transaction that also writes. If that fails, it is dropped.
    is_in_batch: bool,
    publication: Publication,
}

/// The replies of a connection that are not sent yet.
#[derive(Debug, Default)]
pub struct Output {
    bytes: Vec<u8>,
    written: usize,
    /// Length of the newest reply, in bytes.
    newest: usize,
    /// Long messages between these bytes.
    shared: SharedParts,
    held: VecDeque<Held>,
    /// Number of regions that were ever released.
    released: u64,
    /// The requests whose clients wait for a reply.
    waits: Waits,
    lost: Vec<String>,
    /// Whether a request had no effect and may be sent again.
    may_retry: bool,
    /// Messages that the client has published.
    publications: VecDeque<PendingPublication>,
    /// Memory of these messages, in bytes.
    published: usize,
    /// Whether anything was sent since the last call of `shrink_if_idle`.
    used: bool,
}

impl Output {
    /// Frees the buffer if nothing was sent since the last call.
    pub fn shrink_if_idle(&mut self) {
        if std::mem::take(&mut self.used) || !self.bytes.is_empty() {
            return;
        }
        if self.bytes.capacity() > KEPT {
            self.bytes = Vec::new();
        }
        self.waits.shrink();
    }

    /// The buffer to which replies are appended.
    #[inline]
    pub fn buffer(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    /// Where the next reply will start.
    #[inline]
    pub fn end(&self) -> usize {
        self.bytes.len()
    }

    /// Bytes that are not sent yet.
    #[inline]
    pub fn pending(&self) -> usize {
        self.bytes.len() - self.written + self.shared.unsent()
    }

    /// As [`pending`](Output::pending), without the newest reply.
    #[inline]
    pub fn backlog(&self) -> usize {
        self.pending().saturating_sub(self.newest)
    }

    /// Appends a part of a message to the bytes of that message. `receivers` is how many connections
    /// get it.
    pub fn append_shared(&mut self, part: &Arc<[u8]>, receivers: usize) {
        if part.len() < SHARED_FROM {
            self.bytes.extend_from_slice(part);
        } else {
            self.shared.push(self.bytes.len(), part, receivers);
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

    /// Bytes of replies and messages that wait. If they are too many, the client's requests wait.
    #[inline]
    pub fn waiting(&self) -> usize {
        self.pending() + self.published
    }

    #[inline]
    pub fn memory(&self) -> usize {
        let held = self.held.capacity() * size_of::<Held>();
        let bytes = self.bytes.capacity() + self.shared.memory();
        bytes + held + self.waits.memory() + self.published
    }

    /// Whether a reply waits for a batch.
    #[inline]
    pub fn is_held(&self) -> bool {
        !self.held.is_empty()
    }

    /// Whether replies wait for a batch, or messages of the client are not published yet.
    pub fn has_unreleased(&self) -> bool {
        self.is_held() || !self.publications.is_empty()
    }

    /// Drops everything from `start` on.
    pub fn truncate(&mut self, start: usize) {
        self.bytes.truncate(start);
        self.shared.truncate(start);
    }

    /// Ends a reply that begins at `start` and depends on `batch`, if any.
    #[inline]
    pub fn replied(&mut self, start: usize, batch: Option<BatchId>) {
        self.newest = self.bytes.len().saturating_sub(start);
        let batch = batch.unwrap_or(INDEPENDENT);
        match self.held.back_mut() {
            None if batch == INDEPENDENT => {}
            Some(last) if last.batch() == batch => last.replies += 1,
            _ => self.held.push_back(Held::new(start, batch, 1)),
        }
    }

    /// Records that a command without a reply depends on `batch`. Later replies must wait for it,
    /// too.
    #[inline]
    pub fn depends_silently(&mut self, batch: BatchId) {
        if self.held.back().is_none_or(|last| last.batch() != batch) {
            self.held.push_back(Held::new(self.bytes.len(), batch, 0));
        }
    }

    /// Records that a request had no effect and may be sent again.
    #[inline]
    pub fn note_retry(&mut self) {
        self.may_retry = true;
    }

    /// Whether a request had no effect and may be sent again. For nodes that forward requests.
    #[inline]
    pub fn may_retry(&self) -> bool {
        self.may_retry
    }

    /// Records that a client waits for the newest reply.
    #[inline]
    pub fn note_wait(&mut self, request: Awaited) {
        self.waits.add(request, self.due());
    }

    /// Keeps the words of a write that was read at `read_at`, in case its client waits for too long.
    /// `was_slow` is whether its evaluation alone took too long.
    #[inline(always)]
    pub fn keep_write(
        &mut self,
        read_at: Duration,
        was_slow: bool,
        words: impl FnOnce() -> OwnedRequest,
    ) {
        self.waits.keep(read_at, self.due(), was_slow, words);
    }

    /// Publishes a message once the newest reply may be sent. `is_in_batch` is whether that reply
    /// depends on a batch.
    pub fn publish(&mut self, publication: Publication, is_in_batch: bool) {
        let due = self.due();
        self.published += publication.size();
        self.publications.push_back(PendingPublication { due, is_in_batch, publication });
    }

    /// The next message to publish now, each once.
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

    /// The number of released regions from which on the newest reply may be sent.
    #[inline]
    fn due(&self) -> u64 {
        self.released + self.held.len() as u64
    }

    /// The next requests whose replies may be sent, each once.
    #[inline]
    pub fn next_answered(&mut self) -> Option<Answered> {
        self.waits.next_answered(self.released)
    }

    /// The next write that was kept and whose reply may be sent, each once.
    #[inline]
    pub fn next_write(&mut self) -> Option<KeptWrite> {
        self.waits.next_write(self.released)
    }

    /// [Releases](Output::release) what is committed; the bytes that may be sent now.
    #[cfg(test)]
    pub fn sendable(
        &mut self,
        write_queues: &aryavarth_write_path::WriteQueues,
        protocol: Protocol,
    ) -> &[u8] {
        self.release(|queue_id| write_queues.of(queue_id).outcomes(), protocol);
        self.ready()
    }

    /// The next bytes that may be sent now. More may follow.
    #[inline]
    pub fn ready(&self) -> &[u8] {
        let end = self.held.front().map_or(self.bytes.len(), |held| held.start);
        match self.shared.first() {
            Some(at) if at == self.written => self.shared.front(),
            Some(at) => &self.bytes[self.written..end.min(at)],
            None => &self.bytes[self.written..end],
        }
    }

    /// Records that so many of them were sent.
    pub fn sent(&mut self, bytes: usize) {
        if self.shared.first() == Some(self.written) {
            self.shared.sent(bytes);
        } else {
            self.written += bytes;
        }
        if self.written == self.bytes.len() && self.shared.is_empty() {
            // Only regions without replies can follow.
            self.held.iter_mut().for_each(|held| held.start = 0);
            self.written = 0;
            self.bytes.clear();
            self.used = true;
            if self.bytes.capacity() > MAX_KEPT {
                self.bytes = Vec::new();
            }
        } else if self.written >= DROPPED_AT && self.written >= self.bytes.len() / 2 {
            self.bytes.drain(..self.written);
            let written = self.written;
            self.held.iter_mut().for_each(|held| held.start -= written);
            self.shared.drop_front(written);
            self.written = 0;
        }
    }

    /// Releases regions whose batches have completed. Must be called soon: failures are not
    /// remembered for ever.
    pub fn release<'o>(
        &mut self,
        outcomes_of: impl Fn(QueueId) -> &'o Outcomes,
        protocol: Protocol,
    ) {
        while let Some(held) = self.held.front().copied() {
            let outcomes = outcomes_of(held.queue_id);
            if held.number > outcomes.completed() {
                return;
            }
            self.held.pop_front();
            self.released += 1;
            if let Some(error) = outcomes.failure(held.number) {
                self.may_retry |= error == BatchError::NotLed;
                self.drop_publications();
                self.replace(held, &error.to_string(), protocol);
            }
        }
    }

    /// Drops the messages of the batch that was released last, which has failed.
    fn drop_publications(&mut self) {
        let failed = self.released;
        self.publications.retain(|it| !(it.is_in_batch && it.due == failed));
        self.published = self.publications.iter().map(|it| it.publication.size()).sum();
    }

    /// The errors that have replaced replies since the last call.
    #[inline]
    pub fn take_lost(&mut self) -> Vec<String> {
        std::mem::take(&mut self.lost)
    }

    /// Replaces the replies of a failed batch by errors.
    fn replace(&mut self, held: Held, error: &str, protocol: Protocol) {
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
        self.shared.shift(held.start, moved);
    }
}

#[cfg(test)]
mod tests {
    use aryavarth_write_path::fake::write_queues;

    use super::*;
    use crate::stats::Kind;

    fn reply(output: &mut Output, text: &str, batch: Option<u64>) {
        let start = output.end();
        Reply::new(output.buffer(), Protocol::Two).simple(text);
        output.replied(start, batch.map(first));
    }

    fn first(number: u64) -> BatchId {
        BatchId { queue_id: QueueId::FIRST, number: BatchNumber(number) }
    }

    fn sendable(output: &mut Output, write_queues: &aryavarth_write_path::WriteQueues) -> String {
        let text = output.sendable(write_queues, Protocol::Two).escape_ascii().to_string();
        text.replace("\\r\\n", " ")
    }

    #[test]
    fn replies_wait_for_their_batch_and_for_each_other() {
        let mut output = Output::default();
        let write_queues = write_queues(1);
        let outcomes = write_queues.of(QueueId::FIRST).outcomes();
        reply(&mut output, "a", None);
        reply(&mut output, "b", Some(1));
        reply(&mut output, "c", None);
        reply(&mut output, "d", Some(2));
        assert_eq!(sendable(&mut output, &write_queues), "+a ");
        outcomes.complete(BatchNumber(1));
        assert_eq!(sendable(&mut output, &write_queues), "+a +b +c ");
        output.sent(12);
        outcomes.complete(BatchNumber(2));
        assert_eq!(sendable(&mut output, &write_queues), "+d ");
        assert!(!output.is_held());
    }

    #[test]
    fn what_is_not_answered_holds_what_follows() {
        let mut output = Output::default();
        let write_queues = write_queues(1);
        let outcomes = write_queues.of(QueueId::FIRST).outcomes();
        reply(&mut output, "a", None);
        output.depends_silently(first(1));
        output.depends_silently(first(1));
        assert_eq!(sendable(&mut output, &write_queues), "+a ");
        output.sent(4);
        assert!(output.is_held());
        reply(&mut output, "b", Some(1));
        output.depends_silently(first(2));
        reply(&mut output, "c", None);
        assert_eq!(sendable(&mut output, &write_queues), "");
        outcomes.fail(
            BatchNumber(2)..=BatchNumber(2),
            &BatchError::Refused("no reply waits for this".to_owned()),
        );
        outcomes.complete(BatchNumber(2));
        assert_eq!(sendable(&mut output, &write_queues), "+b +c ");
        assert!(!output.is_held());
    }

    #[test]
    fn a_client_waits_until_the_batch_has_completed() {
        let mut output = Output::default();
        let write_queues = write_queues(1);
        let outcomes = write_queues.of(QueueId::FIRST).outcomes();
        let request = |kind, milli| Awaited { kind, read_at: Duration::from_millis(milli) };
        reply(&mut output, "read", None);
        output.note_wait(request(Kind::Read, 1));
        reply(&mut output, "write", Some(1));
        output.note_wait(request(Kind::Write, 1));
        reply(&mut output, "read behind it", None);
        output.note_wait(request(Kind::Read, 1));
        let mut counts = || {
            output.sendable(&write_queues, Protocol::Two);
            let answered = std::iter::from_fn(|| output.next_answered());
            answered.map(|answered| (answered.reads, answered.writes)).collect::<Vec<_>>()
        };
        assert_eq!(counts(), [(1, 0)]);
        assert!(counts().is_empty(), "each is reported once");
        outcomes.complete(BatchNumber(1));
        assert_eq!(counts(), [(0, 1), (1, 0)]);
    }

    #[test]
    fn what_depends_on_a_failed_batch_becomes_an_error() {
        let mut output = Output::default();
        let write_queues = write_queues(1);
        let outcomes = write_queues.of(QueueId::FIRST).outcomes();
        reply(&mut output, "a", None);
        reply(&mut output, "b", Some(1));
        reply(&mut output, "c", None);
        reply(&mut output, "d", Some(2));
        reply(&mut output, "e", Some(3));
        let no = BatchError::Refused("no".to_owned());
        outcomes.fail(BatchNumber(1)..=BatchNumber(1), &no);
        outcomes.fail(BatchNumber(3)..=BatchNumber(3), &no);
        outcomes.complete(BatchNumber(3));
        assert_eq!(sendable(&mut output, &write_queues), "+a -ERR no +c +d -ERR no ");
    }

    #[test]
    fn a_request_may_be_sent_again_if_its_batch_was_not_logged() {
        let mut output = Output::default();
        let write_queues = write_queues(1);
        let outcomes = write_queues.of(QueueId::FIRST).outcomes();
        let errors = [BatchError::Undecided("no majority".to_owned()), BatchError::NotLed];
        for (number, error) in (1..).zip(errors) {
            reply(&mut output, "a", Some(number));
            outcomes.fail(BatchNumber(number)..=BatchNumber(number), &error);
            outcomes.complete(BatchNumber(number));
            output.sendable(&write_queues, Protocol::Two);
            assert_eq!(output.may_retry(), error == BatchError::NotLed);
        }
    }

    #[test]
    fn messages_follow_the_writes_before_them() {
        let mut output = Output::default();
        let write_queues = write_queues(1);
        let outcomes = write_queues.of(QueueId::FIRST).outcomes();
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
            output.sendable(&write_queues, Protocol::Two);
            std::iter::from_fn(|| output.next_publication())
                .map(|it| it.receivers)
                .collect::<Vec<_>>()
        };
        assert_eq!(next(), [1]);
        outcomes.complete(BatchNumber(1));
        assert_eq!(next(), [2]);
        outcomes.fail(BatchNumber(2)..=BatchNumber(2), &BatchError::Refused("no".to_owned()));
        outcomes.complete(BatchNumber(2));
        assert_eq!(next(), [4], "a transaction that fails publishes nothing");
    }
}
