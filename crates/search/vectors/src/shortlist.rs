//! Collects search candidates, which are the documents that cannot be ruled out by their distance
//! bounds.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

use crate::code::QuantizedQuery;
use crate::nodes::Nodes;
use crate::{Candidate, VectorError, VectorQuery};

/// The number of quantized vectors that are prefetched together.
const BATCH: usize = 16;

#[derive(Clone, Copy)]
pub(crate) enum SearchGoal {
    /// Finds the given number of nearest documents, which must be at least 1.
    Nearest(usize),
    Within {
        radius: f32,
        epsilon: f32,
    },
}

struct UpperBound(f32);

impl Ord for UpperBound {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.total_cmp(&other.0)
    }
}

impl PartialOrd for UpperBound {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for UpperBound {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for UpperBound {}

pub(crate) struct CandidateSet<'a> {
    nodes: &'a Nodes,
    pub probe: &'a VectorQuery<'a>,
    pub query: &'a QuantizedQuery,
    pub goal: SearchGoal,
    /// The current distance cutoff. Any vector farther away than this cannot be in the result.
    limit: f32,
    /// The `k` smallest upper bounds seen so far, each from a different document.
    best: BinaryHeap<UpperBound>,
    /// The candidate documents found so far. Each is paired with a lower bound on the distance from
    /// the query to one of its vectors.
    kept: Vec<(u32, f32)>,
    until_poll: usize,
}

impl<'a> CandidateSet<'a> {
    pub fn new(
        nodes: &'a Nodes,
        probe: &'a VectorQuery<'a>,
        query: &'a QuantizedQuery,
        goal: SearchGoal,
    ) -> Self {
        let limit = match goal {
            SearchGoal::Nearest(_) => f32::INFINITY,
            SearchGoal::Within { radius, .. } => radius,
        };
        let best = BinaryHeap::new();
        let kept = Vec::new();
        CandidateSet { nodes, probe, query, goal, limit, best, kept, until_poll: 0 }
    }

    /// Returns the document that owns `node`, if there is one and it passes the filter.
    #[inline]
    pub fn document_if_allowed(&self, node: u32) -> Option<u32> {
        let document = self.nodes.document(node)?;
        self.probe.among.is_none_or(|among| among.contains(document)).then_some(document)
    }

    /// Compares the query with every vector that passes the filter.
    pub fn scan(&mut self) -> Result<(), VectorError> {
        let nodes = self.nodes;
        match self.probe.among {
            Some(among) if among.len() < u64::from(nodes.slot_count() / 2) => {
                self.compare_nodes(among.iter().flat_map(|document| nodes.document_nodes(document)))
            }
            _ => self.compare_nodes(0..nodes.slot_count()),
        }
    }

    /// Compares the query with those of `nodes` that pass the filter. A node must not be passed
    /// twice in one search.
    pub fn compare_nodes(
        &mut self,
        mut nodes: impl Iterator<Item = u32>,
    ) -> Result<(), VectorError> {
        loop {
            let mut batch = [0; BATCH];
            let mut documents = [0; BATCH];
            let mut seen = 0;
            let mut count = 0;
            for node in nodes.by_ref().take(BATCH) {
                seen += 1;
                if let Some(document) = self.document_if_allowed(node) {
                    (batch[count], documents[count]) = (node, document);
                    count += 1;
                }
            }
            self.spend(seen)?;
            self.nodes.prefetch(&batch[..count]);
            for (&node, document) in batch[..count].iter().zip(documents) {
                self.compare(node, document);
            }
            if seen < BATCH {
                return Ok(());
            }
        }
    }

    #[inline]
    fn compare(&mut self, node: u32, document: u32) {
        let bounds = self.query.coarse_distance_bounds(self.nodes.quantized_vector(node));
        if bounds.at_least > self.limit {
            return;
        }
        self.kept.push((document, bounds.at_least));
        if let SearchGoal::Nearest(k) = self.goal
            && bounds.at_most < self.limit
            && self.nodes.is_last_node_in_document(node)
        {
            self.best.push(UpperBound(bounds.at_most));
            if self.best.len() > k {
                self.best.pop();
            }
            if self.best.len() == k {
                self.limit = self.best.peek().map_or(self.limit, |bound| bound.0);
            }
        }
    }

    /// Computes tighter bounds for the remaining candidates, and returns them sorted by lower
    /// bound.
    pub fn finish(mut self) -> Result<Vec<Candidate>, VectorError> {
        let nodes = self.nodes;
        let mut kept = std::mem::take(&mut self.kept);
        kept.retain(|&(_, at_least)| at_least <= self.limit);
        kept.sort_unstable_by_key(|&(document, _)| document);
        kept.dedup_by_key(|&mut (document, _)| document);
        let mut candidates = Vec::with_capacity(kept.len());
        for (document, _) in kept {
            let mut at_least = f32::INFINITY;
            let mut at_most = f32::INFINITY;
            for node in nodes.document_nodes(document) {
                self.spend(2)?;
                let bounds = self.query.tight_distance_bounds(nodes.quantized_vector(node));
                at_least = at_least.min(bounds.at_least);
                at_most = at_most.min(bounds.at_most);
            }
            candidates.push(Candidate { document, at_least, at_most });
        }
        if let SearchGoal::Nearest(k) = self.goal
            && candidates.len() > k
        {
            candidates.select_nth_unstable_by(k - 1, |a, b| a.at_most.total_cmp(&b.at_most));
            self.limit = self.limit.min(candidates[k - 1].at_most);
        }
        candidates.retain(|candidate| candidate.at_least <= self.limit);
        candidates.sort_unstable_by(|a, b| {
            a.at_least.total_cmp(&b.at_least).then(a.document.cmp(&b.document))
        });
        Ok(candidates)
    }

    fn spend(&mut self, comparisons: usize) -> Result<(), VectorError> {
        self.until_poll = self.until_poll.saturating_sub(comparisons);
        if self.until_poll == 0 {
            self.until_poll = self.nodes.coder.comparisons_per_millisecond();
            if (self.probe.is_cancelled)() {
                return Err(VectorError::Cancelled);
            }
        }
        Ok(())
    }
}
