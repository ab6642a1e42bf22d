//! Checks whether a history of client calls is linearizable, meaning that a single copy of each key
//! could have produced all the replies.
//!
//! Each call must appear to take effect atomically at some point between its request and its reply.
//! The checker searches for an order of the calls that meets this condition and explains every
//! reply:
//!
//! ```text
//!  a  ├── set 1 ──┤                       an order that explains all replies:
//!  b       ├─ read: none ─┤                 b read: none, a set 1, c read: 1
//!  c               ├─ read: 1 ─┤
//!     ───────────────────────────▶ time
//! ```
//!
//! Each key is checked separately, because a history is linearizable if the history of every key
//! is. A call without a reply may take effect at any time after it was sent, or never.
//!
//! [`transactions`] checks transactions that span several keys.

mod call;
mod search;
#[cfg(test)]
mod tests;
pub mod transactions;
mod unknown;

use std::collections::BTreeMap;
use std::fmt::Debug;

pub use call::{Call, ObservedReply, Request};
use search::LinearizationSearch;

/// Checks that the calls on each key are linearizable, assuming that no key exists initially.
///
/// # Errors
/// Returns a message that names the first key whose history is not linearizable and shows how many
/// of its replies could be explained.
pub fn check<Key: Ord + Debug>(calls: &[Call<Key>]) -> Result<(), String> {
    let mut keys: BTreeMap<&Key, Vec<&Call<Key>>> = BTreeMap::new();
    for call in calls {
        keys.entry(&call.key).or_default().push(call);
    }
    for (key, calls) in keys {
        let search = LinearizationSearch::new(&calls);
        search.run().map_err(|why| format!("{key:?} is not linearizable: {why}"))?;
    }
    Ok(())
}
