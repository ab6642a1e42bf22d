//! The timeouts that several parts of a node share.

use aryavarth_replication::Timeout;

/// Timeout for a request that the receiving node can answer immediately.
pub(crate) const QUICK_REQUEST_TIMEOUT: Timeout = Timeout::from_secs(1);

/// Timeout for a request that requires the receiving node to wait for a quorum.
pub(crate) const MAJORITY_TIMEOUT: Timeout = Timeout::from_secs(20);

/// A node that sent no heartbeat for this long counts as unreachable.
pub(crate) const FAILURE_TIMEOUT: Timeout = Timeout::from_secs(2);
