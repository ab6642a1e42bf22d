//! The index of one vector field.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::code::{Coder, Query};
use crate::graph::Graph;
use crate::nodes::Nodes;
use crate::shortlist::{Goal, Shortlist};
use crate::{Candidate, Probe, Shape, VectorError};

/// The codes of the vectors of many documents, and optionally a graph over them.
pub struct VectorIndex {
    body: Body,
}

enum Body {
    Flat(Box<Nodes>),
    Graph(Box<Graph>),
}

impl VectorIndex {
    /// An empty index. [`Self::end_loading`] must follow the first calls of [`Self::set`].
    pub fn new(shape: Shape) -> VectorIndex {
        let coder = Coder::new(shape.dimensions, shape.metric);
        let body = match shape.graph {
            None => Body::Flat(Box::new(Nodes::new(coder))),
            Some(options) => Body::Graph(Box::new(Graph::new(coder, options))),
        };
        VectorIndex { body }
    }

    /// An empty index in which each vector that [`Self::save`] knew gets its edges back.
    /// Bytes that are corrupt, or belong to another shape, are ignored.
    pub fn resume(shape: Shape, saved: &[u8]) -> VectorIndex {
        let mut index = VectorIndex::new(shape);
        if let Body::Graph(graph) = &mut index.body
            && graph.load(saved).is_none()
        {
            return VectorIndex::new(shape);
        }
        index
    }

    /// Replaces the vectors of a document; an empty list removes it. They are searchable at once.
    ///
    /// Document numbers must be dense. Each vector must have the shape's count of finite numbers.
    /// `key_hash` identifies the document across restarts.
    pub fn set(&mut self, document: u32, key_hash: u64, vectors: &[Vec<f32>]) {
        let nodes = self.nodes_mut();
        let old = nodes.disown(document).into_iter();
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
            // A known fingerprint is encoded too, so that edges are all that it can get wrong.
            let coder = self.nodes().coder;
            coder.encode(vector, self.nodes_mut().assign(node, document));
        }
        for node in old.into_values() {
            match &mut self.body {
                Body::Flat(nodes) => nodes.release(node),
                Body::Graph(graph) => graph.remove(node),
            }
        }
        if let Body::Flat(nodes) = &mut self.body
            && nodes.vectors() == 0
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

    /// Gives the vectors of a document to one that has none.
    pub fn renumber(&mut self, old: u32, new: u32) {
        let nodes = self.nodes_mut();
        for node in nodes.disown(old) {
            nodes.assign(node, new);
        }
    }

    /// The fingerprint and the code of each vector of a document.
    pub fn codes(&self, document: u32) -> Vec<u8> {
        let nodes = self.nodes();
        let mut bytes = Vec::new();
        for node in nodes.of_document(document) {
            bytes.extend(nodes.fingerprints[node].to_le_bytes());
            bytes.extend(nodes.code_bytes(node));
        }
        bytes
    }

    /// As [`Self::set`] for a new document, with the [`Self::codes`] from an index of the same shape.
    pub fn set_codes(&mut self, document: u32, codes: &[u8]) {
        let vectors = codes.chunks_exact(8 + self.nodes().coder.row_width());
        for (fingerprint, code) in vectors.filter_map(<[u8]>::split_first_chunk) {
            let node = self.add(u64::from_le_bytes(*fingerprint));
            let row = self.nodes_mut().assign(node, document);
            row.iter_mut().zip(code).for_each(|(digit, byte)| *digit = *byte as i8);
        }
    }

    /// Declares that all documents have been set. Saved nodes that were not claimed are removed.
    pub fn end_loading(&mut self) {
        if let Body::Graph(graph) = &mut self.body {
            graph.end_loading();
        }
    }

    /// Whether [`Self::work`] has something to do. False before [`Self::end_loading`].
    pub fn has_work(&self) -> bool {
        self.graph().is_some_and(Graph::has_work)
    }

    /// Whether removed vectors take much memory, and a new one would take more. [`Self::work`] ends that.
    pub fn is_crowded(&self) -> bool {
        self.graph().is_some_and(Graph::is_crowded)
    }

    /// Links new vectors and repairs the graph around removed ones, for a millisecond or two.
    /// It handles at least one vector, which takes longer if it has thousands of dimensions.
    pub fn work(&mut self) {
        if let Body::Graph(graph) = &mut self.body {
            graph.work();
        }
    }

    /// The documents that can be among the `k` nearest, in ascending order of `at_least`.
    /// A graph can miss some, but returns at least `k` if so many exist.
    pub fn nearest(&self, probe: &Probe<'_>, k: usize) -> Result<Vec<Candidate>, VectorError> {
        if k == 0 { Ok(Vec::new()) } else { self.search(probe, Goal::Nearest(k)) }
    }

    /// The documents with `at_least <= radius`, in ascending order. A graph can miss some.
    /// Its search goes on until it has passed `radius * (1 + epsilon)`.
    pub fn within(
        &self,
        probe: &Probe<'_>,
        radius: f32,
        epsilon: f32,
    ) -> Result<Vec<Candidate>, VectorError> {
        self.search(probe, Goal::Within { radius, epsilon })
    }

    /// The number of vectors. Equal vectors of one document count once.
    pub fn len(&self) -> usize {
        self.nodes().vectors()
    }

    /// Whether no document has a vector.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The number of vectors that wait for [`Self::work`]. Each search scans them.
    pub fn unlinked(&self) -> usize {
        self.graph().map_or(0, Graph::unlinked)
    }

    /// The allocated bytes.
    pub fn memory(&self) -> usize {
        self.nodes().memory() + self.graph().map_or(0, Graph::memory)
    }

    /// Grows whenever the edges change.
    pub fn changes(&self) -> u64 {
        self.graph().map_or(0, Graph::changes)
    }

    /// The edges, and a fingerprint of each node's key and vector. Empty without a graph.
    pub fn save(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.save_to(&mut bytes).expect("writing to a Vec cannot fail");
        bytes
    }

    /// As [`Self::save`], without a copy in memory.
    ///
    /// # Errors
    /// Those of `output`.
    pub fn save_to(&self, output: &mut dyn Write) -> io::Result<()> {
        self.graph().map_or(Ok(()), |graph| graph.save(output))
    }

    fn search(&self, probe: &Probe<'_>, goal: Goal) -> Result<Vec<Candidate>, VectorError> {
        let nodes = self.nodes();
        let dimensions = nodes.coder.dimensions;
        if probe.vector.len() != dimensions || !probe.vector.iter().all(|value| value.is_finite()) {
            return Err(VectorError::InvalidVector { dimensions });
        }
        let query = Query::new(nodes.coder, probe.vector);
        let mut shortlist = Shortlist::new(nodes, probe, &query, goal);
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
