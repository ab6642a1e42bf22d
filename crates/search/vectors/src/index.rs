//! The index of one vector field.

use std::collections::{BTreeMap, BTreeSet};

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::code::{QuantizedQuery, Quantizer};
use crate::graph::{Graph, GraphSerializer, SerializationStep};
use crate::nodes::Nodes;
use crate::shortlist::{CandidateSet, SearchGoal};
use crate::{Candidate, VectorError, VectorIndexConfig, VectorQuery};

/// A nearest-neighbor index that stores quantized vectors for many documents, optionally linked in
/// a graph.
pub struct VectorIndex {
    body: Body,
}

enum Body {
    Flat(Box<Nodes>),
    Graph(Box<Graph>),
}

impl VectorIndex {
    /// Creates an empty index. Call [`Self::finish_loading`] after adding the initial documents
    /// with [`Self::set_vectors`].
    pub fn new(config: VectorIndexConfig) -> VectorIndex {
        let coder = Quantizer::new(config.dimensions, config.metric);
        let body = match config.graph {
            None => Body::Flat(Box::new(Nodes::new(coder))),
            Some(options) => Body::Graph(Box::new(Graph::new(coder, options))),
        };
        VectorIndex { body }
    }

    /// Creates an index that has no vectors yet, but holds the graph written by [`Self::serialize_graph`].
    /// When a vector is added again, it reuses its saved edges. The data is ignored if it is
    /// corrupt or was saved with a different configuration.
    pub fn from_saved_graph(config: VectorIndexConfig, saved: &[u8]) -> VectorIndex {
        let mut index = VectorIndex::new(config);
        if let Body::Graph(graph) = &mut index.body
            && graph.load(saved).is_none()
        {
            return VectorIndex::new(config);
        }
        index
    }

    /// Replaces the vectors of a document, or removes the document if `vectors` is empty. New
    /// vectors are searchable immediately.
    ///
    /// Document numbers must be dense. Each vector must have the configured number of dimensions
    /// and contain only finite values. `key_hash` identifies the document across restarts.
    pub fn set_vectors(&mut self, document: u32, key_hash: u64, vectors: &[Vec<f32>]) {
        let nodes = self.nodes_mut();
        let old = nodes.detach_document(document).into_iter();
        let mut old: BTreeMap<u64, u32> =
            old.map(|node| (nodes.fingerprints[node], node)).collect();
        let mut seen = BTreeSet::new();
        for vector in vectors {
            let bytes: Vec<[u8; 4]> = vector.iter().map(|value| value.to_le_bytes()).collect();
            let fingerprint = xxh3_64_with_seed(bytes.as_flattened(), key_hash);
            if !seen.insert(fingerprint) {
                continue;
            }
            let node = old.remove(&fingerprint).unwrap_or_else(|| self.add(fingerprint));
            // Quantize the vector even if a node with the same fingerprint exists. A fingerprint
            // collision can then affect only the graph's edges, never the stored vector.
            let coder = self.nodes().coder;
            coder.encode(vector, self.nodes_mut().assign_to_document(node, document));
        }
        for node in old.into_values() {
            match &mut self.body {
                Body::Flat(nodes) => nodes.release(node),
                Body::Graph(graph) => graph.remove(node),
            }
        }
        if let Body::Flat(nodes) = &mut self.body
            && nodes.vector_count() == 0
        {
            **nodes = Nodes::new(nodes.coder);
        }
    }

    fn add(&mut self, fingerprint: u64) -> u32 {
        let node = match &mut self.body {
            Body::Flat(nodes) => nodes.allocate(),
            Body::Graph(graph) => graph.add(fingerprint),
        };
        self.nodes_mut().fingerprints[node] = fingerprint;
        node
    }

    /// Moves the vectors of document `old` to document `new`, which must not have any.
    pub fn renumber_document(&mut self, old: u32, new: u32) {
        let nodes = self.nodes_mut();
        for node in nodes.detach_document(old) {
            nodes.assign_to_document(node, new);
        }
    }

    /// Serializes the fingerprint and quantized code of each of a document's vectors.
    pub fn export_quantized_vectors(&self, document: u32) -> Vec<u8> {
        let nodes = self.nodes();
        let mut bytes = Vec::new();
        for node in nodes.document_nodes(document) {
            bytes.extend(nodes.fingerprints[node].to_le_bytes());
            bytes.extend(nodes.quantized_bytes(node));
        }
        bytes
    }

    /// Adds a new document like [`Self::set_vectors`], but from the output of
    /// [`Self::export_quantized_vectors`] on an index with the same configuration.
    pub fn import_quantized_vectors(&mut self, document: u32, codes: &[u8]) {
        let vectors = codes.chunks_exact(8 + self.nodes().coder.row_width());
        for (fingerprint, code) in vectors.filter_map(<[u8]>::split_first_chunk) {
            let node = self.add(u64::from_le_bytes(*fingerprint));
            let row = self.nodes_mut().assign_to_document(node, document);
            row.iter_mut().zip(code).for_each(|(digit, byte)| *digit = *byte as i8);
        }
    }

    /// Signals that all initial documents have been added. A node of the saved graph is removed if
    /// its vector was not added again during loading.
    pub fn finish_loading(&mut self) {
        if let Body::Graph(graph) = &mut self.body {
            graph.finish_loading();
        }
    }

