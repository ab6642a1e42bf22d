//! The keys of a server, and all that reads or changes them. It knows no sockets, sessions or commands.
//!
//! ```text
//!  command ─▶ Context ─▶ handles ─┬─ reads ──▶ uncommitted effects, then the store
//!                                 └─ writes ─▶ write queue ─▶ log, with its `changes`
//!  eviction, sweep ─ in the background ──────▶ write queue
//! ```
//!
//! The server owns the [`Data`], and implements [`Host`] for it. A command gets only a [`Context`],
//! which gives access to neither.

#![allow(missing_docs, reason = "only the server uses this crate")]
#![allow(clippy::len_without_is_empty, reason = "a key never has an empty collection")]

mod blocks;
pub mod bookkeeping;
mod caller;
pub mod changes;
mod cluster;
mod data;
pub mod databases;
pub mod error;
pub mod eviction;
pub mod fieldsets;
pub mod handles;
mod host;
pub mod memory;
pub mod random;
pub mod scope;
mod shutdown;
pub mod sweep;
#[cfg(any(test, feature = "simulation"))]
pub mod testing;
pub mod write_lock;

pub use self::caller::{Caller, ClientFlags, Lookups, Sender};
pub use self::cluster::{Cluster, RecordsLock};
pub use self::data::{Data, Parts};
pub use self::handles::context::Context;
pub use self::host::Host;
pub use self::scope::ReadFrom;
pub use self::shutdown::Shutdown;
