//! Limits the number of queries that wait for a field that `FT.ALTER` has added. Each of them
//! occupies a thread, which the queries that the old index can answer need too.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use aryavarth_keyspace::RequestOrigin;

/// Maximum number of waiting queries, which is half of the shared search threads.
const MAX_WAITERS: usize = 8;
/// The limit for the parts of sharded searches, which run on the few general-purpose job threads.
const MAX_NODE_WAITERS: usize = 2;

#[derive(Default)]
pub(crate) struct BuildWaiters(AtomicUsize);

/// Counts one query as waiting until it is dropped.
pub(crate) struct WaitPermit<'w>(&'w AtomicUsize);

impl BuildWaiters {
    /// Admits a query from `sender`, unless too many are waiting already.
    pub fn try_admit(&self, sender: RequestOrigin) -> Option<WaitPermit<'_>> {
        let limit = if sender == RequestOrigin::Node { MAX_NODE_WAITERS } else { MAX_WAITERS };
        let others = self.0.fetch_add(1, Relaxed);
        let permit = WaitPermit(&self.0);
        (others < limit).then_some(permit)
    }
}

impl Drop for WaitPermit<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_is_refused_until_another_stops_waiting() {
        let waiters = BuildWaiters::default();
        let admit = || waiters.try_admit(RequestOrigin::Client);
        let mut permits = Vec::from_iter((0..100).filter_map(|_| admit()));
        assert_eq!(permits.len(), MAX_WAITERS);
        permits.pop();
        assert!(waiters.try_admit(RequestOrigin::Node).is_none());
        assert!(admit().is_some());
    }
}
