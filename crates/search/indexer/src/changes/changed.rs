//! Determines which key or collection must be reindexed after a write to the store.

use aryavarth::KeyspaceNumber;
use aryavarth_query::Schema;
use aryavarth_topology::ELEMENTS;
use aryavarth_topology::reserved::is_reserved;
use aryavarth_types::elements::{CollectionId, CollectionPart, ElementRef};

/// The kinds of element records that make up hashes and JSON documents.
///
/// For commands, it would be enough to track a JSON document's key, because every command that
/// changes the document also writes the key. Its tree nodes must be tracked as well because a
/// snapshot or repair may write them after the key.
const PARTS: [CollectionPart; 4] =
    [CollectionPart::Owner, CollectionPart::Names, CollectionPart::Expiring, CollectionPart::Nodes];
/// Memory overhead of a key in a set, in bytes, excluding the key itself.
pub(super) const OVERHEAD: usize = 64;

pub(crate) type Key = Box<[u8]>;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ChangedItem {
    Key(KeyspaceNumber, Key),
    /// An element of a large collection has changed. The key to reindex must be looked up from the
    /// collection's ID.
    Collection(CollectionId),
}

impl ChangedItem {
    /// Returns the key or collection that a write affects, or `None` if it cannot change a
    /// document.
    pub fn from_write((keyspace, key): (KeyspaceNumber, &[u8])) -> Option<ChangedItem> {
        if keyspace != ELEMENTS.number {
            return Some(ChangedItem::Key(keyspace, key.into()));
        }
        let is_of_document =
            PARTS.into_iter().any(|part| ElementRef { key, value: &[] }.belongs_to_part(part));
        CollectionId::from_element_key(key).filter(|_| is_of_document).map(ChangedItem::Collection)
    }
}

pub(crate) fn schema_covers_key(schema: &Schema, key: &[u8]) -> bool {
    schema.covers_key(key) && !is_reserved(key)
}
