//! Interoperability with Redis data files in the server's directory. Files left by Redis are loaded
//! on the first startup, and `SAVE` and `BGSAVE` write a `dump.rdb` from which Redis can take over
//! again.
//!
//! ```text
//!  loading:  dump.rdb or appendonlydir/ ─▶ commands ─▶ loopback connection ─▶ normal write path
//!  saving:   snapshot of the store ─▶ RDB format ─▶ dump.rdb, or a client's connection
//! ```
//!
//! Loading and saving both process one key at a time, so the files may be larger than memory and no
//! client is blocked.
//!
//! Invariants:
//! - Files that this store did not write are never lost. `own_files` preserves them before they are
//!   replaced, unless the operator has set `keep-replaced-data no`.
//! - After a failed save, no stale file remains under the RDB file's name; see `outdated`.
//! - If the files that Redis would load have changed, `verdict` decides whether to continue with
//!   the store, load the files, or refuse to start.
//! - Clients are served only after everything has been loaded. A marker file records that a load is
//!   in progress, and a server that finds it at startup begins again with an empty store.

mod append_only;
mod applier;
pub(crate) mod divergence;
mod dump;
mod earlier_store;
mod found;
mod indexes;
mod instances;
mod load;
pub(crate) mod names;
mod outdated;
mod own_connection;
pub(crate) mod own_files;
mod recent_keys;
mod save;
pub(crate) mod schedule;
mod space;
pub(crate) mod state;
pub(crate) mod stop_writes;
mod store_copy;
mod transfer;
pub(crate) mod transient;
mod verdict;

pub(crate) use append_only::{AppendOnlyFiles, IncrementalAof};
pub(crate) use applier::{
    CommandApplier, CommandSink, RejectedCommand, first_error, is_permanent_error,
    rdb_item_to_commands, spool_file_factory,
};
pub(crate) use dump::{Dump, DumpSource, FeatureCounts, is_snapshot_limit_error};
pub(crate) use found::{DataFileChoice, RedisFilesToLoad, find_redis_files};
pub(crate) use indexes::{AddedAfterFlush, IndexFlushDetector, drop_indexes_except};
pub(crate) use load::{LIBRARY_BATCH_BYTES, LoadError, input_memory_limit, load};
pub(crate) use own_connection::{LoopbackConnection, connect_to_self};
pub(crate) use recent_keys::RecentKeys;
pub(crate) use save::{RdbContent, ShutdownBehavior, check_running, save, write_file};
pub(crate) use store_copy::remove_store_copy;
pub(crate) use transfer::{ClientChunkWriter, send_rdb, start_transfer};
