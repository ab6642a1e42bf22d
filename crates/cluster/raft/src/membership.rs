//! Raft group membership: voters, learners, quorums, and membership changes through joint
//! consensus.

use std::collections::{BTreeMap, BTreeSet};

use aryavarth_topology::NodeId;

use crate::Error;

/// The configuration of a Raft group. Members that are not in any voter set are learners. The
/// default value has no members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// Peer addresses, as `host:port`.
    addresses: BTreeMap<NodeId, String>,
    /// The voter sets. There is normally one, but there are two during joint consensus, when
    /// decisions need a majority of each.
    voters: Vec<BTreeSet<NodeId>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembershipChange {
    /// Adds a learner with the given address. A node that is already a member keeps its address and
    /// voting status.
    AddLearner(NodeId, String),
    RemoveLearner(NodeId),
    /// Takes one step towards the given voter set. The first step enters joint consensus with the
    /// current voters, and the second leaves it and removes the former voters from the group.
    Voters(BTreeSet<NodeId>),
}

impl Membership {
    /// Creates a configuration from its voter sets and the addresses of all members.
    ///
    /// # Errors
    /// Fails if there are no voters, a voter has no address, there are more than two voter sets, or
    /// a member has id 0.
    pub fn new(
        voters: Vec<BTreeSet<NodeId>>,
        addresses: BTreeMap<NodeId, String>,
    ) -> Result<Membership, Error> {
        if voters.is_empty() || voters.iter().any(BTreeSet::is_empty) {
            return Err(Error::Change("a group needs at least one voter"));
        }
        if voters.len() > 2 || addresses.contains_key(&NodeId(0)) {
            return Err(Error::Change("a group has at most two sets of voters, and no node 0"));
        }
        if !voters.iter().flatten().all(|voter| addresses.contains_key(voter)) {
            return Err(Error::Change("a new voter must be a learner first"));
        }
        Ok(Membership { addresses, voters })
    }

    /// Creates a configuration in which every member is a voter.
    ///
    /// # Errors
    /// Fails if `voters` is empty.
    pub fn from_voters(voters: &[(NodeId, String)]) -> Result<Membership, Error> {
        let addresses: BTreeMap<NodeId, String> = voters.iter().cloned().collect();
        Membership::new(vec![addresses.keys().copied().collect()], addresses)
    }

    /// Returns the addresses of all members, including learners.
    pub fn addresses(&self) -> &BTreeMap<NodeId, String> {
        &self.addresses
    }

    pub fn voter_sets(&self) -> &[BTreeSet<NodeId>] {
        &self.voters
    }

    /// Returns the members that belong to any voter set, ordered by id.
    pub fn voters(&self) -> impl Iterator<Item = NodeId> {
        self.addresses.keys().copied().filter(|node| self.is_voter(*node))
    }

    pub fn is_voter(&self, node: NodeId) -> bool {
        self.voters.iter().any(|set| set.contains(&node))
    }

    pub fn is_only_voter(&self, node: NodeId) -> bool {
        self.voters().eq([node])
    }

    /// Returns the incoming voter set during joint consensus, and `None` otherwise.
    pub fn incoming_voters(&self) -> Option<&BTreeSet<NodeId>> {
        self.voters.get(1)
    }

    /// Returns the configuration that results from applying `change`.
    ///
    /// # Errors
    /// Fails if the change is not allowed or the resulting configuration would be invalid.
    pub fn with_change(&self, change: &MembershipChange) -> Result<Membership, Error> {
        let Membership { mut addresses, mut voters } = self.clone();
        match change {
            _ if self
                .incoming_voters()
                .is_some_and(|goal| *change != MembershipChange::Voters(goal.clone())) =>
            {
                return Err(Error::Change("the running change of voters must be finished first"));
            }
            MembershipChange::AddLearner(node, address) => {
                addresses.entry(*node).or_insert_with(|| address.clone());
            }
            MembershipChange::RemoveLearner(node) if self.is_voter(*node) => {
                return Err(Error::Change("the node is a voter"));
            }
            MembershipChange::RemoveLearner(node) => _ = addresses.remove(node),
            MembershipChange::Voters(goal) => {
                voters = match voters.last() {
                    Some(last) if !voters.contains(goal) && !planted!(JointSkipped) => {
                        vec![last.clone(), goal.clone()]
                    }
                    _ => vec![goal.clone()],
                };
                let still_votes = |node: &NodeId| voters.iter().any(|set| set.contains(node));
                addresses.retain(|node, _| still_votes(node) || !self.is_voter(*node));
            }
        }
        Membership::new(voters, addresses)
    }

    /// Returns the highest value that a majority of every voter set has reached.
    pub(crate) fn quorum_value<T: Ord + Copy>(
        &self,
        value: impl Fn(NodeId) -> Option<T>,
    ) -> Option<T> {
        let of_set = |set: &BTreeSet<NodeId>| {
            let values = || set.iter().filter_map(|node| value(*node));
            let has_majority = |own: &T| 2 * values().filter(|it| it >= own).count() > set.len();
            values().filter(has_majority).max()
        };
        self.voters.iter().map(of_set).min().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(nodes: &[u64]) -> BTreeSet<NodeId> {
        nodes.iter().copied().map(NodeId).collect()
    }

    fn group(voters: &[&[u64]], members: &[u64]) -> Membership {
        let addresses = members.iter().map(|node| (NodeId(*node), String::new())).collect();
        Membership::new(voters.iter().map(|nodes| set(nodes)).collect(), addresses).unwrap()
    }

    #[test]
    fn each_set_needs_its_own_majority() {
        let number = |node: NodeId| (node.0 < 6).then_some(node.0);
        let all = [1, 2, 3, 4, 5, 6, 7];
        assert_eq!(group(&[&[1, 2, 3]], &all).quorum_value(number), Some(2));
        assert_eq!(group(&[&[1, 2, 3, 4]], &all).quorum_value(number), Some(2));
        assert_eq!(group(&[&[3, 4, 5], &[1, 2, 5]], &all).quorum_value(number), Some(2));
        assert_eq!(group(&[&[1, 2, 3], &[5, 6, 7]], &all).quorum_value(number), None);
        assert_eq!(Membership::default().quorum_value(number), None);
    }

    #[test]
    fn voters_change_in_two_steps_and_learners_stay() {
        let change = MembershipChange::Voters(set(&[2, 3]));
        let joint = group(&[&[1, 2]], &[1, 2, 3, 4]).with_change(&change).unwrap();
        assert_eq!(joint, group(&[&[1, 2], &[2, 3]], &[1, 2, 3, 4]));
        assert_eq!(joint.with_change(&change).unwrap(), group(&[&[2, 3]], &[2, 3, 4]));
        assert!(joint.with_change(&MembershipChange::Voters(set(&[1, 2]))).is_err());
        assert!(joint.with_change(&MembershipChange::RemoveLearner(NodeId(4))).is_err());
    }

    #[test]
    fn invalid_changes_are_refused() {
        let members = group(&[&[1]], &[1, 2]);
        assert!(members.with_change(&MembershipChange::Voters(set(&[]))).is_err());
        assert!(members.with_change(&MembershipChange::Voters(set(&[1, 9]))).is_err());
        assert!(members.with_change(&MembershipChange::RemoveLearner(NodeId(1))).is_err());
    }
}
