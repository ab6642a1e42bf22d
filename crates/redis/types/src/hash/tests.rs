//! Tests hashes with fixed examples and with random operations checked against a simple model.

use aryavarth_testkit::quick_or_full;
use aryavarth_topology::Slot;
use proptest::prelude::*;

use super::*;
use crate::elements::{CollectionId, PrimaryPartRange};

const NOW: UnixMillis = UnixMillis(1_000);

fn encoded(hash: &Hash) -> Vec<u8> {
    let mut bytes = Vec::new();
    hash.encode(&mut bytes);
    bytes
}

fn names(packed: &[u8], now: UnixMillis) -> Vec<String> {
    Fields::from_packed(packed, now)
        .map(|field| String::from_utf8(field.name.to_vec()).unwrap())
        .collect()
}

#[test]
fn fields_keep_their_order() {
    let mut hash = Hash::default();
    assert!(hash.set(b"b", b"1", None) && hash.set(b"a", b"2", None) && hash.set(b"c", b"3", None));
    assert!(!hash.set(b"b", b"4", None));
    assert!(hash.remove(b"a") && !hash.remove(b"a"));
    assert!(hash.set(b"a", b"5", None));
    let packed = encoded(&hash);
    assert_eq!(packed, b"\0\x03\x01\x01b4\x01\x01c3\x01\x01a5");
    assert_eq!(names(&packed, NOW), ["b", "c", "a"]);
    assert_eq!(Fields::from_packed(&packed, NOW).get(b"a").unwrap().value, b"5");
    assert_eq!(Fields::from_packed(&packed, NOW).get(b"d"), None);
}

#[test]
fn expired_fields_are_invisible() {
    let mut hash = Hash::default();
    hash.set(b"past", b"", Some(NOW));
    hash.set(b"future", b"", Some(UnixMillis(NOW.0 + 1)));
    hash.set(b"always", b"", None);
    let packed = encoded(&hash);
    assert_eq!(names(&packed, NOW), ["future", "always"]);
    assert_eq!(Fields::from_packed(&packed, NOW).unexpired_count(), 2);
    hash.remove_expired(UnixMillis(NOW.0 + 1));
    assert_eq!(names(&encoded(&hash), UnixMillis(0)), ["always"]);
}

#[test]
fn a_record_expires_with_its_last_field() {
    let mut hash = Hash::default();
    hash.set(b"a", b"", Some(UnixMillis(5)));
    hash.set(b"b", b"", Some(UnixMillis(7)));
    let packed = encoded(&hash);
    for (deadline, expires_at) in [(None, 7), (Some(UnixMillis(6)), 6), (Some(UnixMillis(9)), 7)] {
        let (sealed, record) = with_key_deadline(&packed, deadline).unwrap();
        assert_eq!(record, UnixMillis(expires_at));
        assert_eq!(key_deadline(&sealed, Some(record)), deadline);
        assert_eq!(names(&sealed, UnixMillis(0)), ["a", "b"]);
    }
    hash.set_deadline(b"a", None);
    assert_eq!(with_key_deadline(&encoded(&hash), None), None);
    assert_eq!(key_deadline(&encoded(&hash), Some(NOW)), Some(NOW));
}

/// Splits a hash into the elements of a large collection and reassembles it.
fn gathered(hash: &Hash) -> Hash {
    let id = CollectionId::new(Slot::for_key(b"key"), 1);
    let mut found = Vec::new();
    let scattered = hash.scatter(&mut |part, suffix, value| {
        found.push(Element { key: id.element_key(part, suffix), value: value.to_vec() });
    });
    assert_eq!(scattered, ElementSplitStatus::Yes);
    let range = id.key_range(PrimaryPartRange { main: Hash::MAIN, last: Hash::LAST });
    found.retain(|element| range.contains(&element.key));
    found.sort_by(|one, other| one.key.cmp(&other.key));
    Hash::gather(&mut found.into_iter()).unwrap()
}

#[test]
fn the_elements_of_a_large_hash_contain_deadlines() {
    let mut hash = Hash::default();
    hash.set(b"always", &[0; 65], None);
    hash.set(b"a", b"1", Some(UnixMillis(7)));
    hash.set(b"b", b"2", Some(UnixMillis(5)));
    let mut copy = gathered(&hash);
    assert_eq!(copy.fields().count(), 3);
    for field in hash.fields() {
        assert_eq!(copy.get(field.name), Some(field));
    }
    assert_eq!(copy.end(), None);
    hash.remove(b"always");
    assert_eq!(gathered(&hash).end(), Some(UnixMillis(7)));
    assert_eq!(Hash::default().end(), None);
}

