//! Simulated nodes: many in one process, on one thread, with simulated time.
//!
//! ```text
//!  the simulator ──▶ Host: clock, random numbers, pauses, crash ──▶ all tasks of one node
//!         │
//!         └────────▶ SimNetwork ── NetworkModel: when does a message arrive, if at all ──▶ another node's listener
//! ```
//!
//! The code of a node is that of production: its [`Node`](crate::Node), groups and store. Replaced
//! are the clock, timers and random numbers of the runtime (by [`Host`]), gRPC (by [`SimNetwork`]),
//! and threads, whose work is done in place. Time is tokio's paused clock.

mod host;
mod inspect;
mod network;

pub use host::{Entered, Host, Pace};
pub use inspect::{SeenVote, read_vote, read_voters};
pub use network::{Connection, Delivery, Kind, NetworkModel, SimMessage, SimNetwork};

pub(crate) use network::{SimEndpoint, SimRoute};
