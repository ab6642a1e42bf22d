//! The graph of dependencies between transactions, and the search for a cycle in it.
//!
//! ```text
//!  a ─▶ reply 1 ─▶ reply 2 ─▶ reply 3    Replies are graph nodes, so real-time order takes three
//!           b ───────┘  └─▶ c            edges per transaction instead of one per pair.
//! ```

use std::collections::VecDeque;

use super::{AnomalyKind, IndexedAnomaly, Outcome, Transaction};

/// Why one transaction precedes another.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Dependency {
    /// The second transaction appended to a list after the first one did.
    WriteWrite,
    /// The second transaction read a value appended by the first.
    WriteRead,
    /// The first transaction read a list without seeing an append by the second.
    ReadWrite,
    /// The first transaction's reply arrived before the second began.
    RealTime,
}

pub struct Graph {
    /// The outgoing edges of each node. Transaction nodes come first, followed by reply nodes.
    edges: Vec<Vec<(usize, Dependency)>>,
    transactions: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Visit {
    New,
    OnPath,
    Done,
}

impl Graph {
    pub fn with_real_time_edges<Key>(history: &[Transaction<Key>]) -> Graph {
        let reply = |(place, it): (usize, &Transaction<Key>)| match it.outcome {
            Outcome::Committed(time) => Some((time, place)),
            Outcome::Aborted | Outcome::Unknown => None,
        };
        let mut replies: Vec<_> = history.iter().enumerate().filter_map(reply).collect();
        replies.sort_unstable();
        // The graph has one node per transaction, followed by nodes that represent points in time.
        // The first of those, `start`, represents the time before any reply.
        let start = history.len();
        let edges = vec![Vec::new(); start + 1 + replies.len()];
        let mut graph = Graph { edges, transactions: start };
        for (node, (_, place)) in (start + 1..).zip(&replies) {
            graph.add_edges(*place, &[node], Dependency::RealTime);
            graph.add_edges(node - 1, &[node], Dependency::RealTime);
        }
        for (place, transaction) in history.iter().enumerate() {
            let earlier = replies.partition_point(|(time, _)| *time < transaction.begun);
            graph.add_edges(start + earlier, &[place], Dependency::RealTime);
        }
        graph
    }

    pub fn add_edges(&mut self, from: usize, to: &[usize], dependency: Dependency) {
        self.edges[from].extend(to.iter().filter(|to| **to != from).map(|to| (*to, dependency)));
    }

    /// Checks that the graph is acyclic. If it is not, reports a cycle that uses the fewest kinds
    /// of dependency.
    pub fn check_acyclic(&self) -> Result<(), IndexedAnomaly> {
        for (most, kind) in [
            (Dependency::WriteWrite, AnomalyKind::WriteCycle),
            (Dependency::WriteRead, AnomalyKind::ReadCycle),
            (Dependency::ReadWrite, AnomalyKind::AntiDependencyCycle),
            (Dependency::RealTime, AnomalyKind::RealTimeCycle),
        ] {
            if let Some(node) = self.node_in_cycle(most) {
                return Err((kind, self.shortest_cycle(node, most)));
            }
        }
        Ok(())
    }

    fn successors(&self, node: usize, most: Dependency) -> impl Iterator<Item = usize> {
        self.edges[node].iter().filter(move |(_, why)| *why <= most).map(|(to, _)| *to)
    }

    /// Finds a node on a cycle by depth-first search. The search is iterative, because a path can
    /// be as long as the history.
    fn node_in_cycle(&self, most: Dependency) -> Option<usize> {
        let mut visits = vec![Visit::New; self.edges.len()];
        for root in 0..self.transactions {
            let mut path = vec![(root, self.successors(root, most))];
            while let Some((node, successors)) = path.last_mut() {
                visits[*node] = Visit::OnPath;
                match successors.find(|next| visits[*next] != Visit::Done) {
                    Some(next) if visits[next] == Visit::OnPath => return Some(next),
                    Some(next) => path.push((next, self.successors(next, most))),
                    None => {
                        visits[*node] = Visit::Done;
                        path.pop();
                    }
                }
            }
        }
        None
    }

    /// Returns the transactions on the shortest cycle through `start`.
    fn shortest_cycle(&self, start: usize, most: Dependency) -> Vec<usize> {
        let mut previous = vec![None; self.edges.len()];
        let mut queue = VecDeque::from([start]);
        while let Some(node) = queue.pop_front() {
            for next in self.successors(node, most) {
                if previous[next].is_none() {
                    previous[next] = Some(node);
                    queue.push_back(next);
                }
            }
        }
        let back = std::iter::successors(previous[start].take(), |node| previous[*node]);
        let mut cycle: Vec<usize> = back.filter(|node| *node < self.transactions).collect();
        cycle.reverse();
        cycle
    }
}