#[test]
fn encodings_are_those_of_redis() {
    let mut hash = Hash::default();
    for name in 0..512 {
        hash.set(name.to_string().as_bytes(), &[0; 64], None);
    }
    assert_eq!(hash.encoding(), "listpack");
    let mut long = hash.clone();
    hash.set_deadline(b"7", Some(NOW));
    assert_eq!(hash.encoding(), "listpackex");
    hash.set(b"another", b"", None);
    long.set(b"7", &[0; 65], None);
    for hash in [&mut hash, &mut long] {
        assert_eq!(hash.encoding(), "hashtable");
        hash.remove_expired(UnixMillis(u64::MAX));
        assert!(hash.remove(b"1"));
        assert_eq!(Hash::decode(&encoded(hash)).unwrap().encoding(), "hashtable");
    }
}

#[test]
fn malformed_bytes_are_refused() {
    let mut hash = Hash::default();
    hash.set(b"name", b"value", Some(NOW));
    let packed = encoded(&hash);
    for end in 0..packed.len() {
        assert!(Hash::decode(&packed[..end]).is_none(), "{end}");
        assert_eq!(names(&packed[..end], UnixMillis(0)), [""; 0]);
    }
    assert!(Hash::decode(&[&packed[..], b"x"].concat()).is_none());
    assert!(Hash::decode(b"\x03\0").is_none(), "unknown encoding");
}

#[derive(Clone, Debug)]
enum Step {
    Set(u8, Vec<u8>, Option<u64>),
    SetDeadline(u8, Option<u64>),
    Remove(u8),
    Expire(u64),
}

fn step() -> impl Strategy<Value = Step> {
    let deadline = || proptest::option::of(1..100u64);
    prop_oneof![
        4 => (any::<u8>(), any::<Vec<u8>>(), deadline()).prop_map(|(a, b, c)| Step::Set(a, b, c)),
        1 => (any::<u8>(), deadline()).prop_map(|(name, at)| Step::SetDeadline(name, at)),
        1 => any::<u8>().prop_map(Step::Remove),
        1 => (0..20u64).prop_map(Step::Expire),
    ]
}

/// A model of a hash as `(name, value, deadline)` tuples in insertion order.
type Model = Vec<(u8, Vec<u8>, Option<u64>)>;

fn apply(model: &mut Model, step: &Step) {
    let place = |name: &u8| model.iter().position(|(known, ..)| known == name);
    match step {
        Step::Set(name, value, at) => match place(name) {
            Some(place) => model[place] = (*name, value.clone(), *at),
            None => model.push((*name, value.clone(), *at)),
        },
        Step::SetDeadline(name, at) => {
            if let Some(place) = place(name) {
                model[place].2 = *at;
            }
        }
        Step::Remove(name) => model.retain(|(known, ..)| known != name),
        Step::Expire(now) => model.retain(|(_, _, at)| at.is_none_or(|at| at > *now)),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(quick_or_full(24, 256)))]

    #[test]
    fn a_hash_behaves_like_a_list(commands in prop::collection::vec(
        prop::collection::vec(step(), 0..80), 0..8)
    ) {
        let mut model = Model::new();
        let mut packed = encoded(&Hash::default());
        for steps in commands {
            let mut hash = Hash::decode(&packed).unwrap();
            for step in steps {
                match &step {
                    Step::Set(name, value, at) => {
                        let is_new = hash.set(&[*name], value, at.map(UnixMillis));
                        prop_assert_eq!(is_new, model.iter().all(|(known, ..)| known != name));
                    }
                    Step::SetDeadline(name, at) => hash.set_deadline(&[*name], at.map(UnixMillis)),
                    Step::Remove(name) => {
                        let was_there = model.iter().any(|(known, ..)| known == name);
                        prop_assert_eq!(hash.remove(&[*name]), was_there);
                    }
                    Step::Expire(now) => hash.remove_expired(UnixMillis(*now)),
                }
                apply(&mut model, &step);
            }
            packed = encoded(&hash);
            let fields = Fields::from_packed(&packed, UnixMillis(0));
            let found: Model = fields
                .map(|field| (field.name[0], field.value.to_vec(), field.deadline.map(|at| at.0)))
                .collect();
            prop_assert_eq!(&found, &model);
            let fields = Fields::from_packed(&packed, UnixMillis(0));
            prop_assert!(model.iter().all(|(name, ..)| fields.get(&[*name]).is_some()));
        }
    }
}
