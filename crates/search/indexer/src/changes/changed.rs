//! What a write means for indexes.

use aryavarth::KeyspaceNumber;
use aryavarth_query::Schema;
use aryavarth_topology::ELEMENTS;
use aryavarth_topology::reserved::is_reserved;
use aryavarth_types::elements::{CollectionId, ElementRef, Part};

/// The elements of hashes and JSON documents. Each command writes the root of a JSON document, but a
/// snapshot or a repair may write its nodes later.
const PARTS: [Part; 4] = [Part::Owner, Part::Names, Part::Expiring, Part::Nodes];
/// Memory of a key in a set, besides its bytes.
pub(super) const OVERHEAD: usize = 64;

pub(crate) type Key = Box<[u8]>;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Changed {
    Key(KeyspaceNumber, Key),
    /// An element has changed. Another one, the owner, names the key of the collection.
    Collection(CollectionId),
}

impl Changed {
    /// `None` if a write cannot change a document.
    pub fn of((keyspace, key): (KeyspaceNumber, &[u8])) -> Option<Changed> {
        if keyspace != ELEMENTS.number {
            return Some(Changed::Key(keyspace, key.into()));
        }
        let is_of_document =
            PARTS.into_iter().any(|part| ElementRef { key, value: &[] }.is_in(part));
        CollectionId::of_element(key).filter(|_| is_of_document).map(Changed::Collection)
    }

    pub(super) fn memory(&self) -> usize {
        OVERHEAD + if let Changed::Key(_, key) = self { OVERHEAD + key.len() } else { 0 }
    }
}

pub(crate) fn covers(schema: &Schema, key: &[u8]) -> bool {
    schema.covers(key) && !is_reserved(key)
}
