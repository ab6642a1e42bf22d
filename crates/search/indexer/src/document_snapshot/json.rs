//! Reads the selected paths of a JSON document from a snapshot.

use std::rc::Rc;

use aryavarth_types::elements::{CollectionId, CollectionPart};
use aryavarth_types::json::tree::{
    ChildValue, DocumentAssembler, DocumentCounters, JsonNodeSource, JsonProjection, JsonWorkMeter,
    MalformedNode, NodeNumber, Tree,
};

use super::{DocumentSnapshot, Gathered};
use crate::error::{IndexerError, Result};

/// Number of nodes that are cached while a document is read. The first nodes are kept, because
/// they are the ones that every path passes through.
const CACHED_NODES: usize = 16;
/// Number of node lookups that are allowed in a document of any size.
const FREE_LOOKUPS: usize = 256;
/// One more lookup is allowed for this many bytes of the document. Many paths can visit the same
/// nodes repeatedly, so a read that exceeds the allowance scans the whole document once instead.
const BYTES_PER_LOOKUP: usize = 64;
/// Initial capacity for the selected parts of a tree, which is enough for a few short fields.
const PREALLOCATED_BYTES: usize = 128;

/// The reason why a partial read of a tree was abandoned.
enum TreeReadError {
    Store(IndexerError),
    Malformed,
    OutOfMemory,
    TooManyLookups,
}

type TreeResult<T> = std::result::Result<T, TreeReadError>;

impl From<MalformedNode> for TreeReadError {
    fn from(_: MalformedNode) -> TreeReadError {
        TreeReadError::Malformed
    }
}

/// Looks up the nodes of one document in a snapshot.
struct SnapshotNodes<'a, 'c> {
    snapshot: &'a DocumentSnapshot<'a>,
    id: CollectionId,
    gathered: &'a mut Gathered<'c>,
    cache: Vec<(NodeNumber, Rc<[u8]>)>,
    lookups_left: usize,
}

impl JsonWorkMeter for SnapshotNodes<'_, '_> {
    type Error = TreeReadError;

    fn count(&mut self, bytes: usize) -> TreeResult<()> {
        if self.gathered.may_copy(bytes) { Ok(()) } else { Err(TreeReadError::OutOfMemory) }
    }
}

impl JsonNodeSource for SnapshotNodes<'_, '_> {
    type Bytes = Rc<[u8]>;

    fn read(&mut self, number: NodeNumber) -> TreeResult<Rc<[u8]>> {
        self.lookups_left =
            self.lookups_left.checked_sub(1).ok_or(TreeReadError::TooManyLookups)?;
        if let Some((_, node)) = self.cache.iter().find(|(cached, _)| *cached == number) {
            return Ok(Rc::clone(node));
        }
        // Nodes are never packed into blocks, so each of them is a record with its own key.
        let key = self.id.element_key(CollectionPart::Nodes, &number.key_suffix());
        let node = self
            .snapshot
            .read(self.snapshot.elements, &key, |entry| Rc::<[u8]>::from(entry.value))
            .map_err(TreeReadError::Store)?
            .ok_or(TreeReadError::Malformed)?;
        if self.cache.len() < CACHED_NODES {
            self.cache.push((number, Rc::clone(&node)));
        }
        Ok(node)
    }
}

/// Copies the selected parts of a document's text, or all of it if it is not compact JSON.
pub(super) fn copy_projection(
    text: &[u8],
    projection: &JsonProjection,
    gathered: &mut Gathered<'_>,
) -> Vec<u8> {
    if !gathered.may_copy(text.len()) {
        return Vec::new();
    }
    projection.apply_to_text(text).unwrap_or_else(|_| text.to_vec())
}

impl DocumentSnapshot<'_> {
    /// Reads the selected parts of a large JSON document. Malformed nodes yield an empty string,
    /// which is invalid JSON, so only this key fails rather than the whole index.
    pub(super) fn read_json_tree(
        &self,
        id: CollectionId,
        totals: DocumentCounters,
        projection: &JsonProjection,
        gathered: &mut Gathered<'_>,
    ) -> Result<Vec<u8>> {
        if matches!(projection, JsonProjection::Whole) {
            return self.assemble_json(id, totals, gathered);
        }
        let nodes = SnapshotNodes {
            snapshot: self,
            id,
            gathered: &mut *gathered,
            cache: Vec::new(),
            lookups_left: FREE_LOOKUPS + totals.length / BYTES_PER_LOOKUP,
        };
        let outcome = project_tree(Tree { nodes, totals }, projection);
        let text = match outcome {
            Ok(text) => text,
            Err(TreeReadError::TooManyLookups) => self.assemble_json(id, totals, gathered)?,
            Err(TreeReadError::Malformed | TreeReadError::OutOfMemory) => Vec::new(),
            Err(TreeReadError::Store(error)) => return Err(error),
        };
        // The tree returns inline values in full. Remove their unselected parts too, because a
        // change to one of those would otherwise cause the document to be reindexed.
        Ok(copy_projection(&text, projection, gathered))
    }

    fn assemble_json(
        &self,
        id: CollectionId,
        totals: DocumentCounters,
        gathered: &mut Gathered<'_>,
    ) -> Result<Vec<u8>> {
        if !gathered.may_copy(DocumentAssembler::required_memory(totals) + totals.length) {
            return Ok(Vec::new());
        }
        let mut nodes = DocumentAssembler::new(totals);
        self.each_element(DocumentAssembler::text_key_range(id), |node, _| {
            nodes.add(node);
            true
        })?;
        Ok(nodes.assemble_json().unwrap_or_default())
    }
}

fn project_tree(
    mut tree: Tree<SnapshotNodes<'_, '_>>,
    projection: &JsonProjection,
) -> TreeResult<Vec<u8>> {
    let root = ChildValue::Long(tree.read_container(NodeNumber::FIRST)?);
    let mut text = Vec::with_capacity(PREALLOCATED_BYTES);
    tree.write_projection(&root, projection, &mut text)?;
    Ok(text)
}
