//! The server, which exposes the storage engine over the Redis protocol, either standalone or as a
//! node of a cluster.
//!
//! ```text
//!  client ═▶ worker ─▶ dispatch ─▶ command ─ reads ──▶ the store
//!               ▲                     │ effects
//!               └── replies ◀── write_path ─ batches ─▶ log: append, sync or replicate, apply
//! ```
//!
//! Each connection is served by a worker's event loop. When a client sends `SET`, for example, the
//! worker dispatches the request, and the command adds its write to the shard's open batch. The
//! reply is held back until the log has committed that batch, while the worker continues with other
//! requests. A command, transaction or script runs as one unit, whose writes commit together or not
//! at all.
//!
//! This crate assembles the process. Access to keys, the data type commands, and sockets and
//! sessions each have a crate of their own.
//!
//! Start reading at [`worker`] for the event loop, `dispatch` for the stages of a request,
//! [`server`] for their shared state, and `startup` for startup and shutdown. ARCHITECTURE.md
//! describes how the modules are layered.

#![allow(missing_docs, reason = "only our own binaries, tests and simulation use this crate")]

mod admin;
mod backup;
mod catalog;
mod cluster_adapters;
mod cluster_wide;
pub mod command;
mod consumers;
mod databases;
mod dispatch;
mod error;
#[cfg(feature = "simulation")]
#[doc(hidden)]
pub mod fuzzing;
mod jobs;
mod loading;
mod memory_budget;
mod memory_files;
mod memory_report;
mod monitor;
mod proxy;
mod psync;
mod rdb_files;
mod replacement;
mod replicated_status;
mod resources;
pub mod restore;
pub mod run;
mod scripting;
mod search;
mod sentinel;
pub mod server;
mod shutdown_clients;
#[cfg(feature = "simulated-cluster")]
#[doc(hidden)]
pub mod simulation;
mod startup;
mod stop;
mod tls;
mod topology_settings;
mod transient;
mod version;
pub mod worker;

pub use admin::{fetch_client_addresses, probe_health};
pub use command::rename_commands;
pub use error::{Error, Result};
pub use server::Server;
pub use startup::{
    RunningServer, start, start_node, start_node_with_disk, start_node_with_hook, start_with_disk,
};
pub use version::REDIS_VERSION;
