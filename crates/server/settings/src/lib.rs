//! The server's settings.
//!
//! A setting can come from the configuration file, an environment variable, a command-line flag or
//! `CONFIG SET`. To keep these sources consistent, each setting is declared only once, in a table.
//! The handling of all four sources and the documentation are derived from that table.
//!
//! ```text
//!            file ─┐                                       ┌─▶ hot(): lock-free copies
//!    ARYAVARTH_* ──┼─▶ Config::load ─▶ Config ─▶ LiveConfig┼─▶ current(): all settings
//!         --flags ─┘         ▲                     ▲   │   └─▶ rewrite(): saves to the file
//!                      table.rs             CONFIG SET └─▶ CONFIG GET
//! ```
//!
//! At startup, `Config::load` merges the sources and validates the result, which `LiveConfig` then
//! holds while the server runs. Settings that every request reads are mirrored in atomics, so that
//! reading them takes no lock.
//!
//! # Invariants
//! - Every `Config` returned by this crate is valid.
//! - Errors and `Debug` output never contain secrets.
//! - Each setting has a single name, and a single notation in each source.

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

pub use arguments::{ServerArguments, ServerTask, add_server_arguments};
pub use disk::{replace_file, warn_if_world_readable};
pub use error::{ConfigError, ConfigProblem, SettingOrigin};
pub use hot::{HotSettings, MAX_CLUSTERED_VALUE};
pub use kind::is_url;
pub use live::{ConfigChanges, LiveConfig, RejectedChangeError, SetError, is_secret};
pub use load::{ConfigSources, FILE_VARIABLE};
pub use page::{render_settings_reference, sample_config_file};
pub use redis::{
    RedisArguments, RedisInvocation, RedisOptions, SEARCH_NAMES, SENTINEL_UNSUPPORTED_MESSAGE,
    search_setting,
};
pub use rewrite::{RewriteError, UserRewritePolicy};
pub use setting::{Bounds, CommandLineFlag, Mutability, PREFIX, Secrecy, Section, Setting, flags};
pub use shared::{Assignments, cluster_setting_name};
pub use table::{Config, SETTINGS};
pub use types::{
    AclUserDefinition, AofFolder, AofName, BindAddress, BindFailurePolicy, Bytes,
    ClientCertificatePolicy, ConsoleAccessPolicy, DefaultChannelAccess, DisklessLoad, EnabledFor,
    EvictionPolicy, FileMode, HostName, KeyEvents, LogFormat, LogLevel, MasterName, Microseconds,
    Milliseconds, OnCorruption, OutputLimit, OutputLimits, Percentiles, RdbFormat, RdbName, Reads,
    ReplicaFormat, ReplicaOfAddress, ReplicaReads, Routing, SavePoints, SearchTimeoutPolicy,
    Seconds, Secret, ShutdownFlag, ShutdownFlags, SizeOrPercent, Switch, TimeSpan, TlsVersion,
};
