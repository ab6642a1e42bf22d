//! What a member sends to others, and what it writes to its disk. `D` is the data of an entry.

use std::ops::Add;
use std::sync::Arc;
use std::time::Duration;

use aryavarth::{EntryId, Term};
use aryavarth_topology::NodeId;

use crate::membership::Membership;

/// A reading of the caller's clock.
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

/// The number of writes that a member has asked for since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct WriteCount(pub(crate) u64);

/// Counts the requests that a member has sent since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RequestNumber(pub u64);

/// The newest term that a member knows, and whom it supports in that term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Vote {
    pub term: Term,
    pub choice: Choice,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Choice {
    /// The member has not voted.
    #[default]
    Open,
    /// The member has voted for this node.
    Candidate(NodeId),
    /// This node has won the election.
    Leader(NodeId),
}

impl Vote {
    /// Whether a member with this vote may vote for `candidate` in `term`.
    pub fn allows(self, term: Term, candidate: NodeId) -> bool {
        let is_free = self.choice == Choice::Open || self.choice == Choice::Candidate(candidate);
        term > self.term || (term == self.term && is_free)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry<D> {
    pub id: EntryId,
    pub payload: Payload<D>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Payload<D> {
    /// The first entry of a leader.
    NoOp,
    Data(D),
    /// A configuration. It counts once it is committed; the first one of a group counts at once.
    Members(Arc<Membership>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request<D> {
    pub from: NodeId,
    /// The term of the sender; in a pre-vote, the term that the sender would begin.
    pub term: Term,
    /// The length of the sender's lease. Nodes differ in it while an operator changes it.
    pub lease: Duration,
    pub body: Body<D>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body<D> {
    /// Asks for a vote. `last` is the candidate's last entry. `committed` spreads the commit of a
    /// configuration whose leader has failed.
    Vote { ballot: Ballot, last: Option<EntryId>, committed: Option<EntryId> },
    /// The entries after `previous`, without gaps. Answered once they are durable.
    Append { previous: Option<EntryId>, entries: Vec<Entry<D>>, committed: Option<EntryId> },
    /// Renews the lease. `matched` is the last entry that the follower has acknowledged.
    Heartbeat { matched: Option<EntryId>, committed: Option<EntryId> },
    /// The leader has ended its lease, and asks the receiver to campaign at once.
    TakeOver,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ballot {
    /// Changes nothing, so that a node that was cut off does not depose the leader.
    PreVote,
    Vote,
    /// A vote after the leader of the previous term has ended its lease.
    Transfer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Response {
    Accepted,
    /// To a heartbeat: the promise is renewed, but the commit of a configuration is not durable yet.
    Syncing,
    /// The entries have arrived, but the receiver has no disk space for them yet. The leader sends them
    /// again after the next heartbeat, and does not count this as a failure of the network.
    Deferred,
    /// The receiver cannot take the request now. The caller also passes this answer for a request
    /// that has failed.
    Refused,
    /// The receiver has voted for another node, or has a newer log.
    VoteDenied {
        committed: Option<EntryId>,
    },
    /// The receiver lacks the entry that the request names. Its log may match up to `retry_after`.
    Mismatch {
        retry_after: Option<EntryId>,
    },
    /// The receiver has all entries up to the base of a snapshot.
    Installed(EntryId),
    /// The receiver knows this later term.
    Outdated(Term),
    /// The sender leads without this committed entry. That happens only after the disks of other
    /// nodes were restored to an older state.
    Contradiction(EntryId),
}

/// An answer that must not be sent before these writes are durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reply {
    pub answer: Response,
    pub after: WriteCount,
}

/// Identifies a request. The caller returns it with the answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket {
    pub to: NodeId,
    pub term: Term,
    pub sent: Time,
    pub(crate) number: RequestNumber,
    pub(crate) subject: Subject,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Subject {
    Vote(Ballot),
    /// `matched` is the last entry that the follower had acknowledged when the request was sent.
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
pub struct Outgoing<D> {
    pub ticket: Ticket,
    pub request: Request<D>,
}

/// What the caller must do.
#[derive(Clone, Debug)]
pub enum Output<D> {
    Write(Write<D>),
    /// A request without entries. It need not wait for the writes before it.
    Send(Outgoing<D>),
    /// Warn the operator: the follower had acknowledged this entry, and lacks it now.
    Lost {
        follower: NodeId,
        entry: EntryId,
    },
    /// Warn the operator: this node has stepped down, though a majority answers its heartbeats.
    SteppedDown(Obstacle),
}

/// What keeps a leader from serving.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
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
    /// Saves the vote and the length of the leader's lease, and with them the position of the last
    /// [`Write::Commit`].
    Vote(Vote, Duration),
    Append(Vec<Entry<D>>),
    /// Removes all entries after this one.
    TruncateAfter(Option<EntryId>),
    /// Removes all entries up to this one, which is applied.
    Purge(EntryId),
    /// Apply all entries up to this one, then call [`Raft::applied`](crate::Raft::applied).
    Commit(EntryId),
    /// Make all earlier writes durable, then call [`Raft::synced`](crate::Raft::synced).
    Sync(WriteCount),
}
