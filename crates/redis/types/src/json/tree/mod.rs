//! A large document as numbered nodes of a few hundred bytes. Each node is one element.
//!
//! ```text
//!  root ─▶ object   "id":7,"log":→,"text":→,        a short value is text, a long one a reference
//!                                │        └─▶ string   pieces of its text
//!                                └─▶ array   branch: 120 items │ 118 items
//!                                                    1,2,3,…     121,122,…        leaves
//! ```
//!
//! Each long object, array or string is a *container*: a B-tree of entries. Its top node keeps its
//! number, so a change never writes the containers around it.
//!
//! All texts are compact, as commands print them. Names include their quotes.

mod build;
mod change;
mod check;
mod description;
mod difference;
mod gathered;
mod node;
mod read;
mod scan;
mod splice;
#[cfg(test)]
mod tests;

use std::ops::Deref;

use aryavarth::ValueTag;

pub use self::build::scatter;
pub(crate) use self::build::scatter_unchecked_text;
pub use self::description::{Description, Place};
pub use self::difference::Excerpt;
pub use self::gathered::Gathered;
pub(crate) use self::node::is_valid_element;
pub use self::node::{Container, Kind, NodeNumber};
pub use self::read::Child;
use super::Json;
use crate::elements::CollectionId;
use crate::module::{DataType, Header};
use crate::packing::{read_number, write_number};
use crate::types::{ModuleType, is_module, is_root};

/// Maximum number of containers within each other: 127 arrays or objects, and a string.
const MAX_DEPTH: usize = 128;

/// A node is missing, or contradicts the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Malformed;

pub trait Meter {
    type Error: From<Malformed>;

    /// Called before the tree scans or allocates so many bytes.
    fn count(&mut self, _bytes: usize) -> Result<(), Self::Error> {
        Ok(())
    }
}

pub trait Source: Meter {
    type Bytes: Deref<Target = [u8]>;

    /// Fails if the node is missing.
    fn read(&mut self, number: NodeNumber) -> Result<Self::Bytes, Self::Error>;
}

pub trait Sink: Meter {
    /// `None` removes the node. The tree reads each existing node before it writes it.
    fn write(&mut self, number: NodeNumber, node: Option<&[u8]>) -> Result<(), Self::Error>;
}

/// After an error, the nodes may be changed in part, and must be dropped.
pub struct Tree<N> {
    pub nodes: N,
    pub totals: Totals,
}

/// The content of the root. In its [`Header`], the text counts as the body.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// The length of the document's text, in bytes.
    pub length: usize,
    /// Number of nodes that were ever created.
    created: u64,
}

impl Totals {
    /// `None` unless this record is the valid root of a document.
    pub fn of_record(tag: ValueTag, value: &[u8]) -> Option<(CollectionId, Totals)> {
        if !is_module(tag) || !is_root(tag) || value.first() != Some(&Json::INFO.number) {
            return None;
        }
        let Header { body_length: length, mut state, .. } = Header::of_root(value)?;
        let created = read_number(&mut state).filter(|_| state.is_empty())?;
        Some((CollectionId::of_root(value)?, Totals { length, created }))
    }

    pub fn root(self, id: CollectionId) -> Vec<u8> {
        id.module_root(&self.header())
    }

    fn header(self) -> Vec<u8> {
        let mut state = Vec::new();
        write_number(&mut state, self.created);
        Header { module_type: ModuleType::of::<Json>(), body_length: self.length, state: &state }
            .encode()
    }
}
