//! Moves commands that read many elements, read a large value or have a large request to another
//! thread, so that they do not delay other clients.
//!
//! ```text
//!  If a command reads more than 10,000 elements before it writes, it restarts on another thread:
//!
//!  read:                wait for earlier writes ─▶ snapshot ─▶ run ─▶ reply
//!  write:  lock keys ─▶ wait for earlier writes ─▶ snapshot ─▶ run ─▶ commit ─▶ reply
//! ```
//!
//! The [lock](aryavarth_keyspace::write_lock::WriteLock) delays commands that may write the same
//! keys. The elements of a new large collection are written in several batches before the final
//! one, and other clients can write in between.

use aryavarth_acl::spec::CommandSpec;
use aryavarth_acl::spec::flags::KeyFlags;
use aryavarth_keyspace::Data;
use aryavarth_keyspace::error::{CommandError, CommandResult, REPLY_TOO_LONG};
use aryavarth_keyspace::handles::context::{CommandMode, DeferredWork};
use aryavarth_resp::{Args, Reply, SharedRequest};
use aryavarth_write_path::{QueueId, QueueIds};

use super::observers;
use crate::jobs::Job;
use crate::run::ServerContext;
use crate::run::off_worker::{
    self, Isolation, KEYS_CHANGED, LockPlan, LockScope, OffloadedRequest,
};

/// A command that has moved to another thread because it reads many elements or has a large
/// request.
struct LongCommand {
    spec: &'static CommandSpec,
    request: SharedRequest,
    has_other_keys: bool,
}

/// Runs a command again on another thread, while the connection waits.
pub(crate) fn offload_command(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let is_unparsed = cx.session.wait_state().has_reached_fetch_limit()
        || cx.data_context().work_budget().is_large_request(args);
    let reads = cx.turn.access.element_reads();
    let long = LongCommand {
        has_other_keys: reads.has_other_keys || is_unparsed && cx.spec.may_use_undeclared_keys(),
        spec: cx.spec,
        request: SharedRequest::new(args, cx.turn.received),
    };
    off_worker::offload_request(cx, long, reply)
}

impl LongCommand {
    /// Returns whether the command may write. Some commands write only with an option, such as
    /// `SORT` with `STORE`.
    fn writes(&self) -> bool {
        let spec = self.spec;
        let args = self.request.args();
        let only_reads = !spec.key_specs.is_empty()
            && spec.accessed_keys(&args).all(|key| key.flags.contains(KeyFlags::RO));
        spec.may_write() && !spec.is_about_server && !only_reads
    }
}

impl OffloadedRequest for LongCommand {
    const MODE: CommandMode = CommandMode::Single;

    fn locks(&self, data: &Data, queue_id: QueueId) -> LockPlan {
        let names_keys = self.spec.key_names(&self.request.args()).next().is_some();
        // In a cluster, the patterns of `SORT` stay within the slot of its key.
        let stays_in_shard = names_keys && data.is_sharded();
        let isolation = if self.writes() {
            Isolation::LockAndSnapshot
        } else if self.spec.is_about_server {
            Isolation::Leadership
        } else if self.has_other_keys && !stays_in_shard {
            Isolation::Snapshot(data.queue_ids())
        } else {
            Isolation::Snapshot(QueueIds::single(queue_id))
        };
        let are_keys_known = names_keys && !self.has_other_keys;
        let scope = if are_keys_known {
            LockScope::KeysOfDatabase
        } else if stays_in_shard {
            LockScope::Shard
        } else {
            LockScope::AllShards
        };
        LockPlan::new(isolation, scope)
    }

    fn keys(&self) -> Vec<&[u8]> {
        let args = self.request.args();
        self.spec.key_names(&args).collect()
    }

    fn run(
        &self,
        cx: &mut ServerContext<'_, '_>,
        reply: &mut Reply<'_>,
    ) -> Result<Option<Job>, CommandError> {
        let args = self.request.args();
        if cx.session.receives_push_messages() {
            observers::track_reads(cx, args);
        }
        cx.data_context().work_budget().check_client_alive()?;
        cx.call_with_argument_accounting(args, reply)?;
        cx.data_context().work_budget().check_client_alive()?;
        if cx.is_reply_undeliverable(reply) {
            return Err(REPLY_TOO_LONG);
        }
        match cx.after.take() {
            None => Ok(None),
            Some(DeferredWork::Job(job)) => Ok(Some(job)),
            Some(DeferredWork::Task | DeferredWork::Keys(_)) => Err(KEYS_CHANGED),
        }
    }
}
