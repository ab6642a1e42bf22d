//! The CLI's interface to servers. It wraps the client library with the CLI's connection options,
//! error messages and exit codes.
//!
//! An `Endpoint` describes how to reach and authenticate with a server, and a `ServerConnection` is
//! an open connection to it. Store operations, bulk loading and key scans are built on top of these
//! connections.
//!
//! ```text
//! --addr, --user, … ─▶ Endpoint ─▶ ServerConnection ─▶ aryavarth_client::Connection
//!                                   │ └─▶ in a cluster: the key's node, or each node in turn
//!             RemoteStore, RemoteIngest, KeyScanner ─▶ records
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
mod cluster_ingest;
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
mod store;

pub use changes::ChangeTracker;
pub use cluster::{SlotLeaders, for_each_leader, retry_across_failovers};
pub use cluster_ingest::ClusterIngest;
pub use databases::databases;
pub use dialect::CliFlavor;
pub use endpoint::{DisconnectPolicy, Endpoint, Protocol, warn_about_visible_password};
pub use ingest::RemoteIngest;
pub use kind::ServerKind;
pub use link::{CommandAccess, ServerConnection};
pub use records::{FetchedKey, visit_records};
pub use replies::{failure_from_reply, unexpected_reply_error};
pub use scan::{ExpiryCommand, KeyFilter, KeyScanner, SeenKeys, now};
pub use store::{RemoteStore, database_size, list_search_index_names};
