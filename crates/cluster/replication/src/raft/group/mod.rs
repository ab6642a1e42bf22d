//! The public interface to one shard's Raft group on this node.
//!
//! | file | content |
//! |---|---|
//! | `mod.rs` | [`Group`]: startup, status and log purging |
//! | `proposals.rs` | proposing writes in order |
//! | `key_watch.rs` | proposals that are conditional on their keys being unmodified |
//! | `reads.rs` | the leader lease and linearizable reads |
//! | `members.rs` | initial members, learners and voter changes |
//! | `leadership_transfer.rs` | handing leadership to another node |

pub(crate) mod key_watch;
mod leadership_transfer;
mod members;
mod proposals;
mod reads;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use aryavarth::{DiskFullness, SpaceClaim, WriteBatch};
use aryavarth_topology::Backpressure;
use futures_util::future::BoxFuture;
use tokio::sync::watch;

use crate::entry_log::{EntryId, EntryIndex, ShardId};
use crate::error::Result;
use crate::raft::admission::{SMALL_ENTRIES_MAX_BYTES, SpaceDecision, required_space, stored_size};
use crate::raft::applier;
use crate::raft::apply_gate::RecordsLock;
use crate::raft::disk_space::DiskReport;
use crate::raft::replica::{NodeContext, Replica};
use crate::raft::status::{self, GroupStatus, Leadership};
use crate::raft::stepping_down::step_down_while_blocked;
use crate::raft::writer::Writer;
use crate::runtime::{self, BootInstant};
use crate::security::identity::NodeId;
use crate::snapshot::throttle::SnapshotUrgency;

pub use self::proposals::ProposalPrecondition;
pub use self::reads::ReadPolicy;

/// How long a purge may wait for the disk.
const PURGE_TIMEOUT: Duration = Duration::from_secs(10);

/// A cheaply cloneable handle to a shard's Raft group on this node.
#[derive(Clone)]
pub struct Group(Arc<Replica>);

impl From<Arc<Replica>> for Group {
    fn from(replica: Arc<Replica>) -> Group {
        Group(replica)
    }
}

impl fmt::Debug for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Group").field("shard", &self.0.shard).finish_non_exhaustive()
    }
}

impl Group {
    /// Starts the group of `shard` from the state in the store.
    pub(crate) fn start(shard: ShardId, context: &NodeContext) -> Result<Group> {
        let replica = Replica::open(shard, context)?;
        // Run an empty step to process the outputs that the Raft core produced at startup.
        replica.step(|_| ())?;
        Writer::start(&replica, context.syncer.clone());
        applier::start(&replica);
        let group = Group(replica);
        runtime::spawn(step_down_while_blocked(group.clone()));
        Ok(group)
    }

    pub(crate) fn replica(&self) -> &Arc<Replica> {
        &self.0
    }

    /// Starts an election, unless the group has a leader or this node is already a candidate.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`](crate::Error::Stopped) if the replica has been stopped.
    pub fn campaign(&self) -> Result<()> {
        self.0.step(|state| {
            if state.raft.role() != aryavarth_raft::Role::Candidate {
                state.raft.campaign();
            }
        })
    }

    pub fn shard(&self) -> ShardId {
        self.0.shard
    }

    pub fn node(&self) -> NodeId {
        self.0.node
    }

    /// Returns whether the log has never contained an entry. Such a replica must either be
    /// [initialized](Group::initialize) or be added to an existing group.
    pub fn is_new(&self) -> bool {
        self.0.state().raft.log().last().is_none()
    }

    /// Returns whether a majority has enough disk space for writes that grow the store. The leader
    /// checks this because entries that a majority cannot store would also block subsequent
    /// deletions.
    pub fn has_space_for_growth(&self) -> bool {
        self.fullness_of_voters(self.0.store.fullness()) < DiskFullness::Tight
    }

    /// Returns [`DiskFullness::Ample`] if the group's stores can
    /// [grow](Group::has_space_for_growth), and otherwise the state of the fullest disk. Only
    /// meaningful on the leader.
    ///
    /// A compaction backlog on the leader is reported even if the followers have space, because the
    /// leader's replica would otherwise stop.
    pub fn disk_fullness(&self) -> DiskFullness {
        match self.0.store.fullness() {
            DiskFullness::Backlogged => DiskFullness::Backlogged,
            own => self.fullness_of_voters(own),
        }
    }

