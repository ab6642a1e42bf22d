//! Plans a recovery: uses the survivors' reports to determine which Raft groups have lost their
//! quorum, and on which node each is restarted.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use aryavarth_topology::{META_GROUP, ShardId, ShardMap, Sharding, Topology};

use crate::error::NodeError;
use crate::messages::recovery::{ForcedRestartCommand, SurvivingReplica, SurvivorReport};

/// The reports of the surviving nodes, keyed by node id.
pub(super) type Survivors = BTreeMap<u64, SurvivorReport>;

/// Where a recovered group gets its keys from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum RecoverySource {
    /// The keys come from the group's [best](RecoveryPlan::best) surviving replica.
    Replica,
    /// The keys are recovered from a replica of the given parent shard, which still holds them
    /// because it predates the split.
    Parent(u16),
    Nothing,
}

/// The groups that a plan restarts from a single replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RecoveryScope {
    /// Only the groups that have lost their quorum, as in a recovery.
    WithoutMajority,
    /// All groups, as in a fork.
    All,
}

pub(super) struct RecoveryPlan {
    survivors: Survivors,
    /// All known shards, including any from splits that the topology does not record yet.
    shards: ShardMap,
    /// The Raft groups to recover. Each maps to the node on which the group will restart, and to
    /// the source of the group's keys.
    pub groups: BTreeMap<u16, (u64, RecoverySource)>,
}

impl RecoveryPlan {
    /// Plans the recovery of all groups that have lost their quorum.
    ///
    /// # Errors
    /// Returns [`NodeError::Later`] if a group that still has its quorum has not yet applied a
    /// split.
    pub fn new(shards: ShardMap, survivors: Survivors) -> Result<RecoveryPlan, NodeError> {
        RecoveryPlan::with_scope(shards, survivors, RecoveryScope::WithoutMajority)
    }

    /// Builds a plan by choosing a node and a data source for each group in `scope`.
    pub fn with_scope(
        mut shards: ShardMap,
        survivors: Survivors,
        scope: RecoveryScope,
    ) -> Result<RecoveryPlan, NodeError> {
        let possible = 1..=shards.max_shards().get();
        for (shard, replica) in survivors.values().flat_map(|survivor| &survivor.replicas) {
            let known = replica.split_off.iter().chain([shard]).filter(|it| possible.contains(it));
            known.for_each(|shard| _ = shards.add_shard(ShardId(*shard)));
        }
        let mut plan = RecoveryPlan { survivors, shards, groups: BTreeMap::new() };
        for ShardId(shard) in shards.groups() {
            let choice = match plan.newest(shard).zip(plan.best(shard)) {
                Some(((_, newest), _))
                    if scope == RecoveryScope::WithoutMajority
                        && plan.has_majority(shard, newest) =>
                {
                    continue;
                }
                Some((_, (node, _))) => (node, RecoverySource::Replica),
                None => plan.without_replica(shard).ok_or_else(|| {
                    NodeError::Later(format!("shard {shard} is still being split off"))
                })?,
            };
            plan.groups.insert(shard, choice);
        }
        Ok(plan)
    }

    fn replicas(&self, shard: u16) -> impl Iterator<Item = (u64, &SurvivingReplica)> {
        self.survivors.iter().filter_map(move |(node, it)| Some((*node, it.replicas.get(&shard)?)))
    }

    /// Returns the replica that Raft would elect. Terms are compared first, because a longer log
    /// from an earlier term ends with entries that were never committed.
    fn newest(&self, shard: u16) -> Option<(u64, &SurvivingReplica)> {
        self.newest_of(self.replicas(shard))
    }

    fn newest_of<'p>(
        &self,
        replicas: impl Iterator<Item = (u64, &'p SurvivingReplica)>,
    ) -> Option<(u64, &'p SurvivingReplica)> {
        let whole = replicas.filter(|(_, replica)| replica.last.is_some());
        whole.max_by_key(|(node, it)| (it.last, !self.survivors[node].is_corrupt, Reverse(*node)))
    }

