//! Prevents workers from blocking on disk reads.
//!
//! A worker serves many connections, so one slow read would delay all of them. Instead, it attempts
//! the request using only records that are in memory. On a cache miss, the attempt is rolled back
//! and retried after another thread has fetched the records.
//!
//! ```text
//!  request ─▶ keys in memory? ─ yes ─▶ run ─ no cache miss ─▶ reply
//!     ▲          │ no                   │ cache miss: roll back
//!     │          ▼                      ▼
//!     └─ retry ─ another thread fetches the records
//! ```
//!
//! This mechanism is active while the store is larger than its memory, and for a while after a read
//! has blocked. A request that keeps missing moves to a thread for long-running work if possible.

use aryavarth::{CacheMisses, Reader};
use aryavarth_acl::spec::{CommandSpec, SpecialCommand};
use aryavarth_connections::session::Session;
use aryavarth_keyspace::handles::access::DataAccess;
use aryavarth_resp::Args;

use crate::command::{RegisteredCommand, registry};
use crate::run::{Handler, transaction};

/// Maximum number of keys to prefetch for one request. Each lookup may cost a system call.
const MAX_REQUESTED: usize = 1024;

/// Records a cache miss for each of the request's keys that is not in memory, and returns whether
/// there were any.
///
/// A single fetch then reads all the missing records concurrently. Even a write that does not read
/// its key may need a fetch, because the store compares the key with the one in the old record.
#[cold]
pub(super) fn has_uncached_keys(
    access: &mut DataAccess<'_>,
    session: &Session,
    spec: &'static RegisteredCommand,
    args: Args<'_>,
) -> bool {
    let is_found_by_attempt = !spec.needs_lock()
        && is_repeatable_command(spec)
        && spec.key_indexes(&args).nth(1).is_none();
    if is_found_by_attempt || session.wait_state().has_reached_fetch_limit() {
        return false;
    }
    access.select(session.database());
    let mut left = MAX_REQUESTED;
    request_keys(access.reader(), spec, args, &mut left);
    if spec.special == SpecialCommand::Exec {
        session
            .queued_commands()
            .for_each(|(spec, args)| request_keys(access.reader(), spec, args, &mut left));
    }
    CacheMisses::has_recorded_misses()
}

fn request_keys(reader: &Reader<'_>, spec: &CommandSpec, args: Args<'_>, left: &mut usize) {
    for key in spec.key_names(&args).take(*left) {
        if !spec.overwrites || reader.write_requires_disk_read(key) {
            reader.queue_fetch_if_uncached(key);
        }
        *left -= 1;
    }
}

/// Returns whether a request may run without blocking on the disk. It must be safe to roll back and
/// retry after a cache miss, and it must not have reached the limit on fetches.
#[cold]
pub(super) fn can_run_nonblocking(session: &Session, spec: &'static RegisteredCommand) -> bool {
    let is_repeatable = match spec.special {
        SpecialCommand::Exec => session.transaction().is_some_and(transaction::is_retryable),
        _ => spec.is_script() || is_repeatable_command(spec),
    };
    is_repeatable && !session.wait_state().has_reached_fetch_limit()
}

/// Returns whether a command is safe to retry because it has no side effects other than its reply
/// and its writes.
fn is_repeatable_command(spec: &'static RegisteredCommand) -> bool {
    matches!(spec.as_resolved().1, Handler::Data(_))
}

/// Records the cache misses of the next requests in a pipeline, so that their records are read by
/// the same fetch.
#[cold]
pub(crate) fn prefetch_pipeline<'a>(
    reader: &Reader<'_>,
    next_requests: impl Iterator<Item = Args<'a>>,
) {
    let mut left = MAX_REQUESTED;
    for args in next_requests {
        if let Some(spec) =
            registry::resolve(&args).filter(|spec| spec.accepts_arg_count(args.len()))
        {
            request_keys(reader, spec, args, &mut left);
        }
    }
}
