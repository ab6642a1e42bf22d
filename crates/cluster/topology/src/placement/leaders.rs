//! Balances Raft leadership across nodes with as few transfers as possible.
//!
//! An overloaded node cannot always hand a group directly to an idle node, because only the group's
//! own voters can lead it. The algorithm therefore searches for a *chain* of transfers, in which
//! each intermediate node accepts one group and passes on another:
//!
//! ```text
//!                       node 1             node 2             node 3
//!  groups led before    a b c  ─── b ──▶   d      ─── d ──▶   none
//!  groups led after     a c                b                  d
//! ```
//!
//! A chain reduces the load of its first node and leaves every other node on it with less load than
//! the first one had. If all groups have equal weight and no chain remains, the assignment is as
//! even as possible.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::node::{NodeId, NodeSet};
use crate::placement::weights::rebalance_threshold;

/// The input to leader balancing for one group: its eligible leaders, current leader and load.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaderCandidates {
    pub candidates: NodeSet,
    /// The leader pinned by an operator. It is honored only if it is one of the candidates.
    pub pinned: Option<NodeId>,
    pub current: Option<NodeId>,
    /// The load that leading this group puts on a node. The meta group has weight 0, and is
    /// preferably led by a node that leads nothing else.
    pub weight: u64,
}

/// Computes a balanced leader for each group, or `None` for a group without candidates.
///
/// Balancing never moves a pinned leader, or the leader of a group that serves no clients.
pub fn balance_leaders(choices: &[LeaderCandidates]) -> Vec<Option<NodeId>> {
    let mut spread = Spread::new(choices);
    while spread.improve() {}
    spread.leaders
}

/// Returns the next leadership transfer that improves the balance, as the index of a group and its
/// new leader.
///
/// Load is moved off a busy node by a chain of transfers that ends at a node with spare capacity.
/// This function picks the busiest node for which such a chain exists. Executing the returned
/// transfer shortens that chain without making any other node equally busy, so repeated calls
/// eventually return `None`.
pub fn next_transfer(choices: &[LeaderCandidates]) -> Option<(usize, NodeId)> {
    let spread = Spread::new(choices);
    let mut chosen = spread.leaders.iter().zip(choices).enumerate();
    let misplaced = chosen.find_map(|(index, (leader, choice))| {
        let to = leader.filter(|_| choice.current.is_some() && choice.current != *leader)?;
        Some((index, to))
    });
    // When balancing requires a chain of leadership transfers, perform the last transfer first,
    // because only the node at the end of the chain has spare capacity.
    misplaced.or_else(|| spread.next_chain()?.first().copied()).or_else(|| spread.idle_node())
}

struct Spread<'c> {
    choices: &'c [LeaderCandidates],
    leaders: Vec<Option<NodeId>>,
    load: BTreeMap<NodeId, u64>,
}

/// The state of a search for a chain of leadership transfers. Maps each visited node to the group
/// whose leadership it would receive, and to the node that would hand it over.
type Steps = BTreeMap<NodeId, (usize, NodeId)>;

/// Maps each node to the groups that it could hand off, each with its candidate leaders.
type Exits<'c> = BTreeMap<NodeId, Vec<(usize, &'c NodeSet)>>;

