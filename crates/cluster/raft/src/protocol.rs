//! The messages that Raft members exchange and the writes that they make to disk. The type
//! parameter `D` is the application data in a log entry.

use std::ops::Add;
use std::sync::Arc;
use std::time::Duration;

use aryavarth::{EntryId, Term};
use aryavarth_topology::NodeId;

use crate::membership::Membership;

/// A timestamp from the caller's monotonic clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Time(pub Duration);

impl Time {
    pub const NEVER: Time = Time(Duration::MAX);
}

impl Add<Duration> for Time {
    type Output = Time;

    fn add(self, span: Duration) -> Time {
        Time(self.0.saturating_add(span))
    }
}

/// The number of writes that a member has issued since startup, which serves as a write sequence
/// number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct WriteCount(pub(crate) u64);

/// The sequence number of a request, counted from the member's startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RequestNumber(pub u64);

/// The highest term that a member has seen, and the node that it supports in that term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Vote {
    pub term: Term,
    pub choice: VoteChoice,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum VoteChoice {
    /// The member has not voted.
    #[default]
    Open,
    /// The member has voted for this node.
    Candidate(NodeId),
    /// The given node is known to have won the election.
    Leader(NodeId),
}

impl Vote {
    /// Returns whether a member that has cast this vote may vote for `candidate` in `term`.
    pub fn can_vote_for(self, term: Term, candidate: NodeId) -> bool {
        let is_free =
            self.choice == VoteChoice::Open || self.choice == VoteChoice::Candidate(candidate);
        term > self.term || (term == self.term && is_free)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftLogEntry<D> {
    pub id: EntryId,
    pub payload: Payload<D>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Payload<D> {
    /// The empty entry that a new leader appends at the start of its term.
    NoOp,
    Data(D),
    /// A membership configuration, which takes effect once committed. A group's initial
    /// configuration takes effect immediately.
    Members(Arc<Membership>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request<D> {
    pub from: NodeId,
    /// The sender's current term or, in a pre-vote, the term that it would start.
    pub term: Term,
    /// The sender's lease duration, which can differ between nodes while an operator is changing
    /// the setting.
    pub lease: Duration,
    pub body: RequestBody<D>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestBody<D> {
    /// Requests a vote. `last` is the candidate's last entry. `committed` lets the receiver learn
    /// that a configuration was committed even though the leader that committed it has failed.
    Vote { ballot: ElectionKind, last: Option<EntryId>, committed: Option<EntryId> },
    /// Appends the consecutive entries that follow `previous`. The follower responds once they are
    /// durable.
    Append { previous: Option<EntryId>, entries: Vec<RaftLogEntry<D>>, committed: Option<EntryId> },
    /// Renews the lease. `matched` is the last entry that the follower has acknowledged.
    Heartbeat { matched: Option<EntryId>, committed: Option<EntryId> },
    /// Tells the receiver that the leader has given up its lease, and asks it to start an election
    /// immediately.
    TakeOver,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ElectionKind {
    /// A trial vote that changes no state, so that a previously partitioned node cannot depose the
    /// leader.
    PreVote,
    Vote,
    /// A vote during a leadership transfer, in which the previous leader has given up its lease.
    Transfer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Response {
    Accepted,
    /// The heartbeat renewed the lease, but the follower has not yet durably recorded that a
    /// configuration change was committed.
    Syncing,
    /// The entries have arrived, but the receiver has no disk space for them yet. The leader sends
    /// them again after the next heartbeat, and does not count this as a failure of the network.
    Deferred,
    /// The receiver cannot handle the request at this time. The caller also uses this response to
    /// report a failed request.
    Refused,
    /// The receiver has voted for another node, or has a newer log.
    VoteDenied {
        committed: Option<EntryId>,
    },
    /// The receiver's log does not contain the entry that the request refers to. `retry_after` is
    /// the last entry at which the two logs may still match.
    Mismatch {
        retry_after: Option<EntryId>,
    },
    /// The receiver now has all state up to the given entry, which is the last one covered by the
    /// snapshot.
    Installed(EntryId),
    /// The request is stale because the receiver has already seen the given higher term.
    Outdated(Term),
    /// The leader's log is missing the given entry, which the receiver has committed. This only
    /// happens if the disks of other nodes were restored to an older state.
    Contradiction(EntryId),
}

/// A response that must be held back until all writes up to `after` are durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeferredReply {
    pub answer: Response,
    pub after: WriteCount,
}

/// Identifies an outgoing request. The caller passes the ticket back together with the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestTicket {
    pub to: NodeId,
    pub term: Term,
    pub sent: Time,
    pub(crate) number: RequestNumber,
    pub(crate) subject: RequestSummary,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestSummary {
    Vote(ElectionKind),
    /// An append request. `matched` is the last entry that the follower had acknowledged when the
    /// request was sent.
    Append {
        previous: Option<EntryId>,
        last: Option<EntryId>,
        matched: Option<EntryId>,
        committed: Option<EntryId>,
    },
    Heartbeat {
        committed: Option<EntryId>,
    },
    Snapshot,
    TakeOver,
}

#[derive(Clone, Debug)]
pub struct OutgoingRequest<D> {
    pub ticket: RequestTicket,
    pub request: Request<D>,
}

/// An action that the Raft state machine asks its caller to perform.
#[derive(Clone, Debug)]
pub enum Output<D> {
    Write(Write<D>),
    /// Send a request that carries no entries. It does not have to wait for earlier writes.
    Send(OutgoingRequest<D>),
    /// Warn the operator that a follower has lost an entry that it previously acknowledged.
    Lost {
        follower: NodeId,
        entry: EntryId,
    },
    /// Warn the operator that this node has stepped down even though a majority responds to its
    /// heartbeats.
    SteppedDown(StepDownReason),
}

/// A condition that prevents a leader from serving requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StepDownReason {
    #[error("followers answer heartbeats, but acknowledge no entries")]
    EntriesLost,
    #[error("followers answer too late for a lease: check the network, or raise `cluster-timeout`")]
    LateAnswers,
    #[error("no majority until a follower has its snapshot")]
    AwaitsSnapshot,
    #[error("disk stalled")]
    DiskStalled,
}

#[derive(Clone, Debug)]
pub enum Write<D> {
    /// Persists the vote and the leader's lease duration, together with the position of the last
    /// [`Write::Commit`].
    Vote(Vote, Duration),
    Append(Vec<RaftLogEntry<D>>),
    /// Removes all entries after this one.
    TruncateAfter(Option<EntryId>),
    /// Removes all entries up to and including the given one, which has already been applied.
    Purge(EntryId),
    /// Apply all entries up to this one, then call
    /// [`Raft::mark_applied`](crate::Raft::mark_applied).
    Commit(EntryId),
    /// Make all earlier writes durable, then call [`Raft::mark_synced`](crate::Raft::mark_synced).
    Sync(WriteCount),
}
