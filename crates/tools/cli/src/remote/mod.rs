//! The CLI's interface to servers. It wraps the client library with the CLI's connection options,
//! error messages and exit codes.
//!
//! An `Endpoint` describes how to reach and authenticate with a server, and a `Link` is an open
//! connection to it. Store operations, bulk loading and key scans are built on top of links.
//!
//! ```text
//! --addr, --user, … ─▶ Endpoint ─▶ Link ─▶ aryavarth_client::Connection
//!                                   │ └─▶ of a cluster: whichever node has the key, or all of them in turn
//!             RemoteStore, RemoteIngest, Pages (SCAN) ─▶ records
//! ```
//!
//! Invariants:
//! - Messages never contain a password.
//! - A write is reported as failed only if the server cannot have received all of it. If it was
//!   sent but not answered, its outcome is reported as unknown.

pub mod catalog;
pub mod certificates;
mod changes;
mod cluster;
mod databases;
pub mod dialect;
mod endpoint;
mod ingest;
mod kind;
mod link;
mod race;
mod records;
mod replies;
mod scan;
mod spread;
mod store;

pub use changes::Changes;
pub use cluster::{Leaders, across_failovers, at_each};
pub use databases::databases;
pub use dialect::Dialect;
pub use endpoint::{Endpoint, OnClose, Protocol, warn_of_password};
pub use ingest::RemoteIngest;
pub use kind::ServerKind;
pub use link::{Effect, Link};
pub use records::{Item, visit_records};
pub use replies::{refusal, unexpected};
pub use scan::{Pages, Seen, Selection, Times, now};
pub use spread::ClusterIngest;
pub use store::{RemoteStore, search_indexes, size};
