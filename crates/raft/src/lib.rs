//! Raft as a pure function: no threads, no clock, no disk, no network.
//!
//! ```text
//!  time, proposals, requests, answers, finished syncs ─▶ Raft ─▶ writes, requests, answers
//! ```
//!
//! The algorithm is that of Ongaro's thesis, *Consensus: Bridging Theory and Practice* (2014), with
//! pre-votes (§9.6), leases (§6.4.1), joint consensus (§4.3) and leadership transfers (§3.10).
//!
//! A [`Raft`] knows only the terms and the configurations in its log. The caller keeps the entries:
//! it stores them when it gets a [`Write`], and reads them for a [`Delivery`].
//!
//! | file | content |
//! |---|---|
//! | `raft.rs` | [`Raft`]: its state, and the inputs that all roles share |
//! | `election.rs` | pre-votes, votes, and the promise on which leases rely |
//! | `follower.rs` | stores the entries and snapshots of the leader |
//! | `leader.rs` | proposals, heartbeats, commits, reads |
//! | `transfer.rs` | another voter becomes the leader |
//! | `progress.rs` | what the leader knows of one follower, and what it sends next |
//! | `log.rs` | the terms and configurations in the log |
//! | `membership.rs` | voters and learners; majorities |
//! | `protocol.rs` | requests, answers and writes |
//! | `seeds/` | tests: groups under faults, and planted bugs |
//!
//! # What the caller must guarantee
//! - It performs the writes in order. After a crash, the disk has a prefix of them.
//! - Its clock never goes back, and the rates of two clocks differ by at most a tenth.
//! - It passes an answer only together with the [`Ticket`] of its request.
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

mod election;
mod follower;
mod leader;
mod log;
mod membership;
mod progress;
mod protocol;
mod raft;
#[cfg(test)]
mod seeds;
#[cfg(test)]
mod tests;
mod transfer;

pub use leader::Read;
pub use log::Log;
pub use membership::{Change, Membership};
pub use progress::{Delivery, Progress};
pub use protocol::{
    Answer, Ballot, Body, Choice, Entry, Outgoing, Output, Payload, Reply, Request, Ticket, Time,
    Vote, Write, WriteCount,
};
pub use raft::{Raft, Role, Stored, Timeouts};
pub use transfer::OnTimeout;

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
