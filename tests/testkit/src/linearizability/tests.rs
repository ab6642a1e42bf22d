//! Tests that the checker detects planted violations and agrees with a brute-force search.

use fastrand::Rng;

use super::ObservedReply::{Claimed, Done, Removed, Replaced, Sum, Value};
use super::Request::{Add, Claim, Expire, Read, Remove, Replace, Set};
use super::{Call, ObservedReply, Request, check};

/// A call in compact form: the request, its reply if any, and its start and end times.
type Line = (Request, Option<ObservedReply>, u64, u64);

fn calls(lines: &[Line]) -> Vec<Call<&'static str>> {
    let call = |(client, (request, answer, begun, ended)): (usize, &Line)| Call {
        client: client as u64,
        key: "k",
        request: *request,
        begun: *begun,
        end: answer.map(|answer| (answer, *ended)),
    };
    lines.iter().enumerate().map(call).collect()
}

fn is_linear(lines: &[Line]) -> bool {
    check(&calls(lines)).is_ok()
}

#[test]
fn single_copy_histories_are_linearizable() {
    let explained: [&[Line]; 11] = [
        &[],
        &[
            (Set(1), Some(Done), 0, 5),
            (Read, Some(Value(None)), 1, 2),
            (Read, Some(Value(Some(1))), 3, 4),
        ],
        &[
            (Set(1), None, 0, 0),
            (Read, Some(Value(None)), 5, 6),
            (Read, Some(Value(Some(1))), 9, 10),
        ],
        &[(Set(1), None, 0, 0), (Read, Some(Value(None)), 5, 6)],
        &[
            (Add(1), Some(Sum(2)), 0, 9),
            (Add(1), Some(Sum(1)), 0, 9),
            (Add(1), None, 0, 0),
            (Add(1), Some(Sum(4)), 10, 11),
        ],
        &[(Claim(1), Some(Claimed(true)), 0, 3), (Claim(2), Some(Claimed(false)), 1, 2)],
        &[
            (Set(1), Some(Done), 0, 1),
            (Remove, Some(Removed(true)), 2, 3),
            (Read, Some(Value(None)), 4, 5),
        ],
        // The final reply is possible only if three unanswered calls took effect in a row.
        &[
            (Set(9), Some(Done), 0, 1),
            (Remove, None, 2, 0),
            (Claim(4), None, 2, 0),
            (Add(1), None, 2, 0),
            (Add(1), Some(Sum(6)), 3, 4),
        ],
        // A call that starts exactly when another ends counts as concurrent with it.
        &[(Set(1), Some(Done), 0, 4), (Read, Some(Value(None)), 4, 5)],
        // Two histories with expiry. In the second, a value is set and expires without any client
        // reading it.
        &[
            (Set(1), Some(Done), 0, 1),
            (Expire(1), None, 3, 0),
            (Read, Some(Value(None)), 4, 5),
            (Replace(2), Some(Replaced(false)), 6, 7),
        ],
        &[
            (Set(1), Some(Done), 0, 1),
            (Replace(2), Some(Replaced(true)), 2, 3),
            (Set(3), None, 4, 0),
            (Expire(3), None, 4, 0),
            (Read, Some(Value(None)), 5, 6),
        ],
    ];
    for lines in explained {
        check(&calls(lines)).unwrap();
    }
}

#[test]
fn planted_violations_are_found() {
    let stale = [
        (Set(1), Some(Done), 0, 1),
        (Set(2), Some(Done), 2, 3),
        (Read, Some(Value(Some(1))), 4, 5),
    ];
    let lost = [(Set(1), Some(Done), 0, 1), (Read, Some(Value(None)), 2, 3)];
    let forth_and_back =
        [(Set(1), None, 0, 0), (Read, Some(Value(Some(1))), 2, 3), (Read, Some(Value(None)), 4, 5)];
    let counted_twice = [(Add(1), Some(Sum(1)), 0, 1), (Read, Some(Value(Some(2))), 2, 3)];
    let one_sum_for_two = [(Add(1), Some(Sum(1)), 0, 1), (Add(1), Some(Sum(1)), 0, 1)];
    let two_holders =
        [(Claim(1), Some(Claimed(true)), 0, 1), (Claim(2), Some(Claimed(true)), 2, 3)];
    let resurrected = [
        (Set(1), Some(Done), 0, 1),
        (Remove, Some(Removed(true)), 2, 3),
        (Read, Some(Value(Some(1))), 4, 5),
    ];
    let nobodys = [(Set(1), Some(Done), 0, 1), (Read, Some(Value(Some(7))), 2, 3)];
    let from_the_future = [(Read, Some(Value(Some(1))), 0, 1), (Set(1), None, 2, 0)];
    let unknown_done_twice = [
        (Set(1), None, 0, 0),
        (Read, Some(Value(Some(1))), 1, 2),
        (Set(2), Some(Done), 3, 4),
        (Read, Some(Value(Some(1))), 5, 6),
    ];
    let too_early =
        [(Set(1), Some(Done), 0, 1), (Read, Some(Value(None)), 2, 3), (Expire(1), None, 4, 0)];
    let anothers_time = [
        (Set(1), Some(Done), 0, 1),
        (Expire(1), None, 1, 0),
        (Replace(2), Some(Replaced(true)), 2, 3),
        (Read, Some(Value(None)), 4, 5),
    ];
    let back_from_expiry = [
        (Set(1), Some(Done), 0, 1),
        (Expire(1), None, 1, 0),
        (Read, Some(Value(None)), 2, 3),
        (Read, Some(Value(Some(1))), 4, 5),
    ];
    let found: [&[Line]; 13] = [
        &too_early,
        &anothers_time,
        &back_from_expiry,
        &stale,
        &lost,
        &forth_and_back,
        &counted_twice,
        &one_sum_for_two,
        &two_holders,
        &resurrected,
        &nobodys,
        &from_the_future,
        &unknown_done_twice,
    ];
    for lines in found {
        assert!(!is_linear(lines), "{lines:?}");
    }
}

