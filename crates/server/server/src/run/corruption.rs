//! A request that meets a corrupt record waits for its repair from other replicas, and runs again.

use std::time::Duration;

use aryavarth_keyspace::error::CommandError;
use aryavarth_node::Later;

use crate::server::Server;

/// A request may meet several corrupt records. After this many waits, its client gets the error.
const MAX_WAITS: u8 = 4;
const LONGEST_WAIT: Duration = Duration::from_millis(500);

/// The repair that may end `error`, for a request that has waited `waits` times.
#[cold]
pub(crate) fn repair(server: &Server, error: &CommandError, waits: u8) -> Option<Later<()>> {
    match error {
        CommandError::Store(error) if error.is_corruption() && waits < MAX_WAITS => {
            server.cluster.as_ref()?.next_repair(LONGEST_WAIT)
        }
        _ => None,
    }
}
