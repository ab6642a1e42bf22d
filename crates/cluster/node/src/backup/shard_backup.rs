//! Checks that a snapshot of this node's store contains all data of one shard.
//!
//! The node only has to be the leader when the backup starts, which guarantees that it has every
//! acknowledged write. Because the snapshot is taken at a single point in time, later leadership
//! transfers, splits and moves do not affect the backup.

use std::ops::RangeInclusive;

use aryavarth_replication::{Term, split};
use aryavarth_topology::{Address, NodeId, ShardId, Slot, slots_after_splits};

use crate::clustered::ClusterHandle;
use crate::local_shards::ServingStatus;

/// The reason why a shard backup cannot be started or completed on this node.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ShardBackupError {
    #[error("this node belongs to no cluster yet")]
    NoCluster,
    #[error("{0} leads the shard")]
    Elsewhere(Address),
    #[error("shard {0} has no leader for now")]
    Leaderless(ShardId),
    #[error("the shard was split")]
    Split,
    #[error(transparent)]
    Store(#[from] aryavarth::Error),
}

/// The slots and leader term of a shard at the time its backup started.
#[derive(Clone)]
pub struct ShardBackup {
    pub shard: ShardId,
    pub slots: RangeInclusive<u16>,
    pub term: Term,
}

impl ClusterHandle {
    /// Starts a backup of the shard that owns `slot`, which this node must lead.
    pub fn begin_backup(&self, slot: Slot) -> Result<ShardBackup, ShardBackupError> {
        let shard = self.shards.slots().shard_of(slot).ok_or(ShardBackupError::NoCluster)?;
        let local = self.shards.get(shard);
        let Some(lease) = local.lease() else {
            return Err(match self.leader_elsewhere(shard) {
                Some(address) => ShardBackupError::Elsewhere(address),
                None => ShardBackupError::Leaderless(shard),
            });
        };
        let slots = self.own_slots(shard)?.filter(|slots| slots.contains(&slot.number()));
        Ok(ShardBackup { shard, slots: slots.ok_or(ShardBackupError::Split)?, term: lease.term })
    }

    /// Starts a backup of every shard that this node leads.
    pub fn begin_backups(&self) -> Result<Vec<ShardBackup>, ShardBackupError> {
        let map = self.shards.slots().shard_map().ok_or(ShardBackupError::NoCluster)?;
        let first_slots = self
            .shards
            .locally_led_shards()
            .filter_map(|it| Slot::new(*map.shard_slots(it)?.start()));
        first_slots.map(|slot| self.begin_backup(slot)).collect()
    }

    /// Checks that this node has led the shard, with the same slots, since its backup began.
    pub fn check_backup(&self, backup: &ShardBackup) -> Result<(), ShardBackupError> {
        if self.shards.get(backup.shard).lease().is_none_or(|it| it.term != backup.term) {
            return Err(ShardBackupError::Leaderless(backup.shard));
        }
        let is_same = self.own_slots(backup.shard)?.as_ref() == Some(&backup.slots);
        if is_same { Ok(()) } else { Err(ShardBackupError::Split) }
    }

    /// Returns the shard's slots according to the local store, because the topology may not reflect
    /// a recent split yet.
    fn own_slots(&self, shard: ShardId) -> aryavarth::Result<Option<RangeInclusive<u16>>> {
        Ok(slots_after_splits(
            self.shards.slots(),
            shard,
            &split::child_shards(&self.store, shard)?,
        ))
    }

    /// Returns the client address of the shard's leader, if the leader is known to be another node.
    fn leader_elsewhere(&self, shard: ShardId) -> Option<Address> {
        let view = self.views.latest_view();
        let leader: Option<NodeId> = match self.shards.get(shard).serving_status() {
            ServingStatus::Elsewhere(node) => Some(node),
            ServingStatus::Absent => view.leaders.get(&shard).copied(),
            ServingStatus::Leads(_) | ServingStatus::Unsure => None,
        };
        let leader = leader.filter(|node| view.myself != Some(*node))?;
        view.client_address(leader).cloned()
    }
}
