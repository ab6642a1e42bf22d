//! A blocking client for the Redis protocol. It is used by the command-line tool, by the server
//! when it queries itself or another server, and by tests.
//!
//! A caller connects a `Stream` to an `Address` and wraps it in a `Connection`, which sends
//! commands and returns parsed replies. Helpers interpret specific replies, such as `INFO` output
//! and cluster redirects. Policy stays with the caller: after a `MOVED` reply, for example, this
//! crate parses the new address, but the caller reconnects and resends.
//!
//! ```text
//!  Address ─▶ Stream (TCP, TLS, a Unix socket) ─┬─▶ Connection ─▶ Value ─▶ Info, SlotRange
//!             or any other Read + Write ────────┘        └─▶ Sentinel queries, PSYNC handshake
//! ```
//!
//! # Invariants
//! - No command is sent twice. The caller decides whether to retry and how to word error messages.
//! - Memory use depends on the bytes that a server actually sends, never on the lengths that it
//!   declares.
//! - Passwords never appear in errors or `Debug` output.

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
pub use cluster::{LeaderRetryTimer, RETRY_DELAY, RedirectTracker, SlotRange, parse_moved_target};
pub use connection::{Connection, ConnectionError};
pub use info::Info;
pub use login::LoginCredentials;
pub use psync::RdbLength;
pub use search::SearchIndex;
pub use stream::{ConnectError, Stream, TlsClientSettings, connect_tcp};
