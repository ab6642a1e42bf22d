//! Stores a large JSON document as a tree of numbered nodes, so that a command reads and rewrites
//! only the parts it touches. Each node takes a few hundred bytes and is stored as one collection
//! element.
//!
//! ```text
//!  root ─▶ object   "id":7,"log":→,"text":→,        short values are inline; → is a reference
//!                                │        └─▶ string   pieces of its text
//!                                └─▶ array   branch: 120 items │ 118 items
//!                                                    1,2,3,…     121,122,…        leaves
//! ```
//!
//! Each long object, array or string is a *container*, which is stored as a B-tree of entries.
//! Short values are kept inline as text, and long ones as a reference to the top node of their
//! container. That node's number never changes, so appending to `log` in the example does not
//! rewrite the enclosing object.
//!
//! All text is compact JSON, exactly as commands print it. Member names include their quotes.

mod build;
mod change;
mod check;
mod description;
mod difference;
mod gathered;
mod node;
mod projection;
mod read;
mod scan;
mod splice;
#[cfg(test)]
mod tests;

use std::ops::Deref;

use aryavarth::ValueTag;

pub(crate) use self::build::split_if_canonical;
pub use self::build::split_into_nodes;
pub use self::description::{JsonChangeCommands, JsonPathSegment};
pub use self::difference::LoadedContainerPart;
pub use self::gathered::DocumentAssembler;
pub(crate) use self::node::is_valid_element;
pub use self::node::{Container, ContainerKind, NodeNumber};
pub use self::projection::JsonProjection;
pub use self::read::ChildValue;
use super::Json;
use crate::elements::CollectionId;
use crate::module::{DataType, ModuleValueHeader};
use crate::packing::{read_varint, write_varint};
use crate::types::{ModuleType, is_module, is_root};

/// Maximum nesting depth of containers. A string can be a container too, so this allows 127 nested
/// arrays or objects with a string at the innermost level.
const MAX_DEPTH: usize = 128;

/// The error for a document node that is missing or violates the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MalformedNode;

pub trait JsonWorkMeter {
    type Error: From<MalformedNode>;

    /// Accounts for bytes that the tree is about to scan or allocate.
    fn count(&mut self, _bytes: usize) -> Result<(), Self::Error> {
        Ok(())
    }
}

pub trait JsonNodeSource: JsonWorkMeter {
    type Bytes: Deref<Target = [u8]>;

    /// Reads the node with this number, failing if it does not exist.
    fn read(&mut self, number: NodeNumber) -> Result<Self::Bytes, Self::Error>;
}

pub trait JsonNodeSink: JsonWorkMeter {
    /// Writes a node, or deletes it if `node` is `None`. The tree always reads an existing node
    /// before writing it.
    fn write(&mut self, number: NodeNumber, node: Option<&[u8]>) -> Result<(), Self::Error>;
}

/// A JSON document backed by the node storage `N`. After an error, the nodes may be partially
/// modified and must be discarded.
pub struct Tree<N> {
    pub nodes: N,
    pub totals: DocumentCounters,
}

/// Counters for a whole JSON document, stored in its key's record. The text length is saved as the
/// body length in the [`ModuleValueHeader`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DocumentCounters {
    /// The length of the document's text, in bytes.
    pub length: usize,
    /// Number of nodes that were ever created.
    created: u64,
}

impl DocumentCounters {
    /// Parses the collection ID and counters from a record. Returns `None` unless it is a valid
    /// JSON document root.
    pub fn from_record(tag: ValueTag, value: &[u8]) -> Option<(CollectionId, DocumentCounters)> {
        if !is_module(tag) || !is_root(tag) || value.first() != Some(&Json::INFO.number) {
            return None;
        }
        let ModuleValueHeader { body_length: length, mut state, .. } =
            ModuleValueHeader::from_root(value)?;
        let created = read_varint(&mut state).filter(|_| state.is_empty())?;
        Some((CollectionId::from_root(value)?, DocumentCounters { length, created }))
    }

    pub fn encode_root(self, id: CollectionId) -> Vec<u8> {
        id.encode_module_root(&self.header())
    }

    fn header(self) -> Vec<u8> {
        let mut state = Vec::new();
        write_varint(&mut state, self.created);
        ModuleValueHeader {
            module_type: ModuleType::of::<Json>(),
            body_length: self.length,
            state: &state,
        }
        .encode()
    }
}
