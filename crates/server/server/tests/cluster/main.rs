//! End-to-end tests that run clusters of real server processes on the local machine.
//!
//! A typical test puts the cluster under load while nodes are killed, paused, stopped and added.
//! The clients record every request and reply in a history. Afterwards, the test checks that the
//! history is linearizable, that the counters are exact, and that all replicas hold the same data.
//!
//! ```text
//!  clients ── SET, GET, INCR, DEL ──▶ nodes on 127.0.0.x, which are killed and paused
//!     └──▶ recorded history ─▶ linearizable? counters exact? replicas identical?
//! ```
//!
//! A request that was sent but never answered has an unknown outcome. The checks allow it to take
//! effect at any later time, or not at all.
#![allow(clippy::unwrap_used, reason = "a test may stop at the first surprise")]
#![allow(clippy::disallowed_methods, reason = "the tests look at files and clocks from outside")]

mod all_types;
mod backups;
mod balance;
mod certificates;
mod changes;
mod channels;
mod client_libraries;
mod cluster_wide;
mod command_line;
mod copied_directories;
mod corrupt_disks;
#[path = "../support/cost_table.rs"]
mod cost_table;
mod costs;
mod following;
mod full_and_slow_disks;
mod growth;
mod handovers;
mod kept_entries;
mod killed_and_frozen_nodes;
mod large_entries;
mod lasting_faults;
mod limits_of_machines;
mod load;
mod long_commands;
mod lost_majority;
mod migration;
mod object_storage;
mod one_server;
mod one_template;
mod partitions;
mod random_faults;
mod reads_during_restore;
mod redis_names;
mod replacement;
mod replicas;
mod replicated;
mod replicated_users;
mod revocations;
mod rolled_back_disks;
mod rolling_restarts;
mod samples;
mod scans;
mod search;
mod search_leaders;
mod secret_rotation;
mod sentinel;
#[path = "../support/small_disk.rs"]
mod small_disk;
mod stalls;
mod thirty_nodes;
mod transactions;
mod unreachable_nodes;
mod unreliable_connections;
mod upgrades;
mod wrong_directories;

use std::io::Write;
use std::path::PathBuf;

/// Writes a line directly to stderr. Unlike the output of `eprintln!`, it is shown even if the test
/// passes.
fn report(text: &str) {
    let _ = writeln!(std::io::stderr(), "{text}");
}

/// Returns the path of the command-line binary, which is also used to start nodes.
fn program() -> PathBuf {
    aryavarth_testkit::binary_path("aryavarth")
}
