//! Support for running many nodes in one process, on one thread and in simulated time.
//!
//! ```text
//!  simulator ─┬─▶ Host: clock, random numbers, pauses, crashes ──▶ all tasks of one node
//!             └─▶ SimNetwork: a NetworkModel delays or drops messages ──▶ another node's listener
//! ```
//!
//! A simulated node runs the production code for its [`Node`](crate::Node), groups and store.
//! [`Host`] replaces the runtime's clock, timers and random numbers, and [`SimNetwork`] replaces
//! gRPC. Work that would run on other threads is done inline, and time comes from tokio's paused
//! clock.

mod host;
mod inspect;
mod network;

pub use host::{CurrentHostGuard, Host, LatencyRanges};
pub use inspect::{DecodedVote, read_vote, read_voters};
pub use network::{Connection, DeliveryOutcome, MessageKind, NetworkModel, SimMessage, SimNetwork};

pub(crate) use network::{SimEndpoint, SimRoute};
