//! Sends a snapshot from the leader to a follower.
//!
//! The transfer proceeds in *rounds*. Each round is one call, to which the follower responds with
//! the position that it has reached. After a broken connection, the leader asks for that position
//! and resumes from there.
//!
//! ```text
//!  leader sends            follower responds
//!  header, data        ─▶  position
//!  header, data        ─╳  (the connection breaks)
//!  header              ─▶  position
//!  header, data        ─▶  position
//!  header, end marker  ─▶  installed
//! ```
//!
//! # Invariants
//! - A chunk is retained until the follower has confirmed all of it, so nothing is read twice.
//! - A round that carries data starts at a position that the follower has reported since the last
//!   interruption.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use aryavarth_raft::{RequestTicket, Response};
use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::{Code, Status};

use crate::entry_log::EntryId;
use crate::network::peers::{Peer, describe_status};
use crate::network::wire;
use crate::proto::snapshot_part::Part;
use crate::proto::{self, SnapshotPosition, answer};
use crate::raft::replica::Replica;
use crate::runtime;
use crate::snapshot::reader::{self, SnapshotItem};

/// Snapshot chunks are sent in pieces of at most this many bytes. If the connection breaks, only
/// the piece in transit is lost.
const MAX_PIECE_BYTES: usize = 32 << 10;
/// Number of bytes to send in the first round. Later rounds adapt to the speed of the link.
const FIRST_ROUND: usize = 512 << 10;
const LONGEST_ROUND: usize = 16 << 20;
/// An interrupted snapshot transfer remains resumable for longer the more data it has delivered. It
/// gains one second for each multiple of this many bytes that the follower has confirmed.
const BYTES_WORTH_A_SECOND: u64 = 1 << 20;
/// Upper limit for how long an interrupted snapshot is retained, as a multiple of `snapshot_idle`.
/// The lower limit is `snapshot_idle` itself.
pub(super) const MAX_TIMEOUT_FACTOR: u32 = 10;

/// Sends a snapshot to a follower and passes the response to Raft. The transfer is suspended if
/// this node loses leadership or the follower leaves the group.
pub(crate) async fn send_snapshot(replica: Arc<Replica>, peer: Arc<Peer>, ticket: RequestTicket) {
    let suspended = replica.transfers.suspended.lock().remove(&ticket.to);
    let mut outgoing = suspended.filter(|outgoing| outgoing.can_resume(&replica));
    let unneeded = replica.wait(|raft| (!raft.is_awaiting_snapshot(ticket)).then_some(()));
    tokio::select! {
        biased;
        _ = unneeded => {}
        answer = send(&replica, peer, ticket, &mut outgoing) => {
            let _ = replica.step(|state| state.raft.handle_response(ticket, answer));
            return;
        }
    }
    // Keep the snapshot for a while, so that the transfer can resume. If the leader needs this
    // follower for its quorum, it steps down while the follower is unreachable but is re-elected
    // afterwards.
    let Some(outgoing) = outgoing else { return };
    let limit = outgoing.timeout();
    let mark = (outgoing.head.id, outgoing.rounds);
    replica.transfers.suspended.lock().insert(ticket.to, outgoing);
    let mut leadership = replica.leadership.clone();
    let stopped = async { while leadership.changed().await.is_ok() {} };
    let _ = timeout(limit, stopped).await;
    replica.transfers.suspended.lock().retain(|_, it| (it.head.id, it.rounds) != mark);
}

async fn send(
    replica: &Arc<Replica>,
    mut peer: Arc<Peer>,
    ticket: RequestTicket,
    outgoing: &mut Option<OutgoingSnapshot>,
) -> Response {
    let shard = replica.shard;
    if outgoing.is_none() {
        let begun = OutgoingSnapshot::begin(replica).await;
        *outgoing = begun.inspect_err(|error| reader::log_read_error(shard, error)).ok();
    }
    let Some(outgoing) = outgoing else { return Response::Refused };
    outgoing.head.term = ticket.term.0;
    let progress = replica.transfers.begin(ticket.to, outgoing.base.index);
    let mut furthest = 0;
    let mut broken_since = None;
    loop {
        if outgoing.confirmed_bytes() > furthest {
            (furthest, broken_since) = (outgoing.confirmed_bytes(), None);
            progress.set_bytes_sent(furthest);
        }
        let confirmed_before = outgoing.confirmed_bytes();
        let outcome = outgoing.round(&peer).await;
        replica.traffic.add_sent(outgoing.confirmed_bytes().saturating_sub(confirmed_before));
        match outcome {
            Ok(Some(answer)) => return answer,
            Ok(None) => {}
            Err(status) => {
                tracing::debug!(%shard, bytes = furthest, "snapshot interrupted: {}", describe_status(&status));
                let broken_for = broken_since.get_or_insert_with(Instant::now).elapsed();
                if is_refusal(&status) || broken_for > outgoing.timeout() {
                    return Response::Refused;
                }
                tokio::time::sleep(Duration::from_millis(replica.timing.heartbeat)).await;
                // The follower may have restarted at another address.
                peer = replica.peer(ticket.to).unwrap_or(peer);
                peer.snapshots.reconnect(replica.timing);
            }
        }
    }
}

