//! One shard's Raft group, on this node.
//!
//! | file | content |
//! |---|---|
//! | `mod.rs` | [`Group`]: its start, its state, purging its log |
//! | `proposals.rs` | writes are proposed, in order |
//! | `key_watch.rs` | a proposal on the condition that its keys were not written |
//! | `reads.rs` | the leader lease, and linearizable reads |
//! | `members.rs` | the first members, learners, changes of the voters |
//! | `leadership_transfer.rs` | another node becomes leader |

pub(crate) mod key_watch;
mod leadership_transfer;
mod members;
mod proposals;
mod reads;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use aryavarth::{Claim, Fullness, WriteBatch};
use aryavarth_base::blocking::in_place;
use aryavarth_topology::Backpressure;
use futures_util::future::BoxFuture;
use tokio::sync::watch;

use crate::entry_log::{EntryId, EntryIndex, ShardId};
use crate::error::Result;
use crate::raft::admission::{SMALL_ENTRIES, SpaceReservation, margin, stored_size};
use crate::raft::applier;
use crate::raft::apply_gate::RecordsLock;
use crate::raft::disk_space::DiskReport;
use crate::raft::replica::{NodeContext, Replica};
use crate::raft::status::{self, GroupStatus, Leadership};
use crate::raft::stepping_down::step_down_while_blocked;
use crate::raft::writer::Writer;
use crate::runtime::{self, Moment};
use crate::security::identity::NodeId;
use crate::snapshot::throttle::Urgency;

pub use self::proposals::Basis;
pub use self::reads::ReadPolicy;

/// How long a purge may wait for the disk.
const PURGE_TIMEOUT: Duration = Duration::from_secs(10);

