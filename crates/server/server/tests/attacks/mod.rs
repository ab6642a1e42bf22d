//! Attacks on a real server process: oversized requests, replies that are never read, password
//! guessing, and forged log lines.
//!
//! Most of these servers are limited to 2 GB of address space (`ulimit -v`). For speed, arguments
//! are limited to 32 MB unless a test is about larger ones. All other limits have their default
//! values.

mod largest;
mod process;
mod secrets;
mod traces;
mod unread;
