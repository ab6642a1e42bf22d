//! Clusters of real processes on this machine, under load, while nodes are killed, paused, stopped and
//! added; and what their clients saw, checked.
//!
//! ```text
//!  clients ── SET GET INCR DEL, each reply noted ──▶ nodes on 127.0.0.x, killed and paused meanwhile
//!     └──▶ history ─▶ linear? counters exact? replicas equal?
//! ```
//!
//! A request that was sent and got no answer may have been done or not, at any time: its outcome stays
//! unknown.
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

/// Says something; not as `eprintln`, which is not shown of a test that passes.
fn report(text: &str) {
    let _ = writeln!(std::io::stderr(), "{text}");
}

/// The command line, which starts nodes.
fn program() -> PathBuf {
    aryavarth_testkit::program("aryavarth")
}
