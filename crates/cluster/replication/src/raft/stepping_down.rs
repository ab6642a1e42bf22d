//! Makes a leader step down if it is stalled or its log is corrupt.
//!
//! # A stalled leader
//!
//! While the [watchdog](crate::watchdog) reports a stall, the leader transfers each group to the
//! first healthy voter that responds. If the transfer does not complete, for example because the
//! leader cannot sync its last entries, the leader resigns and the others hold an election. This
//! mechanism depends only on the replica's lock and the threads that send heartbeats. If those are
//! stuck too, the heartbeats stop, which also triggers an election.
//!
//! The leader keeps its role if no follower is healthy, as when all nodes share a storage system
//! that hangs. An election would not help in that case, and would interrupt the reads that the
//! leader can still serve.
//!
//! # A corrupt log
//!
//! ```text
//!  an entry cannot be applied ─▶ retry it (see `apply_gate`), keep voting, step down if elected
//!  an entry that a follower needs cannot be read ─▶ step down ─▶ purge all applied entries
//! ```
//!
//! If a leader cannot apply an entry, subsequent writes would never get a reply, so it steps down.
//! The node can still win an election if it is the only one with all entries. It then leads just
//! long enough to send them to the others.
//!
//! A leader that cannot read an entry also steps down, because the next leader may have an intact
//! copy. It then purges its log, so that if it leads again, it sends a snapshot to any follower
//! that needs the entry.

use std::sync::Arc;
use std::time::Duration;

use aryavarth::DiskFullness;
use aryavarth_base::progress::Progress;
use aryavarth_raft::{OnTransferTimeout, Time};
use aryavarth_topology::group_name;

use crate::entry_log::{EntryIndex, ShardId};
use crate::error::Error;
use crate::log::syncer::Syncer;
use crate::network::listener::ActiveReplicas;
use crate::network::wire;
use crate::proto;
use crate::raft::group::Group;
use crate::raft::replica::{NodeContext, Replica};
use crate::raft::state::ReplicaState;
use crate::raft::status::Role;
use crate::security::identity::NodeId;
use crate::watchdog::{Activity, Watchdog};

/// Interval between attempts to step down.
const INTERVAL: Duration = Duration::from_millis(250);

/// The watchdog check that the ticker runs at every heartbeat interval.
pub(crate) struct StallCheck {
    watchdog: Arc<Watchdog>,
    ticks: Arc<Progress>,
    syncer: Syncer,
    served: ActiveReplicas,
}

impl StallCheck {
    pub fn new(context: &NodeContext, replicas: &ActiveReplicas) -> StallCheck {
        StallCheck {
            watchdog: Arc::clone(&context.watchdog),
            ticks: context.watchdog.track(Activity::Replication),
            syncer: context.syncer.clone(),
            served: replicas.clone(),
        }
    }

    /// Tells the watchdog that the ticker is making progress, pings the sync thread, and has the
    /// watchdog check for stalls. If there is a stall, returns the shards that this node leads,
    /// because they must send full heartbeats even if they are idle.
    pub fn run(&self) -> Vec<ShardId> {
        self.ticks.advance();
        self.syncer.ping();
        self.watchdog.check_for_stall();
        if self.watchdog.current_stall().is_none() {
            return Vec::new();
        }
        let replicas = self.served.all().into_iter();
        let led = replicas.filter(|replica| replica.leadership.borrow().role == Role::Leader);
        led.map(|replica| replica.shard).collect()
    }
}

/// Starts a leadership transfer to `follower` if this node is a stalled leader and `answer` shows
/// that the follower is healthy.
pub(crate) fn transfer_leadership_if_stalled(
    state: &mut ReplicaState,
    replica: &Replica,
    follower: NodeId,
    answer: &proto::Answer,
) {
    if !state.is_stalled {
        return;
    }
    // Do not start a second leadership transfer. On a leader, the Raft core has a deadline only
    // while a transfer is in progress.
    let may_transfer = state.raft.deadline() == Time::NEVER;
    let is_healthy = !answer.stalling
        && !answer.stopping
        && wire::decode_disk_fullness(answer) < DiskFullness::Full
        && state.delays.follower_lag_if_over_limit(&state.raft, follower, replica.timing).is_none();
    // The Raft core rejects the transfer unless this node is the leader and the follower is a
    // voter.
    if may_transfer
        && is_healthy
        && state.raft.transfer_leadership(follower, OnTransferTimeout::Resign).is_ok()
    {
        let group = group_name(replica.shard);
        tracing::warn!("{group}: this node is stalled, and steps down for node {follower}");
    }
}

/// Makes this node give up leadership whenever it cannot apply an entry. Runs until the group
/// stops.
pub(crate) async fn step_down_while_blocked(group: Group) {
    let lost = Error::Unknown {
        cause: "the log is corrupt on this node, which can no longer apply the entry",
    };
    while group.replica().gate.wait_until_blocked().await {
        step_down(&group).await;
        if group.watch_leadership().borrow().role != Role::Leader {
            let _ = group.replica().step(|state| state.fail_pending_after(None, &lost));
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Steps down and purges the log, because a follower needs entries that cannot be read.
pub(crate) async fn purge_corrupt_entries(group: Group) {
    // A sole voter remains the leader, because no other node has the entries.
    if !group.is_only_voter() {
        step_down(&group).await;
        let _ = group.replica().step(|state| state.raft.resign());
    }
    let shard = group.shard();
    match group.purge(EntryIndex(u64::MAX)).await {
        Ok(()) => tracing::warn!(
            "{}: corrupt log entries purged; followers that need them are sent a snapshot",
            group_name(shard)
        ),
        Err(error) => {
            tracing::error!("{}: failed to purge corrupt log entries: {error}", group_name(shard))
        }
    }
}

pub(crate) async fn step_down(group: &Group) {
    if let Err(error) = group.step_down().await {
        tracing::warn!(
            "{}: no other node has become leader yet: {error}",
            group_name(group.shard())
        );
    }
}
