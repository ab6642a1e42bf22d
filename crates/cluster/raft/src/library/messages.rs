//! Converts requests and responses to and from raft-rs messages. Bytes received from a peer never
//! reach the protobuf parser of raft-rs.

use aryavarth::{EntryId, EntryIndex, Term};
use aryavarth_topology::NodeId;
use raft_rs::eraftpb::Message;
use raft_rs::eraftpb::MessageType::{self, *};
use raft_rs::{CAMPAIGN_TRANSFER, Progress, ProgressState, SnapshotStatus};

use super::numbers::{
    self, entry_id_from_raft_rs, from_raft_rs_index, from_raft_rs_term, raft_rs_entry_index,
    raft_rs_entry_term,
};
use super::{RaftRsAdapter, storage};
use crate::protocol::{ElectionKind, RequestBody, RequestSummary, RequestTicket, Response};

/// What raft-rs wants to send to a follower.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReplicationMode {
    /// Send a single request with entries starting at this index, to find out whether the logs
    /// match.
    Probe(EntryIndex),
    /// Pipeline the entries starting at this index, without waiting for responses.
    Stream(EntryIndex),
    Snapshot,
}

fn message(msg_type: MessageType, from: NodeId, term: Term) -> Message {
    Message { msg_type, from: from.0, term: numbers::to_raft_rs_term(term), ..Message::default() }
}

impl RaftRsAdapter {
    fn step(&mut self, message: Message) {
        // The result can be ignored because `step` only fails for proposals.
        let _ = self.raw.raft.step(message);
    }

    pub(super) fn step_local_message(&mut self, kind: MessageType) {
        self.step(message(kind, self.node(), self.vote().term));
    }

    fn progress_mut(&mut self, follower: NodeId) -> Option<&mut Progress> {
        self.raw.raft.mut_prs().get_mut(follower.0)
    }

    /// Passes a [validated](crate::requests) request to raft-rs and returns the response.
    pub fn receive<D>(&mut self, from: NodeId, term: Term, body: &RequestBody<D>) -> Response {
        let (kind, position, committed) = match *body {
            RequestBody::Vote { ballot: ElectionKind::PreVote, last, committed } => {
                (MsgRequestPreVote, last, committed)
            }
            RequestBody::Vote { last, committed, .. } => (MsgRequestVote, last, committed),
            RequestBody::Append { previous, committed, .. } => (MsgAppend, previous, committed),
            RequestBody::Heartbeat { committed, .. } => (MsgHeartbeat, None, committed),
            RequestBody::TakeOver => {
                self.campaign(ElectionKind::Transfer);
                return Response::Accepted;
            }
        };
        let mut request = message(kind, from, term);
        (request.log_term, request.index) =
            (raft_rs_entry_term(position), raft_rs_entry_index(position));
        (request.commit_term, request.commit) =
            (raft_rs_entry_term(committed), raft_rs_entry_index(committed));
        if let RequestBody::Append { entries, .. } = body {
            request.entries =
                entries.iter().map(|entry| storage::raft_rs_entry(Some(entry.id))).collect();
        }
        let sender_term = request.term - u64::from(kind == MsgRequestPreVote);
        self.step(request);
        let is_outdated = self.raw.raft.term > sender_term;
        match self.raw.raft.msgs.pop() {
            Some(reply) if !reply.reject && reply.term == numbers::to_raft_rs_term(term) => {
                Response::Accepted
            }
            _ if is_outdated => Response::Outdated(self.vote().term),
            Some(reply) if kind == MsgAppend => Response::Mismatch {
                retry_after: entry_id_from_raft_rs(reply.log_term, reply.reject_hint),
            },
            Some(reply) => Response::VoteDenied {
                committed: entry_id_from_raft_rs(reply.commit_term, reply.commit),
            },
            None => Response::Refused,
        }
    }

    /// Passes a response to raft-rs, unless it does not match the type of its request.
    pub fn handle_response(&mut self, ticket: RequestTicket, answer: Response) {
        let kind = match ticket.subject {
            RequestSummary::Vote(ElectionKind::PreVote) => MsgRequestPreVoteResponse,
            RequestSummary::Vote(_) => MsgRequestVoteResponse,
            RequestSummary::Append { .. } | RequestSummary::Snapshot => MsgAppendResponse,
            RequestSummary::Heartbeat { .. } => MsgHeartbeatResponse,
            RequestSummary::TakeOver => return,
        };
        let term = if planted!(OldAnswerCounted) { self.vote().term } else { ticket.term };
        let mut reply = message(kind, ticket.to, term);
        match (ticket.subject, answer) {
            (RequestSummary::Vote(_) | RequestSummary::Heartbeat { .. }, Response::Accepted)
            | (RequestSummary::Heartbeat { .. }, Response::Syncing) => {}
            (RequestSummary::Vote(ballot), Response::VoteDenied { committed }) => {
                // A pre-vote asks about the next term, but its rejection must carry the candidate's
                // current term.
                reply.term -= u64::from(ballot == ElectionKind::PreVote);
                (reply.commit_term, reply.commit) =
                    (raft_rs_entry_term(committed), raft_rs_entry_index(committed));
                reply.reject = true;
            }
            (RequestSummary::Append { last, .. }, Response::Accepted) => {
                reply.index = raft_rs_entry_index(last)
            }
            (RequestSummary::Append { previous, .. }, Response::Mismatch { retry_after }) => {
                (reply.log_term, reply.reject_hint) =
                    (raft_rs_entry_term(retry_after), raft_rs_entry_index(retry_after));
                (reply.index, reply.reject) = (raft_rs_entry_index(previous), true);
            }
            (RequestSummary::Snapshot, Response::Installed(base)) => {
                self.raw.report_snapshot(ticket.to.0, SnapshotStatus::Finish);
                reply.index = raft_rs_entry_index(Some(base));
            }
            _ => return,
        }
        self.step(reply);
        if let Some(progress) = self.progress_mut(ticket.to) {
            // In raft-rs 0.7.0, a delayed rejection can move `next_idx` back too far
            // (tikv/raft-rs#557).
            progress.next_idx = progress.next_idx.max(progress.matched + 1);
        }
    }

