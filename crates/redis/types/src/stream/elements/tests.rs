//! Tests loading individual elements of a large stream and writing them back.

use std::collections::BTreeMap;

use aryavarth_topology::Slot;

use super::*;
use crate::elements::{CollectionId, Element};
use crate::listpack::{self, ListpackItem};
use crate::stream::{TrimOptions, TrimPrecision, TrimProgress, TrimThreshold};
use crate::types::Collection;

type Elements = BTreeMap<Vec<u8>, Vec<u8>>;

const fn id(millis: u64) -> StreamId {
    StreamId::new(millis, 0)
}

const fn list(group: &[u8], generation: u64) -> PendingList<'_> {
    PendingList { group, generation }
}

fn scatter(stream: &Stream<'static>) -> Elements {
    let mut elements = Elements::new();
    let scattered = stream.scatter(&mut |part, suffix, value| {
        assert_eq!(part, CollectionPart::Stream);
        assert_eq!(elements.insert(suffix.to_vec(), value.to_vec()), None);
    });
    assert_eq!(scattered, ElementSplitStatus::Yes);
    elements
}

fn packed(stream: &Stream<'static>) -> Vec<u8> {
    let mut bytes = Vec::new();
    stream.encode(&mut bytes);
    assert_eq!(bytes.len(), stream.encoded_length());
    bytes
}

/// Loads all pieces of the block whose first ID is `millis-0`.
fn load_block(part: &mut Stream<'static>, elements: &Elements, millis: u64) {
    let pieces = elements.iter().filter_map(|(suffix, value)| decode_block_piece(suffix, value));
    for piece in pieces.filter(|piece| piece.block_id() == id(millis)) {
        part.insert_block_piece(piece.into_owned());
    }
}

fn state(elements: &Elements) -> Stream<'static> {
    Stream::from_encoded_state(&elements[&ElementKey::State.key_suffix()]).unwrap()
}

/// Builds a stream of 1000 entries in 10 blocks, with a group whose two consumers have one pending
/// entry each.
fn stream() -> Stream<'static> {
    let mut stream = Stream::default();
    (1..=1000).for_each(|millis| stream.append(id(millis), &[b"f", b"v"]));
    assert!(stream.delete(id(7)));
    let mut group = Group { last_id: id(3), entries_read: Some(3), ..Group::default() };
    group.create_consumer_at(0, b"one", 50);
    group.create_consumer_at(1, b"two", 60);
    for (millis, consumer) in [(2, 1), (3, 0)] {
        let pending = PendingEntry { consumer, delivered_at: 70, deliveries: 1 };
        group.pending.insert(id(millis), pending);
    }
    let groups = [(b"g".to_vec(), group), (b"other".to_vec(), Group::default())];
    stream.set_groups(&Groups::from(groups));
    stream
}

#[test]
fn a_stream_is_gathered_from_its_elements() {
    let stream = stream();
    let collection = CollectionId::new(Slot::new(5).unwrap(), 6);
    let elements = scatter(&stream);
    assert_eq!(elements.len(), 1 + 10 * 3 + 2 + 2 + 2);
    let mut elements = elements.into_iter().map(|(suffix, value)| {
        let key = collection.element_key(CollectionPart::Stream, &suffix);
        Element { key, value }
    });
    let gathered = Stream::gather(&mut elements).unwrap();
    assert_eq!(packed(&gathered), packed(&stream));
    assert_eq!((gathered.count(), gathered.block_count()), (999, 10));
    assert_eq!(gathered.radix_node_count(), stream.radix_node_count());
}

