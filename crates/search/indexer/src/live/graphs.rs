//! Maintains and saves the vector graphs of an index in short steps, between which searches run.

use std::io::{self, Write};
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_query::schema::{FieldKind, FieldNumber};
use aryavarth_search_index::{SavedGraphs, SerializationStep};

use super::{LiveIndex, Phase, State};
use crate::error::Result;

impl LiveIndex {
    /// Performs one step of graph maintenance, and paces writers if the graphs are lagging. The
    /// step is timed from `start`, so that the pace accounts for contention with searches.
    pub(super) fn work_on_graphs(&self, state: &mut State, start: Duration) -> Result<()> {
        let State { index, phase, recovery, .. } = state;
        let has_work = matches!(phase, Phase::Following)
            && recovery.is_graph_maintenance_enabled()
            && index.needs_graph_maintenance();
        let backlog = index.graph_backlog();
        if has_work && !self.serializing.is_locked() {
            recovery.run_graph_operation(("linking", &self.name), || index.maintain_graphs())?;
        }
        let now = clock::monotonic_now();
        let vectors = backlog.saturating_sub(index.graph_backlog());
        let is_lagging = has_work && index.is_graph_maintenance_lagging();
        self.usage.pacer.record_graph_step(vectors, now - start, is_lagging);
        self.usage.record_progress(is_lagging, now);
        Ok(())
    }

    pub(crate) fn has_graphs(&self) -> bool {
        self.graph_fields().next().is_some()
    }

    /// Writes the graphs to the index's graph file.
    pub(crate) fn save_graphs(&self) -> io::Result<()> {
        self.storage.graphs.write(
            &self.name,
            self.graph_fields(),
            |field, file| self.serialize_graph(field, file),
            |directory, bytes| self.storage.check_free_space(directory, bytes),
        )
    }

    /// Returns the serialized graphs, or `None` if the index has none or is not fully built.
    pub(crate) fn copy_graphs(&self) -> Option<SavedGraphs> {
        let mut graphs = SavedGraphs::new();
        for (field, name) in self.graph_fields() {
            let mut edges: Vec<u8> = Vec::new();
            self.serialize_graph(field, &mut edges).ok()?;
            graphs.insert(name.to_vec(), edges);
        }
        (!graphs.is_empty()).then_some(graphs)
    }

    /// Returns the number and name of each field that has a graph.
    fn graph_fields(&self) -> impl Iterator<Item = (FieldNumber, &[u8])> {
        let fields = self.schema.fields.iter().enumerate();
        fields
            .filter(|(_, field)| match field.kind {
                FieldKind::Vector(vector) => vector.shape.graph.is_some(),
                _ => false,
            })
            .map(|(number, field)| (number, field.name.as_slice()))
    }

    /// Streams one graph to `output`. The index is not locked while `output` is being written.
    fn serialize_graph(&self, field: FieldNumber, output: &mut dyn Write) -> io::Result<()> {
        let _serializing = self.serializing.lock();
        let mut progress = None;
        let mut bytes = Vec::new();
        loop {
            let step = self.with_complete_index(|index| {
                let vectors = index.vector_index_for_field(field)?;
                Some(vectors.serialize_graph_step(progress, &mut bytes))
            });
            output.write_all(&bytes)?;
            bytes.clear();
            progress = match step.flatten() {
                Some(SerializationStep::Partial(next)) => Some(next),
                Some(SerializationStep::Complete) => return Ok(()),
                Some(SerializationStep::Invalidated) | None => {
                    return Err(io::Error::other("the index is busy or being rebuilt"));
                }
            };
        }
    }
}
