//! Handles calls that never got a reply. Such a call may still have taken effect, which can explain
//! the replies to other calls.
//!
//! An unanswered call has no end time. In any valid order, it can therefore be postponed until
//! directly before an answered call that cannot be explained without it, or omitted if there is no
//! such call. The search only tries that position, and only sequences of this form:
//!
//! ```text
//!  [a set or a removal]  [a set-if-absent]  [increments]  ─▶ the answered call
//! ```
//!
//! Longer sequences are unnecessary, because a set or removal overwrites the effect of everything
//! before it. An expiry acts as a removal only if the key holds the value that expires. It is used
//! in preference to a real removal, which is saved because it works in any state. A set followed by
//! its expiry is used only if neither is available. An unanswered replacement is treated as a set,
//! so the checker may accept some invalid histories. Among identical calls, the one that began
//! first is as good as any other.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::rc::Rc;

use crate::linearizability::call::Request;

/// The state that a key must be in for a call to get the reply that it got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precondition {
    Nothing,
    Something,
    /// The key must hold this value. If the call is an increment, a missing key is treated as
    /// holding 0.
    Number(u64),
}

/// A sequence of unanswered calls that could come next in the linearization.
pub struct CallSequence {
    /// The value of the key after the sequence.
    pub value: Option<u64>,
    /// The indexes of all unanswered calls used so far, including this sequence, in ascending
    /// order.
    pub used: Rc<Vec<usize>>,
}

/// The start time and index of an unanswered call.
type Open = (u64, usize);

/// The unanswered calls on one key. Identical calls are grouped together and sorted by start time.
#[derive(Default)]
pub struct UnansweredCalls {
    /// The request and start time of every unanswered call. The other fields index into this list.
    calls: Vec<(Request, u64)>,
    sets: BTreeMap<u64, Vec<Open>>,
    claims: BTreeMap<u64, Vec<Open>>,
    adds: BTreeMap<u64, Vec<Open>>,
    removals: Vec<Open>,
    expiries: BTreeMap<u64, Vec<Open>>,
    /// Unanswered writes whose values no client ever read. They can only be used to explain why the
    /// key existed, not what it contained.
    unseen: Vec<Open>,
}

/// Returns the first unused call in a group of identical calls, provided that it began by
/// `deadline`.
fn first(alike: &[Open], used: &[usize], deadline: u64) -> Option<usize> {
    let open = alike.iter().take_while(|(begun, _)| *begun <= deadline);
    open.map(|(_, number)| *number).find(|number| used.binary_search(number).is_err())
}

fn with(used: &[usize], number: usize) -> Vec<usize> {
    let mut used = used.to_vec();
    used.insert(used.partition_point(|other| *other < number), number);
    used
}

impl UnansweredCalls {
    /// Groups the unanswered `calls`. `needed` contains the values that the key must have held to
    /// explain the replies to the answered calls. `adds` is true if the history contains any
    /// increment, answered or not.
    pub fn new(
        mut calls: Vec<(Request, u64)>,
        needed: &BTreeSet<u64>,
        adds: bool,
    ) -> UnansweredCalls {
        calls.sort_by_key(|(_, begun)| *begun);
        let mut unknown = UnansweredCalls::default();
        let mut expiring = BTreeSet::new();
        for (request, _) in &mut calls {
            match *request {
                Request::Replace(value) => *request = Request::Set(value),
                Request::Expire(value) => drop(expiring.insert(value)),
                _ => {}
            }
        }
        for (number, (request, begun)) in calls.iter().enumerate() {
            let is_unseen = |value| !adds && !needed.contains(value) && !expiring.contains(value);
            let alike = match request {
                // An unanswered read has no effect, so it can be ignored.
                Request::Read => continue,
                Request::Set(value) | Request::Claim(value) if is_unseen(value) => {
                    &mut unknown.unseen
                }
                Request::Set(value) | Request::Replace(value) => {
                    unknown.sets.entry(*value).or_default()
                }
                Request::Claim(value) => unknown.claims.entry(*value).or_default(),
                Request::Add(more) => unknown.adds.entry(*more).or_default(),
                Request::Remove => &mut unknown.removals,
                Request::Expire(value) => unknown.expiries.entry(*value).or_default(),
            };
            alike.push((*begun, number));
        }
        UnansweredCalls { calls, ..unknown }
    }