/// A shard's group on this node. Cheap to clone.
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
        // The core has outputs from its start.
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

    /// Starts an election, if the group has no leader and this node is not a candidate already.
    ///
    /// # Errors
    /// [`Error::Stopped`](crate::Error::Stopped).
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

    /// Whether the log has never had an entry. Such a group must be
    /// [initialized](Group::initialize) or become a member.
    pub fn is_new(&self) -> bool {
        self.0.state().raft.log().last().is_none()
    }

    /// On the leader: whether a majority has disk space for writes that grow the stores. Entries
    /// that a majority cannot store would also block the removals after them.
    pub fn can_grow(&self) -> bool {
        self.fullness_of_voters(self.0.store.fullness()) < Fullness::Tight
    }

    /// On the leader: returns the state of the fullest disk if the stores cannot
    /// [grow](Group::can_grow), and [`Fullness::Ample`] if they can. A leader also waits for its own
    /// compaction while the followers have space, because its replica would otherwise stop.
    pub fn fullness(&self) -> Fullness {
        match self.0.store.fullness() {
            Fullness::Backlogged => Fullness::Backlogged,
            own => self.fullness_of_voters(own),
        }
    }

    fn fullness_of_voters(&self, own: Fullness) -> Fullness {
        let own = (self.0.node, own);
        let since = Moment::now() - 2 * self.0.timing.lease();
        let state = self.0.state();
        state.disk_space.fullness(state.raft.members().voter_sets(), own, since)
    }

    /// On the leader: reserves disk space for `batch`, or returns `None` if the batch must be refused.
    /// `fullness` is the [state of the disks](Group::fullness) under which its commands were accepted.
    /// Keep the reservation until the proposal has an outcome.
    ///
    /// If the batch fits on this node only after compaction, this blocks for up to two seconds, so
    /// the caller must not hold a reader of the store.
    pub fn reserve_space(
        &self,
        batch: &WriteBatch,
        fullness: Fullness,
    ) -> Option<SpaceReservation> {
        let claim = batch.claim();
        let (reservation, total) = self.0.admission.reserve_proposal(stored_size(batch));
        let is_small = total <= SMALL_ENTRIES;
        let own_claim = match claim {
            Claim::Growth if fullness >= Fullness::Tight => return None,
            Claim::Update if fullness == Fullness::Exhausted => return None,
            // One full disk must not stop the writes, even if it is the leader's.
            _ if is_small || fullness < Fullness::Tight => Claim::Remove,
            claim => claim,
        };
        // While compaction copies records, the room is briefly smaller. An append then waits for it.
        if is_small && fullness != Fullness::Exhausted {
            return Some(reservation);
        }
        let needed = total + margin(total);
        let store = &*self.0.store;
        if !is_small && !self.majority_has_room(claim, needed) {
            return None;
        }
        let fits = needed <= store.room().now(own_claim)
            || in_place(|| self.0.admission.await_room(store, own_claim, needed));
        fits.then_some(reservation)
    }

    fn majority_has_room(&self, claim: Claim, bytes: u64) -> bool {
        let own = (self.0.node, DiskReport::of(&*self.0.store));
        let since = Moment::now() - 2 * self.0.timing.lease();
        let state = self.0.state();
        bytes <= state.disk_space.room(state.raft.members().voter_sets(), own, since, claim)
    }

    /// On the leader: whether a majority has so much disk space that the stores
    /// [can grow](Group::can_grow) for a while.
    pub fn has_ample_space(&self) -> bool {
        let own = (self.0.node, self.0.store.fullness());
        let state = self.0.state();
        state.disk_space.is_ample(state.raft.members().voter_sets(), own)
    }

    /// On the leader: the limits for writes, unless a majority applies them easily.
    pub fn backpressure(&self) -> Option<Backpressure> {
        let state = self.0.state();
        state.delays.backpressure(&state.raft, self.0.timing)
    }

    /// Announces that this node will stop. [Backpressure](Group::backpressure) then lets the replicas
    /// catch up that must replace it.
    pub fn announce_stop(&self) {
        self.0.state().delays.expect_own_stop();
    }

    /// Whether this replica has stopped because a write found the disk full.
    pub fn is_stopped_by_full_disk(&self) -> bool {
        matches!(self.0.state().stopped, Some(crate::Error::StoppedByFullDisk))
    }

    /// Whether this node leads and can answer reads.
    pub fn is_leader(&self) -> bool {
        self.0.state().is_ready()
    }

    /// Whether this node is the last leader that it knows of, even if it has stepped down.
    pub fn is_last_leader(&self) -> bool {
        let state = self.0.state();
        let leads = state.raft.leader() == Some(self.0.node);
        state.stopped.is_none() && (leads || state.raft.has_resigned())
    }

    /// Whether the leader that this node knows has sent nothing for three leases.
    pub fn misses_leader(&self) -> bool {
        self.0.state().raft.misses_leader()
    }

    /// On a follower: whether its leader counts it as [behind](crate::MemberStatus::behind).
    pub fn is_behind(&self) -> bool {
        self.0.is_behind() && !self.is_leader()
    }

    /// Whether this node has stepped down since the last call, because its entries did not reach a
    /// majority.
    pub fn take_commit_failure(&self) -> bool {
        std::mem::take(&mut self.0.state().could_not_commit)
    }

    /// Watches who leads. The channel closes when the group stops. Release a borrowed value before
    /// any other call of the group.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.0.leadership.clone()
    }

    /// The last applied entry.
    pub fn applied(&self) -> Option<EntryId> {
        self.0.log.state().applied
    }

    pub fn status(&self) -> GroupStatus {
        let snapshots = self.0.transfers.snapshot();
        let state = self.0.state();
        let raft = &state.raft;
        let log = state.raft.log();
        GroupStatus {
            shard: self.0.shard,
            leadership: state.leadership(),
            last: log.last().map(|last| last.index),
            committed: raft.last_committed(),
            applied: raft.last_applied(),
            purged: log.purged(),
            config: log.committed_config(),
            changing: raft.has_pending_config() || raft.members().goal().is_some(),
            members: status::members(raft, &snapshots, |node| {
                state.delays.of(raft, node, self.0.timing)
            }),
        }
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

    /// Returns whether this replica is receiving a snapshot from its leader.
    pub fn is_receiving_snapshot(&self) -> bool {
        self.0.gate.snapshots().is_none()
    }

    /// The number of snapshots received since the group started; `None` while one is being
    /// received, and once the replica has stopped. After a snapshot the records may lack newer keys
    /// until the following entries are applied.
    pub fn snapshots(&self) -> Option<u64> {
        self.0.gate.snapshots().filter(|_| !self.0.gate.is_sealed())
    }

    /// The first entry that some member may lack, and could get from a log.
    pub fn first_needed(&self) -> EntryIndex {
        self.0.needed.first(&self.0.state().raft)
    }

    /// On the leader: how urgent a snapshot is now.
    pub fn urgency(&self) -> Urgency {
        Urgency::of_snapshots(&self.0)
    }

    /// Purges the applied entries up to `up_to` from the log of this node. Followers that need one
    /// of them are sent a snapshot.
    ///
    /// # Errors
    /// [`Error::Fenced`](crate::Error::Fenced), [`Error::Stopped`](crate::Error::Stopped),
    /// [`Error::Timeout`](crate::Error::Timeout).
    pub fn purge(&self, up_to: EntryIndex) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let Some(applied) = self.applied() else { return Ok(()) };
            let up_to = up_to.min(applied.index);
            // The core learns of applied entries after the store, and purges only those.
            self.wait_applied(up_to, PURGE_TIMEOUT).await?;
            let written = self.0.step(|state| {
                state.raft.purge(up_to);
                state.raft.written()
            })?;
            self.0.wait_within(PURGE_TIMEOUT, |raft| raft.is_synced(written).then_some(())).await
        })
    }
}
