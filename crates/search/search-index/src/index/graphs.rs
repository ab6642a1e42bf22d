//! Background maintenance of an index's vector graphs.

use std::collections::BTreeMap;

use aryavarth_query::schema::FieldNumber;
use aryavarth_vectors::VectorIndex;

use super::Index;

/// The serialized edges of an index's vector graphs, keyed by field name. They may be older than
/// the index.
pub type SavedGraphs = BTreeMap<Vec<u8>, Vec<u8>>;

impl Index {
    pub fn finish_loading(&mut self) {
        self.vectors.values_mut().for_each(VectorIndex::finish_loading);
    }

    /// Returns whether any graph still has vectors to insert or remove. Until that is done,
    /// searches are slower but still complete.
    pub fn needs_graph_maintenance(&self) -> bool {
        self.vectors.values().any(VectorIndex::needs_maintenance)
    }

    /// Performs about a millisecond of pending maintenance on one vector graph.
    pub fn maintain_graphs(&mut self) {
        self.vectors
            .values_mut()
            .find(|it| it.needs_maintenance())
            .map(VectorIndex::run_maintenance_step);
    }

    /// Performs about a millisecond of maintenance on a graph in which deleted vectors use a lot of
    /// memory. Returns whether there was such a graph.
    pub fn reclaim_vector_memory(&mut self) -> bool {
        self.vectors
            .values_mut()
            .find(|it| it.should_reclaim_memory())
            .map(VectorIndex::run_maintenance_step)
            .is_some()
    }

    /// Returns a counter that increases whenever a vector graph changes.
    pub fn graph_change_count(&self) -> u64 {
        self.vectors.values().map(VectorIndex::change_count).sum()
    }

    pub fn save_graphs(&self) -> SavedGraphs {
        let graphs = self
            .vector_indexes()
            .map(|(field, vectors)| (field.to_vec(), vectors.serialize_graph()));
        graphs.filter(|(_, edges)| !edges.is_empty()).collect()
    }

    /// Iterates over the vector indexes, each with the name of its field.
    pub fn vector_indexes(&self) -> impl Iterator<Item = (&[u8], &VectorIndex)> {
        self.vectors.iter().map(|(field, vectors)| (&*self.schema.fields[*field].name, vectors))
    }

    pub(crate) fn vector_index_for_field(&self, field: FieldNumber) -> Option<&VectorIndex> {
        self.vectors.get(&field)
    }
}