    /// Removes and returns the pending vote and takeover requests, each with its recipient and
    /// term.
    pub fn take_requests<D>(&mut self) -> Vec<(NodeId, Term, RequestBody<D>)> {
        let mut requests = Vec::new();
        while let Some(sent) = self.raw.raft.msgs.pop() {
            let to = NodeId(sent.to);
            let term = from_raft_rs_term(sent.term);
            let last = entry_id_from_raft_rs(sent.log_term, sent.index);
            let committed = entry_id_from_raft_rs(sent.commit_term, sent.commit);
            let vote = |ballot| RequestBody::Vote { ballot, last, committed };
            let body = match sent.msg_type {
                MsgRequestPreVote => vote(ElectionKind::PreVote),
                MsgRequestVote if sent.context == CAMPAIGN_TRANSFER => vote(ElectionKind::Transfer),
                MsgRequestVote => vote(ElectionKind::Vote),
                MsgTimeoutNow => RequestBody::TakeOver,
                _ => {
                    self.defer(&sent);
                    continue;
                }
            };
            requests.push((to, term, body));
        }
        requests
    }

    /// Postpones the entries of a message until [`send_entries`](RaftRsAdapter::send_entries) is
    /// called. raft-rs would send each proposal separately, whereas deferring lets proposals be
    /// batched while the caller is busy.
    fn defer(&mut self, sent: &Message) {
        if let Some((first, progress)) =
            sent.entries.first().zip(self.progress_mut(NodeId(sent.to)))
        {
            progress.next_idx = first.index;
            progress.resume();
        }
    }

    /// Returns how raft-rs wants to replicate to `follower`: by probing, streaming entries or
    /// sending a snapshot. Returns `None` while raft-rs is waiting for the follower's response.
    pub fn replication_mode(&self, follower: NodeId) -> Option<ReplicationMode> {
        let progress = self.raw.raft.prs().get(follower.0)?;
        let next = from_raft_rs_index(progress.next_idx)?;
        match progress.state {
            ProgressState::Snapshot => Some(ReplicationMode::Snapshot),
            // Send nothing if the follower's next entry has been purged. raft-rs will notice that
            // when the next heartbeat response arrives.
            _ if progress.is_paused() || next < self.log().first_index() => None,
            ProgressState::Probe => Some(ReplicationMode::Probe(next)),
            ProgressState::Replicate => Some(ReplicationMode::Stream(next)),
        }
    }

    /// Marks the next `count` entries as sent to a follower, and returns the id of the entry that
    /// precedes them.
    pub fn send_entries(&mut self, to: NodeId, count: usize) -> Option<EntryId> {
        self.raw.mut_store().fetched = Some(count as u64);
        self.raw.raft.send_append(to.0);
        self.raw.mut_store().fetched = None;
        let sent = self.raw.raft.msgs.pop().expect("the follower has a flow");
        assert_eq!((sent.msg_type, sent.entries.len()), (MsgAppend, count));
        entry_id_from_raft_rs(sent.log_term, sent.index)
    }

    /// Reports that a follower did not acknowledge entries or a snapshot. raft-rs probes it again
    /// after the next heartbeat.
    pub fn report_failure(&mut self, follower: NodeId) {
        self.raw.report_unreachable(follower.0);
        self.raw.report_snapshot(follower.0, SnapshotStatus::Failure);
        let first = self.raw.raft.raft_log.first_index();
        if let Some(progress) = self.progress_mut(follower) {
            // The snapshot may have arrived, with only its response being lost. Probe the follower
            // with an entry that is still in the log first, because in that case no new snapshot is
            // needed.
            progress.next_idx = progress.next_idx.max(first);
            progress.pause();
        }
    }

    /// Resets the replication progress that raft-rs has recorded for a follower.
    pub fn reset_progress(&mut self, follower: NodeId) {
        let unknown =
            Progress::new(raft_rs_entry_index(self.log().last()) + 1, self.raw.raft.max_inflight);
        if let Some(progress) = self.progress_mut(follower) {
            *progress = unknown;
        }
    }
}
