//! One timer for all groups of a node.
//!
//! All leaders send their heartbeats at the same moment, so one message carries all heartbeats to a
//! peer, and one message their answers. No task of an idle group ever wakes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::{Notify, watch};

use crate::network::listener::ServedReplicas;
use crate::raft::timing::Timing;
use crate::runtime::{self, Moment};

/// Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Ticker(Arc<Shared>);

#[derive(Default)]
struct Shared {
    is_wanted_soon: AtomicBool,
    wanted_soon: Notify,
}

impl Ticker {
    /// Asks for a tick within [`Timing::commit_update_delay`].
    pub fn tick_soon(&self) {
        if !self.0.is_wanted_soon.swap(true, Ordering::AcqRel) {
            self.0.wanted_soon.notify_one();
        }
    }

    /// Runs until the node stops.
    pub async fn run(
        self,
        replicas: ServedReplicas,
        timing: Timing,
        mut stopping: watch::Receiver<bool>,
    ) {
        let interval = Duration::from_millis(timing.heartbeat);
        let mut heartbeat_at = Moment::now() + interval;
        let mut tick_at = heartbeat_at;
        loop {
            tokio::select! {
                biased;
                _ = stopping.wait_for(|stopping| *stopping) => return,
                () = runtime::sleep_until(tick_at) => {}
                () = self.0.wanted_soon.notified() => {
                    tick_at = tick_at.min(Moment::now() + timing.commit_update_delay());
                    continue;
                }
            }
            self.0.is_wanted_soon.store(false, Ordering::Release);
            let now = Moment::now();
            let is_heartbeat_due = now >= heartbeat_at;
            if is_heartbeat_due {
                heartbeat_at = now + interval;
            }
            tick_at = heartbeat_at;
            for replica in replicas.all() {
                let deadline = replica.step(|state| {
                    state.tick(replica.shard, now);
                    if is_heartbeat_due {
                        state.raft.heartbeat();
                    }
                    state.raft.deadline()
                });
                tick_at = deadline.map_or(tick_at, |deadline| tick_at.min(deadline.into()));
            }
        }
    }
}
