//! Compares long values for conditional writes outside the appender lock, so that other writers do
//! not have to wait while the value is read.
//!
//! The comparison is optimistic. Its result is used only if the key still has the same version once
//! the lock is taken.
//!
//! ```text
//!  read and compare ─▶ lock ─▶ does the key still have this version? ─ yes ─▶ decide
//!         ▲                                   │ no
//!         └───────────── unlock ──────────────┘
//! ```

use crate::error::Result;
use crate::ids::{KeyspaceNumber, Sequence};
use crate::record::Record;
use crate::store::write::BatchWriter;
use crate::store::write::conditional::Expected;
use crate::store::write::newest::{CurrentValue, LatestState};

/// Maximum number of attempts to compare a value without holding the lock. If a concurrent write
/// invalidates every attempt, the comparison is made with the lock held.
const ATTEMPTS: u32 = 3;

/// The cached result of comparing a key's value with the expected value outside the lock.
#[derive(Clone, Copy, Debug, Default)]
pub struct CachedComparison {
    attempts: u32,
    /// The version that was compared, and whether its value matched.
    result: Option<(Sequence, bool)>,
}

/// The result of evaluating a write's precondition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConditionResult {
    Met,
    Unmet,
    /// The value is too long to read under the lock, and this version has not been
    /// [compared](CachedComparison::compare) yet.
    Unknown,
}

impl LatestState<'_> {
    /// Checks whether `current`, the key's newest value, satisfies `expected`.
    pub fn matches(
        &self,
        current: Option<CurrentValue>,
        expected: Expected<'_>,
        comparison: CachedComparison,
    ) -> Result<ConditionResult> {
        let is_met = match (expected, current) {
            (Expected::Absent, current) => current.is_none(),
            (_, None) => false,
            (Expected::Present, Some(_)) => true,
            (Expected::Version(version), Some(current)) => current.sequence == version,
            (Expected::Value(value), Some(current)) => match comparison.result {
                Some((version, is_equal)) if version == current.sequence => is_equal,
                _ if current.is_long && comparison.attempts < ATTEMPTS => {
                    return Ok(ConditionResult::Unknown);
                }
                _ => self.read(current, |record| record.value == value)? == Some(true),
            },
        };
        Ok(if is_met { ConditionResult::Met } else { ConditionResult::Unmet })
    }
}

impl CachedComparison {
    /// Compares the newest value of `key` with the expected value, without holding the appender
    /// lock during the comparison.
    pub fn compare(
        &mut self,
        writer: &BatchWriter,
        (keyspace, key): (KeyspaceNumber, &[u8]),
        expected: Expected<'_>,
    ) -> Result<()> {
        self.attempts += 1;
        if let Expected::Value(value) = expected {
            let result = |record: &Record<'_>| (record.sequence, record.value == value);
            self.result = writer.read_newest_record(keyspace, key, result)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::disk::sim::SimDisk;
    use crate::limits::LONG_VALUE;
    use crate::options::Options;
    use crate::store::KvStore;

    /// Evaluates a value precondition under the appender lock, as a writer would.
    fn verdict(store: &KvStore, expected: &[u8], comparison: CachedComparison) -> ConditionResult {
        let appender = store.core().log_end.lock();
        let newest = LatestState::new(store.contents(), &appender);
        let current = newest.get(KeyspaceNumber::DEFAULT, b"key").unwrap();
        newest.matches(current, Expected::Value(expected), comparison).unwrap()
    }

    #[test]
    fn a_long_value_is_not_read_under_the_lock_unless_it_always_changes() {
        let options = Options::tiny_for_tests().disk(Arc::new(SimDisk::new()));
        let store = KvStore::open_with("/store", options).unwrap();
        store.set("key", "short").unwrap();
        assert_eq!(verdict(&store, b"short", CachedComparison::default()), ConditionResult::Met);
        assert_eq!(verdict(&store, b"other", CachedComparison::default()), ConditionResult::Unmet);

        let long = [1; LONG_VALUE];
        let mut comparison = CachedComparison::default();
        let key = (KeyspaceNumber::DEFAULT, &b"key"[..]);
        for _ in 0..ATTEMPTS {
            store.set("key", long).unwrap();
            assert_eq!(verdict(&store, &long, comparison), ConditionResult::Unknown);
            comparison.compare(&store.core().writer, key, Expected::Value(&long)).unwrap();
            assert_eq!(verdict(&store, &long, comparison), ConditionResult::Met);
        }
        store.set("key", [2; LONG_VALUE]).unwrap();
        assert_eq!(verdict(&store, &long, comparison), ConditionResult::Unmet);
    }
}