#[test]
fn an_entry_is_added_with_only_the_last_block() {
    let elements = scatter(&stream());
    let mut part = state(&elements);
    load_block(&mut part, &elements, 901);
    assert_eq!((part.count(), part.block_count()), (999, 10));
    part.append(id(1001), &[b"f", b"v"]);
    assert!(part.delete(id(950)));
    assert_eq!((part.count(), part.block_count()), (999, 11));

    let mut whole = stream();
    whole.append(id(1001), &[b"f", b"v"]);
    assert!(whole.delete(id(950)));
    let whole = scatter(&whole);
    let changed = scatter(&part);
    assert_eq!(changed.len(), 1 + 3 + 1);
    assert!(changed.iter().all(|(suffix, value)| whole.get(suffix) == Some(value)));
}

#[test]
fn only_changed_blocks_have_a_value_to_write() {
    let elements = scatter(&stream());
    let mut part = state(&elements);
    load_block(&mut part, &elements, 801);
    load_block(&mut part, &elements, 901);
    let changed = |part: &Stream<'static>| -> Vec<StreamId> {
        let elements = part.loaded_elements().unwrap();
        let changed = elements.iter().filter(|(_, value)| !value.is_empty());
        let blocks = changed.filter_map(|(suffix, value)| match ElementKey::parse(suffix) {
            Some(ElementKey::Block(first_id)) => {
                let piece = part.find_block_piece(first_id).unwrap();
                assert_eq!(*value, piece.clone().into_element());
                Some(piece.block_id())
            }
            _ => None,
        });
        blocks.collect()
    };
    assert!(!part.delete(id(2000)));
    assert_eq!((changed(&part), part.loaded_elements().unwrap().len()), (vec![], 1 + 2 * 3));
    part.append(id(1001), &[b"f", b"v"]);
    assert_eq!(changed(&part), [id(1001)]);
    assert!(part.delete(id(850)));
    assert_eq!(changed(&part), [id(801), id(1001)]);
    part.append(id(1002), &[b"f", b"v"]);
    assert!(part.delete(id(950)));
    assert_eq!(changed(&part), [id(801), id(901), id(1001)]);
}

#[test]
fn pending_entries_that_are_not_loaded_are_counted() {
    let elements = scatter(&stream());
    let mut part = Stream::default();
    let pending = ElementKey::Pending(list(b"g", 0), id(2));
    let consumer = ElementKey::Consumer(list(b"g", 0), b"two");
    for key in [ElementKey::State, ElementKey::Group(b"g"), consumer, pending] {
        part.load_element(&key.key_suffix(), &mut elements[&key.key_suffix()].clone()).unwrap();
    }
    assert_eq!(part.consumer_pending_summary(b"g", b"two"), (1, id(2)));
    assert_eq!(part.consumer_pending_summary(b"g", b"one"), (0, StreamId::MIN));
    assert_eq!(part.consumer_pending_summary(b"no", b"two"), (0, StreamId::MIN));
    part.set_group_counts(b"g", 2, 2);
    let mut groups = part.groups().unwrap();
    let group = groups.get_mut(&b"g"[..]).unwrap();
    assert_eq!((group.pending.len(), group.pending_counts()), (1, vec![1]));
    assert_eq!((group.consumer_count(), group.pending_count()), (2, 2));
    group.pending.clear();
    part.set_groups(&groups);
    let changed = scatter(&part);
    assert_eq!(changed.len(), 3);
    assert_eq!(
        changed[&ElementKey::Group(b"g").key_suffix()],
        elements[&ElementKey::Group(b"g").key_suffix()]
    );
    let consumer = decode_consumer(b"two", &changed[&consumer.key_suffix()]).unwrap();
    assert_eq!((consumer.seen_at, consumer.not_loaded), (60, 0));
}

