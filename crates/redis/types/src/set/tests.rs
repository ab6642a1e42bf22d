//! Tests sets with fixed examples and with random operations checked against a simple model.

use std::collections::BTreeSet;

use aryavarth_testkit::quick_or_full;
use proptest::prelude::*;

use super::*;

fn set(members: &[&str]) -> Set {
    let mut set = Set::default();
    members.iter().for_each(|member| assert!(set.add(member.as_bytes()), "{member} repeats"));
    set
}

fn encoded(set: &Set) -> Vec<u8> {
    let mut bytes = Vec::new();
    set.encode(&mut bytes);
    bytes
}

fn texts(set: &Set) -> Vec<String> {
    let packed = encoded(set);
    let texts = |members: Vec<Member<'_>>| -> Vec<String> {
        let text = |member: &Member<'_>| String::from_utf8(member.as_bytes().to_vec()).unwrap();
        members.iter().map(text).collect()
    };
    let shown = texts(set.iter().collect());
    assert_eq!(texts(Members::from_packed(&packed).collect()), shown);
    assert_eq!(texts(Set::decode(&packed).unwrap().iter().collect()), shown);
    shown
}

#[test]
fn integers_are_in_numeric_order_until_another_member_comes() {
    let mut set = set(&["10", "9", "-3", "100"]);
    assert_eq!(encoded(&set), b"\0\x04\x05\x0c\x01\x5a");
    assert_eq!((texts(&set), set.encoding()), (strings(&["-3", "9", "10", "100"]), "intset"));
    assert!(set.add(b"x") && set.add(b"1") && !set.add(b"9") && set.add(b"09"));
    let members = strings(&["-3", "9", "10", "100", "x", "1", "09"]);
    assert_eq!((texts(&set), set.encoding()), (members, "listpack"));
    assert!(set.remove(b"x") && !set.remove(b"x") && set.remove(b"09"));
    assert_eq!(
        (texts(&set), set.encoding()),
        (strings(&["-3", "9", "10", "100", "1"]), "listpack")
    );
}

fn strings(members: &[&str]) -> Vec<String> {
    members.iter().map(|member| (*member).to_owned()).collect()
}

#[test]
fn encodings_are_those_of_redis() {
    let numbers = |count: i64| {
        let mut set = Set::default();
        (0..count).for_each(|number| assert!(set.add(number.to_string().as_bytes())));
        set
    };
    let with = |mut set: Set, member: &[u8]| {
        set.add(member);
        Set::decode(&encoded(&set)).unwrap().encoding()
    };
    assert_eq!(numbers(512).encoding(), "intset");
    assert_eq!(numbers(513).encoding(), "hashtable");
    assert_eq!(with(numbers(127), b"x"), "listpack");
    assert_eq!(with(numbers(128), b"x"), "hashtable");
    assert_eq!(with(Set::default(), &[0; 64]), "listpack");
    assert_eq!(with(Set::default(), &[0; 65]), "hashtable");
}

#[test]
fn malformed_bytes_are_refused() {
    for set in [set(&["name", "other"]), set(&["-1000", "5", "70000"])] {
        let packed = encoded(&set);
        (0..packed.len()).for_each(|end| assert!(Set::decode(&packed[..end]).is_none(), "{end}"));
        assert!(Set::decode(&[&packed[..], b"x"].concat()).is_none());
    }
    assert!(Set::decode(b"\x03\0").is_none(), "unknown encoding");
}

/// Generates members from a small range of integers and short strings, so that duplicates are
/// common.
fn member() -> impl Strategy<Value = String> {
    prop_oneof![8 => (-300..300i64).prop_map(|number| number.to_string()), 1 => "[a-c0]{0,2}"]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(quick_or_full(24, 256)))]

    #[test]
    fn a_set_behaves_like_a_sorted_one(
        steps in prop::collection::vec((member(), any::<bool>(), 0..20u8), 0..1500)
    ) {
        let mut set = Set::default();
        let mut model = BTreeSet::new();
        for (member, is_added, pause) in steps {
            let bytes = member.as_bytes();
            prop_assert_eq!(set.contains(bytes), model.contains(&member));
            if is_added {
                prop_assert_eq!(set.add(bytes), model.insert(member.clone()));
            } else {
                prop_assert_eq!(set.remove(bytes), model.remove(&member));
            }
            prop_assert_eq!(set.len(), model.len());
            if pause == 0 {
                let packed = encoded(&set);
                prop_assert_eq!(Members::from_packed(&packed).contains(bytes), is_added);
                set = Set::decode(&packed).unwrap();
            }
        }
        prop_assert_eq!(texts(&set).into_iter().collect::<BTreeSet<_>>(), model);
    }

    #[test]
    fn all_integers_are_packed(numbers: BTreeSet<i64>) {
        let mut set = Set::default();
        numbers.iter().for_each(|number| _ = set.add(number.to_string().as_bytes()));
        prop_assert_eq!(Set::decode(&encoded(&set)).unwrap().integers, Vec::from_iter(numbers));
    }
}
