//! One shard's Raft group, on this node.
//!
//! ```text
//!  propose ──▶ queue ──▶ openraft: one entry each ──▶ log and followers ──▶ majority ──▶ applied ──▶ done
//!              in the order of the calls
//! ```
//!
//! | file | content |
//! |---|---|
//! | `mod.rs` | [`Group`]: starts and stops; its state |
//! | `proposals.rs` | writes are proposed, in order |
//! | `reads.rs` | the leader lease, and linearizable reads |
//! | `members.rs` | the first members, learners, changes of the voters |
//! | `leadership_transfer.rs` | another node becomes leader |
//! | `log_purge.rs` | old entries are removed from the log |
//! | `copy.rs` | a consistent copy of the shard, for backups |

mod copy;
mod leadership_transfer;
mod log_purge;
mod members;
mod proposals;
mod reads;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use aryavarth::WriteBatch;
use openraft::RaftMetrics;
use openraft::async_runtime::{AsyncRuntime, WatchReceiver};
use openraft::type_config::alias::WatchReceiverOf;
use tokio::sync::{mpsc, watch};

use crate::entry_log::{EntryId, EntryLog, ShardId};
use crate::error::{Error, Result};
use crate::log::corrupt_entries::{CorruptionReports, purge_corrupt_entries};
use crate::log::entry_cache::EntryCaches;
use crate::log::log_store::LogStore;
use crate::log::syncer::Syncer;
use crate::network::listener::{GroupParts, PeerHandler};
use crate::network::peers::Peers;
use crate::network::raft_network::Network;
use crate::raft::apply_gate::{Gate, RecordsLock};
use crate::raft::follower_acks::FollowerAcks;
use crate::raft::leader_watch::watch_leadership;
use crate::raft::lease::CachedLease;
use crate::raft::pending_proposals::PendingProposals;
use crate::raft::state_machine::ShardStateMachine;
use crate::raft::status::{GroupStatus, Leadership, is_ready_leader, leadership, status};
use crate::raft::stepping_down::step_down_while_blocked;
use crate::raft::succession::campaign_in_turn;
use crate::raft::timing::Timing;
use crate::raft::types::{ShardRaft, TypeConfig, entry_id};
use crate::raft::vote;
use crate::runtime::{self, Moment, Runtime};
use crate::security::identity::NodeId;
use crate::snapshot::progress::Transfers;
use crate::store::NodeStore;

use self::copy::Copies;
pub use self::copy::{CopiedAt, CopyError, CopyPart, ShardCopy};
pub(crate) use self::log_purge::PurgeGoal;
pub use self::proposals::{Basis, Chain};
use self::proposals::{Proposal, submit_proposals};
pub use self::reads::ReadPolicy;

/// A shard's group on this node. Cheap to clone.
#[derive(Clone)]
pub struct Group(Arc<Shared>);

pub(crate) struct Shared {
    shard: ShardId,
    node: NodeId,
    raft: ShardRaft,
    log: Arc<dyn EntryLog>,
    store: Arc<dyn NodeStore>,
    gate: Arc<Gate>,
    votes_withheld_until: Option<Moment>,
    timing: Timing,
    transfers: Transfers,
    acks: FollowerAcks,
    lease: CachedLease,
    purge_goal: PurgeGoal,
    copies: Copies,
    proposals: mpsc::UnboundedSender<Proposal>,
    pending_proposals: PendingProposals,
    metrics: WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>,
    leadership: watch::Receiver<Leadership>,
    /// The term in which this node began to transfer leadership, which voids its lease. 0: none.
    transferred_term: AtomicU64,
    /// Chooses the next leader. `None` in tests of this crate.
    peer_handler: Option<Arc<dyn PeerHandler>>,
}

impl From<Arc<Shared>> for Group {
    fn from(shared: Arc<Shared>) -> Group {
        Group(shared)
    }
}

impl fmt::Debug for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Group").field("shard", &self.0.shard).finish_non_exhaustive()
    }
}

#[derive(Clone)]
pub(crate) struct NodeContext {
    pub node: NodeId,
    pub store: Arc<dyn NodeStore>,
    pub syncer: Syncer,
    pub caches: EntryCaches,
    pub peers: Peers,
    pub timing: Timing,
    pub peer_handler: Option<Arc<dyn PeerHandler>>,
}

