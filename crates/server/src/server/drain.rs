//! Waits at shutdown until clients have moved to other nodes.
//!
//! ```text
//!  leaderships transferred ─▶ clients get MOVED ─▶ no request for a while ─▶ connections closed
//! ```

use std::time::Duration;

use crate::clock;
use crate::cluster::Clustered;
use crate::server::Server;

/// Time without a request after which all clients have moved, and the maximum time to wait for
/// that.
const SILENCE: Duration = Duration::from_millis(50);
const DEPARTURE: Duration = Duration::from_millis(500);

/// Answers clients until they use the new leaders of this node's shards. A client that is
/// disconnected during a request cannot know whether the request was executed.
pub(crate) fn await_client_migration(server: &Server) {
    let leads = |cluster: &Clustered| cluster.shards.led().next().is_some();
    if server.cluster.as_ref().is_none_or(leads) {
        return;
    }
    let begun = clock::monotonic();
    let (mut seen, mut since) = (server.stats.counts().received, begun);
    while clock::monotonic() < (since + SILENCE).min(begun + DEPARTURE) {
        std::thread::sleep(SILENCE / 10);
        let now_received = server.stats.counts().received;
        if now_received != seen {
            (seen, since) = (now_received, clock::monotonic());
        }
    }
}
