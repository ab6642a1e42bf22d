//! Lets a request that hits a corrupt record wait for it to be repaired from other replicas, and
//! then retry.

use std::time::Duration;

use aryavarth_keyspace::error::CommandError;
use aryavarth_node::BoxedFuture;

use crate::server::Server;

/// Maximum number of repairs that one request waits for before its client gets the error. A request
/// may hit several corrupt records.
const MAX_WAITS: u8 = 4;
const LONGEST_WAIT: Duration = Duration::from_millis(500);

/// Returns a future for the repair that may resolve `error`, or `None` if no repair applies or the
/// request has already waited too often.
#[cold]
pub(crate) fn wait_for_repair(
    server: &Server,
    error: &CommandError,
    wait_count: u8,
) -> Option<BoxedFuture<()>> {
    match error {
        CommandError::Store(error) if error.is_corruption() && wait_count < MAX_WAITS => {
            server.cluster.as_ref()?.wait_for_next_repair(LONGEST_WAIT)
        }
        _ => None,
    }
}