    /// Returns the replica to recover from, which is normally the one with the newest log.
    ///
    /// That replica may be inconsistent if it has just installed a snapshot, because its data may
    /// contain some of the writes of entries that are not in its log yet. A consistent replica is
    /// then preferred, provided that it knows the same splits and is not too far behind. The
    /// allowed lag is the number of entries by which the snapshot's data is ahead of the log.
    fn best(&self, shard: u16) -> Option<(u64, &SurvivingReplica)> {
        let (node, newest) = self.newest(shard)?;
        let Some(horizon) = newest.horizon else { return Some((node, newest)) };
        let partial = horizon.saturating_sub(newest.last_index());
        let better = self.replicas(shard).filter(|(_, other)| {
            other.horizon.is_none()
                && other.split_off == newest.split_off
                && newest.last_index().saturating_sub(other.last_index()) <= partial
        });
        self.newest_of(better).or(Some((node, newest)))
    }

    fn has_majority(&self, shard: u16, newest: &SurvivingReplica) -> bool {
        let holders: BTreeSet<u64> = self.replicas(shard).map(|(node, _)| node).collect();
        newest.voter_sets.iter().all(|voters| 2 * (voters & &holders).len() > voters.len())
    }

    fn can_split(&self, shard: u16) -> bool {
        shard != META_GROUP.0 && matches!(self.shards.sharding(), Sharding::Growing(_))
    }

    /// Returns whether a replica of `parent` still contains the keys of `shard`, because it has not
    /// yet applied the split that created `shard`.
    fn covers(&self, parent: u16, replica: &SurvivingReplica, shard: u16) -> bool {
        let end = replica.split_off.first().copied().unwrap_or(u16::MAX);
        self.can_split(parent) && replica.last.is_some() && parent < shard && shard < end
    }

    fn without_replica(&self, shard: u16) -> Option<(u64, RecoverySource)> {
        for parent in (1..shard).rev() {
            if let Some((node, replica)) = self.best(parent)
                && self.covers(parent, replica, shard)
            {
                return self
                    .groups
                    .contains_key(&parent)
                    .then_some((node, RecoverySource::Parent(parent)));
            }
        }
        let free = self.survivors.iter().filter(|(_, survivor)| {
            !survivor.replicas.iter().any(|(parent, replica)| self.covers(*parent, replica, shard))
        });
        free.cycle().nth(shard.into()).map(|(node, _)| (*node, RecoverySource::Nothing))
    }

    /// Returns the forced restart commands that can be executed now, each with its target node. The
    /// meta group comes first. Shards without data are deferred, because they may still be created
    /// by a split when another shard's log is applied.
    pub fn restart_commands(&self) -> Vec<(u64, ForcedRestartCommand)> {
        let has_data = self.groups.values().any(|(_, source)| *source == RecoverySource::Replica);
        let due = self.groups.iter().filter(|(shard, (_, source))| match source {
            RecoverySource::Replica => true,
            RecoverySource::Parent(_) => false,
            RecoverySource::Nothing => **shard == META_GROUP.0 || !has_data,
        });
        due.map(|(shard, (node, _))| (*node, self.order(*shard))).collect()
    }

    fn order(&self, shard: u16) -> ForcedRestartCommand {
        let ends = || self.replicas(shard).filter_map(|(_, replica)| replica.last);
        let terms = self.survivors.values().filter_map(|it| it.terms.get(&shard).copied());
        let term = terms.chain(ends().map(|(term, _)| term)).max().unwrap_or(0);
        let index = ends().map(|(_, index)| index).fold(self.committed(shard), u64::max);
        let later = self.shards.shards().map(|it| it.0);
        let heirs =
            self.groups.iter().filter(|(_, (_, source))| *source == RecoverySource::Parent(shard));
        ForcedRestartCommand {
            shard,
            last: self.best(shard).and_then(|(_, replica)| replica.last),
            base: (term + 1, index + 1),
            later: later.filter(|later| self.can_split(shard) && *later > shard).collect(),
            heirs: heirs.map(|(heir, _)| *heir).collect(),
        }
    }

    fn committed(&self, shard: u16) -> u64 {
        self.survivors
            .values()
            .filter_map(|it| it.committed.get(&shard).copied())
            .chain(self.replicas(shard).filter_map(|(_, replica)| replica.horizon))
            .max()
            .unwrap_or(0)
    }

