//! The background work on the vectors of an index.

use std::collections::BTreeMap;

use aryavarth_query::schema::FieldNumber;
use aryavarth_vectors::VectorIndex;

use super::Index;

/// The edges of the graphs of an index, by the name of their field. They may be outdated.
pub type SavedGraphs = BTreeMap<Vec<u8>, Vec<u8>>;

impl Index {
    pub fn end_loading(&mut self) {
        self.vectors.values_mut().for_each(VectorIndex::end_loading);
    }

    /// Whether a graph lacks vectors, or has removed ones. Searches are slower then, but complete.
    pub fn has_work(&self) -> bool {
        self.vectors.values().any(VectorIndex::has_work)
    }

    /// Works on a graph for about a millisecond.
    pub fn work(&mut self) {
        self.vectors.values_mut().find(|it| it.has_work()).map(VectorIndex::work);
    }

    /// Works for about a millisecond on a graph whose removed vectors take much memory. Returns whether
    /// there was one.
    pub fn make_room(&mut self) -> bool {
        self.vectors.values_mut().find(|it| it.is_crowded()).map(VectorIndex::work).is_some()
    }

    /// Rises with each change of a graph.
    pub fn graph_changes(&self) -> u64 {
        self.vectors.values().map(VectorIndex::changes).sum()
    }

    pub fn save_graphs(&self) -> SavedGraphs {
        let graphs = self.vectors().map(|(field, vectors)| (field.to_vec(), vectors.save()));
        graphs.filter(|(_, edges)| !edges.is_empty()).collect()
    }

    /// The vector indexes, with the names of their fields.
    pub fn vectors(&self) -> impl Iterator<Item = (&[u8], &VectorIndex)> {
        self.vectors.iter().map(|(field, vectors)| (&*self.schema.fields[*field].name, vectors))
    }

    pub(crate) fn vectors_of(&self, field: FieldNumber) -> Option<&VectorIndex> {
        self.vectors.get(&field)
    }
}