    fn fullness_of_voters(&self, own: DiskFullness) -> DiskFullness {
        let own = (self.0.node, own);
        let since = BootInstant::now() - 2 * self.0.timing.lease_duration();
        let state = self.0.state();
        state.disk_space.group_disk_fullness(state.raft.members().voter_sets(), own, since)
    }

    /// Tries to reserve disk space for `batch` on the leader, without waiting for compaction.
    /// `fullness` is the [state of the disks](Group::disk_fullness) at the time when the batch's
    /// commands were accepted. Compaction is asked for missing space only if
    /// `may_wait_for_compaction` is set, because that request holds back all other writers.
    pub fn reserve_space(
        &self,
        batch: &WriteBatch,
        fullness: DiskFullness,
        may_wait_for_compaction: bool,
    ) -> SpaceDecision {
        let claim = batch.space_claim();
        let bytes = stored_size(batch);
        let can_grow = fullness < DiskFullness::Tight;
        let is_small = |bytes| bytes <= SMALL_ENTRIES_MAX_BYTES;
        let own_claim = match claim {
            SpaceClaim::Growth if !can_grow => return SpaceDecision::Rejected,
            SpaceClaim::Update if fullness == DiskFullness::Exhausted => {
                return SpaceDecision::Rejected;
            }
            // One full disk must not stop the writes, even if it is the leader's.
            _ if is_small(bytes) || can_grow => SpaceClaim::Remove,
            claim => claim,
        };
        let store = &*self.0.store;
        let fits_here = |bytes| required_space(bytes) <= store.room().available_now(own_claim);
        let fits_majority =
            |bytes| is_small(bytes) || self.majority_has_room(claim, required_space(bytes));
        let (reservation, pending) = self.0.admission.reserve(bytes);
        if (can_grow && is_small(pending)) || (fits_majority(pending) && fits_here(pending)) {
            return SpaceDecision::Reserved(reservation);
        }
        let will_fit =
            || may_wait_for_compaction && store.request_room(own_claim, required_space(bytes));
        // Other pending entries are counted twice if they have already reached a disk, so they may
        // delay this batch but must not cause its rejection.
        if fits_majority(bytes) && (will_fit() || fits_here(bytes)) {
            SpaceDecision::Deferred
        } else {
            SpaceDecision::Rejected
        }
    }

    fn majority_has_room(&self, claim: SpaceClaim, bytes: u64) -> bool {
        let own = (self.0.node, DiskReport::from_store(&*self.0.store));
        let since = BootInstant::now() - 2 * self.0.timing.lease_duration();
        let state = self.0.state();
        bytes
            <= state.disk_space.quorum_available_bytes(
                state.raft.members().voter_sets(),
                own,
                since,
                claim,
            )
    }

    /// Returns whether a majority of the voters have so much free disk space that their stores [can
    /// grow](Group::has_space_for_growth) for some time. Only meaningful on the leader.
    pub fn has_ample_space(&self) -> bool {
        let own = (self.0.node, self.0.store.fullness());
        let state = self.0.state();
        state.disk_space.has_ample_space(state.raft.members().voter_sets(), own)
    }

    /// Returns the limits that the leader should impose on writes, or `None` if a majority is
    /// keeping up easily.
    pub fn backpressure(&self) -> Option<Backpressure> {
        let state = self.0.state();
        state.delays.backpressure(&state.raft, self.0.timing)
    }

    /// Announces that this node is about to shut down. [Backpressure](Group::backpressure) then
    /// slows writes so that the other replicas can catch up before they have to take over from this
    /// node.
    pub fn announce_shutdown(&self) {
        self.0.state().delays.mark_shutting_down();
    }

    /// Returns whether this replica has stopped because a write failed on a full disk.
    pub fn is_stopped_by_full_disk(&self) -> bool {
        matches!(self.0.state().stopped, Some(crate::Error::StoppedByFullDisk))
    }

    /// Returns whether this node is the leader and is ready to serve reads.
    pub fn is_leader(&self) -> bool {
        self.0.state().is_ready()
    }

    /// Returns whether this node is the leader, or has stepped down and has not learned of a newer
    /// leader yet.
    pub fn is_last_known_leader(&self) -> bool {
        let state = self.0.state();
        let leads = state.raft.leader() == Some(self.0.node);
        state.stopped.is_none() && (leads || state.raft.has_resigned())
    }

    /// Returns whether the known leader has been silent for three lease periods.
    pub fn is_leader_silent(&self) -> bool {
        self.0.state().raft.is_leader_silent()
    }

