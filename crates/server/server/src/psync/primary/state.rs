//! The state of this server as a primary.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;

use parking_lot::Mutex;

use super::farewell::Farewell;
use super::feed::Feed;
use super::rewrite::Rewrites;
use super::succession::Succession;

pub(crate) struct Primary {
    /// The changes for the replicas that follow this server.
    pub feed: Arc<Feed>,
    /// The thread that serves all of them, once one has come.
    pub upkeep: Mutex<Option<JoinHandle<()>>>,
    /// Has a clone for each snapshot that is being sent to a client.
    pub transfers: Arc<()>,
    pub syncs: Syncs,
    pub rewrites: Rewrites,
    pub succession: Succession,
    pub farewell: Farewell,
}

/// Counts the requests of replicas, for `INFO`.
#[derive(Default)]
pub(crate) struct Syncs {
    /// Those that needed a snapshot.
    pub full: AtomicU64,
    pub resumed: AtomicU64,
    /// Those that named a position, and needed a snapshot anyway.
    pub not_resumed: AtomicU64,
}

impl Syncs {
    pub fn reset(&self) {
        for count in [&self.full, &self.resumed, &self.not_resumed] {
            count.store(0, Ordering::Relaxed);
        }
    }
}

impl Primary {
    pub fn new(feed: Arc<Feed>) -> Primary {
        Primary {
            feed,
            upkeep: Mutex::default(),
            transfers: Arc::default(),
            syncs: Syncs::default(),
            rewrites: Rewrites::default(),
            succession: Succession::default(),
            farewell: Farewell::default(),
        }
    }
}
