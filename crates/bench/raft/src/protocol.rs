//! The inputs and outputs of the core, and the messages between nodes.

use std::time::Duration;

pub type NodeId = u64;
pub type Term = u64;
pub type Index = u64;

/// The number of writes that the core has asked for since it started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WriteCount(pub u64);

/// Ordered as Raft compares logs: by term, then by index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EntryId {
    pub term: Term,
    pub index: Index,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Vote {
    pub term: Term,
    pub candidate: Option<NodeId>,
}

#[derive(Clone, Debug)]
pub struct Config {
    pub node: NodeId,
    /// All voters, including this node. They never change.
    pub voters: Vec<NodeId>,
    pub heartbeat: Duration,
    /// How long a follower votes for no other node after a message from its leader.
    pub lease: Duration,
    /// After the lease, voters campaign in the order of `voters`, this far apart.
    pub turn: Duration,
    /// Maximum number of entries in a message.
    pub entries_per_message: u64,
}

impl Config {
    pub(crate) fn majority(&self) -> usize {
        self.voters.len() / 2 + 1
    }
}

#[derive(Clone, Debug)]
pub enum Input {
    /// Time has passed. Needed at least once in a heartbeat interval.
    Tick,
    /// Asks the leader to append one entry. Other nodes ignore it.
    Propose,
    Message {
        from: NodeId,
        message: Message,
    },
    /// The writes before this [`Output::Sync`] are durable.
    Synced(WriteCount),
}

#[derive(Clone, Debug)]
pub enum Output {
    SaveVote(Vote),
    /// Remove all entries after this index.
    TruncateAfter(Index),
    /// Append an entry without content: the first one of a leader.
    AppendBlank(EntryId),
    /// Append an entry with its content from the input, a proposal or a message.
    Append(EntryId),
    /// Make all earlier writes durable, and report that by [`Input::Synced`].
    Sync(WriteCount),
    Send {
        to: NodeId,
        message: Message,
    },
    /// All entries up to this index are committed.
    Commit(Index),
}

#[derive(Clone, Debug)]
pub struct Message {
    /// The term of the sender; in a pre-vote, the term that the candidate would begin.
    pub term: Term,
    pub body: Body,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ballot {
    /// Changes nothing, so that a node that was cut off does not depose the leader.
    PreVote,
    Vote,
}

#[derive(Clone, Debug)]
pub enum Body {
    RequestVote {
        ballot: Ballot,
        last: EntryId,
    },
    Granted(Ballot),
    Append(Append),
    /// The sender has the leader's entries up to this index on its disk.
    Stored {
        up_to: Index,
        sent: Duration,
    },
    /// The sender lacks the entry before those of the message.
    Mismatch {
        retry_after: Index,
        sent: Duration,
    },
    /// The request was from an earlier term.
    Outdated,
}

/// Entries for a follower; a heartbeat if there are none.
#[derive(Clone, Debug)]
pub struct Append {
    pub previous: EntryId,
    /// The terms of the entries after `previous`.
    pub terms: Vec<Term>,
    pub committed: Index,
    /// By the leader's clock. The reply repeats it, and the lease begins then.
    pub sent: Duration,
}
