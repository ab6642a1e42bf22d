//! Shared utilities for testing servers and clusters from the outside.
//!
//! This crate depends on no other crate in the workspace, so that a bug in the code under test
//! cannot be masked by the same bug in the test tools. It runs servers as child processes and talks
//! to them through its own implementation of the Redis protocol. A typical test starts a server,
//! sends commands, and polls for the expected effect:
//!
//! ```no_run
//! use aryavarth_testkit::{TestServer, eventually};
//!
//! let server = TestServer::new().set("durability", "os").start();
//! server.client().call(&[b"SET", b"key", b"value", b"PX", b"1"]);
//! eventually("the key expires", || server.client().info_field("expired_keys") == "1");
//! ```
//!
//! [`TestCluster`] starts several nodes, [`golden`] runs scripts of commands and compares their
//! output, and [`linearizability`] checks the histories that clients observed. Python scripts use
//! `python/resp.py` instead.

#![allow(missing_docs, reason = "only crates of this workspace use it")]
#![allow(clippy::unwrap_used, reason = "a test may stop at the first surprise")]
#![allow(clippy::disallowed_methods, reason = "tests look at files and clocks from outside")]

pub mod cluster;
pub mod golden;
pub mod linearizability;

mod connection;
mod delay;
mod depth;
mod ports;
mod process;
mod reply;
mod server;
mod wait;
mod watch;

pub use cluster::{TestCluster, TimeoutPreset};
pub use connection::Connection;
pub use delay::assert_low_latency;
pub use depth::{fuzz_input_count, is_exhaustive, quick_or_full, sample, sample_in_round};
pub use ports::{free_port, is_port_free};
pub use process::{Log, Process, binary_path, send_signal};
pub use reply::{Reply, encode_request, take_reply};
pub use server::TestServer;
pub use wait::{TIMEOUT, eventually, poll, wait_for_value};
pub use watch::{
    assert_no_process_failed, assert_panic_exits_process, exit_on_panic_in_server_code,
    exit_on_server_panic,
};