/// Returns whether `status` means that the snapshot cannot be resumed. A broken connection never
/// produces these codes.
fn is_refusal(status: &Status) -> bool {
    use Code::{Aborted, FailedPrecondition, InvalidArgument};
    matches!(status.code(), Aborted | FailedPrecondition | InvalidArgument)
}

/// A snapshot that is being sent.
pub(super) struct OutgoingSnapshot {
    head: proto::SnapshotHead,
    base: EntryId,
    /// The number of snapshots that this replica had itself received when the transfer started.
    snapshots: Option<u64>,
    /// The source of further chunks, or `None` once all have been read.
    reader: Option<mpsc::Receiver<SnapshotItem>>,
    /// The position that the follower last reported.
    position: SnapshotPosition,
    /// Whether the last round got no response, in which case the follower's position is unknown.
    is_broken: bool,
    /// The chunks that the follower has not fully confirmed, starting with the one at `position`.
    unconfirmed: VecDeque<Bytes>,
    /// Total size of the fully confirmed chunks, in bytes.
    earlier_bytes: u64,
    rounds: u64,
    round_bytes: usize,
    idle: Duration,
}

impl OutgoingSnapshot {
    /// Begins a snapshot of the applied state.
    async fn begin(replica: &Arc<Replica>) -> aryavarth::Result<OutgoingSnapshot> {
        let shard = replica.shard;
        let _unchanged = replica.gate.read_lock_records().await;
        let state = replica.log.state();
        let applied = state.applied.zip(state.config);
        let (base, (_, config)) = applied.ok_or(aryavarth::Error::NoReplica { shard })?;
        let split_off = replica.store.split_off(shard)?;
        tracing::debug!(%shard, "sending a snapshot");
        Ok(OutgoingSnapshot {
            head: proto::SnapshotHead {
                shard: u32::from(shard.0),
                from: replica.node.0,
                term: 0,
                base: Some(wire::encode_id(base)),
                config: config.into(),
                split_off: split_off.iter().map(|shard| u32::from(shard.0)).collect(),
                id: runtime::random(),
            },
            base,
            snapshots: replica.gate.received_snapshot_count(),
            reader: Some(reader::start(replica, split_off)?),
            position: SnapshotPosition::default(),
            is_broken: false,
            unconfirmed: VecDeque::new(),
            earlier_bytes: 0,
            rounds: 0,
            round_bytes: FIRST_ROUND,
            idle: Duration::from_millis(replica.timing.snapshot_idle),
        })
    }

    /// Returns whether the interrupted transfer can be resumed. That is the case if all changes
    /// since the snapshot started came from entries that are still in the log, and none of those
    /// entries changed the membership.
    fn can_resume(&self, replica: &Replica) -> bool {
        let state = replica.log.state();
        replica.gate.received_snapshot_count() == self.snapshots
            && state.purged.is_none_or(|purged| purged.index <= self.base.index)
            && state.config.is_some_and(|(id, _)| id.index <= self.base.index)
    }

    fn confirmed_bytes(&self) -> u64 {
        self.earlier_bytes + self.position.offset
    }

    /// Returns how long an interruption may last before the snapshot is abandoned. During that
    /// time, the leader does not purge the log entries that follow the snapshot's base entry.
    fn timeout(&self) -> Duration {
        let worth = Duration::from_secs(self.confirmed_bytes() / BYTES_WORTH_A_SECOND);
        worth.clamp(self.idle, self.idle * MAX_TIMEOUT_FACTOR)
    }