impl Group {
    /// Starts the group of `shard` from the state in the store.
    pub(crate) async fn start(shard: ShardId, context: &NodeContext) -> Result<Group> {
        let (corruption_reports, heartbeat_mute, reports) = CorruptionReports::new();
        let logs = {
            let (log, syncer) = (context.store.log(shard)?, context.syncer.clone());
            LogStore::new(log, syncer, &context.caches, corruption_reports)
        };
        let log = Arc::clone(&logs.log);
        let gate = Arc::clone(&logs.gate);
        let votes_withheld_until = votes_withheld_until(log.as_ref(), context);
        let machine = ShardStateMachine::open(shard, &logs, store_data(&context.store))
            .map_err(|error| Error::Fenced { cause: error.to_string() })?;
        let (transfers, acks) = (Transfers::default(), FollowerAcks::default());
        let purge_goal = PurgeGoal::default();
        let network = Network {
            shard,
            peers: context.peers.clone(),
            timing: context.timing,
            transfers: transfers.clone(),
            heartbeat_mute: heartbeat_mute.clone(),
            acks: acks.clone(),
            purge_goal: purge_goal.clone(),
            leader_applied: logs.leader_applied.clone(),
        };
        let config = context.timing.config(shard)?;
        let raft = ShardRaft::build(context.node.0, config, network, logs, machine).await?;
        if let Some(until) = votes_withheld_until {
            raft.runtime_config().elect(false);
            let raft = raft.clone();
            runtime::spawn(async move {
                Runtime::sleep_until(until).await;
                raft.runtime_config().elect(true);
            });
        }
        raft.run();
        if let Some(turn) = context.timing.turn.map(Duration::from_millis) {
            let lease = context.timing.lease();
            runtime::spawn(campaign_in_turn(raft.clone(), context.node, lease, turn));
        }
        let metrics = raft.metrics();
        let leadership = watch_leadership(&raft);
        let (proposals, queue) = mpsc::unbounded_channel();
        runtime::spawn(submit_proposals(raft.clone(), queue));
        let group = Group(Arc::new(Shared {
            shard,
            node: context.node,
            raft,
            log,
            store: Arc::clone(&context.store),
            gate,
            votes_withheld_until,
            timing: context.timing,
            transfers,
            acks,
            lease: CachedLease::default(),
            purge_goal,
            copies: Copies::default(),
            proposals,
            pending_proposals: PendingProposals::default(),
            metrics,
            leadership,
            transferred_term: AtomicU64::new(0),
            peer_handler: context.peer_handler.clone(),
        }));
        runtime::spawn(purge_corrupt_entries(Arc::downgrade(&group.0), heartbeat_mute, reports));
        runtime::spawn(step_down_while_blocked(
            Arc::downgrade(&group.0),
            Arc::clone(&group.0.gate),
        ));
        Ok(group)
    }

    /// Waits until `is` accepts the leadership of this group.
    ///
    /// # Errors
    /// [`Error::Stopped`].
    pub(crate) async fn wait_leadership(&self, is: impl Fn(&Leadership) -> bool) -> Result<()> {
        let reached = |metrics: &RaftMetrics<_>| is(&leadership(metrics)).then_some(());
        loop {
            match self.wait_metrics(self.0.timing.lease(), reached).await {
                Err(Error::Timeout) => {}
                reached => return reached,
            }
        }
    }

    pub(crate) fn parts(&self) -> GroupParts {
        let state = self.0.log.state();
        GroupParts {
            raft: self.0.raft.clone(),
            log: Arc::clone(&self.0.log),
            gate: Arc::clone(&self.0.gate),
            votes_withheld_until: self.0.votes_withheld_until,
            promised_vote: state.pledge.and_then(|pledge| vote::decode(&pledge.vote)),
            committed_before: state.committed.max(state.applied),
            vote_before: state.vote.and_then(|vote| vote::decode(&vote)),
        }
    }

    pub(crate) fn log(&self) -> &Arc<dyn EntryLog> {
        &self.0.log
    }

    /// Starts an election, if the group has no leader.
    ///
    /// # Errors
    /// [`Error::Stopped`].
    pub async fn campaign(&self) -> Result<()> {
        Ok(self.0.raft.trigger().elect(true).await?)
    }

    pub fn shard(&self) -> ShardId {
        self.0.shard
    }

    pub fn node(&self) -> NodeId {
        self.0.node
    }

