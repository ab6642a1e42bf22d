//! Tests sorted sets with fixed examples and with random operations checked against a map.

use proptest::prelude::*;

use super::*;

const UNCONDITIONAL: ZaddCondition =
    ZaddCondition { presence: PresenceCondition::Any, comparison: ScoreComparison::Any };

fn set(pairs: &[(&str, f64)]) -> SortedSet {
    pairs.iter().map(|(member, score)| (member.as_bytes(), *score)).collect()
}

fn members(set: &SortedSet) -> Vec<String> {
    set.iter().map(|(member, _)| member.escape_ascii().to_string()).collect()
}

#[test]
fn scores_order_members_and_members_break_ties() {
    let set = set(&[("b", 1.0), ("z", -1.0), ("a", 1.0), ("", f64::INFINITY)]);
    assert_eq!(members(&set), ["z", "a", "b", ""]);
    assert_eq!(set.find_ranks(&[b"b", b"x", b"z", b"b"]), [Some(2), None, Some(0), Some(2)]);
}

#[test]
fn zero_has_no_sign() {
    let mut set = set(&[("b", 0.0), ("a", -0.0)]);
    assert_eq!(members(&set), ["a", "b"]);
    assert_eq!(set.add(&[(b"b", -0.0)], UNCONDITIONAL), ScoreChangeCounts::default());
    assert!(set.iter().all(|(_, score)| score.is_sign_positive()));
}

#[test]
fn conditions() {
    let mut set = set(&[("a", 5.0)]);
    let mut add = |presence, comparison, score| {
        let changes = set.add(&[(b"a", score)], ZaddCondition { presence, comparison });
        (changes.total(), set.score(b"a"))
    };
    assert_eq!(add(PresenceCondition::Absent, ScoreComparison::Any, 6.0), (0, Some(5.0)));
    assert_eq!(add(PresenceCondition::Present, ScoreComparison::Any, 6.0), (1, Some(6.0)));
    assert_eq!(add(PresenceCondition::Any, ScoreComparison::Greater, 5.0), (0, Some(6.0)));
    assert_eq!(add(PresenceCondition::Any, ScoreComparison::Less, 5.0), (1, Some(5.0)));
    assert_eq!(add(PresenceCondition::Any, ScoreComparison::Any, 5.0), (0, Some(5.0)));
    let present =
        ZaddCondition { presence: PresenceCondition::Present, comparison: ScoreComparison::Any };
    assert_eq!(set.add(&[(b"b", 1.0)], present), ScoreChangeCounts::default());
    let greater =
        ZaddCondition { presence: PresenceCondition::Any, comparison: ScoreComparison::Greater };
    assert_eq!(set.add(&[(b"b", 1.0)], greater), ScoreChangeCounts { added: 1, updated: 0 });
}

#[test]
fn a_new_member_that_is_given_twice_is_added_once() {
    let mut set = SortedSet::default();
    let changes = set.add(&[(b"a", 1.0), (b"a", 2.0), (b"a", 2.0)], UNCONDITIONAL);
    assert_eq!(changes, ScoreChangeCounts { added: 1, updated: 1 });
    assert_eq!(set.iter().collect::<Vec<_>>(), [(&b"a"[..], 2.0)]);
}

#[test]
fn increments() {
    let mut set = set(&[("a", f64::INFINITY)]);
    let absent =
        ZaddCondition { presence: PresenceCondition::Absent, comparison: ScoreComparison::Any };
    assert_eq!(set.increment(b"a", f64::NEG_INFINITY, UNCONDITIONAL), Err(NotANumber));
    assert_eq!(set.increment(b"a", f64::NEG_INFINITY, absent), Ok(None));
    assert_eq!(set.score(b"a"), Some(f64::INFINITY));
    let added = ScoreChangeCounts { added: 1, updated: 0 };
    assert_eq!(set.increment(b"b", 2.5, UNCONDITIONAL), Ok(Some((2.5, added))));
    assert_eq!(
        set.increment(b"b", 0.0, UNCONDITIONAL),
        Ok(Some((2.5, ScoreChangeCounts::default())))
    );
}

#[test]
fn places() {
    let set = set(&[("a", 0.0), ("b", 1.0), ("c", 1.0), ("d", 2.0)]);
    let scores = |min: &str, max: &str| {
        set.rank_range_by_score(
            &Interval::parse_score_range(min.as_bytes(), max.as_bytes()).unwrap(),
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
    let set = set(&[("a", 0.0), ("b", 0.0), ("c", 0.0)]);
    let found = |min: &'static [u8], max: &'static [u8]| {
        set.rank_range_by_lex(&Interval::parse_lex_range(min, max).unwrap())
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
    let mut shrunk = set(&pairs);
    shrunk.remove(&[b"0"]);
    let mut bytes = Vec::new();
    shrunk.encode(&mut bytes);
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

#[derive(Clone, Debug)]
enum Step {
    Add(Vec<(u8, i8)>),
    Remove(Vec<u8>),
    Reload,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let member = 0u8..20;
    let step = prop_oneof![
        4 => prop::collection::vec((member.clone(), any::<i8>()), 1..9).prop_map(Step::Add),
        2 => prop::collection::vec(member, 1..5).prop_map(Step::Remove),
        1 => Just(Step::Reload),
    ];
    prop::collection::vec(step, 1..40)
}

proptest! {
    #[test]
    fn a_sorted_set_behaves_like_a_sorted_map(steps in steps()) {
        let mut set = SortedSet::default();
        let mut model = HashMap::new();
        for step in steps {
            match step {
                Step::Add(pairs) => {
                    let names: Vec<([u8; 1], f64)> =
                        pairs.iter().map(|(name, score)| ([*name], f64::from(*score))).collect();
                    let pairs: Vec<(&[u8], f64)> =
                        names.iter().map(|(name, score)| (&name[..], *score)).collect();
                    let before = model.len();
                    model.extend(names.iter().map(|(name, score)| (name.to_vec(), *score)));
                    prop_assert_eq!(set.add(&pairs, UNCONDITIONAL).added, model.len() - before);
                }
                Step::Remove(names) => {
                    let names: Vec<[u8; 1]> = names.into_iter().map(|name| [name]).collect();
                    let members: Vec<&[u8]> = names.iter().map(|name| &name[..]).collect();
                    let before = model.len();
                    model.retain(|name: &Vec<u8>, _| !members.contains(&&name[..]));
                    prop_assert_eq!(set.remove(&members), before - model.len());
                }
                Step::Reload => {
                    let mut bytes = Vec::new();
                    set.encode(&mut bytes);
                    set = SortedSet::decode(&bytes).unwrap();
                }
            }
            let mut expected: Vec<(f64, &[u8])> =
                model.iter().map(|(name, score)| (*score, &name[..])).collect();
            expected.sort_by(|one, other| one.partial_cmp(other).unwrap());
            let found: Vec<(f64, &[u8])> = set.iter().map(|(name, score)| (score, name)).collect();
            prop_assert_eq!(found, expected);
        }
    }
}
