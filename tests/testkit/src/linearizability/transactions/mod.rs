//! Checks whether transactions over several lists are strictly serializable. The method is that of
//! Elle (Kingsbury and Alvaro, 2020).
//!
//! ```text
//!  a: read x = [], append y 1        a precedes b, as it missed the 2
//!  b: read y = [], append x 2        b precedes a, as it missed the 1: a cycle
//! ```
//!
//! Each value is appended to its list once, so a read shows the order of all earlier appends. A
//! transaction with an unknown outcome counts as committed if a read has one of its values.

mod graph;
mod list;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt::{self, Debug};

use graph::Graph;
use list::List;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step<Key> {
    Append(Key, u64),
    /// The values count only if the transaction is committed.
    Read(Key, Vec<u64>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// With the time of the reply.
    Committed(u64),
    Aborted,
    /// It may take effect at any time after it was sent, or never.
    Unknown,
}

/// All times are of one clock, in any unit.
#[derive(Clone, Debug)]
pub struct Transaction<Key> {
    pub steps: Vec<Step<Key>>,
    pub begun: u64,
    pub outcome: Outcome,
}

/// The names in parentheses are those of Adya.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// No transaction has appended a value that was read.
    UnwrittenValue,
    DuplicateValue,
    /// A read has a value of an aborted transaction (G1a).
    AbortedRead,
    /// A read has the appends of another transaction in part, or out of order (G1b).
    IntermediateRead,
    /// A read lacks an earlier append of its own transaction, or has a later one.
    InternalRead,
    /// Neither of two reads of a list begins with the other.
    IncompatibleOrder,
    /// A cycle of appends (G0).
    WriteCycle,
    /// A cycle that needs a read of an append (G1c).
    ReadCycle,
    /// A cycle that needs a read that missed an append (G2): a lost update, read skew, write skew.
    AntiDependencyCycle,
    /// A cycle that needs the order in time: a stale read, a lost write.
    RealTimeCycle,
}

#[derive(Clone, Debug)]
pub struct Anomaly {
    pub kind: Kind,
    /// The transactions that show it. In a cycle, each precedes the next.
    evidence: Vec<String>,
}

impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "not strictly serializable, {:?}:\n{}", self.kind, self.evidence.join("\n"))
    }
}

/// An anomaly, with the places of its transactions in the history.
type Found = (Kind, Vec<usize>);

/// Each list is empty at the beginning.
///
/// # Errors
/// The first anomaly.
///
/// # Panics
/// If two steps append the same value to the same list.
pub fn check<Key: Ord + Debug>(history: &[Transaction<Key>]) -> Result<(), Anomaly> {
    find(history).map_err(|(kind, places)| {
        let evidence = places.into_iter().map(|place| format!("{:?}", history[place]));
        Anomaly { kind, evidence: evidence.collect() }
    })
}

fn find<Key: Ord>(history: &[Transaction<Key>]) -> Result<(), Found> {
    let mut outcomes = Vec::new();
    let mut lists: BTreeMap<&Key, List<'_>> = BTreeMap::new();
    for (place, transaction) in history.iter().enumerate() {
        outcomes.push(transaction.outcome);
        for step in &transaction.steps {
            match (step, transaction.outcome) {
                (Step::Append(key, value), _) => {
                    lists.entry(key).or_default().append(place, *value)
                }
                (Step::Read(key, values), Outcome::Committed(_)) => {
                    lists.entry(key).or_default().read(place, values)?;
                }
                (Step::Read(..), _) => {}
            }
        }
    }
    for list in lists.values() {
        list.check_reads(&outcomes)?;
        for writer in list.seen_writers() {
            if outcomes[writer] == Outcome::Unknown {
                outcomes[writer] = Outcome::Committed(u64::MAX);
            }
        }
    }
    let mut graph = Graph::of_times(history);
    lists.values().for_each(|list| list.add_dependencies(&outcomes, &mut graph));
    graph.check()
}