    /// Whether the log has never had an entry. Such a group must be
    /// [initialized](Group::initialize) or become a member.
    pub fn is_new(&self) -> bool {
        self.0.log.state().last.is_none()
    }

    /// On the leader: whether a majority has disk space for writes that grow the stores. Entries
    /// that a majority cannot store would also block the removals after them.
    pub fn can_grow(&self) -> bool {
        let metrics = self.0.metrics.borrow_watched();
        let voters = metrics.membership_config.membership().get_joint_config();
        let since = Moment::now() - 2 * self.0.timing.lease();
        self.0.acks.can_grow(voters, (self.0.node.0, self.0.store.fullness()), since)
    }

    /// Whether this node leads and can answer reads.
    pub fn is_leader(&self) -> bool {
        is_ready_leader(&self.0.metrics.borrow_watched())
    }

    /// Watches who leads.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.0.leadership.clone()
    }

    /// The last applied entry.
    pub fn applied(&self) -> Option<EntryId> {
        self.0.log.state().applied
    }

    /// The last entry that the leader reported as committed. On a follower, reads may be this far
    /// behind. `None` without recent contact to the leader.
    pub fn committed(&self) -> Option<EntryId> {
        self.0.metrics.borrow_watched().cluster_committed.as_ref().map(entry_id)
    }

    pub fn status(&self) -> GroupStatus {
        status(self.0.shard, &self.0.metrics.borrow_watched(), &self.0.transfers.snapshot())
    }

    /// Checks that the indexes of this node have room for an entry with these effects. If the node
    /// is the only voter, also checks that the entry can be applied: a corrupt record may hide the
    /// current value of a key. Other groups continue without this node.
    ///
    /// # Errors
    /// A full index, or the corruption.
    pub fn check(&self, effects: &WriteBatch) -> aryavarth::Result<()> {
        self.0.log.check_room(effects)?;
        if self.is_only_voter() { self.0.log.check(effects) } else { Ok(()) }
    }

    /// Whether a committed entry cannot be applied here. Such a node should not lead.
    pub fn is_blocked(&self) -> bool {
        self.0.gate.is_blocked()
    }

    /// Keeps the records of the shard unchanged, so that several reads see the same state. `None`
    /// if the records are changing now. Entries are not applied meanwhile, so release it soon.
    pub fn lock_records(&self) -> Option<RecordsLock> {
        self.0.gate.lock_records()
    }

    /// The number of snapshots received since the group started; `None` while one is being
    /// received. After a snapshot the records may lack newer keys until the following entries are
    /// applied.
    pub fn snapshots(&self) -> Option<u64> {
        self.0.gate.snapshots()
    }

    async fn wait_metrics<T>(
        &self,
        within: Duration,
        done: impl Fn(&RaftMetrics<TypeConfig>) -> Option<T>,
    ) -> Result<T> {
        let mut metrics = self.0.metrics.clone();
        let waiting = async {
            loop {
                {
                    let metrics = metrics.borrow_and_update();
                    if let Some(done) = done(&metrics) {
                        return Ok(done);
                    }
                    if let Err(fatal) = &metrics.running_state {
                        return Err(Error::from(fatal.clone()));
                    }
                }
                if metrics.changed().await.is_err() {
                    return Err(Error::Stopped);
                }
            }
        };
        tokio::time::timeout(within, waiting).await.unwrap_or(Err(Error::Timeout))
    }

    /// Stops the group on this node. Proposals without an answer have an unknown outcome.
    pub(crate) async fn stop(&self) {
        self.0.gate.end();
        // It fails only if the group has panicked and stopped already.
        let _ = self.0.raft.shutdown().await;
        // Openraft's shutdown does not wait until the state machine has stopped.
        self.0.gate.seal().await;
    }
}

/// How long this node must not vote after a restart, as its vote would break the lease of the
/// leader that it last followed. The lease is not on the disk, so a full one is assumed.
fn votes_withheld_until(log: &dyn EntryLog, context: &NodeContext) -> Option<Moment> {
    let vote = vote::decode(&log.state().vote?)?;
    let to_another = vote.committed && vote.leader_id.voted_for != context.node.0;
    to_another.then(|| Moment::now() + context.timing.lease())
}

fn store_data(store: &Arc<dyn NodeStore>) -> Arc<dyn crate::store::ShardData> {
    Arc::clone(store) as Arc<dyn crate::store::ShardData>
}
