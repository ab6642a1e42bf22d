//! Searches for an order of the calls on one key that explains all of their replies.
//!
//! As in the algorithm of Wing and Gong, an answered call may come next if no remaining call ended
//! before it began, and if its reply is consistent with the current value. The search is
//! breadth-first: each step extends every partial order found so far by one call.
//!
//! ```text
//!  empty order ─▶ all valid orders of 1 call ─▶ of 2 calls ─▶ … ─▶ of all calls: linearizable
//!                                                   └─▶ none can be extended: not linearizable
//! ```
//!
//! Three rules keep the number of partial orders small, however many calls are unanswered, without
//! excluding any solution:
//!
//! * A call that changes nothing (a read, or a claim or removal without effect) is added as soon as
//!   its reply is consistent. No alternatives are explored, because it cannot affect later calls.
//! * Unanswered calls are added only directly before an answered call whose reply could not be
//!   explained otherwise ([`UnansweredCalls`]).
//! * If two partial orders differ only in the unanswered calls that they use, and one uses a subset
//!   of the other's, only that one is kept.

use std::collections::BTreeMap;
use std::fmt::{Display, Formatter, Result as Formatted, Write};
use std::rc::Rc;

use crate::linearizability::call::{Call, ObservedReply, Request};
use crate::linearizability::unknown::{Precondition, UnansweredCalls};

struct Answered {
    client: u64,
    request: Request,
    begun: u64,
    answer: ObservedReply,
    ended: u64,
}

pub struct LinearizationSearch {
    /// The calls that received a reply, sorted by start time.
    answered: Vec<Answered>,
    unknown: UnansweredCalls,
}

/// A prefix of a candidate linearization: the calls ordered so far and the resulting value.
#[derive(Clone)]
struct PartialOrder {
    at: SearchPosition,
    /// The indexes of the unanswered calls that this ordering includes so far, in ascending order.
    used: Rc<Vec<usize>>,
}

/// A state of the linearizability search: which answered calls have been ordered, and the key's
/// resulting value. It does not record which unanswered calls were used to get there.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct SearchPosition {
    /// The index of the first answered call that has not been ordered yet.
    first: usize,
    /// The indexes of the calls after `first` that have already been ordered, in ascending order.
    ahead: Vec<usize>,
    value: Option<u64>,
}

/// Maps each reachable search position to the minimal sets of unanswered calls needed to reach it.
type PartialOrders = BTreeMap<SearchPosition, Vec<Rc<Vec<usize>>>>;

/// Adds a partial order, unless an equivalent or better one exists.
fn add(places: &mut PartialOrders, place: PartialOrder) {
    let within = |some: &[usize], others: &[usize]| {
        some.iter().all(|number| others.binary_search(number).is_ok())
    };
    let ways = places.entry(place.at).or_default();
    if !ways.iter().any(|way| within(way, &place.used)) {
        ways.retain(|way| !within(&place.used, way));
        ways.push(place.used);
    }
}

impl SearchPosition {
    fn has(&self, call: usize) -> bool {
        call < self.first || self.ahead.binary_search(&call).is_ok()
    }

    /// Returns the search position that results from linearizing the answered call `call` next.
    /// `value` is the key's value after that call.
    fn after(&self, call: usize, value: Option<u64>) -> SearchPosition {
        let mut next = SearchPosition { first: self.first, ahead: self.ahead.clone(), value };
        let place = next.ahead.partition_point(|other| *other < call);
        next.ahead.insert(place, call);
        let run = next.ahead.iter().zip(next.first..).take_while(|(call, at)| *call == at).count();
        next.ahead.drain(..run);
        next.first += run;
        next
    }
}

impl Answered {
    /// Returns the value after this call, or `None` if its reply is inconsistent with the key
    /// holding `value` beforehand.
    fn fits(&self, value: Option<u64>) -> Option<Option<u64>> {
        let (answer, after) = self.request.apply(value);
        (answer == self.answer).then_some(after)
    }

    fn is_read_only(&self) -> bool {
        matches!(
            self.answer,
            ObservedReply::Value(_)
                | ObservedReply::Removed(false)
                | ObservedReply::Claimed(false)
                | ObservedReply::Replaced(false)
        )
    }

    /// Returns the state that the key must be in beforehand to explain this call's reply.
    fn needs(&self) -> Precondition {
        match (self.request, self.answer) {
            (_, ObservedReply::Value(Some(value))) => Precondition::Number(value),
            (Request::Add(more), ObservedReply::Sum(sum)) => {
                Precondition::Number(sum.wrapping_sub(more))
            }
            (
                _,
                ObservedReply::Removed(true)
                | ObservedReply::Claimed(false)
                | ObservedReply::Replaced(true),
            ) => Precondition::Something,
            _ => Precondition::Nothing,
        }
    }
}

