//! Checks whether transactions over several lists are strictly serializable, using the method of
//! Elle (Kingsbury and Alvaro, 2020).
//!
//! The checker infers from the reads which transactions must precede which others. If these
//! dependencies form a cycle, no serial order exists:
//!
//! ```text
//!  a: read x = [], append y 1        a precedes b, because a did not see b's append
//!  b: read y = [], append x 2        b precedes a, because b did not see a's append
//! ```
//!
//! Each value is appended to its list only once, so a read reveals the order of all earlier
//! appends. A transaction with an unknown outcome counts as committed if any read contains one of
//! its values.

mod graph;
mod list;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt::{self, Debug};

use graph::Graph;
use list::ListHistory;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step<Key> {
    Append(Key, u64),
    /// A read of a whole list. The values are ignored unless the transaction committed.
    Read(Key, Vec<u64>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The transaction committed, and its reply arrived at the given time.
    Committed(u64),
    Aborted,
    /// The transaction may take effect at any time after it was sent, or never.
    Unknown,
}

/// A transaction as observed by its client. Timestamps may be in any unit but must all come from
/// the same clock.
#[derive(Clone, Debug)]
pub struct Transaction<Key> {
    pub steps: Vec<Step<Key>>,
    pub begun: u64,
    pub outcome: Outcome,
}

/// The kinds of anomaly that the checker detects. The names in parentheses follow Adya's
/// classification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AnomalyKind {
    /// A read contains a value that no transaction appended.
    UnwrittenValue,
    DuplicateValue,
    /// A read contains a value appended by an aborted transaction (G1a).
    AbortedRead,
    /// A read contains only some of another transaction's appends, or contains them out of order
    /// (G1b).
    IntermediateRead,
    /// A read misses an earlier append by its own transaction, or contains a later one.
    InternalRead,
    /// Two reads of the same list disagree: neither is a prefix of the other.
    IncompatibleOrder,
    /// A cycle consisting only of write-write dependencies (G0).
    WriteCycle,
    /// A cycle that includes a write-read dependency (G1c).
    ReadCycle,
    /// A cycle that includes a read that missed an append (G2), such as a lost update, read skew or
    /// write skew.
    AntiDependencyCycle,
    /// A cycle that includes a real-time dependency, such as a stale read or a lost write.
    RealTimeCycle,
}

#[derive(Clone, Debug)]
pub struct Anomaly {
    pub kind: AnomalyKind,
    /// The transactions that demonstrate the anomaly. In a cycle, each one precedes the next.
    evidence: Vec<String>,
}

impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "not strictly serializable, {:?}:\n{}", self.kind, self.evidence.join("\n"))
    }
}

/// An anomaly and the indexes in the history of the transactions involved.
type IndexedAnomaly = (AnomalyKind, Vec<usize>);

/// Checks that `history` is strictly serializable, assuming that every list starts out empty.
///
/// # Errors
/// Returns the first anomaly found.
///
/// # Panics
/// Panics if two steps append the same value to the same list.
pub fn check<Key: Ord + Debug>(history: &[Transaction<Key>]) -> Result<(), Anomaly> {
    find(history).map_err(|(kind, places)| {
        let evidence = places.into_iter().map(|place| format!("{:?}", history[place]));
        Anomaly { kind, evidence: evidence.collect() }
    })
}

fn find<Key: Ord>(history: &[Transaction<Key>]) -> Result<(), IndexedAnomaly> {
    let mut outcomes = Vec::new();
    let mut lists: BTreeMap<&Key, ListHistory<'_>> = BTreeMap::new();
    for (place, transaction) in history.iter().enumerate() {
        outcomes.push(transaction.outcome);
        for step in &transaction.steps {
            match (step, transaction.outcome) {
                (Step::Append(key, value), _) => {
                    lists.entry(key).or_default().append(place, *value)
                }
                (Step::Read(key, values), Outcome::Committed(_)) => {
                    lists.entry(key).or_default().record_read(place, values)?;
                }
                (Step::Read(..), _) => {}
            }
        }
    }
    for list in lists.values() {
        list.check_reads(&outcomes)?;
        for writer in list.observed_writers() {
            if outcomes[writer] == Outcome::Unknown {
                outcomes[writer] = Outcome::Committed(u64::MAX);
            }
        }
    }
    let mut graph = Graph::with_real_time_edges(history);
    lists.values().for_each(|list| list.add_dependencies(&outcomes, &mut graph));
    graph.check_acyclic()
}
