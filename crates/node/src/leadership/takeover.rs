//! What happens between the election of this node as the leader of a shard and its first answer.
//!
//! ```text
//!  elected ─▶ take over (`clock/time_marks.rs`) ─▶ answers
//!                  │ a record that it needs is corrupt here
//!                  └─▶ another node leads, and this one asks to be replaced (`repair/replacement_request.rs`)
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;

use aryavarth_replication::Group;
use aryavarth_topology::ShardId;

use crate::clock::time_marks::{self, Refused};
use crate::error::NodeError;
use crate::leadership::{fitness, transfer};
use crate::member::Member;
use crate::peers::requests::PROMPT_TIMEOUT;
use crate::placement::orders;
use crate::repair::replacement_request;
use crate::tasks::spawn;

/// The task that follows the elections of one group.
pub(crate) struct LeaderWatcher {
    member: Arc<Member>,
    group: Group,
}

impl LeaderWatcher {
    pub(crate) fn new(member: &Arc<Member>, group: &Group) -> LeaderWatcher {
        LeaderWatcher { member: Arc::clone(member), group: group.clone() }
    }

    /// Watches who leads a group, and takes over when this node does.
    pub(crate) async fn run(self) {
        let group = &self.group;
        let mut leadership = group.leadership();
        let (mut led_in, mut seen) = (None, None);
        loop {
            let (term, leader, ready) = {
                let now = leadership.borrow_and_update();
                (now.term.0, now.leader.as_ref().map(|leader| leader.node), now.ready)
            };
            if seen.replace((term, leader)) != Some((term, leader)) {
                let shard = group.shard();
                match leader {
                    Some(node) => tracing::debug!("node {node} leads shard {shard} (term {term})"),
                    None => tracing::debug!("no leader of shard {shard} (term {term})"),
                }
            }
            if ready && led_in.replace(term) != Some(term) {
                let (node, shard) = (self.member.id(), group.shard());
                tracing::info!("node {node} elected leader of shard {shard} (term {term})");
            }
            if ready {
                // On failure, `TimeMarkKeeper` tries again.
                let _ = self.member.clocks.take_over(group, term).await;
                let (member, group) = (Arc::clone(&self.member), group.clone());
                spawn(async move { orders::finish_change(&member, &group).await });
            }
            if let Some(leader) = leader {
                self.member.note_leaders([(group.shard(), term, leader)]);
            }
            self.member.reconcile_now.notify_one();
            self.member.heartbeat_now.notify_one();
            if leadership.changed().await.is_err() {
                self.member.end_if_failed();
                return;
            }
        }
    }
}

/// The task that renews time marks.
pub(crate) struct TimeMarkKeeper {
    member: Arc<Member>,
    /// Shards and terms whose refusal was reported.
    reported: BTreeSet<(ShardId, u64)>,
}

impl TimeMarkKeeper {
    pub(crate) fn new(member: &Arc<Member>) -> TimeMarkKeeper {
        TimeMarkKeeper { member: Arc::clone(member), reported: BTreeSet::new() }
    }

    /// Maintains the time marks of the shards that this node leads. Transfers leadership if it
    /// cannot answer for a shard.
    pub(crate) async fn run(mut self) {
        while !self.member.is_stopping() {
            self.member.rest(time_marks::INTERVAL).await;
            for Refused { shard, term, why } in self.member.clocks.keep().await {
                if self.reported.insert((shard, term)) {
                    self.note_refusal(shard, &why);
                }
                // Do not delay the time marks of other shards.
                let _ = tokio::time::timeout(
                    self.member.timing().of(PROMPT_TIMEOUT),
                    self.transfer_to_successor(shard),
                )
                .await;
            }
        }
    }

    fn note_refusal(&self, shard: ShardId, why: &NodeError) {
        tracing::error!(%shard, error = %why, "shard cannot be led here: transferring leadership");
        if let NodeError::Store(damage) = why
            && (damage.is_corruption() || damage.is_unreadable())
        {
            replacement_request::want_replacement(&self.member, damage);
        }
    }

    async fn transfer_to_successor(&self, shard: ShardId) {
        let Ok(group) = self.member.node.group(shard) else { return };
        if let Some(to) = fitness::successor(&self.member, &group).await
            && let Err(error) = transfer::transfer_leadership(&self.member, shard, to).await
        {
            tracing::warn!(%shard, %to, %error, "leadership not transferred");
        }
    }
}