impl<'c> Spread<'c> {
    fn new(choices: &'c [LeaderCandidates]) -> Spread<'c> {
        let candidates = choices.iter().flat_map(|choice| &choice.candidates);
        let mut spread = Spread {
            choices,
            leaders: vec![None; choices.len()],
            load: candidates.map(|&node| (node, 0)).collect(),
        };
        // Assign pinned and current leaders first, so that the remaining groups are balanced around
        // them.
        for (index, choice) in choices.iter().enumerate() {
            let wishes = [choice.pinned, choice.current].into_iter().flatten();
            if let Some(node) = wishes.into_iter().find(|node| choice.candidates.contains(node)) {
                spread.lead(index, node);
            }
        }
        for (index, choice) in choices.iter().enumerate() {
            if spread.leaders[index].is_none() {
                let least = choice.candidates.iter().min_by_key(|node| spread.load[node]);
                least.copied().into_iter().for_each(|node| spread.lead(index, node));
            }
        }
        spread
    }

    fn lead(&mut self, index: usize, node: NodeId) {
        let before = self.leaders[index].replace(node);
        let weight = self.choices[index].weight;
        if let Some(before) = before {
            *self.load.get_mut(&before).expect("it led") -= weight;
        }
        *self.load.get_mut(&node).expect("it is a candidate") += weight;
    }

    /// Applies one chain of leadership transfers. Returns `false` if no chain improves the balance.
    fn improve(&mut self) -> bool {
        let chain = self.next_chain();
        let found = chain.is_some();
        for (index, node) in chain.into_iter().flatten() {
            self.lead(index, node);
        }
        found
    }

    /// Finds a chain of leadership transfers that takes load off a node, trying the busiest nodes
    /// first.
    fn next_chain(&self) -> Option<Vec<(usize, NodeId)>> {
        let lightest = self.choices.iter().map(|it| it.weight).filter(|it| *it > 0).min()?;
        let least = *self.load.values().min()?;
        let mut starts: Vec<_> = self.load.iter().map(|(&node, &load)| (load, node)).collect();
        // Skip nodes whose load is too close to the minimum for any transfer to help. In a balanced
        // cluster, that is most of them.
        starts.retain(|(load, _)| least + lightest < rebalance_threshold(*load));
        starts.sort_unstable_by_key(|start| Reverse(*start));
        let exits = self.exits();
        let chain = starts.into_iter().find_map(|(_, start)| self.chain(&exits, start))?;
        for &(index, _) in &chain {
            let choice = &self.choices[index];
            assert_ne!(choice.pinned, self.leaders[index], "a pinned leader moves for balance");
            assert!(choice.weight > 0, "a group without clients moves for balance");
        }
        Some(chain)
    }

    /// Uses breadth-first search to find the shortest chain of leadership transfers that reduces
    /// the load on `start`. Returns the transfers as `(group, new leader)` pairs, in reverse order.
    fn chain(&self, exits: &Exits<'_>, start: NodeId) -> Option<Vec<(usize, NodeId)>> {
        let ceiling = rebalance_threshold(self.load[&start]);
        let weight = |index: usize| self.choices[index].weight;
        let mut steps = Steps::new();
        // The frontier of the breadth-first search, as pairs of a node and its excess load. To
        // continue the chain, a node must hand off a group whose weight is greater than that
        // excess.
        let mut level = vec![(start, 0)];
        while !level.is_empty() {
            let mut links = Vec::new();
            for (from, excess) in level.drain(..) {
                let groups = exits.get(&from).into_iter().flatten();
                for &(index, nodes) in groups.filter(|(index, _)| weight(*index) > excess) {
                    let new = nodes.iter().filter(|&to| *to != start && !steps.contains_key(to));
                    links.extend(new.map(|&to| (self.load[&to] + weight(index), index, from, to)));
                }
            }
            let ends = links.iter().filter(|(load, ..)| *load < ceiling);
            let best = ends.min_by_key(|(load, index, ..)| {
                (Reverse(weight(*index).min(ceiling - load)), *load)
            });
            if let Some(&(_, index, from, to)) = best {
                steps.insert(to, (index, from));
                return Some(walk_back(&steps, start, to));
            }
            links.sort_unstable();
            for (load, index, from, to) in links {
                steps.entry(to).or_insert_with(|| {
                    level.push((to, load - ceiling));
                    (index, from)
                });
            }
        }
        None
    }

    /// Finds a transfer that moves a zero-weight group, such as the meta group, from a busy leader
    /// to an idle node.
    fn idle_node(&self) -> Option<(usize, NodeId)> {
        let mut light = self.choices.iter().enumerate().filter(|(_, c)| c.weight == 0);
        light.find_map(|(index, choice)| {
            let busy = self.leaders[index].is_some_and(|leader| self.load[&leader] > 0);
            let idle = choice.candidates.iter().find(|node| self.load[node] == 0);
            idle.filter(|_| busy && choice.pinned.is_none()).map(|node| (index, *node))
        })
    }

    /// For each node, lists the groups whose leadership it could transfer, together with the
    /// candidates for each group's new leader.
    fn exits(&self) -> Exits<'_> {
        let mut exits = Exits::new();
        for (index, (leader, choice)) in self.leaders.iter().zip(self.choices).enumerate() {
            let weighs = choice.weight > 0;
            if let Some(leader) = leader.filter(|leader| weighs && choice.pinned != Some(*leader)) {
                exits.entry(leader).or_default().push((index, &choice.candidates));
            }
        }
        exits
    }
}

