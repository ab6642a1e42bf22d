//! Tests the block format and the packing of elements into blocks.

use std::collections::BTreeMap;

use aryavarth_topology::Slot;
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;

use super::pack::BlockPacker;
use super::*;
use crate::elements::{
    CollectionId, INITIAL_LIST_POSITION, LIST_POSITION_GAP, encode_position_suffix,
};

type Records = BTreeMap<Vec<u8>, (ValueTag, Vec<u8>)>;

fn pack(elements: impl Iterator<Item = (Vec<u8>, Vec<u8>)>) -> Records {
    let mut packer = BlockPacker::new(CollectionId::new(Slot::for_key(b"key"), 1));
    let mut records = Records::new();
    let mut emit = |key: &[u8], effect: WriteEffect<'_>| {
        let WriteEffect::Set { value, tag, .. } = effect else { panic!("nothing is removed") };
        assert_eq!(records.insert(key.to_vec(), (tag, value.to_vec())), None);
    };
    elements
        .for_each(|(suffix, value)| packer.add(CollectionPart::Items, &suffix, &value, &mut emit));
    packer.finish(None, &mut emit);
    records
}

fn items(count: u64) -> Records {
    pack((0..count).map(|at| {
        (
            encode_position_suffix(INITIAL_LIST_POSITION + at * LIST_POSITION_GAP).to_vec(),
            b"42".to_vec(),
        )
    }))
}

#[test]
fn encoding_matches_the_documented_layout() {
    let (tag, bytes) = items(2).into_values().next().unwrap();
    assert_eq!(tag, ValueTag::BLOCK);
    assert_eq!(bytes, [2, 2, 5, 0x80, 0, 0, 0, 0, 1, 2, 1, 2, 0, b'4', b'2', 0x10, b'4', b'2']);
}

#[test]
fn a_hundred_small_numbers_share_a_record() {
    assert!(items(10_000).len() <= 100);
}

proptest! {
    #[test]
    fn each_element_is_in_the_last_record_before_it(
        all in btree_map(vec(0..2_u8, 7..12), prop_oneof![9 => 0..30_usize, 1 => 240..250_usize], 1..200)
    ) {
        let elements = || all.iter().map(|(suffix, length)| (suffix.clone(), vec![7; *length]));
        let records = pack(elements().rev());
        let mut found = Vec::new();
        for (key, (tag, value)) in &records {
            prop_assert!(value.len() <= MAX_BLOCK_LENGTH);
            for_each_element(ElementRef { key, value }, *tag, |element, _| {
                assert_eq!(records.range(..=element.key.to_vec()).next_back().unwrap().0, key);
                found.push((element.suffix().to_vec(), element.value.to_vec()));
            });
        }
        prop_assert!(found.into_iter().eq(elements()));
    }

    #[test]
    fn a_malformed_block_causes_no_panic(at in 0..100_usize, byte: u8, suffix in vec(any::<u8>(), 8)) {
        let (key, (_, mut bytes)) = items(20).pop_first().unwrap();
        bytes[at] = byte;
        if let Some(block) = Block::parse(&bytes) {
            let mut edit = BlockEdit::default();
            edit.set((&key, block), BlockItem { suffix: &suffix, value: &[0; 200], arrival: InsertionOrder(1) });
            edit.remove((&key, block), &suffix, &[suffix.as_slice()]);
            edit.split_at_suffix((&key, block), &suffix);
            edit.merge((&key, block), (&key, block));
        }
    }
}
