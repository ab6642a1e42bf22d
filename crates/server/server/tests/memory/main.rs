//! Tests memory accounting by comparing the memory that a server actually allocates with the memory
//! that it charges to its clients. Limits such as `maxmemory-clients` can protect the server only
//! if large allocations are charged.
//!
//! This test binary installs its own global allocator and runs the servers in-process. Because the
//! allocator sees the whole process, only one test runs at a time.

#![allow(clippy::unwrap_used, clippy::disallowed_methods, reason = "tests look from outside")]

mod allocator;
mod cases;
mod commands;
#[path = "../support/embedded.rs"]
mod embedded;
mod host;
mod jobs;
mod limits;
mod unauthenticated;
