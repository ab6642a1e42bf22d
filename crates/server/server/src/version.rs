//! The versions that the server reports.

/// The version of Redis with which clients are compatible.
pub const REDIS_VERSION: &str = "8.0.0";

pub const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The modules of Redis whose commands are built in. Packages look for them.
pub(crate) const MODULES: [&str; 3] = ["bf", "ReJSON", "search"];
/// Their version: 8.0.0.
pub(crate) const MODULE_VERSION: i64 = 80_000;