    /// Returns the sequences of unanswered calls that would change the key from `value` to a state
    /// that satisfies `needs`. Calls that are already in `used` are not considered.
    pub fn candidate_sequences(
        &self,
        value: Option<u64>,
        needs: &Precondition,
        used: &Rc<Vec<usize>>,
        deadline: u64,
    ) -> Vec<CallSequence> {
        let mut rows = SequenceSearch { unknown: self, deadline, found: Vec::new() };
        match *needs {
            Precondition::Nothing => {
                rows.found.extend(rows.emptied(value, used).into_iter().map(|used| (None, used)));
            }
            Precondition::Something => {
                if let Some(number) = first(&self.unseen, used, deadline) {
                    let value = self.calls[number].0.apply(None).1;
                    rows.found.push((value, with(used, number)));
                }
                for calls in [&self.sets, &self.claims, &self.adds] {
                    rows.found.extend(rows.unused(calls, 0..=u64::MAX, used));
                }
            }
            Precondition::Number(number) => rows.reach(number, value, used),
        }
        let found = rows.found.into_iter();
        found.map(|(value, used)| CallSequence { value, used: Rc::new(used) }).collect()
    }

    /// Returns the unused calls that began by `deadline`.
    pub fn unused_calls(
        &self,
        used: &[usize],
        deadline: u64,
    ) -> impl Iterator<Item = (Request, u64)> {
        let calls = self.calls.iter().enumerate().filter(move |(number, (_, begun))| {
            *begun <= deadline && used.binary_search(number).is_err()
        });
        calls.map(|(_, call)| *call)
    }
}

/// Collects candidate sequences of unanswered calls. Each sequence is represented by the value that
/// it produces and the set of calls that it uses.
struct SequenceSearch<'a> {
    unknown: &'a UnansweredCalls,
    deadline: u64,
    found: Vec<(Option<u64>, Vec<usize>)>,
}

impl SequenceSearch<'_> {
    /// For each operand in `numbers`, looks in `calls` for an unused call with that operand. Each
    /// call found is returned as a sequence of length one.
    fn unused(
        &self,
        calls: &BTreeMap<u64, Vec<Open>>,
        numbers: RangeInclusive<u64>,
        used: &[usize],
    ) -> Vec<(Option<u64>, Vec<usize>)> {
        let calls = calls.range(numbers).filter_map(|(number, alike)| {
            Some((Some(*number), with(used, first(alike, used, self.deadline)?)))
        });
        calls.collect()
    }

    /// Returns the sequences of calls after which the key has no value.
    fn emptied(&self, value: Option<u64>, used: &[usize]) -> Vec<Vec<usize>> {
        let UnansweredCalls { sets, removals, expiries, .. } = self.unknown;
        let open = |alike: Option<&Vec<Open>>| first(alike?, used, self.deadline);
        let own = value.and_then(|value| open(expiries.get(&value)));
        if let Some(one) = own.or_else(|| open(Some(removals))) {
            return vec![with(used, one)];
        }
        let both = expiries.iter().filter_map(|(value, alike)| {
            Some(with(&with(used, open(sets.get(value))?), open(Some(alike))?))
        });
        both.collect()
    }

    /// Collects the sequences of unanswered calls that would change the key's value from `value` to
    /// `number`.
    fn reach(&mut self, number: u64, value: Option<u64>, used: &[usize]) {
        let most = self.most_added(used);
        let numbers = number.saturating_sub(most)..=number;
        let mut starts = vec![(value, used.to_vec())];
        starts.extend(self.unused(&self.unknown.sets, numbers.clone(), used));
        starts.extend(self.emptied(value, used).into_iter().map(|used| (None, used)));
        let empty: Vec<_> = starts.iter().filter(|(value, _)| value.is_none()).cloned().collect();
        for (_, used) in empty {
            starts.extend(self.unused(&self.unknown.claims, numbers.clone(), &used));
        }
        for (value, used) in starts {
            match number.checked_sub(value.unwrap_or(0)) {
                Some(0) => self.found.push((value, used)),
                Some(left) if left <= most => self.sum(number - left, left, &used, 1),
                _ => {}
            }
        }
    }

    /// Collects every combination of unused increments that adds up to a target sum (`left`). The
    /// amounts are chosen in ascending order, and `least` is the smallest amount allowed.
    fn sum(&mut self, from: u64, left: u64, used: &[usize], least: u64) {
        if left == 0 {
            self.found.push((Some(from), used.to_vec()));
        }
        if left < least {
            return;
        }
        for (more, alike) in self.unknown.adds.range(least..=left) {
            if let Some(number) = first(alike, used, self.deadline) {
                self.sum(from + more, left - more, &with(used, number), *more);
            }
        }
    }

    /// Returns the most that increments with unknown outcomes could have added. Only those that
    /// began by the deadline and are not in `used` are counted.
    fn most_added(&self, used: &[usize]) -> u64 {
        let each = self.unknown.adds.iter().map(|(more, alike)| {
            let open = alike.iter().filter(|(begun, number)| {
                *begun <= self.deadline && used.binary_search(number).is_err()
            });
            more.saturating_mul(open.count() as u64)
        });
        each.fold(0, u64::saturating_add)
    }
}