    /// Returns whether the group is known to this plan and still has a quorum.
    pub fn has_quorum(&self, shard: u16) -> bool {
        self.shards.groups().any(|known| known.0 == shard) && !self.groups.contains_key(&shard)
    }

    /// Removes groups that have appeared since the `earlier` plan, unless one of their voters is in
    /// `lost_nodes`. Such groups were created by a concurrent split, and the surviving nodes may be
    /// about to create their replicas.
    pub fn skip_new_groups(&mut self, earlier: &RecoveryPlan, lost_nodes: &BTreeSet<u64>) {
        let mut groups = std::mem::take(&mut self.groups);
        groups.retain(|shard, _| {
            let mut voter_sets = self.replicas(*shard).flat_map(|(_, it)| &it.voter_sets);
            earlier.groups.contains_key(shard) || voter_sets.any(|it| !it.is_disjoint(lost_nodes))
        });
        self.groups = groups;
    }

    /// Returns the groups that lose all their keys under this plan.
    pub fn groups_losing_all_data(&self) -> BTreeSet<u16> {
        let emptied =
            self.groups.iter().filter(|(_, (_, source))| *source == RecoverySource::Nothing);
        emptied.map(|(shard, _)| *shard).collect()
    }

    /// Returns the shards that would restart from an inconsistent replica, whose records reflect
    /// different points in time.
    pub fn inconsistent_shards(&self) -> BTreeSet<u16> {
        let inconsistent = self.groups.iter().filter(|(shard, (_, source))| {
            let origin =
                if let RecoverySource::Parent(parent) = source { *parent } else { **shard };
            origin != META_GROUP.0 && self.best(origin).is_some_and(|(_, it)| it.horizon.is_some())
        });
        inconsistent.map(|(shard, _)| *shard).collect()
    }

    /// Returns one line per recovered group that tells the operator which data may be lost.
    pub fn describe(&self, topology: &Topology) -> impl Iterator<Item = String> {
        let inconsistent = self.inconsistent_shards();
        let mode = topology.mode();
        self.groups.iter().map(move |(&shard, &(node, source))| {
            let slots = (shard != META_GROUP.0).then(|| self.shards.shard_slots(ShardId(shard)));
            let Some(slots) = slots.flatten() else {
                return format!(
                    "{}: continues on node {node}; the last changes of nodes, cluster-wide users, \
                     settings and functions may be lost",
 mode.select_by_mode("meta group", "the member list")
                );
            };
            let last = self.best(shard).map_or(0, |(_, replica)| replica.last_index());
            let group = topology.replicas(ShardId(shard));
            let has_left = group.is_some_and(|group| group.replica_nodes().all(|it| it.0 != node));
            let loss = match (source, self.committed(shard).saturating_sub(last)) {
                _ if inconsistent.contains(&shard) => "its copy IS INCONSISTENT, as it was catching up by a \
                     snapshot: keys may be old or missing, and transactions and collections incomplete"
                    .to_owned(),
                (RecoverySource::Replica, _) if has_left => format!(
                    "its copy IS OUTDATED, as the node had {}: all writes after its entry {last} ARE LOST",
 mode.select_by_mode("left the shard", "given it up")
                ),
                (RecoverySource::Replica, 0) => format!("acknowledged writes after its entry {last} may be lost"),
                (RecoverySource::Replica, missing) => format!(
                    "acknowledged writes after its entry {last} ARE LOST: {missing} or more entries"
                ),
                (RecoverySource::Parent(parent), _) => {
                    format!("all writes since it was split off shard {parent} ARE LOST")
                }
                (RecoverySource::Nothing, _) => "no copy is left: ALL ITS KEYS ARE LOST".to_owned(),
            };
            let (first, end) = slots.into_inner();
            let slots = mode.select_by_mode(format!(" (slots {first}-{end})"), String::new());
format!("{}{slots}: continues on node {node}; {loss}", mode.group_display_name(ShardId(shard)))
        })
    }
}

#[cfg(test)]
mod tests {
    use aryavarth_topology::ShardCount;

