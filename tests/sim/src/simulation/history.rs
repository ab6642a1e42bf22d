//! The history of all client requests and their replies, which is the input to the linearizability
//! check.

use std::sync::Arc;

use aryavarth_testkit::linearizability::{ObservedReply, Request};
use parking_lot::{Mutex, MutexGuard};

use super::expiry::{Deadline, Deadlines};

/// Values written to expiring keys are greater than this number, which distinguishes them from all
/// other values.
const EXPIRING_VALUE_BASE: u64 = 1 << 40;

/// A request on one key, in the form that the linearizability checker expects. Timestamps are in
/// microseconds.
pub type Call = aryavarth_testkit::linearizability::Call<Vec<u8>>;

/// Creates a call that starts at `now` and has not been answered yet.
pub fn begin_call(client: u64, key: &[u8], request: Request, now: u64) -> Call {
    Call { client, key: key.to_vec(), request, begun: now, end: None }
}

/// Completes `call` with the answer that arrived at `now`.
pub fn complete_call(call: Call, answer: ObservedReply, now: u64) -> Call {
    Call { end: Some((answer, now)), ..call }
}

/// The record of all client calls in a run. Clones share the same history.
#[derive(Clone, Debug, Default)]
pub struct History(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    calls: Vec<Call>,
    deadlines: Deadlines,
    /// Number of unique values handed out so far for expiring keys.
    values: u64,
}

impl History {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Records a call that has completed or whose outcome is unknown.
    pub fn add(&self, call: Call) {
        self.state().calls.push(call);
    }

    /// Records a call on an expiring key, together with the deadline of its value.
    ///
    /// # Errors
    /// Fails if the same value was previously seen with a different deadline.
    pub fn add_with_deadline(&self, call: Call, deadline: Option<Deadline>) -> Result<(), String> {
        let mut state = self.state();
        let answer = call.end.map(|(answer, _)| answer);
        state.deadlines.record((call.request, answer), deadline)?;
        state.calls.push(call);
        Ok(())
    }

    /// Returns a unique value that has never been written to any key.
    pub fn next_unique_value(&self) -> u64 {
        let mut state = self.state();
        state.values += 1;
        EXPIRING_VALUE_BASE + state.values
    }

    /// Returns a copy of the deadlines recorded for expiring values.
    pub fn deadlines(&self) -> Deadlines {
        self.state().deadlines.clone()
    }

    /// Returns a copy of all calls recorded so far.
    pub fn calls(&self) -> Vec<Call> {
        self.state().calls.clone()
    }

    /// Returns the total number of calls and the number that were answered.
    pub fn call_counts(&self) -> (usize, usize) {
        let calls = &self.state().calls;
        (calls.len(), calls.iter().filter(|call| call.end.is_some()).count())
    }
}
