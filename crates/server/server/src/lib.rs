//! The server: it speaks the Redis protocol in front of the engine, alone or as a node of a cluster.
//!
//! ```text
//!  client ═▶ worker ─▶ dispatch ─▶ command ─ reads ──▶ the store
//!               ▲                     │ effects
//!               └── replies ◀── write_path ─ batches ─▶ log: append, sync or replicate, apply
//! ```
//!
//! This crate is the process. The keys are in the crate `data`, the commands of the data types in
//! `commands`, and sockets and sessions in `connections`.
//!
//! Begin with [`worker`] for the event loop, `dispatch` for the way of a request, [`server`] for the
//! state that they share, and `startup` for start and shutdown. ARCHITECTURE.md has the order of the modules.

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
mod one_server;
mod proxy;
mod psync;
mod rdb_files;
mod replacement;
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

pub use admin::{ask_addresses, ask_health};
pub use command::rename_commands;
pub use error::{Error, Result};
pub use server::Server;
pub use startup::{Running, serves_clients, start, start_node, start_node_on, start_on};
pub use version::REDIS_VERSION;
