//! The keyspace layer, through which the server reads and writes all keys. It knows nothing about
//! sockets, sessions or individual commands.
//!
//! The engine stores plain records, whereas commands operate on strings, hashes, lists and other
//! data types. This crate bridges the two with a handle for each type. It also implements numbered
//! databases, eviction, background cleanup and the change stream.
//!
//! ```text
//!  command ─▶ Context ─▶ handles ─┬─ reads ──▶ uncommitted effects, then the store
//!                                 └─ writes ─▶ write queue ─▶ log and change stream
//!  eviction, sweep ─ in the background ──────▶ write queue
//! ```
//!
//! A command does not write to the store directly. `HSET`, for example, opens its key as a hash and
//! stages the changed records in the write queue of the key's shard. A later command can see those
//! records before they are committed, in which case its reply is held until their batch commits.
//!
//! The server owns the [`Data`] and implements [`Host`] for it. A command receives only a
//! [`Context`], which exposes neither of them.

#![allow(missing_docs, reason = "only the server uses this crate")]
#![allow(clippy::len_without_is_empty, reason = "a key never has an empty collection")]

pub mod batch_size;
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
pub mod read_allowance;
pub mod scope;
mod shutdown;
pub mod sweep;
#[cfg(any(test, feature = "simulation"))]
pub mod testing;
pub mod trim_reserve;
pub mod write_lock;

pub use self::caller::{CallerState, ClientFlags, LookupCounters, RequestOrigin};
pub use self::cluster::{Cluster, RecordsLock};
pub use self::data::{Data, DataComponents};
pub use self::handles::context::Context;
pub use self::host::Host;
pub use self::scope::ReadPreference;
pub use self::shutdown::Shutdown;
