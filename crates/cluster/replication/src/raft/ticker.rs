//! One timer for all groups of a node.
//!
//! All leaders send their heartbeats at the same moment, so one message carries all heartbeats to a
//! peer, and one message their answers. Between heartbeats, only groups that are due get a tick.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::entry_log::ShardId;
use crate::raft::renewals::Renewer;
use crate::raft::stepping_down::StallCheck;
use crate::runtime::{self, Moment};

/// Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Ticker(Arc<Shared>);

#[derive(Default)]
struct Shared {
    soon: Mutex<BTreeSet<ShardId>>,
    /// Notified when `soon` gets its first shard.
    wanted_soon: Notify,
}

impl Ticker {
    /// Asks for a tick within the delay of a commit update.
    pub fn tick_soon(&self, shard: ShardId) {
        let mut soon = self.0.soon.lock();
        if soon.insert(shard) && soon.len() == 1 {
            self.0.wanted_soon.notify_one();
        }
    }

    /// Runs until the node stops.
    pub async fn run(
        self,
        renewer: Renewer,
        stall_check: StallCheck,
        mut stopping: watch::Receiver<bool>,
    ) {
        let Renewer { timing, served, idle, .. } = &renewer;
        let interval = Duration::from_millis(timing.heartbeat);
        let mut heartbeat_at = Moment::now() + interval;
        let mut tick_at = heartbeat_at;
        // The timeouts that end before the next heartbeat.
        let mut deadlines: Vec<(Moment, ShardId)> = Vec::new();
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
            let now = Moment::now();
            let mut due = std::mem::take(&mut *self.0.soon.lock());
            due.extend(deadlines.extract_if(.., |(at, _)| *at <= now).map(|(_, shard)| shard));
            let is_heartbeat_due = now >= heartbeat_at;
            if is_heartbeat_due {
                heartbeat_at = now + interval;
                due.extend(idle.tick(served.shards(), now.into()));
                due.extend(stall_check.run());
            }
            for replica in due.into_iter().filter_map(|shard| served.get(shard)) {
                let deadline = replica.step(|state| {
                    state.tick(replica.shard, now, *timing);
                    if is_heartbeat_due {
                        state.heartbeat();
                    }
                    state.deadline(*timing)
                });
                let near = deadline.ok().filter(|at| *at < heartbeat_at);
                deadlines.extend(near.map(|at| (at, replica.shard)));
            }
            if is_heartbeat_due {
                renewer.send_all();
            }
            tick_at = deadlines.iter().map(|(at, _)| *at).min().unwrap_or(heartbeat_at);
        }
    }
}