fn walk_back(steps: &Steps, start: NodeId, end: NodeId) -> Vec<(usize, NodeId)> {
    let mut chain = Vec::new();
    let mut to = end;
    while to != start {
        let (index, from) = steps[&to];
        chain.push((index, to));
        to = from;
    }
    chain
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn nodes(ids: &[u64]) -> NodeSet {
        ids.iter().copied().map(NodeId).collect()
    }

    fn choice(candidates: &[u64], current: Option<u64>) -> LeaderCandidates {
        LeaderCandidates {
            candidates: nodes(candidates),
            current: current.map(NodeId),
            pinned: None,
            weight: 1,
        }
    }

    fn led(leaders: &[Option<NodeId>]) -> Vec<u64> {
        leaders.iter().map(|leader| leader.map_or(0, |node| node.0)).collect()
    }

    #[test]
    fn current_leaders_stay_if_the_spread_is_even() {
        let choices =
            [choice(&[1, 2], Some(2)), choice(&[1, 2], Some(1)), choice(&[1, 2], Some(2))];
        assert_eq!(led(&balance_leaders(&choices)), [2, 1, 2]);
    }

    #[test]
    fn a_new_node_gets_its_share() {
        let choices = vec![choice(&[1, 2, 3], Some(1)); 6];
        let mut leaders = led(&balance_leaders(&choices));
        leaders.sort_unstable();
        assert_eq!(leaders, [1, 1, 2, 2, 3, 3]);
    }

    #[test]
    fn leaderships_move_along_a_chain() {
        let choices = [
            choice(&[1], Some(1)),
            choice(&[1, 2], Some(1)),
            choice(&[1], Some(1)),
            choice(&[2, 3], Some(2)),
        ];
        assert_eq!(led(&balance_leaders(&choices)), [1, 2, 1, 3]);
    }

    #[test]
    fn pinned_leaders_stay_and_the_others_are_spread_around_them() {
        let pinned = LeaderCandidates { pinned: Some(NodeId(1)), ..choice(&[1, 2, 3], Some(2)) };
        let free = choice(&[1, 2, 3], None);
        let choices = [pinned.clone(), pinned.clone(), pinned, free.clone(), free];
        assert_eq!(led(&balance_leaders(&choices)), [1, 1, 1, 2, 3]);
    }

    #[test]
    fn the_meta_group_does_not_count() {
        let meta = LeaderCandidates { weight: 0, ..choice(&[1, 2, 3], Some(3)) };
        let shards = |leaders: [u64; 3]| leaders.map(|leader| choice(&[1, 2, 3], Some(leader)));
        let [one, two, three] = shards([1, 1, 2]);
        assert_eq!(next_transfer(&[meta.clone(), one, two, three]), Some((1, NodeId(3))));
        let [one, two, three] = shards([1, 2, 3]);
        assert_eq!(next_transfer(&[meta.clone(), one, two, three]), None);
        // The meta group moves to a node that leads nothing else.
        let [one, two, _] = shards([3, 2, 2]);
        assert_eq!(next_transfer(&[meta.clone(), one, two]), Some((0, NodeId(1))));
        // The meta group must still move if its current leader is no longer a candidate.
        let leaving = LeaderCandidates { candidates: nodes(&[1, 2]), ..meta };
        let [one, two, three] = shards([1, 2, 3]);
        assert_eq!(next_transfer(&[leaving, one, two, three]), Some((0, NodeId(1))));
    }

    #[test]
    fn only_candidates_lead() {
        let choices = [choice(&[], Some(1)), choice(&[2], Some(1))];
        assert_eq!(led(&balance_leaders(&choices)), [0, 2]);
        let gone = LeaderCandidates { pinned: Some(NodeId(9)), ..choice(&[1, 2], Some(1)) };
        assert_eq!(led(&balance_leaders(&[gone])), [1]);
    }

    /// Finds, by brute force, the lowest achievable number of groups led by the busiest node.
    fn best_maximum(choices: &[LeaderCandidates]) -> usize {
        fn go(choices: &[LeaderCandidates], load: &mut BTreeMap<NodeId, usize>) -> usize {
            let Some((first, rest)) = choices.split_first() else {
                return load.values().copied().max().unwrap_or(0);
            };
            if first.candidates.is_empty() {
                return go(rest, load);
            }
            if first.weight == 0 {
                return go(rest, load);
            }
            let each = first.candidates.iter().map(|&node| {
                *load.entry(node).or_default() += 1;
                let most = go(rest, load);
                *load.entry(node).or_default() -= 1;
                most
            });
            each.min().unwrap_or(0)
        }
        go(choices, &mut BTreeMap::new())
    }

    fn any_choice() -> impl Strategy<Value = LeaderCandidates> {
        let set = proptest::collection::btree_set((1..=4_u64).prop_map(NodeId), 0..=3);
        let weight = prop_oneof![4 => Just(1), 1 => Just(0)];
        (set, proptest::option::of((1..=4_u64).prop_map(NodeId)), weight).prop_map(
            |(candidates, current, weight)| LeaderCandidates {
                candidates,
                pinned: None,
                current,
                weight,
            },
        )
    }

    #[test]
    fn a_busy_group_gets_a_node_to_itself() {
        let mut choices = [1, 1, 2, 2, 3, 3].map(|leader| choice(&[1, 2, 3], Some(leader)));
        choices[0].weight = 3;
        assert_eq!(led(&balance_leaders(&choices)), [1, 2, 2, 2, 3, 3]);
    }

    proptest! {
        #[test]
        fn single_transfers_end_with_any_weights(
            groups in proptest::collection::vec(([1..10_u64, 1..10, 1..10], 1..1000_u64), 0..40),
        ) {
            let weighted = |(nodes, weight): ([u64; 3], u64)| {
                LeaderCandidates { weight, ..choice(&nodes, Some(nodes[0])) }
            };
            let mut choices: Vec<_> = groups.into_iter().map(weighted).collect();
            let mut steps = 0;
            while let Some((index, to)) = next_transfer(&choices) {
                choices[index].current = Some(to);
                steps += 1;
                prop_assert!(steps <= 4 * choices.len());
            }
        }

        #[test]
        fn no_assignment_is_more_even(choices in proptest::collection::vec(any_choice(), 0..7)) {
            let leaders = balance_leaders(&choices);
            let mut load = BTreeMap::<NodeId, usize>::new();
            for (leader, choice) in leaders.iter().zip(&choices) {
                prop_assert_eq!(leader.is_some(), !choice.candidates.is_empty());
                if let Some(node) = leader {
                    prop_assert!(choice.candidates.contains(node));
                    *load.entry(*node).or_default() += usize::from(choice.weight > 0);
                }
            }
            let most = load.values().copied().max().unwrap_or(0);
            prop_assert_eq!(most, best_maximum(&choices));
        }

        #[test]
        fn an_even_spread_is_stable(choices in proptest::collection::vec(any_choice(), 0..20)) {
            let leaders = balance_leaders(&choices);
            let balanced: Vec<_> = choices.into_iter().zip(&leaders)
                .map(|(choice, &current)| LeaderCandidates { current, ..choice })
                .collect();
            prop_assert_eq!(balance_leaders(&balanced), leaders);
        }

        #[test]
        fn single_transfers_end_in_an_even_spread(
            choices in proptest::collection::vec(any_choice(), 0..7),
        ) {
            let mut choices: Vec<_> =
                choices.into_iter().filter(|choice| choice.current.is_some()).collect();
            let best = best_maximum(&choices);
            let mut steps = 0;
            while let Some((index, to)) = next_transfer(&choices) {
                prop_assert!(choices[index].candidates.contains(&to));
                prop_assert!(choices[index].current.replace(to) != Some(to));
                steps += 1;
                prop_assert!(steps <= 4 * choices.len());
            }
            let weighs = |choice: &&LeaderCandidates| choice.weight > 0;
            let able = choices.iter().filter(|choice| !choice.candidates.is_empty());
            let able = able.filter(weighs);
            let mut load = BTreeMap::<NodeId, usize>::new();
            able.for_each(|choice| *load.entry(choice.current.unwrap()).or_default() += 1);
            prop_assert_eq!(load.values().copied().max().unwrap_or(0), best);
        }
    }
}
