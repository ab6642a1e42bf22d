//! Splits shards that this node leads, and opens the local replicas that splits create.
//!
//! A split is a single Raft entry that moves some of a shard's slots to a new shard. The leader
//! drains in-flight writes and blocks (bars) the shard before proposing it:
//!
//! ```text
//!  pause new writes ─▶ wait for in-flight writes ─▶ block reads too ─▶ propose the split
//!      ─▶ apply it, which moves the slots ─▶ the old shard resumes, the new one elects a leader
//! ```
//!
//! While the outcome of the proposal is unknown, the leader must not append further entries, nor
//! read keys that the new shard's leader may already be writing. The shard therefore stays blocked
//! until the split is applied locally or this node loses leadership. A new leader applies all
//! earlier entries before it serves requests.
//!
//! Every node that applies the split creates a replica of the new shard
//! ([`split`]), and learns from its own store which slots moved.
//! Nodes without a replica learn this from the topology.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use aryavarth_replication::{
    EngineStore, Group, MemberRole, Node, NodeId, NodeStore, ProposalPrecondition, Role, Term,
    Timeout, split,
};
use aryavarth_topology::reserved::change_stream_head_key;
use aryavarth_topology::{
    CHANGES, META_GROUP, ShardId, Sharding, Slot, SlotOwners, log_group, slots_after_splits,
};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::error::NodeError;
use crate::leadership::transfer::WritePauseGuard;
use crate::local_shards::LocalShard;
use crate::shards::service::ReplicaService;
use crate::tasks::spawn;
use crate::{planted, reserved};

/// How long a split waits for in-flight writes to commit.
const IN_FLIGHT_TIMEOUT: Timeout = Timeout::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Number of times that this node campaigns to lead a newly split shard before leaving the election
/// to the other nodes.
const MAX_CAMPAIGNS: u32 = 5;
/// The time initially allowed for the other nodes to apply a split and vote in the new shard.
const CAMPAIGN_DELAY: Duration = Duration::from_millis(60);

/// Keeps `slots` in sync with the store's replicas and with every split that it applies. `created`
/// is notified when a split creates a replica.
pub(crate) fn subscribe_to_splits(
    store: EngineStore,
    slots: &Arc<SlotOwners>,
    sharding: Sharding,
    created: &Arc<Notify>,
) -> Result<EngineStore, NodeError> {
    let store = match sharding {
        Sharding::Growing(_) => store.with_splits(listener(slots, created), extent(slots))?,
        Sharding::Fixed(_) => store,
    };
    // Add every shard that has a local replica to the slot table, because the replica proves that
    // the shard exists.
    slots.add_shards(store.shards());
    Ok(store)
}

/// Returns the callback to run when a split has been applied. The callback updates the slot table
/// immediately. It also notifies the task that opens new replicas, which gets the notification even
/// if it has not started yet.
fn listener(slots: &Arc<SlotOwners>, created: &Arc<Notify>) -> split::SplitListener {
    let slots = Arc::clone(slots);
    let created = Arc::clone(created);
    Arc::new(move |into: &BTreeSet<ShardId>| {
        if !planted::split_is_not_noticed() {
            slots.add_shards(into.iter().copied());
        }
        // Notify even if the slot table already knew of the split, because there may be a new
        // replica to open.
        created.notify_one();
    })
}

/// Determines which keys belong to a shard, given the shards that were split off it.
fn extent(slots: &Arc<SlotOwners>) -> split::ShardExtent {
    let slots = Arc::clone(slots);
    Arc::new(move |shard, split_off| {
        let slots = Arc::clone(&slots);
        let own = slots_after_splits(&slots, shard, split_off);
        Arc::new(move |key| match &own {
            Some(own) if !reserved::is_reserved(key) => own.contains(&Slot::for_key(key).number()),
            _ => reserved::group_for_key(&slots, key) == shard,
        })
    })
}

/// A guard that blocks all reads and writes on a shard until it is dropped.
struct ShardBlockGuard {
    service: Arc<ReplicaService>,
    shard: ShardId,
}

impl ShardBlockGuard {
    fn begin(service: &Arc<ReplicaService>, shard: ShardId) -> ShardBlockGuard {
        let bar = ShardBlockGuard { service: Arc::clone(service), shard };
        bar.local().suspend();
        bar
    }

    fn local(&self) -> &LocalShard {
        self.service.context.shards.get(self.shard)
    }
}

impl Drop for ShardBlockGuard {
    fn drop(&mut self) {
        self.local().unsuspend();
    }
}

/// The background task that opens the Raft groups of shards created by splits.
pub(crate) struct ChildShardOpener {
    service: Arc<ReplicaService>,
}

impl ChildShardOpener {
    pub(crate) fn new(service: &Arc<ReplicaService>) -> ChildShardOpener {
        ChildShardOpener { service: Arc::clone(service) }
    }

    /// Opens each local replica that a split creates, until the node shuts down.
    pub(crate) async fn run(self) {
        while !self.service.lifetime.is_stopping() {
            self.adopt().await;
            let mut stopping = self.service.lifetime.stopping.subscribe();
            tokio::select! {
                biased;
                () = self.service.split.notified() => {}
                _ = stopping.wait_for(|stopping| *stopping) => return,
            }
        }
    }

    async fn adopt(&self) {
        let is_new = |shard: &ShardId| self.service.node.group(*shard).is_err();
        if !self.service.data.shards().iter().any(is_new) {
            return;
        }
        // Hold the lock, so that the loop below cannot recreate a replica that is being dropped
        // concurrently.
        let _keeping = self.service.lock_changes().await;
        for shard in self.service.data.shards().into_iter().filter(is_new) {
            match self.service.node.create_group(shard).await {
                Ok(group) => {
                    self.service.serve_group(&group);
                    tracing::info!(%shard, "replica created by a split");
                }
                Err(error) => log_group!(ERROR, shard, %error, "replica not opened"),
            }
        }
    }
}

