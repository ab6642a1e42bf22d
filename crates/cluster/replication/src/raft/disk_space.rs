//! How full the disks of the followers are, by their answers.

use std::collections::{BTreeMap, BTreeSet};

use aryavarth::Fullness;

use crate::runtime::Moment;
use crate::security::identity::NodeId;

/// For each follower, its answer to the newest request, and when that was sent.
#[derive(Debug, Default)]
pub(crate) struct DiskSpace(BTreeMap<NodeId, (Moment, Fullness)>);

impl DiskSpace {
    /// `node` reported how full its disk is, in its answer to a request sent at `sent`.
    pub fn note(&mut self, node: NodeId, sent: Moment, fullness: Fullness) {
        let newest = self.0.entry(node).or_insert((sent, fullness));
        if newest.0 <= sent {
            *newest = (sent, fullness);
        }
    }

    /// Whether a majority of each set of voters has ample disk space, by the last answers.
    pub fn is_ample(&self, voters: &[BTreeSet<NodeId>], leader: (NodeId, Fullness)) -> bool {
        let is_ample = |node: &&NodeId| match **node == leader.0 {
            true => leader.1 == Fullness::Ample,
            false => self.0.get(node).is_none_or(|(_, disk)| *disk == Fullness::Ample),
        };
        voters.iter().all(|set| set.iter().filter(is_ample).count() * 2 > set.len())
    }

    /// Returns the state of the disks that applies to the group as a whole. It is
    /// [`Fullness::Ample`] while a majority of each set of voters has space for writes that grow the
    /// stores. Otherwise it is the state of the fullest disk, and at least [`Fullness::Tight`].
    /// Nodes that have not answered since `since` do not count towards the majority.
    ///
    /// Equal disks are full at about the same time. If one disk is full and no other has much space
    /// left, the group counts as full too. Otherwise that replica would fall behind for good.
    pub fn fullness(
        &self,
        voters: &[BTreeSet<NodeId>],
        leader: (NodeId, Fullness),
        since: Moment,
    ) -> Fullness {
        let fullness = |node: &NodeId| match self.0.get(node) {
            _ if *node == leader.0 => Some(leader.1),
            Some((sent, fullness)) => (*sent >= since).then_some(*fullness),
            None => Some(Fullness::Ample),
        };
        let can_grow = voters.iter().all(|set| {
            let all = || set.iter().filter_map(fullness);
            let takers = all().filter(|disk| *disk < Fullness::Tight).count();
            let is_any_ample = all().any(|disk| disk == Fullness::Ample);
            takers == all().count() || (takers * 2 > set.len() && is_any_ample)
        });
        if can_grow {
            return Fullness::Ample;
        }
        voters.iter().flatten().filter_map(fullness).fold(Fullness::Tight, Fullness::max)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn stores_grow_while_a_majority_has_space_and_equal_disks_stop_together() {
        use Fullness::{Ample, Backlogged, Full, Nearly, Tight};
        let start = Moment::now();
        let of_group = |own, others: [Fullness; 2]| {
            let mut disks = DiskSpace::default();
            disks.note(NodeId(2), start, others[0]);
            disks.note(NodeId(3), start, others[1]);
            disks.fullness(&[BTreeSet::from([1, 2, 3].map(NodeId))], (NodeId(1), own), start)
        };
        assert_eq!(of_group(Ample, [Ample, Ample]), Ample);
        assert_eq!(of_group(Nearly, [Nearly, Nearly]), Ample);
        assert_eq!(of_group(Ample, [Full, Ample]), Ample, "one full disk of three stops no write");
        assert_eq!(of_group(Full, [Ample, Ample]), Ample);
        assert_eq!(of_group(Ample, [Tight, Full]), Full);
        assert_eq!(of_group(Nearly, [Nearly, Tight]), Tight, "the others are about to be full");
        assert_eq!(of_group(Tight, [Backlogged, Full]), Backlogged);
        let mut disks = DiskSpace::default();
        let three = [BTreeSet::from([1, 2, 3].map(NodeId))];
        assert_eq!(
            disks.fullness(&three, (NodeId(1), Ample), start),
            Ample,
            "no follower has answered yet"
        );
        disks.note(NodeId(2), start, Ample);
        disks.note(NodeId(3), start + Duration::from_secs(9), Full);
        let later = start + Duration::from_secs(5);
        assert_eq!(
            disks.fullness(&three, (NodeId(1), Ample), later),
            Full,
            "node 2 is silent, and node 3 full"
        );
    }
}
