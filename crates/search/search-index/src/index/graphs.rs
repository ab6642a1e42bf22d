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

    /// Performs about a millisecond of pending maintenance on the graph that needs it most.
    pub fn maintain_graphs(&mut self) {
        self.vectors
            .values_mut()
            .filter(|it| it.needs_maintenance())
            .max_by_key(|it| (it.should_reclaim_memory(), it.maintenance_backlog()))
            .map(VectorIndex::run_maintenance_step);
    }

    /// Returns whether deleted vectors use a lot of memory that graph maintenance would free.
    pub fn should_reclaim_vector_memory(&self) -> bool {
        self.vectors.values().any(VectorIndex::should_reclaim_memory)
    }

    /// Returns the number of vectors that are waiting to be linked into a graph or unlinked from
    /// it.
    pub fn graph_backlog(&self) -> usize {
        self.vectors.values().map(VectorIndex::maintenance_backlog).sum()
    }

    /// Returns whether the backlog of any graph costs significant memory or search time.
    pub fn is_graph_maintenance_lagging(&self) -> bool {
        self.vectors.values().any(VectorIndex::is_maintenance_lagging)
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

    pub fn vector_index_for_field(&self, field: FieldNumber) -> Option<&VectorIndex> {
        self.vectors.get(&field)
    }
}
