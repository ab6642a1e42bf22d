//! The timeouts that several parts of a node share.

use aryavarth_replication::Timeout;

/// Timeout of a request that the other node can answer at once.
pub(crate) const PROMPT_TIMEOUT: Timeout = Timeout::from_secs(1);

/// Timeout of a request for which the other node waits for a majority.
pub(crate) const MAJORITY_TIMEOUT: Timeout = Timeout::from_secs(20);

/// A node that sent no heartbeat for this long counts as unreachable.
pub(crate) const FAILURE_TIMEOUT: Timeout = Timeout::from_secs(2);
