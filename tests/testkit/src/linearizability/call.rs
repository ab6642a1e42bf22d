//! The calls that make up a history, each consisting of a client's request and its reply.

/// An operation that a client requests on a single key.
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
    /// Set the value only if there is none, as when acquiring a lock, and return whether it was
    /// set.
    Claim(u64),
    /// Replace an existing value, and return whether there was one.
    Replace(u64),
    /// Expire the given value. This takes effect only if the key still holds that value, and never
    /// has a reply.
    Expire(u64),
}

/// The reply that a client received for a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObservedReply {
    /// The value that was read, or `None` if the key did not exist.
    Value(Option<u64>),
    /// Confirms that the value was set.
    Done,
    /// The key's new value after an increment.
    Sum(u64),
    /// Whether there was a value to remove.
    Removed(bool),
    /// Whether the key was claimed. A claim succeeds only if the key has no value.
    Claimed(bool),
    /// Whether a value was replaced.
    Replaced(bool),
}

impl Request {
    /// Applies the request to a key holding `value`, and returns the expected reply and the new
    /// value.
    pub fn apply(self, value: Option<u64>) -> (ObservedReply, Option<u64>) {
        match self {
            Request::Read => (ObservedReply::Value(value), value),
            Request::Set(new) => (ObservedReply::Done, Some(new)),
            Request::Add(more) => {
                let sum = value.unwrap_or(0).wrapping_add(more);
                (ObservedReply::Sum(sum), Some(sum))
            }
            Request::Remove => (ObservedReply::Removed(value.is_some()), None),
            Request::Claim(new) => (ObservedReply::Claimed(value.is_none()), value.or(Some(new))),
            Request::Replace(new) => {
                (ObservedReply::Replaced(value.is_some()), value.and(Some(new)))
            }
            Request::Expire(old) => (ObservedReply::Done, value.filter(|value| *value != old)),
        }
    }
}

/// A request with its send time and, if known, its reply. Timestamps may be in any unit but must
/// all come from the same clock.
#[derive(Clone, Debug)]
pub struct Call<Key> {
    /// The ID of the client, used only in error messages.
    pub client: u64,
    pub key: Key,
    pub request: Request,
    /// The time at which the request was sent.
    pub begun: u64,
    /// The reply and the time at which it arrived, or `None` if the outcome is unknown.
    pub end: Option<(ObservedReply, u64)>,
}
