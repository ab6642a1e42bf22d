//! The versions that the server reports.

/// The Redis version that the server reports to clients for compatibility.
pub const REDIS_VERSION: &str = "8.0.0";

pub const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The Redis modules whose commands are built in. They are reported because client packages check
/// for them.
pub(crate) const MODULES: [&str; 3] = ["bf", "ReJSON", "search"];
/// The version reported for the built-in modules, which encodes 8.0.0.
pub(crate) const MODULE_VERSION: i64 = 80_000;