    /// Returns whether this node is a follower that its leader considers to be
    /// [behind](crate::MemberStatus::behind).
    pub fn is_behind(&self) -> bool {
        self.0.is_behind() && !self.is_leader()
    }

    /// Returns whether, since the last call, this node has stepped down because its entries did not
    /// reach a majority.
    pub fn take_commit_failure(&self) -> bool {
        std::mem::take(&mut self.0.state().could_not_commit)
    }

    /// Returns a channel that reports leadership changes and closes when the group stops. Release
    /// any value borrowed from it before calling another method on the group.
    pub fn watch_leadership(&self) -> watch::Receiver<Leadership> {
        self.0.leadership.clone()
    }

    /// Returns the id of the last applied entry.
    pub fn last_applied(&self) -> Option<EntryId> {
        self.0.log.state().applied
    }

    pub fn status(&self) -> GroupStatus {
        let snapshots = self.0.transfers.progress_by_node();
        let state = self.0.state();
        let raft = &state.raft;
        let log = state.raft.log();
        GroupStatus {
            shard: self.0.shard,
            leadership: state.leadership(),
            last: log.last().map(|last| last.index),
            committed: raft.last_committed(),
            applied: raft.last_applied(),
            purged: log.last_purged(),
            config: log.committed_config(),
            changing: raft.has_pending_config() || raft.members().incoming_voters().is_some(),
            members: status::member_statuses(raft, &snapshots, &state.delays, self.0.timing),
        }
    }

    /// Checks that this node's indexes have room for an entry containing `effects`.
    ///
    /// If this node is the only voter, it also checks that the entry can be applied, since a
    /// corrupt record may hide a key's current value. Groups with more voters skip that check
    /// because they can continue without this node.
    ///
    /// # Errors
    /// Fails if an index is full or corruption prevents the entry from being applied.
    pub fn check_index_capacity(&self, effects: &WriteBatch) -> aryavarth::Result<()> {
        self.0.log.check_room(effects)?;
        if self.is_only_voter() { self.0.log.check(effects) } else { Ok(()) }
    }

    /// Returns whether this replica is stuck on a committed entry that it cannot apply, in which
    /// case it should not be the leader.
    pub fn is_apply_blocked(&self) -> bool {
        self.0.gate.is_blocked()
    }

    /// Locks the shard's records so that several reads see the same state. Returns `None` if the
    /// records are being modified. No entries are applied while the lock is held, so release it
    /// promptly.
    pub fn lock_records(&self) -> Option<RecordsLock> {
        self.0.gate.lock_records()
    }

    /// Returns whether this replica is receiving a snapshot from its leader.
    pub fn is_receiving_snapshot(&self) -> bool {
        self.0.gate.received_snapshot_count().is_none()
    }

    /// Returns the number of snapshots received since the group started, or `None` if one is being
    /// received or the replica has stopped. After a snapshot, recent keys may be missing until the
    /// subsequent entries have been applied.
    pub fn snapshot_count(&self) -> Option<u64> {
        self.0.gate.received_snapshot_count().filter(|_| !self.0.gate.is_sealed())
    }

    /// Returns the index of the oldest entry that some member may still need to receive from the
    /// log.
    pub fn first_needed_index(&self) -> EntryIndex {
        self.0.needed.first_needed_index(&self.0.state().raft)
    }

    /// Returns how urgently this leader currently needs to send snapshots.
    pub fn snapshot_urgency(&self) -> SnapshotUrgency {
        SnapshotUrgency::for_leader(&self.0)
    }

    /// Purges the applied entries up to the given index from this node's log. Followers that still
    /// need any of them are sent a snapshot instead.
    ///
    /// # Errors
    /// Returns [`Error::Fenced`](crate::Error::Fenced) or [`Error::Stopped`](crate::Error::Stopped)
    /// if the replica has stopped, and [`Error::Timeout`](crate::Error::Timeout) if the purge does
    /// not complete in time.
    pub fn purge(&self, up_to: EntryIndex) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let Some(applied) = self.last_applied() else { return Ok(()) };
            let up_to = up_to.min(applied.index);
            // Wait until the Raft core knows that the entries have been applied, because it will
            // not purge them before then. The core is told only after the store has applied them.
            self.wait_applied(up_to, PURGE_TIMEOUT).await?;
            let written = self.0.step(|state| {
                state.raft.purge(up_to);
                state.raft.write_count()
            })?;
            self.0.wait_within(PURGE_TIMEOUT, |raft| raft.is_synced(written).then_some(())).await
        })
    }
}
