//! Process-wide services that the server's crates share.
//!
//! Code at every level of the server needs to read the time, to measure how much memory a request
//! has allocated, and to keep a bug in one request from terminating the process. These services
//! keep their state in the thread or the process, so they cannot be passed down as arguments
//! without changing nearly every signature. They are collected in this crate, which depends on no
//! other crate of the workspace, so that using one of them never links in the cluster or the store.
//!
//! For example, a worker that executes a command reads the [`clock`] to record its latency, starts
//! a [`heap::HeapMeter`] to enforce the memory limit, and calls the command's handler inside
//! [`containment::contain_panic`].

#![allow(missing_docs, reason = "only crates of this workspace use it")]

#[cfg(feature = "blocking")]
pub mod blocking;
pub mod buffer;
pub mod clock;
pub mod containment;
pub mod heap;
pub mod progress;
pub mod simulation;
