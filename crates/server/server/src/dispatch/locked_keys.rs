//! Decides whether a request waits for a [write lock](Locks) before its worker evaluates it.

use aryavarth_acl::spec::Special;
use aryavarth_connections::session::Session;
use aryavarth_keyspace::handles::work::moves_at_once;
use aryavarth_resp::Args;
use aryavarth_write_path::Locks;

use crate::command::Registered;
use crate::run::transaction::is_long;

/// Returns whether a request must wait for one of the currently held write locks.
#[cold]
pub(super) fn is_locked_out(
    locks: &mut Locks,
    session: &Session,
    spec: &'static Registered,
    args: Args<'_>,
) -> bool {
    // Long-running requests and `FLUSHALL` acquire their own locks on another thread, so here they
    // wait only for a lock that covers all keys.
    let transaction = session.transaction().filter(|_| spec.special == Special::Exec);
    let Some(transaction) = transaction else {
        let keys = if moves_at_once(spec, args) { Vec::new() } else { spec.keys_to_write(args) };
        return locks.delay(keys);
    };
    if is_long(transaction) {
        return locks.delay([]);
    }
    // In a transaction, a script cannot stop to wait for a key that it has not declared.
    if transaction.commands().any(|(spec, _)| spec.runs_script() || spec.writes_all_keys()) {
        return locks.delay_for_any_key();
    }
    locks.delay(transaction.commands().flat_map(|(spec, args)| spec.keys_to_write(args)))
}
