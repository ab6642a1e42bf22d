//! The versions that the server reports.

/// The version of Redis with which clients are compatible.
pub const REDIS_VERSION: &str = "7.4.0";

pub const VERSION: &str = env!("CARGO_PKG_VERSION");
