//! Collects the appends and reads of one list, and derives dependencies between transactions from
//! them.

use std::collections::{BTreeMap, BTreeSet};

use super::graph::{Dependency, Graph};
use super::{AnomalyKind, IndexedAnomaly, Outcome};

/// The history of one list, in which transactions are identified by their index in the overall
/// history.
#[derive(Default)]
pub struct ListHistory<'h> {
    /// The transaction that appends each value.
    writers: BTreeMap<u64, usize>,
    /// The values that each transaction appends.
    appends: BTreeMap<usize, Vec<u64>>,
    /// Each reading transaction and the values that it saw, excluding its own appends.
    reads: Vec<(usize, &'h [u64])>,
    longest: (usize, &'h [u64]),
}

impl<'h> ListHistory<'h> {
    pub fn append(&mut self, writer: usize, value: u64) {
        assert!(self.writers.insert(value, writer).is_none(), "{value} is appended twice");
        self.appends.entry(writer).or_default().push(value);
    }

    /// Records a read. This must be called in step order, after the reader's earlier appends and
    /// before its later ones.
    pub fn record_read(&mut self, reader: usize, values: &'h [u64]) -> Result<(), IndexedAnomaly> {
        let own = self.appends.get(&reader).map_or(&[][..], Vec::as_slice);
        let seen =
            values.strip_suffix(own).ok_or_else(|| (AnomalyKind::InternalRead, vec![reader]))?;
        self.reads.push((reader, seen));
        if seen.len() > self.longest.1.len() {
            self.longest = (reader, seen);
        }
        Ok(())
    }

    /// Checks for the anomalies that do not involve a cycle. `observed_writers` and
    /// `add_dependencies` assume that this check has passed.
    pub fn check_reads(&self, outcomes: &[Outcome]) -> Result<(), IndexedAnomaly> {
        for &(reader, seen) in &self.reads {
            let mut rest = seen;
            let mut earlier = BTreeSet::new();
            while let Some(value) = rest.first() {
                let Some(&writer) = self.writers.get(value) else {
                    return Err((AnomalyKind::UnwrittenValue, vec![reader]));
                };
                let found = |kind| Err((kind, vec![writer, reader]));
                rest = match rest.strip_prefix(self.appends[&writer].as_slice()) {
                    _ if writer == reader => return Err((AnomalyKind::InternalRead, vec![reader])),
                    _ if outcomes[writer] == Outcome::Aborted => {
                        return found(AnomalyKind::AbortedRead);
                    }
                    _ if !earlier.insert(writer) => return found(AnomalyKind::DuplicateValue),
                    None => return found(AnomalyKind::IntermediateRead),
                    Some(rest) => rest,
                };
            }
            if !self.longest.1.starts_with(seen) {
                return Err((AnomalyKind::IncompatibleOrder, vec![self.longest.0, reader]));
            }
        }
        Ok(())
    }

    /// Takes the longest list that any read returned, and maps each of its values to the
    /// transaction that wrote it.
    pub fn observed_writers(&self) -> Vec<usize> {
        self.longest.1.iter().map(|value| self.writers[value]).collect()
    }

    pub fn add_dependencies(&self, outcomes: &[Outcome], graph: &mut Graph) {
        let order = self.observed_writers();
        let is_unseen =
            |it: &usize| matches!(outcomes[*it], Outcome::Committed(_)) && !order.contains(it);
        // Committed appends that no read observed come after all observed ones, in an unknown
        // order.
        let unseen: Vec<usize> = self.appends.keys().copied().filter(is_unseen).collect();
        let writers_after = |length: usize| order.get(length..=length).unwrap_or(&unseen);
        for (length, writer) in (1..).zip(&order) {
            graph.add_edges(*writer, writers_after(length), Dependency::WriteWrite);
        }
        for &(reader, seen) in &self.reads {
            if let Some(last) = seen.last() {
                graph.add_edges(self.writers[last], &[reader], Dependency::WriteRead);
            }
            graph.add_edges(reader, writers_after(seen.len()), Dependency::ReadWrite);
        }
    }
}
