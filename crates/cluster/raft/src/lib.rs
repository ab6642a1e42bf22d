//! Raft as a pure function: no threads, no clock, no disk, no network.
//!
//! ```text
//!  time, proposals, requests, answers, finished syncs ─▶ Raft ─▶ writes, requests, answers
//! ```
//!
//! [raft-rs](https://github.com/tikv/raft-rs) decides who is elected, which entries a log keeps, what
//! is committed, and how members change. This crate adds all that depends on time: timeouts, and the
//! leases of Ongaro's thesis, *Consensus: Bridging Theory and Practice* (2014), §6.4.1.
//!
//! A [`Raft`] knows only the terms and the configurations in its log. The caller keeps the entries:
//! it stores them when it gets a [`Write`], and reads them for a [`Delivery`].
//!
//! | file | content |
//! |---|---|
//! | `raft.rs` | [`Raft`]: its state, and the inputs that all roles share |
//! | `requests.rs` | checks the requests of other nodes, and passes them to raft-rs |
//! | `advance.rs` | turns the decisions of raft-rs into writes and requests |
//! | `leader.rs` | proposals, heartbeats, reads, transfers, stepping down |
//! | `deliveries.rs` | entries and snapshots on their way to followers, and the answers |
//! | `library/` | raft-rs in our types; no other file names it |
//! | `election_timer.rs` | when a node campaigns, and the promise on which leases rely |
//! | `ties.rs` | avoids split votes |
//! | `idle.rs` | a member that only keeps a lease alive |
//! | `followers.rs` | when each follower has answered, and what is in flight to it |
//! | `obstacles.rs` | when a leader steps down though its followers answer |
//! | `outputs.rs` | what the caller must do next, and which writes are durable |
//! | `log.rs` | the terms and configurations in the log |
//! | `membership.rs` | voters and learners; majorities |
//! | `protocol.rs` | requests, answers and writes |
//! | `seeds/` | tests: groups under faults, and planted bugs |
//!
//! # What the caller must guarantee
//! - It performs the writes in order. After a crash, the disk has a prefix of them.
//! - Its clock never goes back, and the rates of two clocks differ by at most a tenth.
//! - It passes an answer only together with the [`Ticket`] of its request.
//! - It ends each request for a [`Delivery`] with an answer; after a timeout, with
//!   [`Response::Refused`].
//!
//! The network may lose, delay, reorder and duplicate requests and answers.

#![allow(missing_docs, reason = "an internal crate: only what its names do not say is documented")]

/// Whether a test has planted this bug. Always false outside of tests.
macro_rules! planted {
    ($bug:ident) => {{
        #[cfg(test)]
        let is_planted = crate::seeds::PLANTED.get() == Some(crate::seeds::Bug::$bug);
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

pub use deliveries::Delivery;
pub use election_timer::Timeouts;
pub use idle::{Contact, Idle, Renewal};
pub use leader::{OnTimeout, ReadIndex};
pub use log::Log;
pub use membership::{Change, Membership};
pub use protocol::{
    Ballot, Body, Choice, Entry, Obstacle, Outgoing, Output, Payload, Reply, Request, Response,
    Ticket, Time, Vote, Write, WriteCount,
};
pub use raft::{Raft, Role, Stored};

/// Why a call was refused. Nothing has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// Ask the leader, or wait for an election.
    #[error("this node does not lead")]
    NotLeader,
    /// Wait, or ask another node.
    #[error("the leader has lost contact with a majority")]
    QuorumLost,
    /// The members cannot be changed like this, or not now.
    #[error("{0}")]
    Change(&'static str),
}
