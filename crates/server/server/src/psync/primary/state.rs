//! The state of this server as a primary.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;

use parking_lot::Mutex;

use super::feed::ReplicationFeed;
use super::rewrite::AofRewriteState;
use super::role_change::RoleChangeState;
use super::shutdown_wait::ShutdownWait;

pub(crate) struct Primary {
    /// The stream of committed changes that is sent to this server's replicas.
    pub feed: Arc<ReplicationFeed>,
    /// The maintenance thread shared by all replicas, which is started on first use.
    pub upkeep: Mutex<Option<JoinHandle<()>>>,
    /// Counts the snapshots being sent to clients. Each transfer holds a clone of this `Arc`.
    pub transfers: Arc<()>,
    pub syncs: ResyncCounters,
    pub rewrites: AofRewriteState,
    pub role_change: RoleChangeState,
    pub shutdown_wait: ShutdownWait,
}

/// Counters of replica synchronization requests, as reported by `INFO`.
#[derive(Default)]
pub(crate) struct ResyncCounters {
    /// Number of full resynchronizations.
    pub full: AtomicU64,
    pub resumed: AtomicU64,
    /// Number of requests for a partial resynchronization that needed a full one instead.
    pub not_resumed: AtomicU64,
}

impl ResyncCounters {
    pub fn reset(&self) {
        for count in [&self.full, &self.resumed, &self.not_resumed] {
            count.store(0, Ordering::Relaxed);
        }
    }
}

impl Primary {
    pub fn new(feed: Arc<ReplicationFeed>) -> Primary {
        Primary {
            feed,
            upkeep: Mutex::default(),
            transfers: Arc::default(),
            syncs: ResyncCounters::default(),
            rewrites: AofRewriteState::default(),
            role_change: RoleChangeState::default(),
            shutdown_wait: ShutdownWait::default(),
        }
    }
}
