//! Decides whether a request waits for a [write lock](KeyLocks) before its worker evaluates it.

use aryavarth_acl::spec::SpecialCommand;
use aryavarth_connections::session::Session;
use aryavarth_keyspace::handles::work::should_offload_immediately;
use aryavarth_resp::Args;
use aryavarth_write_path::KeyLocks;

use crate::command::RegisteredCommand;
use crate::run::transaction::has_large_requests;

/// Returns whether a request must wait for one of the currently held write locks.
#[cold]
pub(super) fn must_wait_for_key_lock(
    locks: &mut KeyLocks,
    session: &Session,
    spec: &'static RegisteredCommand,
    args: Args<'_>,
) -> bool {
    // Long-running requests and `FLUSHALL` acquire their own locks on another thread, so here they
    // wait only for a lock that covers all keys.
    let transaction = session.transaction().filter(|_| spec.special == SpecialCommand::Exec);
    let Some(transaction) = transaction else {
        let keys = if should_offload_immediately(spec, args) {
            Vec::new()
        } else {
            spec.keys_to_write(args)
        };
        return locks.must_wait_for_keys(keys);
    };
    if has_large_requests(transaction) {
        return locks.must_wait_for_keys([]);
    }
    // In a transaction, a script cannot stop to wait for a key that it has not declared.
    if transaction.commands().any(|(spec, _)| spec.runs_writing_script() || spec.writes_all_keys())
    {
        return locks.must_wait_for_any_lock();
    }
    locks.must_wait_for_keys(
        transaction.commands().flat_map(|(spec, args)| spec.keys_to_write(args)),
    )
}
