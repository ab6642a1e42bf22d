//! A single timer that drives all Raft groups on a node.
//!
//! All leaders send their heartbeats at the same time, so that one message can carry all heartbeats
//! to a peer and another all of its responses. Between heartbeats, only groups with pending work or
//! an expired timeout are ticked.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::entry_log::ShardId;
use crate::raft::renewals::LeaseRenewer;
use crate::raft::stepping_down::StallCheck;
use crate::runtime::{self, BootInstant};

/// A cheaply cloneable handle to the timer that drives all Raft groups on a node.
#[derive(Clone, Default)]
pub(crate) struct Ticker(Arc<Shared>);

#[derive(Default)]
struct Shared {
    soon: Mutex<BTreeSet<ShardId>>,
    /// Wakes the ticker when `soon` becomes non-empty.
    wanted_soon: Notify,
}

impl Ticker {
    /// Schedules a tick for `shard` within the maximum delay for commit updates.
    pub fn schedule_tick(&self, shard: ShardId) {
        let mut soon = self.0.soon.lock();
        if soon.insert(shard) && soon.len() == 1 {
            self.0.wanted_soon.notify_one();
        }
    }

    /// Runs the timer loop until the node stops.
    pub async fn run(
        self,
        renewer: LeaseRenewer,
        stall_check: StallCheck,
        mut stopping: watch::Receiver<bool>,
    ) {
        let LeaseRenewer { timing, served, idle, .. } = &renewer;
        let interval = Duration::from_millis(timing.heartbeat);
        let mut heartbeat_at = BootInstant::now() + interval;
        let mut tick_at = heartbeat_at;
        // The deadlines of the Raft groups whose timers expire before the next heartbeat.
        let mut deadlines: Vec<(BootInstant, ShardId)> = Vec::new();
        loop {
            tokio::select! {
                biased;
                _ = stopping.wait_for(|stopping| *stopping) => return,
                () = runtime::sleep_until(tick_at) => {}
                () = self.0.wanted_soon.notified() => {
                    tick_at = tick_at.min(BootInstant::now() + timing.commit_update_delay());
                    continue;
                }
            }
            let now = BootInstant::now();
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
