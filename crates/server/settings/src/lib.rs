//! The settings of the server. One table defines the file, the environment variables, the options,
//! `CONFIG` and the documentation.
//!
//! ```text
//!            file ─┐                                       ┌─▶ hot(): atomics, read with every request
//!    ARYAVARTH_* ──┼─▶ Config::load ─▶ Config ─▶ LiveConfig┼─▶ current(): all of them
//!         --flags ─┘         ▲                     ▲   │   └─▶ rewrite(): back into the file
//!                      table.rs             CONFIG SET └─▶ CONFIG GET
//! ```
//!
//! Invariants: a `Config` that leaves this crate is valid; errors and `Debug` contain no secrets; a
//! setting has one name, and one notation in each place.

#![allow(missing_docs, reason = "only crates of this workspace use it")]

mod aliases;
mod arguments;
mod check;
mod declare;
mod disk;
mod error;
mod file;
mod hot;
mod image;
mod kind;
mod live;
mod load;
mod order;
mod page;
mod protection;
mod redis;
mod refusal;
mod rewrite;
mod setting;
mod shared;
mod spelling;
mod table;
mod types;
pub mod units;

#[cfg(test)]
mod tests;

pub use arguments::{ServerArguments, Task, standalone};
pub use disk::{replace, warn_if_public};
pub use error::{ConfigError, Place, Problem};
pub use hot::{Hot, MAX_CLUSTERED_VALUE};
pub use kind::is_url;
pub use live::{Changes, Declined, LiveConfig, SetError, is_secret};
pub use load::{FILE_VARIABLE, Sources};
pub use page::{commented_file, documentation};
pub use redis::{
    NO_SENTINEL, RedisArguments, RedisCall, RedisOptions, SEARCH_NAMES, search_setting,
};
pub use rewrite::{RewriteError, Users};
pub use setting::{Bounds, Flag, PREFIX, Reach, Secrecy, Section, Setting, flags};
pub use shared::{Assignments, shared_name};
pub use table::{Config, SETTINGS};
pub use types::{
    Absence, AofFolder, AofName, BindAddress, Bytes, ChannelsOfNewUsers, ClientCertificates,
    ConsoleReach, DisklessLoad, EnabledFor, EvictionPolicy, FileMode, HostName, KeyEvents,
    LogFormat, LogLevel, MasterName, Microseconds, Milliseconds, OnCorruption, OnTimeout,
    OutputLimit, OutputLimits, Percentiles, RdbFormat, RdbName, Reads, ReplicaFormat, ReplicaReads,
    Routing, SavePoints, Seconds, Secret, Share, ShutdownFlag, ShutdownFlags, Source, Span, Switch,
    TlsVersion, UserLine,
};
