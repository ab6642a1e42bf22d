//! Tests the support for module types, using a type that exists only in tests. The type is
//! registered in the table of types, and the rest of the crate has no other knowledge of it.

use std::collections::BTreeMap;
use std::convert::Infallible;

use aryavarth_topology::Slot;
use proptest::prelude::*;

use super::*;
use crate::elements::{CollectionId, Element, ElementRef, ElementSplitStatus, root};
use crate::footprint::{self, MeasuredValue};
use crate::rdb::{self, Object};
use crate::types::{self, ModuleType, ValueType};

/// A value whose state is the length of its body.
pub(crate) struct TestModuleType(u32);

impl DataType for TestModuleType {
    const INFO: TypeInfo = TypeInfo::new(255, "canvas---");

    fn decode(state: &[u8]) -> Option<TestModuleType> {
        state.try_into().ok().map(u32::from_le_bytes).map(TestModuleType)
    }

    fn encode(&self) -> Vec<u8> {
        self.0.to_le_bytes().to_vec()
    }

    fn body_length(&self) -> usize {
        self.0 as usize
    }
}

pub(crate) fn test_module_object(body: Vec<u8>) -> Object {
    let state = TestModuleType(body.len() as u32).encode();
    Object::Module(ModuleValue::new(ModuleType::of::<TestModuleType>(), state, body).unwrap())
}

impl ModuleBody for Vec<u8> {
    type Error = Infallible;

    fn read(&mut self, at: usize, into: &mut [u8]) -> Result<(), Infallible> {
        self.resize(self.len().max(at + into.len()), 0);
        into.copy_from_slice(&self[at..at + into.len()]);
        Ok(())
    }

    fn write(&mut self, at: usize, bytes: &[u8]) -> Result<(), Infallible> {
        self.resize(self.len().max(at + bytes.len()), 0);
        self[at..at + bytes.len()].copy_from_slice(bytes);
        Ok(())
    }
}

#[test]
fn a_row_is_enough_to_store_and_to_dump_a_value() {
    let object = test_module_object(b"12".to_vec());
    let (tag, packed) = types::pack(object.clone()).unwrap();
    assert_eq!((tag.number(), &packed[..]), (7, &b"\xff\x02\x02\0\0\x0012"[..]));
    assert_eq!(ValueType::from_record(tag, &packed).map(ValueType::name), Some("canvas---"));
    assert_eq!(types::encoding_name(tag, &packed), Some("raw"));
    assert_eq!(types::unpack(tag, &packed).as_ref(), Some(&object));
    let is_valid = |bytes: &[u8]| types::validate_stored_value(tag, bytes.to_vec()).is_ok();
    assert!(is_valid(&packed));
    assert!((0..packed.len()).all(|length| !is_valid(&packed[..length])));
    assert!(!is_valid(b"\xff\x02\x03\0\0\x0012"), "the lengths differ");
    assert_eq!(
        types::split_into_elements(tag, &packed, &mut |_, _, _| ()).unwrap().scattered,
        ElementSplitStatus::No
    );
    assert_eq!(rdb::decode(&rdb::encode(&object), usize::MAX), Ok(object));
}

#[test]
fn zeros_take_no_chunks_but_count_for_maxmemory() {
    let (tag, packed) =
        types::pack(test_module_object([vec![1], vec![0; 9000], vec![2]].concat())).unwrap();
    let id = CollectionId::new(Slot::for_key(b"k"), 7);
    let mut chunks = Vec::new();
    let division = types::split_into_elements(tag, &packed, &mut |part, suffix, value| {
        chunks.push(Element { key: id.element_key(part, suffix), value: value.to_vec() });
    });
    let root = division.unwrap().encode_root(id);
    let root_tag = ValueType::from_record(tag, &root).unwrap().root_tag();
    assert_eq!((chunks.len(), CollectionId::from_record(root_tag, &root)), (2, Some(id)));
    assert!(chunks.iter().all(|chunk| chunk.as_element_ref().is_valid()));
    assert_eq!(
        footprint::key_footprint(b"k", root_tag, MeasuredValue::from_bytes(&root)),
        17 + 4 + 9002
    );
    let copy = id.with_key_slot(b"other").rewrite_root_id(&root);
    assert_eq!(
        ModuleValueHeader::from_root(&copy).unwrap().pack_from_chunks(chunks.into_iter()),
        Some(packed)
    );
}

/// The metadata of a module type from a newer release must still parse. Otherwise the server would
/// consider the value's chunks unreferenced and garbage-collect them.
#[test]
fn roots_of_unknown_future_types_keep_their_chunks() {
    let id = CollectionId::new(Slot::for_key(b"k"), 7);
    for length in 1..40 {
        let root = id.encode_module_root(&vec![254; length]);
        assert_eq!(
            (CollectionId::from_root(&root), root::last_field_deadline(&root)),
            (Some(id), None)
        );
    }
}

proptest! {
    #[test]
    fn an_open_body_is_like_a_vector(
        mut expected in prop::collection::vec(0..2_u8, 0..3 * CHUNK),
        writes in prop::collection::vec(
            (0..6 * CHUNK, prop_oneof![0..40_usize, 0..2 * CHUNK].prop_flat_map(|length| prop::collection::vec(0..2_u8, length))),
            1..16,
        ),
    ) {
        let mut body = BodyChunkCache::from_packed_body(&expected);
        let mut stored = BTreeMap::<usize, Vec<u8>>::new();
        expected.resize(8 * CHUNK, 0);
        for (at, bytes) in writes {
            let load = |start| {
                let bytes = stored.get(&start).map_or([0; CHUNK], |it| it[..].try_into().unwrap());
                let patch = stored.get(&(start + PATCH_OFFSET)).map(|it| ChunkPatch::decode(it).unwrap());
                Ok::<_, Infallible>(Chunk::from_stored(bytes, patch.unwrap_or(ChunkPatch::EMPTY)))
            };
            let Ok(()) = body.write(at, &bytes, load);
            let Ok(()) = expected.write(at, &bytes);
            let mut found = vec![9; expected.len() - at / 2];
            let Ok(()) = body.read(at / 2, &mut found, load);
            prop_assert_eq!(&found, &expected[at / 2..]);
            stored.extend(body.changed_chunks(usize::MAX).map(|(at, it)| (at, it.to_vec())));
            let id = CollectionId::new(Slot::for_key(b"k"), 7);
            let mut copy = vec![0; expected.len() - at];
            for (position, value) in stored.range(at - at % CHUNK..) {
                let key = &id.element_key(CHUNKS.main, &(*position as u64).to_be_bytes());
                copy_chunk(ElementRef { key, value }, at, &mut copy).unwrap();
            }
            prop_assert_eq!(&copy, &expected[at..]);
            body = BodyChunkCache::default();
        }
    }
}

#[test]
fn malformed_patches_are_refused() {
    assert!(ChunkPatch::decode(&[0xff, 0x0f]).is_some());
    for bytes in [&[0][..], &[0, 0x10], &[0; 50]] {
        assert!(ChunkPatch::decode(bytes).is_none());
    }
}
