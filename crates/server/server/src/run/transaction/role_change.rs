//! Runs a transaction that contains `REPLICAOF` on another thread. Redis Sentinel makes every role
//! change this way:
//!
//! ```text
//!  MULTI, SLAVEOF …, CONFIG REWRITE, CLIENT KILL TYPE normal, CLIENT KILL TYPE pubsub, EXEC
//! ```
//!
//! `REPLICAOF` waits for the writes from the old replication source, so it must not occupy a worker
//! or hold the lock of a write queue. The other commands use no keys and need no lock.

use aryavarth_acl::spec::{CommandProperties, CommandSpec, SpecialCommand};
use aryavarth_connections::session::Transaction;
use aryavarth_keyspace::Data;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_keyspace::handles::context::CommandMode;
use aryavarth_resp::Reply;
use aryavarth_write_path::QueueId;

use super::{exec_abort_error, run_all};
use crate::jobs::Job;
use crate::psync::replica::{ReplicaOfAddress, sentinels};
use crate::run::off_worker::{self, LockPlan, OffloadedRequest};
use crate::run::{Resolver, ServerContext};
use crate::server::Server;

fn changes_role(spec: &CommandSpec) -> bool {
    spec.special == SpecialCommand::ReplicaOf
}

/// Returns whether a transaction contains `REPLICAOF`, and otherwise only commands that can safely
/// accompany it.
pub(super) fn is_role_change(transaction: &Transaction) -> bool {
    let is_companion = |spec: &CommandSpec| {
        spec.has_property(CommandProperties::NEEDS_NO_KEY_LOCK)
            && !spec.has_property(CommandProperties::MANAGES_USERS)
    };
    transaction.commands().any(|(spec, _)| changes_role(spec))
        && transaction.commands().all(|(spec, _)| changes_role(spec) || is_companion(spec))
}

/// Starts the role change on another thread while the connection waits.
pub(super) fn start_role_change(
    cx: &mut ServerContext<'_, '_>,
    transaction: Transaction,
    resolver: Resolver,
    reply: &mut Reply<'_>,
) -> CommandResult {
    off_worker::offload_request(cx, RoleChange { transaction, resolver }, reply)
}

/// A transaction for which [`is_role_change`] holds.
struct RoleChange {
    transaction: Transaction,
    resolver: Resolver,
}

impl OffloadedRequest for RoleChange {
    const MODE: CommandMode = CommandMode::Transaction;

    fn locks(&self, _: &Data, _: QueueId) -> LockPlan {
        LockPlan::NONE
    }

    fn run(
        &self,
        cx: &mut ServerContext<'_, '_>,
        reply: &mut Reply<'_>,
    ) -> Result<Option<Job>, CommandError> {
        cx.turn.may_change_role = true;
        run_all(cx, &self.transaction, self.resolver, reply).map(|()| None)
    }

    /// Refuses the whole transaction if it comes from Sentinels that must not control this server.
    fn prepare(&self, server: &Server) -> CommandResult {
        let cluster = server.cluster.as_deref();
        for source in new_sources(&self.transaction) {
            sentinels::check_master_change(
                cluster,
                (&*server.replica, &*server.primary.feed),
                &server.config,
                &source,
            )
            .map_err(exec_abort_error)?;
        }
        Ok(())
    }
}

/// Returns the servers that the transaction tells this server to replicate from.
fn new_sources(transaction: &Transaction) -> impl Iterator<Item = ReplicaOfAddress> {
    transaction.commands().filter(|(spec, _)| changes_role(spec)).filter_map(|(_, args)| {
        let words = [&args[1], &args[2]].map(String::from_utf8_lossy);
        ReplicaOfAddress::parse(&words.join(" "))
    })
}
