//! Tests lists against a model using random operations, and checks that the encoding thresholds
//! match Redis.

use std::collections::VecDeque;

use proptest::prelude::*;

use super::*;

#[derive(Clone, Debug)]
enum Step {
    Push(ListEnd, Vec<Vec<u8>>),
    Splice(usize, usize, Vec<Vec<u8>>),
    RemoveLength(usize),
}

/// Generates items from a small set, including some whose length needs two bytes to encode.
fn item() -> impl Strategy<Value = Vec<u8>> {
    (0_u8..4, prop::sample::select(vec![0_usize, 1, 3, 127, 128, 300]))
        .prop_map(|(byte, length)| vec![byte; length])
}

fn end() -> impl Strategy<Value = ListEnd> {
    prop::sample::select(vec![ListEnd::Left, ListEnd::Right])
}

fn step() -> impl Strategy<Value = Step> {
    let items = || prop::collection::vec(item(), 0..4);
    prop_oneof![
        4 => (end(), items()).prop_map(|(end, items)| Step::Push(end, items)),
        2 => (0_usize..9, 0_usize..3, items())
            .prop_map(|(start, count, items)| Step::Splice(start, count, items)),
        2 => item().prop_map(|item| Step::RemoveLength(item.len())),
    ]
}

proptest! {
    #[test]
    fn a_list_behaves_like_a_deque(steps in prop::collection::vec(step(), 0..40)) {
        let mut list = List::default();
        let mut model = VecDeque::new();
        for step in steps {
            let mut bytes = Vec::new();
            list.encode(&mut bytes);
            match step {
                Step::Push(end, items) => {
                    list.push(end, items.iter().map(Vec::as_slice));
                    for item in items {
                        match end {
                            ListEnd::Left => model.push_front(item),
                            ListEnd::Right => model.push_back(item),
                        }
                    }
                }
                Step::Splice(start, count, items) => {
                    let start = start.min(model.len());
                    let range = start..(start + count).min(model.len());
                    splice_packed(&mut bytes, range.clone(), items.iter().map(Vec::as_slice));
                    list = List::decode(&bytes).unwrap();
                    let behind = model.split_off(range.end);
                    model.truncate(range.start);
                    model.extend(items);
                    model.extend(behind);
                }
                Step::RemoveLength(length) => {
                    let ranks = (0..model.len()).filter(|rank| model[*rank].len() == length);
                    remove_packed(&mut bytes, ranks.collect::<Vec<_>>().into_iter());
                    list = List::decode(&bytes).unwrap();
                    model.retain(|item| item.len() != length);
                }
            }
            let mut bytes = Vec::new();
            list.encode(&mut bytes);
            prop_assert_eq!(bytes.len(), list.stored_len());
            prop_assert_eq!(List::decode(&bytes), Some(list.clone()));
            prop_assert_eq!((list.count(), list.is_empty()), (model.len(), model.is_empty()));
            prop_assert!(Items::from_packed(&bytes).eq(model.iter().map(Vec::as_slice)));
            prop_assert!(list.items().rev().eq(model.iter().rev().map(Vec::as_slice)));
            for (index, item) in model.iter().enumerate() {
                prop_assert_eq!(list.items().range(index..index + 1).next(), Some(item.as_slice()));
            }
            prop_assert_eq!(List::from_object(list.clone().into_object()), Some(list.clone()));
        }
    }

    #[test]
    fn any_bytes_can_be_read(bytes in prop::collection::vec(any::<u8>(), 0..64)) {
        let items = Items::from_packed(&bytes);
        prop_assert!(items.clone().count() <= bytes.len());
        prop_assert!(items.rev().count() <= bytes.len());
    }
}

#[test]
fn indexes_count_from_either_end() {
    let resolved =
        [(0, -1), (1, 2), (-2, 9), (-9, 0), (2, 1), (3, 9), (-9, -4), (i64::MIN, i64::MAX)];
    let ranges = resolved.map(|(start, stop)| resolve_range(start, stop, 3));
    assert_eq!(ranges, [0..3, 1..3, 1..3, 0..1, 0..0, 0..0, 0..0, 0..3]);
    assert_eq!(resolve_range(0, -1, 0), 0..0);
    let indexes = [0, 2, 3, -1, -3, -4, i64::MIN, i64::MAX].map(|it| resolve_index(it, 3));
    assert_eq!(indexes, [Some(0), Some(2), None, Some(2), Some(0), None, None, None]);
}

#[test]
fn the_encoding_depends_on_the_size_in_redis() {
    let list = |count: usize, item: &str| {
        let mut list = List::default();
        list.push(ListEnd::Right, std::iter::repeat_n(item.as_bytes(), count));
        list.encoding()
    };
    // In a listpack, a one-letter item takes 3 bytes and a small integer takes 2.
    assert_eq!([list(2728, "a"), list(2729, "a")], ["listpack", "quicklist"]);
    assert_eq!([list(4092, "7"), list(4093, "7")], ["listpack", "quicklist"]);
}
