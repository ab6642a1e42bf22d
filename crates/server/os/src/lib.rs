//! Operating system integration for the server process.
//!
//! This crate reports the resources available to the process, including the memory limit of its
//! container. It also handles signals, panics and crashes, writes the process log, and notifies the
//! service manager. Log lines and notifications are sent by background threads, so that a full pipe
//! or socket cannot stall a thread that serves clients.
//!
//! The crate deals only with the process and knows nothing about clients or keys.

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
