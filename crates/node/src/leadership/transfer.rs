//! Transfer of leadership to another node, without errors for clients.
//!
//! ```text
//!  wait for the time mark ─▶ close the shard's queue ─▶ writes in flight are committed ─▶ the other node leads ─▶ open: MOVED
//!                              new writes wait                                              until here, this node answers reads
//! ```
//!
//! # Invariant
//! - A closed shard queue is opened again, even if the transfer fails.

use std::sync::Arc;
use std::time::Duration;

use aryavarth_replication::Timeout;
use aryavarth_topology::{NodeId, ShardId};
use tokio::time::Instant;

use crate::LocalShards;
use crate::error::NodeError;
use crate::heartbeat::sender;
use crate::leadership::fitness::{self, Unfit};
use crate::member::Member;
use crate::tasks::spawn;

/// How long to wait for writes in flight.
const SETTLE_TIMEOUT: Timeout = Timeout::from_secs(1);
/// The same while this node has its lease: the writes are only slow, and a transfer would leave
/// their outcome unknown.
const SETTLE_TIMEOUT_WITH_LEASE: Timeout = Timeout::from_secs(4);
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// How long a node that stops may take to transfer all its leaderships.
const TRANSFERS_TIMEOUT: Timeout = Timeout::from_secs(6);
/// Interval between two checks of this node's fitness.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before the next voter is tried.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// A shard that accepts no new writes until this is dropped.
pub(crate) struct ClosedShard {
    shards: Arc<LocalShards>,
    shard: ShardId,
}

impl ClosedShard {
    pub(crate) fn new(shards: Arc<LocalShards>, shard: ShardId) -> ClosedShard {
        shards.of(shard).close();
        ClosedShard { shards, shard }
    }
}

impl Drop for ClosedShard {
    fn drop(&mut self) {
        self.shards.of(self.shard).open();
    }
}

/// The task that watches whether this node is fit to lead.
pub(crate) struct FitnessWatcher {
    member: Arc<Member>,
}

impl FitnessWatcher {
    pub(crate) fn new(member: &Arc<Member>) -> FitnessWatcher {
        FitnessWatcher { member: Arc::clone(member) }
    }

    /// Transfers all leaderships while the clock of this node is wrong, or its packets are lost.
    pub(crate) async fn run(self) {
        while !self.member.is_stopping() {
            self.member.rest(CHECK_INTERVAL).await;
            if self.member.shared_clock.reading().is_wrong() || self.member.loses_large_packets() {
                transfer_led_groups(&self.member).await;
            }
        }
    }
}

/// Transfers the leadership of a shard to `to`, if that node is fit.
///
/// # Errors
/// Why the node is not fit, or why the group refuses. This node goes on leading, if it can.
pub(crate) async fn transfer_leadership(
    member: &Member,
    shard: ShardId,
    to: NodeId,
) -> Result<(), NodeError> {
    let group = member.node.group(shard)?;
    if to == member.id() {
        return Ok(());
    }
    let unfit = |why: Unfit| why.refusal(shard, to);
    fitness::check_fitness(member, &group, to).await.map_err(unfit)?;
    let _leaving = member.clocks.run_out(shard).await;
    // Checked again: waiting may have taken a second.
    fitness::check_fitness(member, &group, to).await.map_err(unfit)?;
    let _closed = ClosedShard::new(Arc::clone(&member.context.shards), shard);
    let (begun, local) = (Instant::now(), member.context.shards.of(shard));
    let timeout = || local.lease().map_or(SETTLE_TIMEOUT, |_| SETTLE_TIMEOUT_WITH_LEASE);
    while !member.context.host.is_quiet(shard) && begun.elapsed() < member.timing().of(timeout()) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let transferred = group.transfer(to).await;
    match &transferred {
        Ok(()) => member.failed_transfers.note_success(to),
        Err(aryavarth_replication::Error::TransferTimedOut { .. }) => {
            let delay = member.failed_transfers.note_failure(to, Instant::now()).as_secs();
            tracing::warn!(
                "node {to} did not take over shard {shard} in time: its disk or the network is \
                 slow; no further attempt for {delay} s"
            );
        }
        Err(_) => {}
    }
    Ok(transferred?)
}

/// Transfers all leaderships, as before a stop.
pub(crate) async fn transfer_all_leaderships(member: &Arc<Member>) {
    sender::announce_leaving(member).await;
    let handed = async {
        // An order sent before the announcement may still make this node a leader.
        while transfer_led_groups(member).await > 0 {}
    };
    if tokio::time::timeout(member.timing().of(TRANSFERS_TIMEOUT), handed).await.is_err() {
        tracing::warn!("some leaderships not transferred in time");
    }
}

/// Transfers all current leaderships. Returns how many there were.
async fn transfer_led_groups(member: &Arc<Member>) -> usize {
    let mut handed = Vec::new();
    for group in member.node.groups() {
        let member = Arc::clone(member);
        handed.push(spawn(async move {
            let mut tries = 0;
            while let Some(to) = fitness::successor(&member, &group).await {
                tries += 1;
                let shard = group.shard();
                match transfer_leadership(&member, shard, to).await {
                    Ok(()) => break,
                    Err(error) => {
                        tracing::warn!(%shard, %to, %error, "leadership not transferred");
                    }
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
            tries
        }));
    }
    let mut count = 0;
    for group in handed {
        count += usize::from(group.await.is_ok_and(|tries| tries > 0));
    }
    count
}
