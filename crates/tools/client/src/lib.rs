//! The blocking client of the Redis protocol: for the command line, for the server when it asks
//! itself or another server, and for tests.
//!
//! ```text
//!  Address ─▶ Stream (TCP, TLS, a Unix socket) ─┬─▶ Connection ─▶ Value ─▶ Info, SlotRange, moved_to
//!             or any other Read + Write ────────┘        └─▶ questions to a Sentinel; the start of PSYNC
//! ```
//!
//! Invariants:
//! - No command is sent twice. The caller decides on retries, and writes the error messages.
//! - Memory use depends on the bytes that a server sends, never on the lengths that it announces.
//! - No error and no `Debug` output contains a password.

#![allow(missing_docs, reason = "only crates of this workspace use it")]

mod address;
mod cluster;
mod connection;
mod info;
mod login;
mod psync;
mod search;
mod sentinel;
mod stream;

pub use address::{Address, NodeAddress};
pub use cluster::{LeaderWait, Moves, RETRY_DELAY, SlotRange, moved_to};
pub use connection::{Connection, ConnectionError};
pub use info::Info;
pub use login::Login;
pub use psync::RdbLength;
pub use search::SearchIndex;
pub use stream::{ConnectError, Stream, Tls, connect_tcp};
