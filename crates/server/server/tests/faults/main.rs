//! Fault injection tests, which check how the server handles crashes and full, slow or corrupt
//! disks. Most of them run the server in-process on a simulated disk.
//!
//! In every case, no acknowledged write may be lost, no write may be applied twice, reads must keep
//! working, and every reply must reflect what actually happened.
//!
//! These tests are a separate binary because space on a full disk is reclaimed only after all
//! readers in the process have finished, and other tests hold a reader for several seconds.

#![allow(missing_docs, clippy::unwrap_used)]

mod changes;
mod cold;
mod corruption;
mod crash;
mod divided;
#[path = "../support/embedded.rs"]
mod embedded;
mod flush;
mod full_disk;
mod full_disk_commands;
mod machine;
mod replacement;
mod replica;
mod scripts;
mod search;
#[allow(clippy::disallowed_methods, reason = "it mounts and fills a real volume")]
#[path = "../support/small_disk.rs"]
mod small_disk;
mod small_volume;
mod sync;
