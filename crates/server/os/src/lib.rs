//! The process of a server, as the operating system sees it: its resources, signals, crashes and log,
//! and the service manager. It knows no clients and no keys.

#![allow(missing_docs, reason = "only the server uses this crate")]

pub mod control_group;
pub mod crashes;
pub mod files;
pub mod heap;
pub mod logging;
pub mod panics;
pub mod process;
pub mod service_manager;
pub mod signals;
pub mod system;
