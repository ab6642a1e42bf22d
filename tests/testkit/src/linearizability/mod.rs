//! Checks whether the replies to clients are linearizable: whether a single copy of each key could
//! have given them.
//!
//! ```text
//!  a  ├── set 1 ──┤                       an order that explains all answers:
//!  b       ├─ read: none ─┤                 b read: none, a set 1, c read: 1
//!  c               ├─ read: 1 ─┤
//!     ───────────────────────────▶ time
//! ```
//!
//! Each key is checked separately, since a history is linearizable if that of each key is. A call
//! without a reply may take effect at any time after it was sent, or never.
//!
//! [`transactions`] checks transactions over several keys.

mod call;
mod search;
#[cfg(test)]
mod tests;
pub mod transactions;
mod unknown;

use std::collections::BTreeMap;
use std::fmt::Debug;

pub use call::{Answer, Call, Request};
use search::Search;

/// Checks that the calls of each key are linearizable. Every key has no value at the beginning.
///
/// # Errors
/// The first key of which they are not, and how far an explanation of its answers goes.
pub fn check<Key: Ord + Debug>(calls: &[Call<Key>]) -> Result<(), String> {
    let mut keys: BTreeMap<&Key, Vec<&Call<Key>>> = BTreeMap::new();
    for call in calls {
        keys.entry(&call.key).or_default().push(call);
    }
    for (key, calls) in keys {
        let search = Search::new(&calls);
        search.run().map_err(|why| format!("{key:?} is not linearizable: {why}"))?;
    }
    Ok(())
}
