//! Keeps a worker from waiting for the disk.
//!
//! ```text
//!  request ─▶ its keys are in memory? ─ yes ─▶ attempt ─ no miss ─▶ reply
//!     ▲          │ no                             │ a miss: taken back
//!     └───────── another thread fetches the records ◀┘
//! ```
//!
//! This applies while the store is larger than its memory, and for a while after a read has waited.
//! A request that keeps missing moves to a thread for long work, if it can.

use aryavarth::{Misses, Reader};
use aryavarth_acl::spec::{Spec, Special};
use aryavarth_connections::session::Session;
use aryavarth_keyspace::handles::access::DataAccess;
use aryavarth_resp::Args;

use crate::command::{Registered, registry};
use crate::run::{Handler, transaction};

/// Maximum number of keys that are looked up ahead for one request. Each may cost a system call.
const MAX_REQUESTED: usize = 1024;

/// Notes the misses of the keys that a request names. Returns whether there are any.
///
/// One fetch then reads all of them at the same time. A write may need this even if it does not read
/// its key, because the store compares the key with that of the old record.
#[cold]
pub(super) fn lacks_keys(
    access: &mut DataAccess<'_>,
    session: &Session,
    spec: &'static Registered,
    args: Args<'_>,
) -> bool {
    let is_found_by_attempt =
        !spec.needs_lock() && is_repeatable_command(spec) && spec.keys(&args).nth(1).is_none();
    if is_found_by_attempt || session.waiting().has_fetched_enough() {
        return false;
    }
    access.select(session.database());
    let mut left = MAX_REQUESTED;
    request_keys(access.reader(), spec, args, &mut left);
    if spec.special == Special::Exec {
        session
            .queued()
            .for_each(|(spec, args)| request_keys(access.reader(), spec, args, &mut left));
    }
    Misses::exist()
}

fn request_keys(reader: &Reader<'_>, spec: &Spec, args: Args<'_>, left: &mut usize) {
    for key in spec.key_names(&args).take(*left) {
        if !spec.overwrites || reader.set_needs_disk(key) {
            reader.request(key);
        }
        *left -= 1;
    }
}

/// Whether a request can be taken back after a miss, and has not missed too often.
#[cold]
pub(super) fn may_attempt(session: &Session, spec: &'static Registered) -> bool {
    let is_repeatable = match spec.special {
        Special::Exec => session.transaction().is_some_and(transaction::is_repeatable),
        _ => spec.is_script() || is_repeatable_command(spec),
    };
    is_repeatable && !session.waiting().has_fetched_enough()
}

/// Whether a command has no effect but its reply and its writes.
fn is_repeatable_command(spec: &'static Registered) -> bool {
    matches!(spec.entry().1, Handler::Data(_))
}

/// Notes the misses of the next requests of a pipeline, so that the same fetch has them.
#[cold]
pub(crate) fn request_next<'a>(reader: &Reader<'_>, next: impl Iterator<Item = Args<'a>>) {
    let mut left = MAX_REQUESTED;
    for args in next {
        if let Some(spec) = registry::resolve(&args).filter(|spec| spec.accepts(args.len())) {
            request_keys(reader, spec, args, &mut left);
        }
    }
}
