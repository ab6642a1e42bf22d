//! Tracks how full the followers' disks are, as reported in their responses.

use std::collections::{BTreeMap, BTreeSet};

use aryavarth::{DiskFullness, SpaceClaim};

use crate::runtime::BootInstant;
use crate::security::identity::NodeId;
use crate::store::NodeStore;

/// The disk status that a node includes in every response to a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DiskReport {
    pub fullness: DiskFullness,
    /// The number of bytes available after compaction for writes that grow the store. This excludes
    /// the disk space reserve.
    pub room_for_growth: u64,
    /// The number of bytes that will be available for deletions after compaction. Deletions may
    /// also use part of the disk space reserve.
    pub room_for_removes: u64,
}

impl DiskReport {
    pub fn from_store(store: &dyn NodeStore) -> DiskReport {
        let room = store.room();
        DiskReport {
            fullness: store.fullness(),
            room_for_growth: room.available_after_compaction(SpaceClaim::Growth),
            room_for_removes: room.available_after_compaction(SpaceClaim::Remove),
        }
    }

    fn room(&self, claim: SpaceClaim) -> u64 {
        if claim == SpaceClaim::Growth { self.room_for_growth } else { self.room_for_removes }
    }
}

/// The latest disk space report from each follower. Reports arrive in responses, and each is stored
/// with the time at which the corresponding request was sent.
#[derive(Debug, Default)]
pub(crate) struct FollowerDiskReports(BTreeMap<NodeId, (BootInstant, DiskReport)>);

impl FollowerDiskReports {
    /// Records the disk fullness that `node` reported in response to a request sent at
    /// `request_sent_at`.
    pub fn record_disk_report(
        &mut self,
        node: NodeId,
        request_sent_at: BootInstant,
        report: DiskReport,
    ) {
        let newest = self.0.entry(node).or_insert((request_sent_at, report));
        if newest.0 <= request_sent_at {
            *newest = (request_sent_at, report);
        }
    }

    /// Returns how many bytes of entries `follower` can store after compaction, or `None` if it has
    /// not responded yet.
    pub fn follower_available_bytes(&self, follower: NodeId) -> Option<u64> {
        self.0.get(&follower).map(|(_, report)| report.room_for_removes)
    }

    /// Returns the number of bytes that a majority of every voter set has room for after
    /// compaction. `claim` is the kind of write that needs the space.
    ///
    /// Only nodes that have responded after `since` are considered. If they do not form a majority,
    /// the smallest amount that any of them reported is used.
    pub fn quorum_available_bytes(
        &self,
        voters: &[BTreeSet<NodeId>],
        leader: (NodeId, DiskReport),
        since: BootInstant,
        claim: SpaceClaim,
    ) -> u64 {
        let room = |node: &NodeId| match self.0.get(node) {
            _ if *node == leader.0 => Some(leader.1.room(claim)),
            Some((sent, report)) if *sent >= since => Some(report.room(claim)),
            _ => None,
        };
        let of_majority = |set: &BTreeSet<NodeId>| {
            let mut rooms: Vec<u64> = set.iter().filter_map(room).collect();
            rooms.sort_unstable();
            rooms.into_iter().rev().take(set.len() / 2 + 1).min()
        };
        voters.iter().filter_map(of_majority).min().unwrap_or(u64::MAX)
    }

    /// Returns whether a majority of every voter set has ample disk space, according to the latest
    /// reports.
    pub fn has_ample_space(
        &self,
        voters: &[BTreeSet<NodeId>],
        leader: (NodeId, DiskFullness),
    ) -> bool {
        let is_ample = |node: &&NodeId| match **node == leader.0 {
            true => leader.1 == DiskFullness::Ample,
            false => self.0.get(node).is_none_or(|(_, disk)| disk.fullness == DiskFullness::Ample),
        };
        voters.iter().all(|set| set.iter().filter(is_ample).count() * 2 > set.len())
    }

