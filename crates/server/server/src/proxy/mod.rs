//! Carries requests to the leader and to other nodes. `dispatch` decides which requests need this.
//!
//! ```text
//!  a command ─┬────────────┐
//!             ├▶ keyspace ─┤
//!             ├▶ watch ────┤
//!             └▶ scatter ──┼─▶ client ═ one call ═▶ answer ─────────┐
//!  a source ───▶ replay ───┤   finds the leader, retries            ├─▶ the receiver's worker
//!  PUBLISH ────▶ relay ────┘                                        │
//!  a whole connection ───────▶ replicated ═ tunnel, no retries ═════┘
//! ```
//!
//! `requests` and `replies` define the wire format of a call, and `peer_replies` accounts for the
//! memory of replies. `net` implements the two kinds of sockets, and `docs/decisions/cluster.md`
//! explains why there are two.

mod answer;
mod client;
pub(crate) mod keyspace;
mod peer_replies;
pub(crate) mod relay;
pub(crate) mod replay;
pub(crate) mod replicated;
mod replies;
mod requests;
pub(crate) mod scatter;
pub(crate) mod watch;

pub(crate) use self::answer::{IncomingPeerCall, answer_peer_requests};
pub(crate) use self::client::{
    forward, forward_blocking, read_at_node, unblock_forwarded_commands,
};
pub(crate) use self::requests::{ForwardedRequests, RetrySafety};
