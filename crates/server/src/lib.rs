//! The server: it speaks the Redis protocol in front of the engine, alone or as a node of a cluster.
//!
//! ```text
//!  client ═▶ worker ─▶ dispatch ─▶ command ─ reads ──▶ the store
//!               ▲                     │ effects
//!               └── replies ◀── write_path ─ batches ─▶ log: append, sync or replicate, apply
//! ```
//!
//! It uses `engine`, `resp`, `settings` and `node`; no other library may use it. Begin with
//! [`worker`] for connections, `dispatch` for the way of a request, [`command`] for what commands
//! do, [`write_path`] for durability, [`server`] for the state that they share, and `startup` for
//! start and shutdown. ARCHITECTURE.md has the order of the modules: none uses one above it.

#![allow(missing_docs, reason = "only our own binaries, tests and simulation use this crate")]

pub mod acl;
mod admin;
mod backups;
mod changes;
pub mod clients;
mod clock;
pub mod command;
pub mod data;
mod databases;
mod dispatch;
mod dump_files;
mod error;
mod feed;
#[cfg(feature = "simulation")]
#[doc(hidden)]
pub mod fuzzing;
pub mod logging;
mod metrics;
pub mod net;
mod notify;
mod os;
mod replacement;
mod replay;
mod replica;
mod replicas;
pub mod restore;
pub mod run;
mod scripting;
mod sentinel;
pub mod server;
pub mod session;
#[cfg(feature = "simulated-cluster")]
#[doc(hidden)]
pub mod simulation;
pub mod spec;
mod startup;
mod stats;
mod tls;
mod version;
pub mod worker;
pub mod write_path;

pub use aryavarth_node as cluster;
pub use aryavarth_resp as resp;
pub use aryavarth_settings as config;
pub use aryavarth_values as value;

pub use admin::{ask_addresses, ask_health};
pub use command::rename_commands;
pub use error::{Error, Result};
pub use os::crashes::log_crashes;
pub use os::panics::end_process_on_panic;
pub use os::signals;
pub use server::Server;
pub use startup::{Running, start, start_node, start_on};
pub use version::REDIS_VERSION;
