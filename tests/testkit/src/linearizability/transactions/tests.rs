//! Tests the transaction checker with an example of each anomaly, and against a brute-force search.

use super::{AnomalyKind, Outcome, Step, Transaction, check};

/// Parses a history of comma-separated transactions. `x+1` appends 1 to list `x`, `x=12` reads the
/// values 1 and 2, and `3-4` gives the start and end times. `!` marks an abort and `?` an unknown
/// outcome. Transactions without times are all concurrent.
fn history(text: &str) -> Vec<Transaction<u8>> {
    let digit = |it: &u8| u64::from(it - b'0');
    let transaction = |text: &str| {
        let mut steps = Vec::new();
        let mut begun = 0;
        let mut outcome = Outcome::Committed(9);
        for word in text.split_whitespace() {
            match word.as_bytes() {
                b"!" => outcome = Outcome::Aborted,
                b"?" => outcome = Outcome::Unknown,
                [from, b'-', to] => (begun, outcome) = (digit(from), Outcome::Committed(digit(to))),
                [key, b'+', value] => steps.push(Step::Append(*key, digit(value))),
                [key, b'=', all @ ..] => {
                    steps.push(Step::Read(*key, all.iter().map(digit).collect()))
                }
                _ => panic!("{word}"),
            }
        }
        Transaction { steps, begun, outcome }
    };
    text.split(',').map(transaction).collect()
}

#[test]
fn each_anomaly_is_found() {
    for (name, text, kind) in [
        ("value of another list", "y+1, x=1", AnomalyKind::UnwrittenValue),
        ("applied twice", "x+1, x=11", AnomalyKind::DuplicateValue),
        ("aborted read", "x+1 !, x+2, x=12", AnomalyKind::AbortedRead),
        ("intermediate read", "x+1 x+2, x=1", AnomalyKind::IntermediateRead),
        ("interleaved appends", "x+1 x+2, x+3, x=132", AnomalyKind::IntermediateRead),
        ("own append missed", "x+1 x=", AnomalyKind::InternalRead),
        ("own later append read", "x=1 x+1", AnomalyKind::InternalRead),
        ("split brain", "x+1, x+2, x=1, x=2", AnomalyKind::IncompatibleOrder),
        ("dirty write", "x+1 y+1, x+2 y+2, x=12 y=21", AnomalyKind::WriteCycle),
        ("circular flow", "x+1 y=2, y+2 x=1", AnomalyKind::ReadCycle),
        ("lost update", "x= x+1, x= x+2", AnomalyKind::AntiDependencyCycle),
        ("read skew", "x+1 y+1, x=1 y=", AnomalyKind::AntiDependencyCycle),
        ("write skew", "x= y+1, y= x+2", AnomalyKind::AntiDependencyCycle),
        ("unrepeatable read", "x+1, x= x=1", AnomalyKind::AntiDependencyCycle),
        ("long fork", "x+1, y+2, x=1 y=, x= y=2", AnomalyKind::AntiDependencyCycle),
        ("half of an unknown one", "x+1 y+1 ?, x=1 y=", AnomalyKind::AntiDependencyCycle),
        ("lost write", "0-1 x+1, 2-3 y=, 4-5 x=", AnomalyKind::RealTimeCycle),
        ("read from the future", "0-1 x=1, 2-3 x+1 ?", AnomalyKind::RealTimeCycle),
        ("reversed writes", "0-1 x+1, 2-3 y+2, x= y=2", AnomalyKind::RealTimeCycle),
        ("unknown one taken back", "x+1 ?, 0-1 x=1, 2-3 x=", AnomalyKind::RealTimeCycle),
    ] {
        assert_eq!(check(&history(text)).map_err(|it| it.kind), Err(kind), "{name}");
    }
}

#[test]
fn an_unknown_outcome_takes_effect_late_or_never() {
    for text in ["x+1 y=7 ?, 5-6 x=", "x+1 y+1 ?, 1-2 x= x+2, 3-4 x=21 y=1", "0-1 x+1, 1-2 x="] {
        assert!(check(&history(text)).is_ok(), "{text}");
    }
}

#[test]
fn only_the_transactions_of_the_cycle_are_shown() {
    let history = history("0-1 x+1, 2-3 y+2, 4-5 x=");
    let expected = [0, 2].map(|place| format!("{:?}", history[place]));
    assert_eq!(check(&history).unwrap_err().evidence, expected);
}

/// Returns whether some serial order of the transactions explains their reads, by trying every
/// order.
fn has_order(left: &[Transaction<usize>], lists: &[Vec<u64>; 2]) -> bool {
    let is_next = |(place, next): (usize, &Transaction<usize>)| {
        let precedes =
            |it: &Transaction<_>| matches!(it.outcome, Outcome::Committed(end) if end < next.begun);
        let mut lists = lists.clone();
        let mut rest = left.to_vec();
        for step in rest.remove(place).steps {
            match step {
                Step::Append(key, value) => lists[key].push(value),
                Step::Read(key, seen) if lists[key] == seen || next.outcome == Outcome::Unknown => {
                }
                Step::Read(..) => return false,
            }
        }
        next.outcome != Outcome::Aborted && !rest.iter().any(precedes) && has_order(&rest, &lists)
    };
    left.iter().all(|it| !matches!(it.outcome, Outcome::Committed(_)))
        || left.iter().enumerate().any(is_next)
}

/// Generates a serial history, with occasional stale reads, lost appends, and incorrect times and
/// outcomes.
fn random_history(random: &mut fastrand::Rng) -> Vec<Transaction<usize>> {
    let mut lists = [Vec::new(), Vec::new()];
    let mut history = Vec::new();
    for number in 0..5 {
        let mut steps = Vec::new();
        for value in (number * 3..).take(random.usize(1..=3)) {
            let key = random.usize(..2);
            let is_faulty = random.u8(..12) == 0;
            if random.bool() {
                lists[key].extend((!is_faulty).then_some(value));
                steps.push(Step::Append(key, value));
            } else {
                let length = lists[key].len().saturating_sub(usize::from(is_faulty));
                steps.push(Step::Read(key, lists[key][..length].to_vec()));
            }
        }
        let begun = number + random.u64(..4);
        let outcome = match random.u8(..20) {
            0 => Outcome::Aborted,
            1..5 => Outcome::Unknown,
            _ => Outcome::Committed(begun + random.u64(..5)),
        };
        history.push(Transaction { steps, begun, outcome });
    }
    random.shuffle(&mut history);
    history
}

#[test]
fn it_agrees_with_a_search_through_all_orders() {
    let mut random = fastrand::Rng::with_seed(0);
    let mut valid = 0;
    for _ in 0..20_000 {
        let history = random_history(&mut random);
        let expected = has_order(&history, &Default::default());
        assert_eq!(check(&history).is_ok(), expected, "{history:#?}");
        valid += usize::from(expected);
    }
    assert!((4_000..16_000).contains(&valid), "{valid}");
}