#[test]
fn a_group_that_contains_its_consumers_is_refused() {
    let elements = scatter(&stream());
    let mut part = Stream::default();
    let state = ElementKey::State.key_suffix();
    part.load_element(&state, &mut elements[&state].clone()).unwrap();
    // Encode a consumer group that contains its consumers inline. The fields are the last ID, the
    // number of entries read, two consumers with their timestamps, no pending entries, the
    // generation, and each consumer's pending count.
    let mut old = listpack::new_empty();
    let name = |name: &'static [u8]| ListpackItem::from_bytes(name);
    let numbers =
        |numbers: &[i64]| numbers.iter().copied().map(ListpackItem::Integer).collect::<Vec<_>>();
    listpack::append(&mut old, numbers(&[3, 0, 3, 2]));
    listpack::append(
        &mut old,
        [name(b"one"), ListpackItem::Integer(50), ListpackItem::Integer(-1)],
    );
    listpack::append(
        &mut old,
        [name(b"two"), ListpackItem::Integer(60), ListpackItem::Integer(-1)],
    );
    listpack::append(&mut old, numbers(&[0, 0, 1, 1]));
    let group = ElementKey::Group(b"g").key_suffix();
    assert!(!is_valid_element(&group, &old));
    assert_eq!(part.load_element(&group, &mut old), None);
}

#[test]
fn a_new_group_does_not_have_the_pending_entries_of_a_removed_one() {
    let mut elements = scatter(&stream());
    let mut new = Stream::default();
    let state = ElementKey::State.key_suffix();
    new.load_element(&state, &mut elements[&state].clone()).unwrap();
    let group = Group { generation: 7, ..Group::default() };
    new.set_groups(&Groups::from([(b"g".to_vec(), group.clone())]));
    elements.extend(scatter(&new));
    elements.remove(&ElementKey::Group(b"other").key_suffix());
    elements.insert(ElementKey::Removed(list(b"g", 0)).key_suffix(), Vec::new());
    let mut gathered = Stream::default();
    for (suffix, mut value) in elements {
        gathered.load_element(&suffix, &mut value).unwrap();
    }
    assert_eq!(gathered.pending_list(b"g"), Some(list(b"g", 7)));
    assert_eq!(gathered.groups(), Some(Groups::from([(b"g".to_vec(), group)])));
}

#[test]
fn removed_blocks_need_not_stay_loaded() {
    let elements = scatter(&stream());
    let mut part = Stream::default();
    let state = ElementKey::State.key_suffix();
    part.load_element(&state, &mut elements[&state].clone()).unwrap();
    let trim =
        TrimOptions { threshold: TrimThreshold::Length(755), precision: TrimPrecision::Exact };
    let mut trimming = TrimProgress::new(trim, &part);
    for first in [1, 101] {
        load_block(&mut part, &elements, first);
        assert!(part.trim_whole_block(&mut trimming));
    }
    load_block(&mut part, &elements, 201);
    assert!(!part.trim_whole_block(&mut trimming));
    assert_eq!((part.continue_trimming(trimming), part.count()), (244, 755));
    assert_eq!(part.block_count(), 8);
    assert_eq!(part.first().unwrap().id, id(246));
    let mut whole = stream();
    assert_eq!((whole.trim(trim), whole.count()), (244, 755));
    assert_eq!(whole.first().unwrap().id, id(246));
}

#[test]
fn a_block_in_one_element_is_split_at_its_first_deletion() {
    let mut whole = stream();
    let mut part = state(&scatter(&whole));
    let suffix = ElementKey::Block(id(1)).key_suffix();
    let mut value = whole.blocks[0].listpack_bytes().to_vec();
    assert!(is_valid_element(&suffix, &value));
    part.load_element(&suffix, &mut value).unwrap();
    assert_eq!(part.loaded_elements().unwrap().len(), 1 + 1);
    assert!(part.delete(id(50)) && whole.delete(id(50)));
    let written = part.loaded_elements().unwrap();
    let expected = scatter(&whole);
    assert_eq!(written.len(), 1 + 3);
    assert!(written.iter().all(|(suffix, value)| expected[suffix] == **value));
}

