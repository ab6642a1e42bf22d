//! Tests sorted sets with fixed examples and with random operations checked against a map.

use std::collections::HashMap;

use proptest::prelude::*;

use super::interval::Interval;
use super::*;
use crate::map::{NamedCollection, PackedCollection};

const UNCONDITIONAL: ZaddCondition =
    ZaddCondition { presence: PresenceCondition::Any, comparison: ScoreComparison::Any };

fn set(pairs: &[(&str, f64)]) -> SortedSet {
    pairs.iter().map(|(member, score)| (member.as_bytes(), *score)).collect()
}

fn packed(pairs: &[(&str, f64)]) -> Vec<u8> {
    let mut bytes = Vec::new();
    set(pairs).encode(&mut bytes);
    bytes
}

fn members(set: &SortedSet) -> Vec<String> {
    set.iter().map(|(member, _)| member.escape_ascii().to_string()).collect()
}

#[test]
fn scores_order_members_and_members_break_ties() {
    let set = set(&[("b", 1.0), ("z", -1.0), ("a", 1.0), ("", f64::INFINITY)]);
    assert_eq!(members(&set), ["z", "a", "b", ""]);
}

#[test]
fn zero_has_no_sign() {
    let set = set(&[("b", 0.0), ("a", -0.0)]);
    assert_eq!(members(&set), ["a", "b"]);
    assert!(!UNCONDITIONAL.would_change(Some(0.0), -0.0));
    assert!(set.iter().all(|(_, score)| score.is_sign_positive()));
}

#[test]
fn conditions() {
    for (presence, comparison, old, new, changes) in [
        (PresenceCondition::Absent, ScoreComparison::Any, Some(5.0), 6.0, false),
        (PresenceCondition::Present, ScoreComparison::Any, Some(5.0), 6.0, true),
        (PresenceCondition::Any, ScoreComparison::Greater, Some(6.0), 5.0, false),
        (PresenceCondition::Any, ScoreComparison::Less, Some(6.0), 5.0, true),
        (PresenceCondition::Any, ScoreComparison::Any, Some(5.0), 5.0, false),
        (PresenceCondition::Present, ScoreComparison::Any, None, 1.0, false),
        (PresenceCondition::Any, ScoreComparison::Greater, None, 1.0, true),
    ] {
        assert_eq!(ZaddCondition { presence, comparison }.would_change(old, new), changes);
    }
}

#[test]
fn increments() {
    let absent = ZaddCondition { presence: PresenceCondition::Absent, ..UNCONDITIONAL };
    assert_eq!(
        UNCONDITIONAL.incremented_score(Some(f64::INFINITY), f64::NEG_INFINITY),
        Err(NotANumber)
    );
    assert_eq!(absent.incremented_score(Some(f64::INFINITY), f64::NEG_INFINITY), Ok(None));
    assert_eq!(UNCONDITIONAL.incremented_score(None, 2.5), Ok(Some(2.5)));
    assert_eq!(UNCONDITIONAL.incremented_score(Some(2.5), 0.0), Ok(Some(2.5)));
}

#[test]
fn score_intervals_map_to_ranks() {
    let set = packed(&[("a", 0.0), ("b", 1.0), ("c", 1.0), ("d", 2.0)]);
    let scores = |min: &str, max: &str| {
        Entries::from_packed(&set).ranks_within(
            &Interval::parse_score_range(min.as_bytes(), max.as_bytes()).unwrap(),
            |(_, score)| score,
        )
    };
    assert_eq!(scores("1", "1"), 1..3);
    assert_eq!(scores("(0", "(2"), 1..3);
    assert_eq!(scores("-inf", "+inf"), 0..4);
    assert!(scores("2", "1").is_empty());
    assert!(scores("(1", "(1").is_empty());
}

#[test]
fn member_intervals_map_to_ranks() {
    let set = packed(&[("a", 0.0), ("b", 0.0), ("c", 0.0)]);
    let found = |min: &'static [u8], max: &'static [u8]| {
        Entries::from_packed(&set)
            .ranks_within(&Interval::parse_lex_range(min, max).unwrap(), |(member, _)| member)
    };
    assert_eq!(found(b"-", b"+"), 0..3);
    assert_eq!(found(b"(a", b"[b"), 1..2);
    assert!(found(b"[d", b"+").is_empty());
    assert!(found(b"+", b"-").is_empty());
}

#[test]
fn malformed_bytes_are_refused() {
    let mut bytes = Vec::new();
    set(&[("a", 1.0), ("b", 2.0)]).encode(&mut bytes);
    assert_eq!(SortedSet::decode(&bytes).map(|set| set.len()), Some(2));
    for length in 0..bytes.len() {
        assert!(SortedSet::decode(&bytes[..length]).is_none(), "{length}");
    }
    bytes.push(0);
    assert!(SortedSet::decode(&bytes).is_none());
}

#[test]
fn encodings_are_those_of_redis() {
    let long = "x".repeat(65);
    assert_eq!(set(&[(&long[1..], 1.0)]).encoding(), "listpack");
    assert_eq!(set(&[(long.as_str(), 1.0)]).encoding(), "skiplist");
    let names: Vec<String> = (0..129).map(|number| number.to_string()).collect();
    let pairs: Vec<(&str, f64)> = names.iter().map(|name| (name.as_str(), 0.0)).collect();
    assert_eq!(set(&pairs[1..]).encoding(), "listpack");
    assert_eq!(set(&pairs).encoding(), "skiplist");
    let mut bytes = packed(&pairs);
    remove_packed_range(&mut bytes, 1..5).unwrap();
    assert_eq!(SortedSet::decode(&bytes).map(|set| set.encoding()), Some("skiplist"));
}

#[test]
fn exchanged_sets_have_each_member_once() {
    let restored = |members: &[(&str, f64)]| {
        let entries = members.iter().map(|(member, score)| (member.as_bytes().to_vec(), *score));
        let packed = crate::types::pack(Object::SortedSet(entries.collect()));
        packed.map(|(_, bytes)| SortedSet::decode(&bytes).unwrap().into_object())
    };
    let sorted = vec![(b"b".to_vec(), 1.0), (b"a".to_vec(), 2.0)];
    assert_eq!(restored(&[("a", 2.0), ("b", 1.0)]), Ok(Object::SortedSet(sorted)));
    assert_eq!(restored(&[("a", 1.0), ("a", 2.0)]), Err(ValueValidationError::RepeatedName));
    assert_eq!(restored(&[("a", f64::NAN)]), Err(ValueValidationError::NotANumber));
}

proptest! {
    #[test]
    fn a_sorted_set_behaves_like_a_sorted_map(
        steps in prop::collection::vec((0u8..20, any::<Option<i8>>()), 1..100)
    ) {
        let mut bytes = SortedSet::EMPTY.to_vec();
        let mut model = HashMap::new();
        for (name, score) in steps {
            let score = score.map(f64::from);
            let old = match score {
                Some(score) => model.insert([name], score),
                None => model.remove(&[name]),
            };
            let existed = SortedSet::packed_update(&mut bytes, &[name], score);
            prop_assert_eq!(existed, Some(old.is_some()));
            let mut expected: Vec<(f64, &[u8])> =
                model.iter().map(|(name, score)| (*score, &name[..])).collect();
            expected.sort_by(|one, other| one.partial_cmp(other).unwrap());
            let set = SortedSet::decode(&bytes).unwrap();
            let found: Vec<(f64, &[u8])> = set.iter().map(|(name, score)| (score, name)).collect();
            prop_assert_eq!(found, expected);
        }
    }
}