    /// Returns whether [`Self::run_maintenance_step`] has maintenance to perform. Always false
    /// before [`Self::finish_loading`].
    pub fn needs_maintenance(&self) -> bool {
        self.graph().is_some_and(Graph::needs_maintenance)
    }

    /// Returns whether removed vectors occupy significant memory and no slot is free for a new
    /// vector. [`Self::run_maintenance_step`] reclaims their slots.
    pub fn should_reclaim_memory(&self) -> bool {
        self.graph().is_some_and(Graph::should_reclaim_memory)
    }

    /// Returns the number of vectors that are waiting to be linked into the graph or unlinked from
    /// it.
    pub fn maintenance_backlog(&self) -> usize {
        self.graph().map_or(0, Graph::backlog)
    }

    /// Returns whether maintenance is so far behind that it costs significant memory or search
    /// time.
    pub fn is_maintenance_lagging(&self) -> bool {
        self.graph().is_some_and(Graph::is_lagging)
    }

    /// Spends a millisecond or two linking new vectors and repairing the graph around removed ones.
    /// Always processes at least one vector, which can take longer with thousands of dimensions.
    pub fn run_maintenance_step(&mut self) {
        if let Body::Graph(graph) = &mut self.body {
            graph.run_maintenance_step();
        }
    }

    /// Returns the documents that may be among the `k` nearest, in ascending order of `at_least`. A
    /// graph search can miss some of the nearest documents, but it returns at least `k` documents
    /// if that many exist.
    pub fn find_nearest(
        &self,
        probe: &VectorQuery<'_>,
        k: usize,
    ) -> Result<Vec<Candidate>, VectorError> {
        if k == 0 { Ok(Vec::new()) } else { self.search(probe, SearchGoal::Nearest(k)) }
    }

    /// Returns the documents whose lower distance bound, `at_least`, is at most `radius`, sorted by
    /// that bound. A graph search continues until it reaches distances beyond
    /// `radius * (1 + epsilon)`, but may still miss some matching documents.
    pub fn find_within_radius(
        &self,
        probe: &VectorQuery<'_>,
        radius: f32,
        epsilon: f32,
    ) -> Result<Vec<Candidate>, VectorError> {
        self.search(probe, SearchGoal::Within { radius, epsilon })
    }

    /// Returns the number of vectors. Duplicates within one document count once.
    pub fn len(&self) -> usize {
        self.nodes().vector_count()
    }

    /// Returns whether the index contains no vectors.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the number of vectors that [`Self::run_maintenance_step`] has not linked into the
    /// graph yet, and that every search must scan.
    pub fn unlinked_vector_count(&self) -> usize {
        self.graph().map_or(0, Graph::unlinked_node_count)
    }

    /// Returns the memory allocated by the index, in bytes.
    pub fn memory_usage(&self) -> usize {
        self.nodes().memory_usage() + self.graph().map_or(0, Graph::memory_usage)
    }

    /// Returns a counter that increases whenever the graph's edges change.
    pub fn change_count(&self) -> u64 {
        self.graph().map_or(0, Graph::change_count)
    }

    /// Serializes the graph's edges, along with a fingerprint of each node's key and vector. The
    /// result is empty for a flat index.
    pub fn serialize_graph(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut step = self.serialize_graph_step(None, &mut bytes);
        while let SerializationStep::Partial(progress) = step {
            step = self.serialize_graph_step(Some(progress), &mut bytes);
        }
        bytes
    }

    /// Appends the next part of the result of [`Self::serialize_graph`] to `output`. `progress` is
    /// `None` for the first step. Vectors may change between steps, but maintenance invalidates the
    /// output.
    pub fn serialize_graph_step(
        &self,
        progress: Option<Box<GraphSerializer>>,
        output: &mut Vec<u8>,
    ) -> SerializationStep {
        self.graph().map_or(SerializationStep::Complete, |graph| graph.save_step(progress, output))
    }

    fn search(
        &self,
        probe: &VectorQuery<'_>,
        goal: SearchGoal,
    ) -> Result<Vec<Candidate>, VectorError> {
        let nodes = self.nodes();
        let dimensions = nodes.coder.dimensions;
        if probe.vector.len() != dimensions || !probe.vector.iter().all(|value| value.is_finite()) {
            return Err(VectorError::InvalidVector { dimensions });
        }
        let query = QuantizedQuery::new(nodes.coder, probe.vector);
        let mut shortlist = CandidateSet::new(nodes, probe, &query, goal);
        match self.graph() {
            Some(graph) => graph.search(&mut shortlist)?,
            None => shortlist.scan()?,
        }
        shortlist.finish()
    }

    pub(crate) fn graph(&self) -> Option<&Graph> {
        match &self.body {
            Body::Flat(_) => None,
            Body::Graph(graph) => Some(graph),
        }
    }

    fn nodes(&self) -> &Nodes {
        match &self.body {
            Body::Flat(nodes) => nodes,
            Body::Graph(graph) => graph.nodes(),
        }
    }

    fn nodes_mut(&mut self) -> &mut Nodes {
        match &mut self.body {
            Body::Flat(nodes) => nodes,
            Body::Graph(graph) => graph.nodes_mut(),
        }
    }
}
