//! Moves the elements of renamed large collections into the hash slots of their keys, before a
//! standalone store is converted for use in a cluster.
//!
//! ```text
//!  standalone:     RENAME a b    b ─▶ root ─▶ elements in the slot of `a`
//!  after this step:              b ─▶ root ─▶ copies in the slot of `b`
//! ```
//!
//! On a standalone server, `RENAME` rewrites only the root record, so in a cluster the elements
//! could belong to a different shard than their key. This module copies them, and the originals are
//! removed later like those of any deleted collection. After a crash, the process starts over at
//! the next startup.

use aryavarth::{Entry, Keyspace, KvStore, Result, WriteBatch, WriteEffect};
use aryavarth_types::elements::{CollectionId, CollectionPart, decode_owner, encode_owner};

/// Number of element bytes to copy per batch.
const BATCH_BYTES: u64 = 4 << 20;

/// Copies the elements of each collection in `keyspaces` into the hash slot of its key, unless they
/// are already there.
///
/// # Errors
/// Fails if the store cannot be read or written.
pub fn copy_elements_to_key_slots(
    store: &KvStore,
    elements: &Keyspace,
    keyspaces: &[Keyspace],
) -> Result<()> {
    let mut from = Vec::new();
    while let Some(Entry { key: element, value, .. }) = elements.first_in(from..)? {
        let Some(id) = CollectionId::from_element_key(&element) else {
            from = [&element[..], &[0]].concat();
            continue;
        };
        from = id.collection_end_key();
        // A collection's first record names the key that owns it. If that record is missing, the
        // collection has been deleted.
        let owner =
            decode_owner(&value).filter(|_| element == id.element_key(CollectionPart::Owner, &[]));
        let Some((number, key)) = owner.filter(|(_, key)| !id.shares_slot_with(key)) else {
            continue;
        };
        let Some(keyspace) = keyspaces.iter().find(|it| it.number() == number) else { continue };
        let root = keyspace.get_entry(key)?;
        let is_owned = |root: &Entry| CollectionId::from_record(root.tag, &root.value) == Some(id);
        if let Some(root) = root.filter(is_owned) {
            copy(store, elements, (id, id.with_key_slot(key)), (keyspace, &root))?;
        }
    }
    Ok(())
}

/// Copies the elements of a collection to a new collection ID, and then updates the collection's
/// key to refer to the copy.
fn copy(
    store: &KvStore,
    elements: &Keyspace,
    (old, new): (CollectionId, CollectionId),
    (keyspace, root): (&Keyspace, &Entry),
) -> Result<()> {
    let mut batch = WriteBatch::new();
    for element in
        elements.range(old.element_key(CollectionPart::Names, &[])..old.collection_end_key())
    {
        let Entry { key, value, tag, expires_at, .. } = element?;
        batch.in_keyspace(elements.number()).push(
            &new.rebase_element_key(&key),
            WriteEffect::Set { value: &value, tag, expires_at },
        );
        if batch.bytes() >= BATCH_BYTES {
            store.write(&batch)?;
            batch.clear();
        }
    }
    let owner = encode_owner(keyspace.number(), &root.key);
    batch.in_keyspace(elements.number()).set(new.element_key(CollectionPart::Owner, &[]), owner);
    let value = &new.rewrite_root_id(&root.value);
    let effect = WriteEffect::Set { value, tag: root.tag, expires_at: root.expires_at };
    batch.in_keyspace(keyspace.number()).push(&root.key, effect);
    store.write(&batch).map(drop)
}

#[cfg(test)]
mod tests {
    use aryavarth_topology::{ELEMENTS, Slot};
    use aryavarth_types::types::ValueType;

    use super::*;

    #[test]
    fn a_renamed_collection_gets_elements_in_the_slot_of_its_key() {
        let store = KvStore::in_memory().unwrap();
        let number = ELEMENTS.number;
        let name = ELEMENTS.name;
        let elements = store.keyspace_with_number(number, name, Keyspace::ordered()).unwrap();
        let tag = ValueType::Set.root_tag();
        let mut batch = WriteBatch::new();
        let ids = [("old", "new", 1), ("same", "same", 2)].map(|(slot, key, number)| {
            let id = CollectionId::new(Slot::for_key(slot.as_bytes()), number);
            let owner = encode_owner(store.number(), key.as_bytes());
            let owned = batch.in_keyspace(elements.number());
            owned
                .set(id.element_key(CollectionPart::Owner, &[]), owner)
                .set(id.element_key(CollectionPart::Names, b"member"), "");
            let root = WriteEffect::Set { value: &id.encode_plain_root(), tag, expires_at: None };
            batch.in_keyspace(store.number()).push(key.as_bytes(), root);
            id
        });
        store.write(&batch).unwrap();

        for _ in 0..2 {
            copy_elements_to_key_slots(&store, &elements, &[Keyspace::clone(&store)]).unwrap();
            let moved = ids[0].with_key_slot(b"new");
            assert_eq!(store.get("new").unwrap(), Some(moved.encode_plain_root().to_vec()));
            assert_eq!(store.get("same").unwrap(), Some(ids[1].encode_plain_root().to_vec()));
            let member = moved.element_key(CollectionPart::Names, b"member");
            assert!(
                Slot::for_key(&member) == Slot::for_key(b"new")
                    && elements.contains(member).unwrap()
            );
            assert_eq!(elements.len(), 6);
        }
    }
}
