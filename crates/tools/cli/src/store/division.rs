//! Stores large collections in a directory by elements, as a server does. So a server that uses the
//! directory later writes only the elements that change.
//!
//! ```text
//!  import ─▶ elements, in batches of their own ─▶ the root, in the batch of the import
//! ```
//!
//! If the import ends between them, the server removes the elements like those of a deleted collection.

use aryavarth::{Effect, Keyspace, KvStore, ValueTag, WriteBatch};
use aryavarth_topology::{ELEMENTS, Slot};
use aryavarth_types::blocks::Packer;
use aryavarth_types::elements::{CollectionId, Part, SHORTEST_DIVIDED, Scattered, owner};
use aryavarth_types::types::{self, ValueType, is_root};

/// Length of names and values after which a batch of elements is written, in bytes.
const BATCH_BYTES: u64 = 4 << 20;

/// The root of a collection whose elements were written.
pub struct Root {
    pub tag: ValueTag,
    pub bytes: Vec<u8>,
    /// The key and the value of the [owner](Part::Owner), which the same batch must contain.
    pub owner: (Vec<u8>, Vec<u8>),
}

/// Writes the elements of a collection for `key`. `None` if the value must remain one record.
///
/// # Errors
/// If the store refuses the elements. The root must not be written then.
pub fn divide(
    store: &KvStore,
    keyspace: &Keyspace,
    (key, value, tag): (&[u8], &[u8], ValueTag),
) -> aryavarth::Result<Option<Root>> {
    if value.len() < SHORTEST_DIVIDED || tag == ValueTag::PLAIN || is_root(tag) {
        return Ok(None);
    }
    let Some(value_type) = ValueType::of(tag, value) else { return Ok(None) };
    // An application may have a keyspace with this name.
    let elements = store.numbered_keyspace(ELEMENTS.number, ELEMENTS.name, Keyspace::ordered());
    let Ok(elements) = elements else { return Ok(None) };
    let id = CollectionId::new(Slot::of(key), fastrand::u64(..));
    let mut batch = WriteBatch::new();
    let mut written = Ok(());
    let mut emit = |key: &[u8], effect: Effect<'_>| {
        batch.push(key, effect);
        if batch.bytes() >= BATCH_BYTES && written.is_ok() {
            written = elements.write(&batch).map(drop);
            batch.clear();
        }
    };
    let mut packer = Packer::new(id);
    let division = types::scatter(tag, value, &mut |part, suffix, value| {
        packer.add(part, suffix, value, &mut emit)
    });
    packer.finish(division.as_ref().and_then(|it| it.compact), &mut emit);
    written?;
    let Some(division) = division.filter(|division| division.scattered == Scattered::Yes) else {
        return Ok(None);
    };
    elements.write(&batch)?;
    let bytes = division.root(id);
    let owner = (id.key(Part::Owner, &[]), owner(keyspace.number(), key));
    Ok(Some(Root { tag: value_type.root_tag(), bytes, owner }))
}

#[cfg(test)]
mod tests {
    use aryavarth_types::sorted_set::SortedSet;
    use aryavarth_types::types::Collection;

    use super::*;
    use crate::store::{Detail, LargeCollections, Record, refuse};

    #[test]
    fn a_divided_collection_is_read_as_a_whole() {
        let store = KvStore::in_memory().unwrap();
        let names: Vec<String> = (0..60_000).map(|number| format!("member {number}")).collect();
        let scores = (0..).map(f64::from);
        let set: SortedSet = names.iter().map(String::as_bytes).zip(scores).collect();
        let mut value = Vec::new();
        let tag = ValueType::SortedSet.tag();
        set.encode(&mut value);
        let root = divide(&store, &store, (b"key", &value, tag)).unwrap().unwrap();
        assert_eq!(root.tag, ValueType::SortedSet.root_tag());
        let record = |value: &[u8], tag| Record {
            key: b"key".to_vec(),
            value: value.to_vec(),
            tag,
            version: None,
            expires_at: None,
        };
        let all = LargeCollections::of(&store).unwrap();
        let whole =
            all.resolve(record(&root.bytes, root.tag), Detail::Everything, &mut refuse).unwrap();
        assert!(whole == Some(record(&value, tag)));
        let small = divide(&store, &store, (b"key", b"\0\x01\0\0\0\0\0\0\0\0\x01a", tag)).unwrap();
        assert!(small.is_none());
    }
}