#[test]
fn a_violation_is_reported_with_its_key_and_the_values_found() {
    let mut seen = calls(&[(Set(1), Some(Done), 0, 1), (Read, Some(Value(None)), 2, 3)]);
    seen.push(Call { key: "another", ..calls(&[(Read, Some(Value(None)), 0, 1)]).swap_remove(0) });
    let why = check(&seen).unwrap_err();
    assert!(why.starts_with("\"k\" is not linearizable: when 1 of 2 answers"), "{why}");
    assert!(why.contains("value is Some(1)") && why.contains("2..3 client 1: Read"), "{why}");
}

fn any_request(random: &mut Rng) -> Request {
    match random.u64(..5) {
        0 => Read,
        1 => Set(random.u64(..3)),
        2 => Add(1 + random.u64(..2)),
        3 => Remove,
        _ => Claim(random.u64(..3)),
    }
}

fn any_request_with_expiry(random: &mut Rng) -> Request {
    match random.u64(..6) {
        0 => Read,
        1 => Set(random.u64(..3)),
        2 => Remove,
        3 => Claim(random.u64(..3)),
        4 => Replace(random.u64(..3)),
        _ => Expire(random.u64(..3)),
    }
}

fn any_answer(random: &mut Rng, request: Request) -> ObservedReply {
    match request {
        Read => Value(Some(random.u64(..4)).filter(|value| *value > 0)),
        Set(_) | Expire(_) => Done,
        Replace(_) => Replaced(random.bool()),
        Add(_) => Sum(1 + random.u64(..5)),
        Remove => Removed(random.bool()),
        Claim(_) => Claimed(random.bool()),
    }
}

#[test]
fn it_agrees_with_trying_every_order() {
    agrees_with_trying_every_order(any_request);
}

#[test]
fn it_agrees_with_brute_force_on_expiring_values() {
    agrees_with_trying_every_order(any_request_with_expiry);
}

fn agrees_with_trying_every_order(ask: impl Fn(&mut Rng) -> Request) {
    let mut random = Rng::with_seed(7);
    let mut linear = 0;
    let mut not = 0;
    for _ in 0..30_000 {
        let lines: Vec<Line> = (0..2 + random.u64(..5))
            .map(|_| {
                let request = ask(&mut random);
                let begun = random.u64(..12);
                let answer = any_answer(&mut random, request);
                // An `Expire` request never gets a reply. A `Replace` request must always get one
                // in this test, because the checker's result is not exact for unanswered `Replace`
                // requests.
                let is_answered = match request {
                    Expire(_) => false,
                    Replace(_) => true,
                    _ => random.u64(..3) > 0,
                };
                (request, is_answered.then_some(answer), begun, begun + random.u64(..7))
            })
            .collect();
        let expected = has_order(&lines, None, &mut vec![false; lines.len()]);
        assert_eq!(is_linear(&lines), expected, "{lines:?}");
        if expected { linear += 1 } else { not += 1 }
    }
    assert!(linear > 3000 && not > 3000, "{linear} linear, {not} not");
}

/// Returns whether a valid linearization exists, by trying every order.
fn has_order(lines: &[Line], value: Option<u64>, done: &mut Vec<bool>) -> bool {
    let awaited = |done: &[bool], at: usize| !done[at] && lines[at].1.is_some();
    if (0..lines.len()).all(|at| !awaited(done, at)) {
        return true;
    }
    for at in 0..lines.len() {
        let (request, answer, begun, _) = lines[at];
        let is_blocked =
            (0..lines.len()).any(|other| awaited(done, other) && lines[other].3 < begun);
        let (answered, after) = request.apply(value);
        if done[at] || is_blocked || answer.is_some_and(|answer| answer != answered) {
            continue;
        }
        done[at] = true;
        if has_order(lines, after, done) {
            return true;
        }
        done[at] = false;
    }
    false
}

/// Generates a linearizable history of `rounds` calls by running them on a single value and
/// dropping some of the replies.
fn long_history(
    random: &mut Rng,
    rounds: u64,
    ask: impl Fn(&mut Rng, u64) -> Request,
) -> Vec<Line> {
    let mut lines = Vec::new();
    let mut value = None;
    for done in 0..rounds {
        let request = ask(random, done);
        let (answer, after) = request.apply(value);
        let is_seen = random.u64(..40) > 0;
        if is_seen || random.u64(..2) == 0 {
            value = after;
        }
        // The call's interval contains the time at which it took effect.
        let begun = done.saturating_sub(random.u64(..7));
        let ended = done + random.u64(..7);
        lines.push((request, is_seen.then_some(answer), begun, ended));
    }
    lines
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn long_histories_with_many_unknown_outcomes_are_checked_quickly() {
    let mut random = Rng::with_seed(11);
    let register = long_history(&mut random, 20_000, |random, done| match random.u64(..6) {
        0 | 1 => Set(done),
        2 => Claim(done),
        3 => Remove,
        _ => Read,
    });
    let counter = long_history(&mut random, 20_000, |random, _| match random.u64(..2) {
        0 => Add(1),
        _ => Read,
    });
    for mut lines in [register, counter] {
        check(&calls(&lines)).unwrap();
        // Make the last read return a value that no client ever wrote.
        let wrong = lines.iter().rposition(|line| matches!(line.1, Some(Value(_)))).unwrap();
        lines[wrong].1 = Some(Value(Some(u64::MAX)));
        assert!(!is_linear(&lines));
    }
}
