//! Compares the memory that a server allocates with the memory that it counts for its clients.
//!
//! This program has its own allocator, and its servers run in its process, one test at a time.

#![allow(clippy::unwrap_used, clippy::disallowed_methods, reason = "tests look from outside")]

mod allocator;
mod cases;
mod commands;
#[path = "../support/embedded.rs"]
mod embedded;
mod host;
mod limits;
mod strangers;
