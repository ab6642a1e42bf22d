//! The Raft consensus algorithm as a deterministic state machine, without threads, clock, disk or
//! network.
//!
//! ```text
//!  time, proposals, requests, responses, completed syncs ─▶ Raft ─▶ writes, requests, responses
//! ```
//!
//! Consensus bugs tend to appear only under rare interleavings of messages, crashes and timeouts.
//! To make those reproducible, this crate performs no I/O: the caller feeds in events and carries
//! out the actions that come back. For example, a proposal on the leader produces an append and a
//! sync for the caller to perform, and entries to send to each follower. Once the caller reports
//! that a majority has stored the entry, it is told to apply it.
//!
//! [raft-rs](https://github.com/tikv/raft-rs) implements elections, log replication, commitment and
//! membership changes. This crate adds everything that depends on time: timeouts, and the leader
//! leases described in Ongaro's thesis, *Consensus: Bridging Theory and Practice* (2014), §6.4.1.
//!
//! A [`Raft`] tracks only the terms and configurations in its log. The entries themselves belong to
//! the caller, which stores them when it receives a [`Write`] and reads them back to serve a
//! [`ReplicationTask`].
//!
//! | file | content |
//! |---|---|
//! | `raft.rs` | the state of a [`Raft`], and the inputs common to all roles |
//! | `requests.rs` | validates requests from other nodes and passes them to raft-rs |
//! | `advance.rs` | turns the decisions of raft-rs into writes and requests |
//! | `leader.rs` | proposals, heartbeats, reads, leadership transfers, stepping down |
//! | `deliveries.rs` | replication of entries and snapshots to followers |
//! | `library/` | the adapter for raft-rs, which no other file uses directly |
//! | `election_timer.rs` | election timeouts, and the promise not to vote on which leases rely |
//! | `ties.rs` | avoids split votes |
//! | `idle.rs` | compact state for a member that only needs to keep a lease alive |
//! | `followers.rs` | response times and in-flight requests of each follower |
//! | `obstacles.rs` | detects a leader that cannot serve although its followers respond |
//! | `outputs.rs` | queues actions for the caller and tracks which writes are durable |
//! | `log.rs` | the terms and configurations in the log |
//! | `membership.rs` | voters, learners and quorums |
//! | `protocol.rs` | requests, responses and writes |
//! | `seeds/` | randomized tests with fault injection and planted bugs |
//!
//! # What the caller must guarantee
//! - Writes are performed in order, so that after a crash the disk contains a prefix of them.
//! - The clock is monotonic, and the clock rates of any two nodes differ by at most 10%.
//! - A response is always passed together with the [`RequestTicket`] of its request.
//! - Every request made for a [`ReplicationTask`] is completed with a response. If the request
//!   times out, the caller passes [`Response::Refused`].
//!
//! The network may lose, delay, reorder and duplicate requests and responses.

#![allow(missing_docs, reason = "an internal crate: only what its names do not say is documented")]

/// Evaluates to whether a test has enabled the given deliberate bug. Always false outside of tests.
macro_rules! planted {
    ($bug:ident) => {{
        #[cfg(test)]
        let is_planted = crate::seeds::PLANTED.get() == Some(crate::seeds::PlantedBug::$bug);
        #[cfg(not(test))]
        let is_planted = false;
        is_planted
    }};
}

mod advance;
mod deliveries;
mod election_timer;
mod followers;
mod idle;
mod leader;
mod library;
mod log;
mod membership;
mod obstacles;
mod outputs;
mod protocol;
mod raft;
mod requests;
#[cfg(test)]
mod seeds;
#[cfg(test)]
mod tests;
mod ties;

pub use deliveries::ReplicationTask;
pub use election_timer::Timeouts;
pub use idle::{FollowerContact, IdleMember, LeaseRenewal};
pub use leader::{OnTransferTimeout, ReadIndex};
pub use log::Log;
pub use membership::{Membership, MembershipChange};
pub use protocol::{
    DeferredReply, ElectionKind, OutgoingRequest, Output, Payload, RaftLogEntry, Request,
    RequestBody, RequestTicket, Response, StepDownReason, Time, Vote, VoteChoice, Write,
    WriteCount,
};
pub use raft::{PersistedState, Raft, Role};

/// The reason why a Raft operation was rejected. A rejected operation leaves the state unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// This node is not the leader. Retry on the leader, or wait for an election.
    #[error("this node does not lead")]
    NotLeader,
    /// The leader cannot reach a quorum. Retry later or on another node.
    #[error("the leader has lost contact with a majority")]
    QuorumLost,
    /// The membership change is invalid, or is not allowed at this time.
    #[error("{0}")]
    Change(&'static str),
}
