//! A client for servers of the Redis protocol.
//!
//! ```text
//! --addr, --user, … ─▶ Endpoint ─▶ Link ─▶ Wire (TCP, or TLS over it)
//!                                   │ └─▶ of a cluster: whichever node has the key, or all of them in turn
//!             RemoteStore, RemoteIngest, Pages (SCAN) ─▶ records
//! ```
//!
//! Invariants:
//! - Messages never contain a password.
//! - A write is reported as failed only if the server cannot have received all of it. If it was
//!   sent and not answered, its outcome is unknown.

mod address;
pub mod certificates;
mod changes;
mod cluster;
mod databases;
mod endpoint;
mod info;
mod ingest;
mod kind;
mod link;
mod race;
mod records;
mod replies;
mod scan;
mod spread;
mod store;
mod wire;

pub use address::Address;
pub use changes::Changes;
pub use cluster::{Leaders, Moves, NodeAddress, at_each, moved_to};
pub use databases::databases;
pub use endpoint::{Endpoint, Login, OnClose, warn_of_password};
pub use info::Info;
pub use ingest::RemoteIngest;
pub use kind::ServerKind;
pub use link::{Broken, Effect, Link};
pub use records::{Item, visit_records};
pub use replies::{bytes, refusal, unexpected};
pub use scan::{Pages, Seen, Selection, Times, now};
pub use spread::ClusterIngest;
pub use store::{RemoteStore, size};
pub use wire::{ConnectError, Tls, Wire};
