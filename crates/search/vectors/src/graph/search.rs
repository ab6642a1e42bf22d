//! Chooses between a graph search and a full scan, and widens a graph search until its result is
//! reliable.

use diskann::graph::glue::CopyIds;
use diskann::graph::search::Knn;
use diskann::neighbor::Neighbor;
use diskann::provider::DefaultContext;

use super::Graph;
use super::library::{DiskAnnStrategy, poll_to_completion};
use crate::VectorError;
use crate::shortlist::{CandidateSet, SearchGoal};

/// By default, the candidate list holds twice the requested number of neighbors plus this margin.
const DEFAULT_MARGIN: f64 = 44.0;
/// The maximum node degree for which `DEFAULT_MARGIN` was tuned. A graph with fewer edges needs a
/// longer candidate list.
const USUAL_DEGREE: f64 = 36.0;
/// Maximum length of the candidate list. `diskann` keeps it in a sorted array, which becomes slow
/// beyond this size.
const MAX_LIST: usize = 8192;
/// Searches fall back to a full scan while more than `1 / HOLE_RATIO` of the nodes were loaded from
/// a saved graph but no longer have a vector.
const HOLE_RATIO: u64 = 20;

impl Graph {
    pub fn search(&self, shortlist: &mut CandidateSet<'_>) -> Result<(), VectorError> {
        let Some(found) = self.explore(shortlist)? else { return shortlist.scan() };
        let found = found.iter().map(|found| *found.id());
        shortlist.compare_nodes(found.filter(|&node| !self.orphans.contains(node)))?;
        shortlist.compare_nodes(self.orphans.iter().chain(&self.unlinked))
    }

    /// Searches the graph for the nearest nodes, including those that the filter rejects. Returns
    /// `None` if the caller should scan all vectors instead, because that is cheaper or the graph
    /// cannot be used.
    fn explore(
        &self,
        shortlist: &CandidateSet<'_>,
    ) -> Result<Option<Vec<Neighbor<u32>>>, VectorError> {
        let probe = shortlist.probe;
        let passable = self.passable.len();
        let holes = self.sweep.as_ref().map_or(0, |sweep| sweep.holes);
        let linked = passable - self.removed.len();
        if linked == 0 || holes * HOLE_RATIO > passable || self.claims.is_some() {
            return Ok(None);
        }
        let documents = self.nodes().document_count() as f64;
        let selectivity =
            probe.among.map_or(1.0, |among| (among.len() as f64 / documents).min(1.0));
        let accepted = linked as f64 * selectivity;
        // Scale up the candidate list, because removed and filtered-out nodes take up space in it
        // too.
        let dilution = passable as f64 / accepted.max(1.0);
        let wanted = match shortlist.goal {
            SearchGoal::Nearest(k) => k,
            SearchGoal::Within { .. } => 1,
        };
        let degree = self.store().edges.max_degree;
        let margin = DEFAULT_MARGIN * (USUAL_DEGREE / degree as f64).max(1.0);
        let mut length = match probe.effort {
            Some(effort) => effort.max(wanted) as f64 * dilution,
            None => margin + 2.0 * wanted as f64 * dilution,
        } as usize;
        // Stop enlarging the candidate list once an exhaustive scan would be cheaper. Each entry in
        // the list costs about as much as scanning one node's neighbors.
        let longest = MAX_LIST.min(accepted as usize / degree);
        while length <= longest {
            let Ok(knn) = Knn::new(length, None) else { break };
            let mut found = Vec::with_capacity(length);
            let query = shortlist.query;
            let context = &DefaultContext;
            let search = self.library.search_with(
                knn,
                &DiskAnnStrategy,
                CopyIds,
                context,
                query,
                &mut found,
            );
            let outcome =
                poll_to_completion(search, probe.is_cancelled).ok_or(VectorError::Cancelled)?;
            if outcome.is_err() || found.len() < length {
                break;
            }
            let is_enough = match shortlist.goal {
                SearchGoal::Nearest(k) => self.has_nearest(shortlist, &found, k),
                SearchGoal::Within { radius, epsilon } => {
                    // Stop only if the more distant half of the candidates lies outside the radius.
                    // Otherwise the search may have missed nodes within the radius.
                    let middle = self.nodes().quantized_vector(*found[length / 2].id());
                    query.coarse_distance_bounds(middle).at_least > radius + radius.abs() * epsilon
                }
            };
            if is_enough {
                return Ok(Some(found));
            }
            length *= 3;
        }
        Ok(None)
    }

    fn has_nearest(&self, shortlist: &CandidateSet<'_>, found: &[Neighbor<u32>], k: usize) -> bool {
        let mut documents = roaring::RoaringBitmap::new();
        let mut firsts = found.iter().enumerate().filter(|(_, found)| {
            shortlist
                .document_if_allowed(*found.id())
                .is_some_and(|document| documents.insert(document))
        });
        let Some((place, kth)) = firsts.nth(k - 1) else { return false };
        if 2 * place >= found.len() {
            // Results in the farther half of the candidate list are unreliable. Accept them only if
            // the client chose the list size with `EF_RUNTIME`.
            return shortlist.probe.effort.is_some();
        }
        // The search may have stopped too early if its candidate list filled up with
        // near-duplicates. Check for vectors that differ by less than the typical quantization
        // error.
        let bounds =
            shortlist.query.coarse_distance_bounds(self.nodes().quantized_vector(*kth.id()));
        let dimensions = self.nodes().coder.dimensions as f32;
        let error = (bounds.at_most - bounds.at_least) / dimensions.sqrt();
        let middle = found[found.len() / 2].distance();
        let last = found[found.len() - 1].distance();
        middle < last && last - kth.distance() > error
    }
}