impl Display for Answered {
    fn fmt(&self, f: &mut Formatter<'_>) -> Formatted {
        let Answered { client, request, begun, answer, ended } = self;
        write!(f, "{begun}..{ended} client {client}: {request:?}: {answer:?}")
    }
}

impl LinearizationSearch {
    pub fn new<Key>(calls: &[&Call<Key>]) -> LinearizationSearch {
        let mut answered = Vec::new();
        let mut unknown = Vec::new();
        for call in calls {
            let client = call.client;
            let request = call.request;
            let begun = call.begun;
            match call.end {
                Some((answer, ended)) => {
                    answered.push(Answered { client, request, begun, answer, ended });
                }
                None => unknown.push((request, begun)),
            }
        }
        answered.sort_by_key(|call| (call.begun, call.ended));
        let needed = answered.iter().filter_map(|call| match call.needs() {
            Precondition::Number(number) => Some(number),
            _ => None,
        });
        let adds = calls.iter().any(|call| matches!(call.request, Request::Add(_)));
        let unknown = UnansweredCalls::new(unknown, &needed.collect(), adds);
        LinearizationSearch { answered, unknown }
    }

    /// Searches for a valid linearization. On failure, the error describes the longest partial
    /// order found.
    pub fn run(&self) -> Result<(), String> {
        let start = SearchPosition { first: 0, ahead: Vec::new(), value: None };
        let mut places = PartialOrders::from([(start, vec![Rc::default()])]);
        for taken in 0..self.answered.len() {
            let mut next = PartialOrders::new();
            for (at, ways) in &places {
                for used in ways {
                    let place = PartialOrder { at: at.clone(), used: Rc::clone(used) };
                    self.extensions(&place).into_iter().for_each(|place| add(&mut next, place));
                }
            }
            if next.is_empty() {
                return Err(self.explain(taken, &places));
            }
            places = next;
        }
        Ok(())
    }

    /// Returns the answered calls that may come next, and the earliest end time of any remaining
    /// call.
    fn next(&self, at: &SearchPosition) -> (Vec<usize>, u64) {
        let mut calls = Vec::new();
        let mut deadline = u64::MAX;
        for (index, call) in self.answered.iter().enumerate().skip(at.first) {
            if call.begun > deadline {
                break;
            }
            if !at.has(index) {
                calls.push(index);
                deadline = deadline.min(call.ended);
            }
        }
        calls.retain(|index| self.answered[*index].begun <= deadline);
        (calls, deadline)
    }

    /// Returns the partial orders that extend `place` by one answered call.
    fn extensions(&self, place: &PartialOrder) -> Vec<PartialOrder> {
        let PartialOrder { at, used } = place;
        let (calls, deadline) = self.next(at);
        let take = |index: usize, after: Option<u64>, used: &Rc<Vec<usize>>| PartialOrder {
            at: at.after(index, after),
            used: Rc::clone(used),
        };
        let looks = |index: &&usize| {
            let call = &self.answered[**index];
            call.is_read_only() && call.fits(at.value).is_some()
        };
        if let Some(index) = calls.iter().find(looks) {
            return vec![take(*index, at.value, used)];
        }
        let mut places = Vec::new();
        for index in calls {
            let call = &self.answered[index];
            if let Some(after) = call.fits(at.value) {
                places.push(take(index, after, used));
                continue;
            }
            for way in self.unknown.candidate_sequences(at.value, &call.needs(), used, deadline) {
                places.extend(call.fits(way.value).map(|after| take(index, after, &way.used)));
            }
        }
        places
    }

    /// Describes why the search is stuck. `places` holds the partial orders that the last step
    /// reached, and the first of them is shown as an example.
    fn explain(&self, taken: usize, places: &PartialOrders) -> String {
        let Some((at, ways)) = places.first_key_value() else { return String::new() };
        let (calls, deadline) = self.next(at);
        let mut text = format!(
            "when {taken} of {} answers are explained, the value is {:?}, and none of these can be next:",
            self.answered.len(),
            at.value
        );
        for index in calls {
            let _ = write!(text, "\n  {}", self.answered[index]);
        }
        text.push_str("\nTaken before:");
        let before = (0..self.answered.len()).filter(|index| at.has(*index));
        let mut before: Vec<&Answered> = before.map(|index| &self.answered[index]).collect();
        before.sort_by_key(|call| call.ended);
        for call in before.iter().skip(before.len().saturating_sub(8)) {
            let _ = write!(text, "\n  {call}");
        }
        text.push_str("\nWithout an answer, and not needed so far:");
        for (request, begun) in self.unknown.unused_calls(&ways[0], deadline) {
            let _ = write!(text, "\n  {begun}.. {request:?}");
        }
        text
    }
}