    /// Sends the next portion of the snapshot in one request. If that completes the transfer,
    /// returns the response to pass on to Raft.
    async fn round(&mut self, peer: &Peer) -> Result<Option<Response>, Status> {
        self.rounds += 1;
        let only_asks = std::mem::replace(&mut self.is_broken, true);
        let ends = !only_asks && self.reader.is_none() && self.unconfirmed.is_empty();
        // Allow the final round much more time, because installation may delete many records.
        // Keep-alive messages still detect a dead connection.
        let within = if ends { self.idle.saturating_mul(1_000) } else { self.idle };
        let begun = Instant::now();
        let goal = self.idle / 8;
        let (parts, queued) = mpsc::channel(2);
        let feed = async {
            put(&parts, Part::Head(self.head.clone())).await;
            if ends {
                put(&parts, Part::End(proto::SnapshotEnd { chunks: self.position.chunk })).await;
            } else if !only_asks
                && let Ok(Err(status)) = timeout_at(begun + goal, self.put_pieces(&parts)).await
            {
                return status;
            }
            drop(parts);
            std::future::pending().await
        };
        let answer = tokio::select! {
            biased;
            status = feed => Err(status),
            answer = timeout(within, peer.snapshots.install_snapshot(queued, within)) => {
                answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer")))
            }
        };
        // Adjust the number of bytes per round according to how long this round took. Backpressure
        // alone is not enough, because network buffers instantly accept megabytes that a slow link
        // cannot deliver within the timeout.
        if begun.elapsed() > 2 * goal {
            self.round_bytes = (self.round_bytes / 2).max(MAX_PIECE_BYTES);
        } else if begun.elapsed() < goal && answer.is_ok() && !only_asks {
            self.round_bytes = (self.round_bytes * 2).min(LONGEST_ROUND);
        }
        let answer = answer?;
        match answer.body {
            Some(answer::Body::Received(position)) => self.confirm(position).map(|()| None),
            _ => Ok(Some(wire::decode_response(&answer))),
        }
    }

    /// Queues the snapshot data for one round of the transfer, which is about `round_bytes` bytes.
    /// This method is cancel safe.
    async fn put_pieces(
        &mut self,
        parts: &mpsc::Sender<proto::SnapshotPart>,
    ) -> Result<(), Status> {
        let mut place = 0;
        let mut offset = self.position.offset as usize;
        let mut sent = 0;
        let kept = self.unconfirmed.front().map_or(0, Bytes::len);
        assert!(offset <= kept, "a chunk is kept until the follower has confirmed all of it");
        while sent < self.round_bytes {
            let Some(chunk) = self.unconfirmed.get(place) else {
                let Some(reader) = &mut self.reader else { break };
                match reader.recv().await {
                    Some(SnapshotItem::Chunk(chunk)) => self.unconfirmed.push_back(chunk),
                    Some(SnapshotItem::End) => self.reader = None,
                    None => {
                        return Err(Status::aborted("the replica was split, or cannot be read"));
                    }
                }
                continue;
            };
            let end = chunk.len().min(offset + MAX_PIECE_BYTES);
            let data = chunk.slice(offset..end);
            let ends_chunk = end == chunk.len();
            let chunk = self.position.chunk + place as u64;
            let start = Some(SnapshotPosition { chunk, offset: offset as u64 });
            sent += data.len();
            put(parts, Part::Piece(proto::SnapshotPiece { start, data, ends_chunk })).await;
            (place, offset) = if ends_chunk { (place + 1, 0) } else { (place, end) };
        }
        Ok(())
    }

    /// Drops the buffered chunks before `position`, which the follower has confirmed receiving.
    fn confirm(&mut self, position: SnapshotPosition) -> Result<(), Status> {
        let count = position.chunk.checked_sub(self.position.chunk);
        let is_kept = |count: &usize| match self.unconfirmed.get(*count) {
            Some(chunk) => position.offset <= chunk.len() as u64,
            None => *count == self.unconfirmed.len() && position.offset == 0,
        };
        let count = count.and_then(|count| usize::try_from(count).ok()).filter(is_kept);
        let count = count.ok_or_else(|| Status::aborted("the follower has lost earlier chunks"))?;
        self.earlier_bytes +=
            self.unconfirmed.drain(..count).map(|it| it.len() as u64).sum::<u64>();
        (self.position, self.is_broken) = (position, false);
        Ok(())
    }
}

async fn put(parts: &mpsc::Sender<proto::SnapshotPart>, part: Part) {
    // Ignore send errors. If the call has already finished, its result reports the reason.
    let _ = parts.send(proto::SnapshotPart { part: Some(part) }).await;
}
