//! What a server does when the machine fails it: nothing acknowledged is lost, nothing is applied
//! twice, reads go on, and every answer says what is so.
//!
//! These tests are a program of their own. A full disk gets room only when all readers of the
//! process have left, and other tests hold a reader for seconds.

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
