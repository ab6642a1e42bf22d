//! Applies backpressure to writes whose search index is lagging, so that searches do not wait long
//! for it to catch up.

use std::time::Duration;

use aryavarth_acl::spec::{CommandSpec, SpecialCommand};
use aryavarth_base::clock;
use aryavarth_connections::session::Session;
use aryavarth_indexer::Indexer;
use aryavarth_resp::Args;
use aryavarth_topology::Database;

/// Maximum time by which backpressure delays a request, to stay within client timeouts.
const LONGEST_DELAY: Duration = Duration::from_secs(1);
/// Maximum number of a request's keys that are checked against the index prefixes. The
/// indexer charges further keys when they are written.
const COMPARED_KEYS: usize = 16;

/// Returns the time until which a write should be delayed, if at all. `read_at` is when it arrived,
/// on the monotonic clock.
#[cold]
pub(crate) fn write_delay_deadline(
    indexer: &Indexer,
    session: &Session,
    (spec, args): (&CommandSpec, Args<'_>),
    read_at: Duration,
) -> Option<Duration> {
    let now = clock::monotonic_now();
    // The replication stream is never slowed: a primary disconnects a replica that lags.
    if session.request_origin().is_trusted()
        || session.database() != Database::FIRST
        || now.saturating_sub(read_at) >= LONGEST_DELAY
    {
        return None;
    }
    let transaction = session.transaction().filter(|_| spec.special == SpecialCommand::Exec);
    let keys: Vec<&[u8]> = match transaction {
        Some(queued) => {
            let first_keys = queued.commands().take(COMPARED_KEYS);
            first_keys
                .filter_map(|(spec, args)| args.get(spec.key_indexes(&args).next()?))
                .collect()
        }
        None => spec.key_indexes(&args).take(COMPARED_KEYS).filter_map(|at| args.get(at)).collect(),
    };
    Some(indexer.throttle_deadline(&keys, now)?.min(read_at + LONGEST_DELAY))
}
