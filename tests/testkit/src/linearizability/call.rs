//! Calls: requests of clients and their replies.

/// A request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request {
    /// Read the value.
    Read,
    /// Set the value.
    Set(u64),
    /// Add to the value and return the sum. A missing value counts as 0.
    Add(u64),
    /// Remove the value and return whether it existed.
    Remove,
    /// Set the value if there is none, and return whether it was set: a lock.
    Claim(u64),
    /// Replace an existing value, and return whether there was one.
    Replace(u64),
    /// Expiry of this value. It has an effect only if the key still has the value, and it has no
    /// reply.
    Expire(u64),
}

/// A reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The value, or `None`.
    Value(Option<u64>),
    /// The value is set.
    Done,
    /// The sum.
    Sum(u64),
    /// Whether the value existed.
    Removed(bool),
    /// Whether the value was set.
    Claimed(bool),
    /// Whether a value was replaced.
    Replaced(bool),
}

impl Request {
    /// The reply for a given value, and the value after the call.
    pub fn apply(self, value: Option<u64>) -> (Answer, Option<u64>) {
        match self {
            Request::Read => (Answer::Value(value), value),
            Request::Set(new) => (Answer::Done, Some(new)),
            Request::Add(more) => {
                let sum = value.unwrap_or(0).wrapping_add(more);
                (Answer::Sum(sum), Some(sum))
            }
            Request::Remove => (Answer::Removed(value.is_some()), None),
            Request::Claim(new) => (Answer::Claimed(value.is_none()), value.or(Some(new))),
            Request::Replace(new) => (Answer::Replaced(value.is_some()), value.and(Some(new))),
            Request::Expire(old) => (Answer::Done, value.filter(|value| *value != old)),
        }
    }
}

/// A request with the time at which it was sent and, if known, its reply. All times are of one
/// clock, in any unit.
#[derive(Clone, Debug)]
pub struct Call<Key> {
    /// The client, for messages.
    pub client: u64,
    pub key: Key,
    pub request: Request,
    /// The time at which it was sent.
    pub begun: u64,
    /// The reply and its time. `None` if the outcome is unknown.
    pub end: Option<(Answer, u64)>,
}