    use super::*;
    use crate::messages::recovery::TermAndIndex;

    /// Returns the forced restart command that recovery plans for shard 1. `ends` holds the last
    /// log entry of each replica, starting with the replica on node 1.
    fn order(
        voter_sets: &[&[u64]],
        ends: &[Option<TermAndIndex>],
    ) -> Option<(u64, ForcedRestartCommand)> {
        let survivor = |last: &Option<TermAndIndex>| {
            let voter_sets = voter_sets.iter().map(|it| it.iter().copied().collect()).collect();
            let replica =
                SurvivingReplica { last: *last, voter_sets, ..SurvivingReplica::default() };
            SurvivorReport { replicas: [(1, replica)].into(), ..SurvivorReport::default() }
        };
        let shards = Sharding::Fixed(ShardCount::new(1).unwrap()).initial_map();
        let plan =
            RecoveryPlan::new(shards, (1..).zip(ends.iter().map(survivor)).collect()).unwrap();
        plan.restart_commands().into_iter().find(|(_, order)| order.shard == 1)
    }

    #[test]
    fn the_newest_log_wins_and_the_new_one_begins_after_all() {
        let ends = [Some((2, 90)), Some((3, 50)), Some((3, 51)), None];
        let (node, order) = order(&[&[1, 2, 7, 8, 9]], &ends).unwrap();
        assert_eq!((node, order.last, order.base), (3, Some((3, 51)), (4, 91)));
    }

    #[test]
    fn a_consistent_replica_wins_unless_it_is_far_behind() {
        let choice = |index| {
            let survivor = |index, horizon| {
                let last = Some((1, index));
                let voter_sets = vec![(1..=5).collect()];
                let replica =
                    SurvivingReplica { last, horizon, voter_sets, ..SurvivingReplica::default() };
                SurvivorReport { replicas: [(1, replica)].into(), ..SurvivorReport::default() }
            };
            let shards = Sharding::Fixed(ShardCount::new(1).unwrap()).initial_map();
            let survivors = [(1, survivor(50, Some(70))), (2, survivor(index, None))];
            let plan = RecoveryPlan::new(shards, survivors.into()).unwrap();
            let (node, order) = plan.restart_commands().pop().unwrap();
            assert_eq!(order.base, (2, 71));
            (node, order.last.unwrap().1, plan.inconsistent_shards().len())
        };
        assert_eq!([50, 30, 29].map(choice), [(2, 50, 0), (2, 30, 0), (1, 50, 1)]);
    }

    #[test]
    fn a_shard_without_a_replica_gets_the_keys_from_before_its_split() {
        let plan = |voters: &[u64]| {
            let mut shards = Sharding::Growing(ShardCount::new(8).unwrap()).initial_map();
            shards.add_shard(ShardId(3));
            let voter_sets = vec![voters.iter().copied().collect()];
            let replica = SurvivingReplica {
                last: Some((1, 5)),
                voter_sets,
                split_off: [6].into(),
                horizon: None,
            };
            let survivor =
                SurvivorReport { replicas: [(1, replica)].into(), ..SurvivorReport::default() };
            RecoveryPlan::new(shards, [(1, survivor)].into())
        };
        assert!(matches!(plan(&[1]), Err(NodeError::Later(_))));
        let plan = plan(&[1, 8, 9]).unwrap();
        assert_eq!(
            (plan.groups[&3], plan.groups_losing_all_data()),
            ((1, RecoverySource::Parent(1)), [0, 6].into())
        );
        let (_, last) = plan.restart_commands().pop().unwrap();
        assert_eq!((last.shard, last.later, last.heirs), (1, [3, 6].into(), [3].into()));
    }

    #[test]
    fn a_group_needs_a_majority_of_each_set_of_voters() {
        let ends = [Some((1, 5)), None];
        assert_eq!(order(&[&[1, 2, 9]], &ends), None);
        assert!(order(&[&[1, 8, 9]], &ends).is_some(), "node 2 is a learner");
        assert!(order(&[&[1, 2, 9], &[1, 8, 9]], &ends).is_some());
        assert!(order(&[&[1, 2, 8, 9]], &ends).is_some());
    }
}