#[test]
fn a_corrupt_piece_is_refused_or_read_without_a_panic() {
    let elements: Vec<_> = scatter(&stream()).into_iter().skip(1).take(3).collect();
    let join = |elements: &[(Vec<u8>, Vec<u8>)]| {
        let mut part = Stream::default();
        elements
            .iter()
            .try_for_each(|(suffix, value)| part.load_element(suffix, &mut value.clone()))?;
        part.merge_block_pieces().map(|()| scatter(&part).len())
    };
    assert_eq!(join(&elements), Some(1 + 3));
    assert_eq!(join(&elements[1..]), None);
    assert_eq!(join(&[elements[0].clone(), elements[2].clone()]), None);
    for piece in 0..2 {
        for at in 0..elements[piece].1.len() {
            let mut corrupt = elements.clone();
            corrupt[piece].1[at] ^= 0xf5;
            join(&corrupt);
        }
    }
}

#[test]
fn elements_have_the_order_of_ids() {
    let keys = [
        ElementKey::State,
        ElementKey::Block(StreamId::MIN),
        ElementKey::Block(StreamId::new(1, u64::MAX)),
        ElementKey::Block(StreamId::new(256, 0)),
        ElementKey::Group(b""),
        ElementKey::Group(b"name"),
        ElementKey::Pending(list(b"", 9), StreamId::MAX),
        ElementKey::Pending(list(b"a", 0), StreamId::MAX),
        ElementKey::Consumer(list(b"a", 1), b""),
        ElementKey::Consumer(list(b"a", 1), b"name"),
        ElementKey::Delivery(list(b"a", 1), -1, id(9)),
        ElementKey::Delivery(list(b"a", 1), 256, id(3)),
        ElementKey::Pending(list(b"a", 1), id(1)),
        ElementKey::Pending(list(b"a", 1), id(2)),
        ElementKey::Removed(list(b"", 9)),
        ElementKey::Removed(list(b"a", 1)),
    ];
    let suffixes = keys.map(ElementKey::key_suffix);
    assert!(suffixes.is_sorted());
    for (key, suffix) in keys.iter().zip(&suffixes) {
        assert_eq!(ElementKey::parse(suffix), Some(*key));
    }
    assert!(
        keys[12].exclusive_end_suffix() > suffixes[12]
            && keys[12].exclusive_end_suffix() < suffixes[13]
    );
    let (first, end) = list(b"a", 1).key_range();
    let listed = suffixes.iter().filter(|suffix| (&first..&end).contains(suffix));
    assert!(listed.eq(&suffixes[8..14]));
    let (first, end) = list(b"a", 1).consumer_key_range();
    let consumers = suffixes.iter().filter(|suffix| (&first..&end).contains(suffix));
    assert!(consumers.eq(&suffixes[8..10]));
    let (first, end) = list(b"a", 1).delivery_key_range();
    let deliveries = suffixes.iter().filter(|suffix| (&first..&end).contains(suffix));
    assert!(deliveries.eq(&suffixes[10..12]));
    let (first, end) = list(b"a", 1).entry_key_range(StreamId::MIN, id(1));
    let entries = suffixes.iter().filter(|suffix| (&first..&end).contains(suffix));
    assert!(entries.eq(&suffixes[12..13]));
    assert_eq!(ElementKey::parse(b""), None);
    assert_eq!(ElementKey::parse(b"\x03\0\x09name"), None);
    assert!(GROUP_KEYS.0 <= &suffixes[4][..] && GROUP_KEYS.1 <= &suffixes[6][..]);
    let (first, end) = REMOVED_LIST_KEYS;
    assert!(&suffixes[13][..] < first && first <= &suffixes[14][..] && &suffixes[15][..] < end);
}

#[test]
fn a_group_with_a_very_long_name_keeps_the_stream_in_one_record() {
    let mut stream = stream();
    let name = vec![b'x'; MAX_GROUP_NAME_LENGTH + 1];
    stream.set_groups(&Groups::from([(name, Group::default())]));
    assert_eq!(stream.scatter(&mut |_, _, _| {}), ElementSplitStatus::No);
}