/// Splits a shard that this node leads in `term`. `into` is the id of the new shard. Does nothing
/// if the split has already happened.
///
/// # Errors
/// Fails if the split could not start, or if its outcome is still unknown.
pub(crate) async fn split_group(
    service: &Arc<ReplicaService>,
    group: &Group,
    into: ShardId,
    term: Term,
) -> Result<(), NodeError> {
    let shard = group.shard();
    let shards = Arc::clone(&service.context.shards);
    let owns = shards.slots().shard_map().and_then(|shards| shards.slot_range_ids(shard));
    if !owns.is_some_and(|mut numbers| numbers.any(|number| number == into)) || into == shard {
        // The shard has already been split.
        return Ok(());
    }
    let mut bars = None;
    if !planted::split_is_not_barred() {
        let closed = WritePauseGuard::new(Arc::clone(&shards), shard);
        await_commits(service, shard).await?;
        let bar = ShardBlockGuard::begin(service, shard);
        // Wait again for any writes that started just before the shard was blocked.
        await_commits(service, shard).await?;
        bars = Some((bar, closed));
    }
    let voters = voters(group);
    let mut batch = split::build_split_batch(&service.context.store, shard, into, &voters)?;
    if let Some(mark) = service.clocks.read_time_mark(shard)? {
        batch.set(reserved::clock_key(into), mark.0.to_le_bytes());
    }
    let records_changes = service.context.host.policy().records_changes;
    if records_changes || reserved::has_change_stream_head(&service.context.store, shard)? {
        // Start the new shard's change stream by writing an empty head record.
        batch.in_keyspace(CHANGES.number).set(change_stream_head_key(into), "");
    }
    let proposed = group.propose(Arc::new(batch), ProposalPrecondition::Term(term)).await;
    service.context.host.renew(shard);
    let outcome = match proposed {
        Ok(_) => Ok(()),
        Err(error) if error.is_outcome_unknown() => {
            let service = Arc::clone(service);
            let group = group.clone();
            spawn(async move {
                await_split(&service, &group, into, term).await;
                drop(bars);
            });
            return Err(error.into());
        }
        Err(error) => Err(NodeError::from(error)),
    };
    drop(bars);
    if outcome.is_ok() {
        tracing::info!(%shard, %into, "shard split");
        spawn(campaign_for_new_shard(Arc::clone(&service.node), into));
    }
    outcome
}

/// Waits until a shard has no writes in flight.
async fn await_commits(service: &ReplicaService, shard: ShardId) -> Result<(), NodeError> {
    let deadline = Instant::now() + service.knowledge.timing().scale(IN_FLIGHT_TIMEOUT);
    while !service.context.host.is_quiet(shard) {
        if Instant::now() >= deadline {
            return Err(NodeError::Later("writes in flight take too long".to_owned()));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Waits until the split is applied here, or until this node no longer leads in `term`.
async fn await_split(service: &ReplicaService, group: &Group, into: ShardId, term: Term) {
    let mut leadership = group.watch_leadership();
    let leads =
        |now: &aryavarth_replication::Leadership| now.role == Role::Leader && now.term == term;
    while leads(&leadership.borrow_and_update())
        && !is_open(service, into)
        && !service.lifetime.is_stopping()
    {
        tokio::time::sleep(CAMPAIGN_DELAY).await;
    }
}

fn is_open(service: &ReplicaService, shard: ShardId) -> bool {
    service.context.shards.slots().has_shard(shard)
}

/// Campaigns for leadership of a newly split shard, which this node is the first to know about.
/// Waiting for a regular election would take about a second.
async fn campaign_for_new_shard(node: Arc<Node>, shard: ShardId) {
    for attempt in 0..MAX_CAMPAIGNS {
        // Back off exponentially, because a new campaign invalidates votes for the previous one
        // that may still be in flight.
        tokio::time::sleep(CAMPAIGN_DELAY * (1 << attempt)).await;
        let Ok(group) = node.group(shard) else { continue };
        let is_led = group.watch_leadership().borrow().leader.is_some();
        if is_led || group.campaign().is_err() {
            return;
        }
    }
}

/// Returns whether the keys of `shard` still belong to the local replica of its parent shard. This
/// is the case until that replica has applied the split.
pub(crate) fn is_held_by_parent_replica(service: &ReplicaService, shard: ShardId) -> bool {
    let mut replicas = service.node.groups().into_iter().map(|group| group.shard());
    replicas
        .any(|here| here != shard && shards_stored_in_replica(service, here).any(|it| it == shard))
}

/// Returns the shards whose keys are stored in the local replica of the given shard. These are the
/// shard itself and any shard that may still be split off from it.
pub(super) fn shards_stored_in_replica(
    service: &ReplicaService,
    here: ShardId,
) -> impl Iterator<Item = ShardId> {
    let sharding = service.identity_file.lock().phase.sharding();
    let numbers = sharding.filter(|_| here != META_GROUP).and_then(|sharding| {
        let mut own = sharding.initial_map();
        own.add_shard(here);
        // Ask the store for the splits, because it may already have applied a split even though the
        // new shard's replica is not open yet.
        service.data.known_splits(here).into_iter().for_each(|other| _ = own.add_shard(other));
        own.slot_range_ids(here)
    });
    numbers.into_iter().flatten()
}

/// Returns the voters of a group together with their addresses.
fn voters(group: &Group) -> Vec<(NodeId, String)> {
    let members = group.status().members.into_iter();
    let voters = members.filter(|member| member.role == MemberRole::Voter);
    voters.map(|member| (member.node, member.address)).collect()
}