    /// Returns the disk fullness of the group as a whole.
    ///
    /// The result is [`DiskFullness::Ample`] as long as a majority of every voter set has room for
    /// writes that grow the store. Without such a majority, the result is the state of the fullest
    /// disk, but never better than [`DiskFullness::Tight`]. Nodes that have not responded since
    /// `since` do not count towards the majority.
    ///
    /// Disks of equal size fill up at about the same time. If one disk is full and no other has
    /// much space left, the group is therefore considered full too. Without this rule, the replica
    /// with the full disk would fall behind permanently.
    pub fn group_disk_fullness(
        &self,
        voters: &[BTreeSet<NodeId>],
        leader: (NodeId, DiskFullness),
        since: BootInstant,
    ) -> DiskFullness {
        let fullness = |node: &NodeId| match self.0.get(node) {
            _ if *node == leader.0 => Some(leader.1),
            Some((sent, report)) => (*sent >= since).then_some(report.fullness),
            None => Some(DiskFullness::Ample),
        };
        let can_grow = voters.iter().all(|set| {
            let all = || set.iter().filter_map(fullness);
            let takers = all().filter(|disk| *disk < DiskFullness::Tight).count();
            let is_any_ample = all().any(|disk| disk == DiskFullness::Ample);
            takers == all().count() || (takers * 2 > set.len() && is_any_ample)
        });
        if can_grow {
            return DiskFullness::Ample;
        }
        voters.iter().flatten().filter_map(fullness).fold(DiskFullness::Tight, DiskFullness::max)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn report(fullness: DiskFullness, room: u64) -> DiskReport {
        DiskReport { fullness, room_for_growth: room, room_for_removes: room + 5 }
    }

    #[test]
    fn an_entry_must_fit_on_a_majority_of_responsive_voters() {
        let start = BootInstant::now();
        let later = start + Duration::from_secs(5);
        let voters = [BTreeSet::from([1, 2, 3].map(NodeId))];
        let leader = (NodeId(1), report(DiskFullness::Ample, 300));
        let mut disks = FollowerDiskReports::default();
        assert_eq!(disks.quorum_available_bytes(&voters, leader, start, SpaceClaim::Growth), 300);
        disks.record_disk_report(NodeId(2), start, report(DiskFullness::Ample, 200));
        disks.record_disk_report(NodeId(3), later, report(DiskFullness::Ample, 100));
        assert_eq!(disks.quorum_available_bytes(&voters, leader, start, SpaceClaim::Growth), 200);
        assert_eq!(disks.quorum_available_bytes(&voters, leader, start, SpaceClaim::Remove), 205);
        assert_eq!(
            disks.quorum_available_bytes(&voters, leader, later, SpaceClaim::Growth),
            100,
            "node 2 is silent"
        );
    }

    #[test]
    fn stores_grow_while_a_majority_has_space_and_equal_disks_stop_together() {
        use DiskFullness::{Ample, Backlogged, Full, Nearly, Tight};
        let start = BootInstant::now();
        let of_group = |own, others: [DiskFullness; 2]| {
            let mut disks = FollowerDiskReports::default();
            disks.record_disk_report(NodeId(2), start, report(others[0], 0));
            disks.record_disk_report(NodeId(3), start, report(others[1], 0));
            disks.group_disk_fullness(
                &[BTreeSet::from([1, 2, 3].map(NodeId))],
                (NodeId(1), own),
                start,
            )
        };
        assert_eq!(of_group(Ample, [Ample, Ample]), Ample);
        assert_eq!(of_group(Nearly, [Nearly, Nearly]), Ample);
        assert_eq!(of_group(Ample, [Full, Ample]), Ample, "one full disk of three stops no write");
        assert_eq!(of_group(Full, [Ample, Ample]), Ample);
        assert_eq!(of_group(Ample, [Tight, Full]), Full);
        assert_eq!(of_group(Nearly, [Nearly, Tight]), Tight, "the others are about to be full");
        assert_eq!(of_group(Tight, [Backlogged, Full]), Backlogged);
        let mut disks = FollowerDiskReports::default();
        let three = [BTreeSet::from([1, 2, 3].map(NodeId))];
        assert_eq!(
            disks.group_disk_fullness(&three, (NodeId(1), Ample), start),
            Ample,
            "no follower has answered yet"
        );
        disks.record_disk_report(NodeId(2), start, report(Ample, 0));
        disks.record_disk_report(NodeId(3), start + Duration::from_secs(9), report(Full, 0));
        let later = start + Duration::from_secs(5);
        assert_eq!(
            disks.group_disk_fullness(&three, (NodeId(1), Ample), later),
            Full,
            "node 2 is silent, and node 3 full"
        );
    }
}
